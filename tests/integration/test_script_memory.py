"""A script on one shard, without script-time-limit, stays within the container and stays atomic."""

import pytest

from tests.support import replicas
from tests.support.memory_peak import MemoryPeak
from tests.support.patience import until

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

LIMIT = 256 << 20
OK = b"+OK\r\n"
TABLE = "local t = {} for n = 1, ARGV[1] do t[n] = n .. string.rep('x', 100000) end"
SMALL_VALUES = """local t, row = {}, {string.rep('x', 250):byte(1, -1)}
for n = 1, ARGV[1] * 25 do t[n] = {unpack(row)} end"""
WRITES = "local text = string.rep('x', 100000) for n = 1, ARGV[1] do redis.call('SET', n, text) end"
TRANSFER = "redis.call('DECRBY', 'from', 10) {} return redis.call('INCRBY', 'to', 10)"


def start(own_server, *options):
    extra = "--memory-limit", str(LIMIT), "--save", "", *options
    return own_server(shards=1, workers=1, extra=extra)


@pytest.mark.parametrize(
    ("command", "script"),
    [
        ("EVAL_RO", TABLE),
        ("EVAL", SMALL_VALUES),
        ("EVAL", TRANSFER.format(TABLE)),
        ("EVAL", TRANSFER.format(WRITES)),
    ],
    ids=["only reads", "small values", "builds a table", "writes"],
)
def test_a_script_that_does_not_fit_leaves_no_trace(own_server, command, script):
    server = start(own_server)
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        client.call("MSET", "from", 100, "to", 0)
        before = client.call("DEBUG", "DIGEST")
        assert b"used too much memory and was rolled back" in client.call(command, script, 0, 4000)
        assert memory.peak_bytes() < LIMIT
        assert client.call("DEBUG", "DIGEST") == before
        until(lambda: replicas.info(server, "memory")["mem_pressure"] == "ample")
        assert not client.call(command, script, 0, 300).startswith(b"-")  # 30 MB do fit


@pytest.mark.parametrize("keys", [[], ["a", "b"]], ids=["in a shard", "in a worker"])
def test_a_script_is_still_watched_once_it_is_busy(own_server, keys):
    options = "--memory-limit", str(LIMIT), "--busy-reply-threshold", "1"
    server = own_server(shards=len(keys) or 1, workers=1, extra=options)
    script = f"redis.call('KEYS', '*') for n = 1, 1e7 do end {TABLE}"
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        assert b"used too much memory" in client.call("EVAL", script, len(keys), *keys, 4000)
        assert memory.peak_bytes() < LIMIT


def test_a_frequent_script_leaves_a_rare_one_its_undo_log(own_server):
    server = start(own_server)
    frequent = [("EVAL", "return redis.call('INCR', 'calls')", 0)] * 500
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        replies = client.pipeline([*frequent, ("EVAL", TRANSFER.format(WRITES), 0, 4000)])
        assert (replies[-2], b"rolled back" in replies[-1]) == (b":500\r\n", True)
        assert memory.peak_bytes() < LIMIT


def test_the_rest_of_its_block_takes_effect(own_server):
    server = start(own_server, "--appendonly", "yes")
    block = ("MULTI",), ("SET", "a", 1), ("EVAL", TRANSFER.format(TABLE), 0, 4000), ("DEL", "b")
    with server.client(60) as client:
        assert b"rolled back" in client.pipeline([*block, ("EXEC",)])[-1]
        assert client.call("DEBUG", "LOADAOF") == OK
        assert client.call("KEYS", "*") == b"*1\r\n$1\r\na\r\n"


@pytest.mark.parametrize("size", [100_000, 70_000], ids=["as large", "smaller before"])
def test_a_script_that_replaces_more_than_is_free_is_not_stopped_for_its_undo_log(own_server, size):
    server = start(own_server)
    with server.client(60) as client, MemoryPeak(server.pid) as memory:
        for n in range(1, 1101):
            assert client.call("SET", n, bytes(size)) == OK
        assert client.call("EVAL", WRITES, 0, 1100) == b"$-1\r\n"
        assert memory.peak_bytes() < LIMIT
        assert client.pipeline(("GETRANGE", n, 0, 0) for n in (1, 1100)) == [b"$1\r\nx\r\n"] * 2


def test_without_protection_a_script_runs_to_its_end(own_server):
    server = start(own_server, "--memory-protection", "no")
    assert replicas.call(server, "EVAL", TRANSFER.format(TABLE), 0, 2000) == b":10\r\n"
