"""Tests clients that send garbage, stop halfway, never read, or disconnect abruptly.

Garbage must get the same reply as from redis-server, and close the connection in the same cases.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from tests.support import processes, timings
from tests.support.patience import until
from tests.support.resp_client import RespClient, bulk, encode, integer
from tests.support.servers import Configuration, Oracle, Server, ServerPool, Shardis, uses_stand_in
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transport")]

# Keep these small, so that the server has read all of the input when it finds the error. If it
# closed a socket with unread data, the client would get a TCP reset instead of the error reply.
PROTOCOL_ERRORS = {
    "negative bulk length": b"*1\r\n$-1\r\n",
    "bulk length no number": b"*1\r\n$abc\r\n",
    "bulk length with a sign": b"*1\r\n$+4\r\nPING\r\n",
    "bulk length with a space": b"*1\r\n$ 4\r\nPING\r\n",
    "empty bulk length": b"*1\r\n$\r\n",
    "bulk longer than allowed": b"*1\r\n$536870913\r\n",
    "bulk length beyond 64 bits": b"*1\r\n$99999999999999999999\r\n",
    "array length with a leading zero": b"*01\r\n",
    "bulk length with leading zeros": b"*1\r\n$004\r\n",
    "no bulk": b"*1\r\nPING\r\n",
    "integer for a bulk": b"*2\r\n$3\r\nGET\r\n:1\r\n",
    "nothing for a bulk": b"*1\r\n\r\n",
    "a control byte for a bulk": b"*1\r\n\x01\r\n",
    "array length no number": b"*abc\r\n",
    "empty array length": b"*\r\n",
    "array length beyond int": b"*2147483648\r\n",
    "array length beyond 64 bits": b"*99999999999999999999\r\n",
    "array length with a space": b"* 1\r\n",
    "unbalanced quotes": b'SET a "b\r\n',
    "unbalanced single quotes": b"SET a 'b\r\n",
    "text behind a closing quote": b'SET "a"b c\r\n',
    "inline beyond 64 KiB": b"x" * 65_600,
    "array length line beyond 64 KiB": b"*" + b"1" * 65_600,
    "bulk length line beyond 64 KiB": b"*1\r\n$" + b"1" * 65_600,
    "good commands before the error": encode("SET", "k", "v") + encode("GET", "k") + b"*1\r\n!\r\n",
    "good commands behind the error": b"*1\r\n!\r\n" + encode("SET", "k", "v"),
}

HARMLESS = {
    "empty lines": b"\r\n\r\n\n",
    "empty arrays": b"*0\r\n*-1\r\n*-5\r\n",
    "a line ended by LF alone": b"SET k v\nGET k\n",
    "blanks around words": b"  SET   k \t v  \r\nGET k\r\n",
    "quoted words": b"SET k \"a\\x41\\n\\\"b\"\r\nGET k\r\nSET k 'it\\'s'\r\nGET k\r\n",
    "an empty quoted word": b'SET k ""\r\nGET k\r\n',
    "a NUL in a line": b"GET a\x00b\r\n",
    "a bulk that doesn't end in CR LF": b"*1\r\n$4\r\nPINGxx*1\r\n$4\r\nPING\r\n",
    "a web browser": b"OPTIONS / HTTP/1.1\r\n",
    "binary command names": b"*1\r\n$3\r\n\x00\xff\n\r\n*2\r\n$0\r\n\r\n$1\r\na\r\n",
    "a very long command name": encode("x" * 5000, "y" * 5000, "z" * 5000),
    "many arguments": encode("MGET", *(f"key{number}" for number in range(5000))),
    "half a length": b"*",
    "half a command": b"*2\r\n$3\r\nGET\r\n$3\r\nab",
    "half a line": b"PING",
    "half a command behind whole ones": encode("PING") * 3 + b"*2\r\n$3\r\nGE",
}


def answer(server: Server, data: bytes, *, cut: int = 0, end: bool) -> tuple[bytes, bool]:
    """Send `data`, and return all bytes received and whether the server closed the connection.

    A nonzero `cut` splits the data into two writes at that offset. With `end`, the client
    half-closes the connection after sending.
    """
    with server.client(timeout=5.0) as client:
        client.send(data[:cut])
        if cut:
            time.sleep(0.005)
        client.send(data[cut:])
        if end:
            client.end_sending()
            return client.read_to_end(), True
        # Read until the server closes the connection or stays silent for a while.
        replies = client.read_until_quiet(3.0)
        return replies, client.closed


@pytest.mark.parametrize("data", PROTOCOL_ERRORS.values(), ids=PROTOCOL_ERRORS)
def test_a_protocol_error_is_told_and_ends_the_connection(
    data: bytes, shardis: Shardis, oracle: Oracle
) -> None:
    expected = answer(oracle, data, end=False)
    assert answer(shardis, data, end=False) == expected
    assert expected[1], "the case is about an error that closes"
    cut = min(len(data) // 2, 60_000)
    assert answer(shardis, data, cut=cut, end=False) == expected


@pytest.mark.parametrize("data", HARMLESS.values(), ids=HARMLESS)
def test_odd_input_is_answered_as_by_redis(data: bytes, shardis: Shardis, oracle: Oracle) -> None:
    """Unusual input gets the same replies as from Redis, whether it is sent whole or in two parts.

    The client then closes its sending side, and reads until the server closes the connection.
    """
    expected = answer(oracle, data, end=True)
    assert answer(shardis, data, end=True) == expected
    assert answer(shardis, data, cut=len(data) // 2, end=True) == expected


@pytest.mark.parametrize("seed", range(60))
def test_random_bytes_are_answered_as_by_redis(seed: int, shardis: Shardis, oracle: Oracle) -> None:
    data = nonsense(seed)
    assert answer(shardis, data, end=True) == answer(oracle, data, end=True), data


def nonsense(seed: int) -> bytes:
    """Return anything from random noise to nearly valid RESP, small enough for a single read."""
    draw = random.Random(seed)
    kind = seed % 4
    if kind == 0:
        return draw.randbytes(draw.randint(1, 3000))
    if kind == 1:
        pieces = [b"*", b"$", b"\r\n", b"\n", b"-1", b"3", b"GET", b"1", b" ", b'"', b"\x00", b":"]
        return b"".join(draw.choices(pieces, k=draw.randint(1, 200)))
    good = b"".join(
        encode(*draw.choice([("SET", "k", "v"), ("GET", "k"), ("PING",), ("MGET", "a", "k")]))
        for _ in range(draw.randint(1, 10))
    )
    damaged = bytearray(good)
    for _ in range(draw.randint(1, 4)):
        at = draw.randrange(len(damaged))
        if kind == 2:
            damaged[at] = draw.randrange(256)
        else:
            del damaged[at : at + draw.randint(1, 5)]
            if not damaged:
                break
    return bytes(damaged)


def test_a_huge_announcement_costs_nothing_until_it_is_sent(shardis: Shardis) -> None:
    before = processes.memory_bytes(shardis.pids())
    with ExitStack() as stack:
        for announcement in (
            b"*2147483647\r\n",
            b"*1000000\r\n$3\r\nDEL\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\n",
            b"*2\r\n$536870912\r\n",
        ):
            for _ in range(5):
                client = stack.enter_context(shardis.client())
                client.send(announcement)
        time.sleep(0.3)
        grown = processes.memory_bytes(shardis.pids()) - before
        with shardis.client() as client:
            assert client.call("PING") == b"+PONG\r\n"
    assert grown < 64 << 20


@pytest.mark.timed
def test_a_slow_reader_holds_up_nobody_and_loses_nothing(
    shardis: Shardis, connect: Callable[..., RespClient]
) -> None:
    slow, quick = connect(timeout=60.0), connect()
    value = bytes(range(256)) * 400
    gets = 400
    slow.call("SET", "{slow}k", value)
    slow.send(encode("GET", "{slow}k") * gets)
    worst = 0.0
    ends = time.monotonic() + 1.5
    while time.monotonic() < ends:
        started = time.monotonic()
        assert quick.call("SET", "other", "v") == b"+OK\r\n"
        assert quick.call("STRLEN", "{slow}k") == integer(len(value))
        worst = max(worst, time.monotonic() - started)
    timings.record("commands beside a slow reader, max s", worst)
    for _ in range(gets):
        assert slow.read_reply() == bulk(value)
        time.sleep(0.0005)
    assert slow.call("PING") == b"+PONG\r\n"


def test_a_slow_reader_that_leaves_is_forgotten(shardis: Shardis) -> None:
    with shardis.client() as client:
        client.call("SET", "k", b"x" * 100_000)
        client.send(encode("GET", "k") * 500)
        time.sleep(0.3)
        client.abort()
    with shardis.client() as client:
        assert client.call("PING") == b"+PONG\r\n"
    until(
        lambda: "connected_clients:1\r" in shardis.info("clients"),
        5,
        lambda: shardis.info("clients"),
        ignoring=(),
    )


ROUNDS = scaled(4, 10)
CONNECTIONS = 1000 * ROUNDS
BATCH = 100
# A stand-in server (SHARDIS_TEST_COMMAND) is so small that its allocator's cache is a large part of
# its RSS.
RSS_SLACK_BYTES = (16 if uses_stand_in() else 1) << 20


def test_thousands_of_dropped_connections_leave_nothing_behind(
    server_pool: ServerPool,
) -> None:
    """Each round opens many connections, and drops them in five different states.

    The first round is a warm-up, which sets the baseline for memory use.
    """
    server = server_pool.get(Configuration(shards=2, workers=2))
    draw = random.Random(1)
    after: list[int] = []
    # A TLS handshake costs 100 times as much as a plain connection.
    connections = CONNECTIONS // 10 if server_pool.transport == "tls" else CONNECTIONS
    for _ in range(ROUNDS):
        for _ in range(connections // ROUNDS // BATCH):
            clients = [server.client(timeout=30.0) for _ in range(BATCH)]
            for number, client in enumerate(clients):
                way = number % 5
                if way == 1:
                    client.send(encode("SET", f"key{number}", b"v" * draw.randint(1, 2000)))
                elif way == 2:
                    client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n" + b"x" * 20_000)
                elif way == 3:
                    client.send(encode("GET", f"key{number - 2}") * 50)
                elif way == 4:
                    client.send(b"*1\r\nnonsense\r\n")
            for number, client in enumerate(clients):
                if number % 3:
                    client.close()
                else:
                    client.abort()
        server.flush()
        until(lambda: "connected_clients:1\r" in server.info("clients"), 10)
        time.sleep(0.1)
        after.append(processes.memory_bytes(server.pids()))
    with server.client() as client:
        assert client.call("PING") == b"+PONG\r\n"
    shown = [round(size / (1 << 20), 1) for size in after]
    print(f"RSS after each round, MiB: {shown}")
    assert max(after[1:]) <= after[0] * 1.10 + RSS_SLACK_BYTES, shown
