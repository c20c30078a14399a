"""If a transaction changes its own user or permissions, its later commands use the new ones."""

from __future__ import annotations

import pytest

from tests.integration.test_waiting import CLUSTER, port_of
from tests.support.resp_client import RespClient
from tests.support.servers import Configuration

pytestmark = pytest.mark.long

WEAK = "on", "nopass", "resetkeys", "~*a", "resetchannels", "+@all", "-incr"
STRONG = "on", "nopass", "allkeys", "allchannels", "+@all"
CHANGES = {
    "auth": ("strong", ("AUTH", "weak", "x")),
    "hello": ("strong", ("HELLO", 2, "AUTH", "weak", "x")),
    "setuser": ("strong", ("ACL", "SETUSER", "strong", *WEAK)),
    "from default": ("default", ("AUTH", "weak", "x")),
}


def outcome(port, user, change, a, b):
    """Log in as `user`, and run transactions that change the client's permissions midway.

    In each one, the command `change` is followed by commands on the keys `a` and `b`. Return the
    replies to those commands, and the values of both keys after each transaction.
    """
    script = "return redis.pcall('SET', ARGV[1], 'script')"
    later = [("SET", a, 1), ("SET", b, 2), ("INCR", a), ("MGET", a, b), ("PUBLISH", "c", "m")]
    with RespClient(port) as admin, RespClient(port) as client:
        admin.call("DEL", a, b)
        admin.call("ACL", "SETUSER", "weak", *WEAK)
        admin.call("ACL", "SETUSER", "strong", *STRONG)
        client.call("AUTH", user, "x")
        replies = []
        for commands in (later, [("EVAL", script, 1, a, b)], [("EVAL", script, 1, a, a + "2")]):
            block = [("MULTI",), ("SET", b, 0), change, ("ECHO", "mark"), *commands, ("EXEC",)]
            replies += client.pipeline(block)[-1].split(b"mark")[1], admin.call("MGET", a, b)
            admin.call("ACL", "SETUSER", "strong", *STRONG)
            client.call("AUTH", user, "x")
        admin.call("ACL", "DELUSER", "weak", "strong")
        admin.call("DEL", a, b, a + "2")
        return replies


@pytest.mark.parametrize("where", ["one shard", "three shards", "shard port"])
@pytest.mark.parametrize("change", CHANGES)
def test_later_commands_are_checked_again(server_pool, oracle, change, where):
    if where == "shard port":
        port, keys = port_of(server_pool.get(CLUSTER), "k"), ("{k}a", "{k}b")
    else:
        shards = 1 if where == "one shard" else 3
        port, keys = server_pool.get(Configuration(shards=shards)).port, ("a", "b")
    assert outcome(port, *CHANGES[change], *keys) == outcome(oracle.port, *CHANGES[change], *keys)
