"""SORT is replicated verbatim, so what it stores must not depend on a process's hash seed."""

import pytest

from tests.support.resp_client import bulk

MEMBERS = [b"m%d" % number for number in range(200)]  # too many for a listpack
SCRIPT = "redis.call('RPUSH', KEYS[2], unpack(redis.call('SORT', KEYS[1], 'BY', 'w*', 'ALPHA')))"


@pytest.mark.parametrize("target", ["a", "b"])  # on different shards
@pytest.mark.parametrize("in_script", [False, True])
def test_ties_in_a_large_set_are_stored_in_byte_order(connect, ours_only, target, in_script):
    client = connect()
    client.call("SADD", "set", *MEMBERS)
    client.call("SET", "wm0", "last")
    if in_script:
        client.call("EVAL", SCRIPT, 2, "set", target)
    else:
        client.call("SORT", "set", "BY", "w*", "ALPHA", "STORE", target)
    expected = [*sorted(MEMBERS[1:]), b"m0"]
    assert client.call("LRANGE", target, 0, -1) == b"*200\r\n" + b"".join(map(bulk, expected))
