"""Values of 12 to 600 kB, which are sent from where they lie, arrive intact."""

import contextlib
import os
from random import Random

import pytest

from tests.support.memory_peak import MemoryPeak
from tests.support.patience import until
from tests.support.replicas import info
from tests.support.resp_client import encode

pytestmark = pytest.mark.long

OK = b"+OK\r\n"
# On both sides of the thresholds for direct writes, blobs, lent requests and bulk replies.
SIZES = (
    12_000,
    12_400,
    50_000,
    65_400,
    65_536,
    65_537,
    200_000,
    262_000,
    262_200,
    524_288,
    524_289,
)
SHAPES = {
    "one-shard": {"shards": 1},
    "three-shards": {"shards": 3, "workers": 2},
    "always": {"shards": 2, "extra": ("--appendonly", "yes", "--appendfsync", "always")},
}


def bulk(value):
    return b"$%d\r\n%b\r\n" % (len(value), value)


def draw_change(rng, name, value):
    """Return a command, its reply, and the key's next value."""
    new = rng.randbytes(rng.choice(SIZES))
    return rng.choice(
        [
            (("SET", name, new), OK, new),
            (("SET", name, new, "EX", 1000, "GET"), bulk(value), new),
            (("APPEND", name, b"end"), b":%d\r\n" % (len(value) + 3), value + b"end"),
            (("SETRANGE", name, 0, b"start"), b":%d\r\n" % len(value), b"start" + value[5:]),
            (("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, name, new), OK, new),
        ]
    )


@pytest.mark.parametrize("shape", SHAPES)
def test_a_value_may_change_while_its_reply_is_on_the_way(own_server, shape):
    server, rng = own_server(**SHAPES[shape]), Random(1)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client(60)) for _ in range(4)]
        expected = []
        for number, client in enumerate(clients):  # nobody reads until all is sent
            name, value = f"page{number}", rng.randbytes(100_000)
            script = [(("SET", name, value), OK)]
            for _ in range(20):
                script += [(("GET", name), bulk(value))] * rng.choice((1, 3))
                command, reply, value = draw_change(rng, name, value)
                script.append((command, reply))
            script += [(("GETDEL", name), bulk(value)), (("MEMORY", "PURGE"), OK)]
            for command, _ in script:
                client.send(encode(*command))
            expected.append([reply for _, reply in script])
        for client, replies in zip(clients, expected, strict=True):
            assert [client.read_reply() == reply for reply in replies] == [True] * len(replies)


def test_a_block_reads_more_values_than_a_message_can_borrow(own_server):
    values = [bytes([number]) * 70_000 for number in range(20)]
    commands = [command for value in values for command in (("SET", "a", value), ("GET", "a"))]
    with own_server(shards=1).client() as client:
        reply = client.pipeline([("MULTI",), *commands, ("DEL", "a"), ("EXEC",)])[-1]
    assert reply == b"*41\r\n" + b"".join(OK + bulk(value) for value in values) + b":1\r\n"


def test_values_that_wait_in_a_link_outlive_their_keys(own_server):
    server, rng = own_server(shards=1, workers=1), Random(2)
    values = {f"page{number}": rng.randbytes(200_000) for number in range(30)}
    with server.client(60) as client:
        assert set(client.pipeline(("SET", *pair) for pair in values.items())) == {OK}
        gets = [("GETDEL", name) for name in values]
        garbage = [("SETRANGE", name, 199_999, "x") for name in values]
        replies = client.pipeline([*gets, ("MEMORY", "PURGE"), *garbage, ("FLUSHALL",)])
        assert replies[:30] == [bulk(value) for value in values.values()]


@pytest.mark.parametrize("size", [9_000, 200_000, 600_000])
@pytest.mark.parametrize("workers", [1, 2])
def test_each_of_many_blocked_readers_gets_its_own_entry(own_server, workers, size):
    server, rng = own_server(shards=1, workers=workers), Random(size)
    values = {b"a": rng.randbytes(size), b"b": rng.randbytes(size)}
    with contextlib.ExitStack() as stack:
        writer, *readers = (stack.enter_context(server.client(60)) for _ in range(141))
        names = [rng.choice(list(values)) for _ in readers]
        for reader, name in zip(readers, names, strict=True):
            reader.send(encode("XREAD", "BLOCK", 0, "STREAMS", name, 0))
            reader.send(encode("ECHO", "next"))
        until(lambda: info(server, "clients")["blocked_clients"] == "140")
        adds = [("XADD", name, "1-1", "f", value) for name, value in values.items()]
        assert writer.pipeline([("MULTI",), *adds, ("EXEC",)])[-1].count(b"1-1") == 2
        replies = {name: writer.call("XREAD", "STREAMS", name, 0) for name in values}
        for reader, name in zip(readers, names, strict=True):
            assert values[name] in replies[name]
            assert (reader.read_reply() == replies[name], reader.read_reply()) == (
                True,
                bulk(b"next"),
            )


@pytest.mark.skipif(
    any("asan" in os.environ.get(name, "") for name in ("LD_PRELOAD", "SHARDIS_TEST_WRAPPER")),
    reason="sanitizers take their own time and memory",
)
def test_blocked_readers_share_a_large_entry_in_the_shard(own_server):
    server = own_server(shards=1, workers=1)
    with contextlib.ExitStack() as stack:
        writer, *readers = (stack.enter_context(server.client(60)) for _ in range(301))
        for reader in readers:
            reader.send(encode("XREAD", "BLOCK", 0, "STREAMS", "events", 0))
        until(lambda: info(server, "clients")["blocked_clients"] == "300")
        with MemoryPeak(server.pid) as memory:
            before = memory.peak_bytes()
            writer.call("XADD", "events", "*", "f", bytes(400_000))
            assert all(len(reader.read_reply()) > 400_000 for reader in readers)
            # As in Redis, the server may hold each client's reply once.
            assert memory.peak_bytes() - before < 1.2 * 300 * 400_000
