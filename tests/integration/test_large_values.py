"""Values of 100 MiB and more arrive intact, and do not block other clients in the meantime.

During a transfer, a client in a separate process measures its own latency. The maximum allowed
latencies are in bench/limits.py.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable

import pytest

from tests.support import processes, timings
from tests.support.prober import latencies
from tests.support.resp_client import RespClient, encode, integer
from tests.support.servers import Configuration, Oracle, ServerPool, Shardis

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transport")]
MIB = 1 << 20


@functools.cache
def block() -> bytes:
    return b"".join(hashlib.sha256(b"%d" % number).digest() for number in range(1 << 15))


def pattern(size: int) -> bytes:
    """Return `size` bytes in which a missing or repeated chunk is detectable."""
    count, rest = divmod(size, len(block()))
    return b"".join([*[block()] * count, block()[:rest]])


def send_bulk_command(client: RespClient, name: str, key: str, value: bytes) -> bytes:
    """Send SET or APPEND without copying `value` into another buffer, and return the reply."""
    client.send(b"*3\r\n" + encode(name, key)[4:] + b"$%d\r\n" % len(value))
    client.send(value)
    client.send(b"\r\n")
    return client.read_reply()


def fetch(client: RespClient, key: str) -> bytearray:
    """GET `key`, reading the value straight into a buffer of the announced size."""
    client.send(encode("GET", key))
    received = bytearray()
    while b"\r\n" not in received:
        received += client.socket.recv(64)
    head, _, start = bytes(received).partition(b"\r\n")
    assert head[:1] == b"$", head
    whole = bytearray(int(head[1:]) + 2)
    whole[: len(start)] = start
    view, at = memoryview(whole), len(start)
    while at < len(whole):
        count = client.socket.recv_into(view[at:])
        assert count, "closed by the server"
        at += count
    assert whole.endswith(b"\r\n")
    view.release()
    del whole[-2:]
    return whole


def holds_up_nobody(server: Shardis, name: str, move: Callable[[], None]) -> None:
    """Call `move`, which transfers large values, and measure another client's latency.

    The latencies are printed under the label `name`. Their p95 and maximum go to `timings.record`,
    and are not checked here.
    """
    with latencies(server.port) as seconds:
        move()
    print(f"{name}: {seconds}")
    timings.record("GET during a large transfer, p95 s", sorted(seconds)[len(seconds) * 95 // 100])
    timings.record("GET during a large transfer, max s", max(seconds))


def round_trip(server: Shardis, size: int) -> None:
    value = pattern(size)
    with server.client(timeout=120.0) as client:

        def move() -> None:
            assert send_bulk_command(client, "SET", "{big}1", value) == b"+OK\r\n"
            assert client.call("STRLEN", "{big}1") == integer(size)
            assert fetch(client, "{big}1") == value

        client.call("SET", "probe", "v")
        holds_up_nobody(server, f"SET, STRLEN, GET of {size // MIB} MiB", move)
        assert client.call("GETRANGE", "{big}1", size - 5, -1) == b"$5\r\n%s\r\n" % value[-5:]
        assert client.call("DEL", "{big}1") == integer(1)


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.timed
def test_a_hundred_mib_arrives_whole_and_holds_up_nobody(
    shards: int, server_pool: ServerPool
) -> None:
    round_trip(server_pool.get(Configuration(shards=shards)), 100 * MIB)


@pytest.mark.slow
@pytest.mark.timed
def test_the_largest_value_arrives_whole_and_holds_up_nobody(shardis: Shardis) -> None:
    round_trip(shardis, 512 * MIB)


@pytest.mark.timed
def test_append_grows_a_value_by_large_pieces(shardis: Shardis) -> None:
    piece = pattern(10 * MIB)
    with shardis.client(timeout=60.0) as client:

        def move() -> None:
            client.call("DEL", "k")
            for number in range(1, 11):
                length = send_bulk_command(client, "APPEND", "k", piece)
                assert length == integer(number * len(piece))

        client.call("SET", "probe", "v")
        holds_up_nobody(shardis, "10 x APPEND of 10 MiB", move)
        assert fetch(client, "k") == piece * 10


def test_a_small_append_to_a_large_value_is_quick(shardis: Shardis) -> None:
    """Many small APPENDs to a 50 MiB string finish quickly.

    The string must grow with spare capacity, or each APPEND would copy all of it.
    """
    with shardis.client(timeout=60.0) as client:
        send_bulk_command(client, "SET", "k", pattern(50 * MIB))
        replies = client.pipeline([("APPEND", "k", "0123456789")] * 3000)
    assert replies == [integer(50 * MIB + 10 * number) for number in range(1, 3001)]


def test_the_first_change_of_a_large_value_copies_little_of_it(
    own_server: Callable[..., Shardis],
) -> None:
    """The first SETRANGE or APPEND after a large SET copies only a little of the value.

    Regression: the whole value was copied out of its request buffer, blocking all clients.
    """
    value = bytearray(pattern(40 * MIB + 123))
    server = own_server(shards=1)
    with server.client(timeout=60.0) as client:
        send_bulk_command(client, "SET", "k", value)
        (pid,) = server.shard_pids().values()
        before = processes.reset_peak(pid)
        client.call("SETRANGE", "k", 20 * MIB, "changed")
        client.call("APPEND", "k", "more")
        assert processes.peak_bytes(pid) - before < 10 * MIB
        value[20 * MIB : 20 * MIB + 7] = b"changed"
        assert fetch(client, "k") == value + b"more"


def test_several_clients_move_large_values_at_once(shardis: Shardis) -> None:
    """Chunks of values that several clients send at the same time are never mixed up."""
    values = {f"key{number}": pattern(8 * MIB + number) for number in range(6)}
    clients = [shardis.client(timeout=60.0) for _ in values]
    try:
        heads = []
        for client, (key, value) in zip(clients, values.items(), strict=True):
            client.send(b"*3\r\n" + encode("SET", key)[4:] + b"$%d\r\n" % len(value))
            heads.append(memoryview(value))
        step = 1 << 18
        for at in range(0, 9 * MIB, step):
            for client, view in zip(clients, heads, strict=True):
                client.send(bytes(view[at : at + step]))
        for client in clients:
            client.send(b"\r\n")
            assert client.read_reply() == b"+OK\r\n"
        for client, (key, value) in zip(reversed(clients), values.items(), strict=True):
            assert fetch(client, key) == value
    finally:
        for client in clients:
            client.close()


def test_memory_of_a_large_value_comes_back(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1)
    with server.client(timeout=60.0) as client:
        value = pattern(60 * MIB)
        send_bulk_command(client, "SET", "k", value)
        fetch(client, "k")
        client.call("FLUSHALL")
        before = processes.memory_bytes(server.pids())
        for _ in range(5):
            send_bulk_command(client, "SET", "k", value)
            fetch(client, "k")
            client.call("DEL", "k")
        grown = processes.memory_bytes(server.pids()) - before
    assert grown < 150 * MIB


@pytest.mark.parametrize("limit", [MIB, 2 * MIB])
def test_a_bulk_beyond_proto_max_bulk_len_is_refused(
    limit: int, own_server: Callable[..., Shardis], oracle: Oracle
) -> None:
    ours = own_server(shards=2)
    try:
        for server in (ours, oracle):
            with server.client() as admin:
                assert admin.call("CONFIG", "SET", "proto-max-bulk-len", limit) == b"+OK\r\n"
            with server.client() as client:
                assert send_bulk_command(client, "SET", "k", b"x" * limit) == b"+OK\r\n"
                client.send(b"*3\r\n" + encode("SET", "k")[4:] + b"$%d\r\n" % (limit + 1))
                assert client.read_to_end() == b"-ERR Protocol error: invalid bulk length\r\n"
            too_large = b"-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n"
            with server.client() as client:
                assert client.call("APPEND", "k", "x") == too_large
                assert client.call("SETRANGE", "k", limit, "x") == too_large
                assert client.call("STRLEN", "k") == integer(limit)
    finally:
        with oracle.client() as admin:
            admin.call("CONFIG", "SET", "proto-max-bulk-len", 512 * MIB)


def test_only_an_argument_that_comes_in_counts_as_query_buffer(
    own_server: Callable[..., Shardis],
) -> None:
    """As in Redis 7.2, client-query-buffer-limit applies only to the argument being received.

    Complete commands, and the earlier arguments of the current one, do not count.
    """
    server = own_server(
        shards=2, extra=("--client-query-buffer-limit", "1mb", "--redis-version", "7.2.6")
    )
    calls = [encode("SET", f"k{number}", "x" * 1000) for number in range(3000)]
    with server.client(timeout=20.0 * server.slowness) as client:
        client.send(b"".join(calls))
        assert set(client.read_replies(3000)) == {b"+OK\r\n"}
        client.send(b"".join([encode("MULTI"), *calls, encode("EXEC")]))
        assert client.read_replies(3002)[-1].count(b"+OK\r\n") == 3000
        assert client.call("DEL", *map(str, range(300_000))) == b":0\r\n"
        assert (
            client.call("MSET", *(word for key in "abcd" for word in (key, "x" * 900_000)))
            == b"+OK\r\n"
        )


def test_the_query_buffer_limit_is_exact(own_server: Callable[..., Shardis]) -> None:
    """An argument is accepted only if it fits in client-query-buffer-limit with its CRLF."""
    server = own_server(extra=("--client-query-buffer-limit", "1mb"))
    with server.client() as within, server.client() as beyond:
        assert within.call("SET", "k", b"x" * (MIB - 2)) == b"+OK\r\n"
        beyond.send(encode("SET", "k", b"x" * (MIB - 1)))
        assert beyond.read_to_end() == b""
        assert within.call("STRLEN", "k") == integer(MIB - 2)


def test_a_query_buffer_beyond_its_limit_ends_the_connection(
    own_server: Callable[..., Shardis], oracle: Oracle
) -> None:
    """Exceeding `client-query-buffer-limit` closes the connection without a reply, as in Redis.

    A client within the limit is unaffected.
    """
    ours = own_server(shards=2)
    try:
        for server in (ours, oracle):
            with server.client() as within, server.client() as beyond:
                reply = within.call("CONFIG", "SET", "client-query-buffer-limit", MIB)
                assert reply == b"+OK\r\n"
                beyond.send(b"*3\r\n" + encode("SET", "k")[4:] + b"$%d\r\n" % (4 * MIB))
                for _ in range(64):
                    beyond.send(b"x" * (MIB // 16))
                assert beyond.read_to_end() == b""
                assert within.call("SET", "k", b"x" * (MIB // 2)) == b"+OK\r\n"
                assert within.call("STRLEN", "k") == integer(MIB // 2)
    finally:
        with oracle.client() as admin:
            admin.call("CONFIG", "SET", "client-query-buffer-limit", 1 << 30)
