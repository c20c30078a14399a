"""Clients' buffers stay within the server's memory, as measured by the PSS of all its processes.

The servers are empty. Those under pressure get a `memory-limit` of twice their idle size.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from protocol.slots import key_slot
from tests.support import processes
from tests.support.memory_peak import HEAP, MemoryPeak, charged_bytes
from tests.support.patience import until
from tests.support.replicas import call, follow, info
from tests.support.resp_client import RespClient, bulk, encode
from tests.support.servers import Shardis
from tests.support.shardctl import shardctl

MIB = 1 << 20
OK = b"+OK\r\n"
NOISE = random.Random(1).randbytes(MIB)
PAGE = NOISE[:200_000]
LIMIT_BYTES = 180 * MIB
LIMITED = ("--memory-limit", str(LIMIT_BYTES))
CLUSTER = ("--cluster-enabled", "yes")
HAS_ASAN = "asan" in os.environ.get("LD_PRELOAD", "")

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only"), pytest.mark.fresh_interpreter]
without_asan = pytest.mark.skipif(HAS_ASAN, reason="sanitizers take their own time and memory")

Start = Callable[..., Shardis]


@contextlib.contextmanager
def growing_by_less_than(server: Shardis, size: int) -> Iterator[None]:
    with MemoryPeak(server.pid, HEAP) as memory:
        before = memory.current_bytes()
        assert before
        yield
        assert HAS_ASAN or (memory.peak_bytes() - before) / MIB < size / MIB


@contextlib.contextmanager
def within_its_limit(server: Shardis) -> Iterator[None]:
    with MemoryPeak(server.pid) as memory:
        yield
        assert memory.peak_bytes() / MIB < LIMIT_BYTES / MIB


def expect(client: RespClient, reply: bytes, count: int, bytes_per_second: float = 1e12) -> None:
    """Read this reply so many times, without reading ahead."""
    started, buffer = time.monotonic(), bytearray(len(reply))
    for done in range(count):
        rest = memoryview(buffer)
        while rest:
            size = client.socket.recv_into(rest)
            assert size, f"disconnected after {done} replies"
            rest = rest[size:]
        assert buffer == reply
        time.sleep(max(0, started + done * len(reply) / bytes_per_second - time.monotonic()))


def subscribe(server: Shardis) -> RespClient:
    client = server.client()
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    client.call("SUBSCRIBE", "c")
    return client


def unsent_bytes(server: Shardis, client: RespClient | None = None) -> int:
    """Sum the server's send queues, to `client` or to all, including those of closed sockets."""
    peer = f"{client.socket.getsockname()[1]:04X}" if client else r"\w+"
    line = rf"(?m)^ *\d+: \w+:{server.port:04X} \w+:{peer} (?!0A)\w\w (\w+):"
    return sum(int(one, 16) for one in re.findall(line, Path("/proc/net/tcp").read_text()))


def evicted(server: Shardis) -> int:
    return int(info(server, "stats")["evicted_clients"])


def key_of_first_shard() -> str:
    return next(key for key in map(str, range(100)) if key_slot(key.encode()) < 8192)


@pytest.mark.parametrize("place", ["tcp", "tls", "shard port"])
def test_a_subscriber_that_stays_behind_holds_only_what_it_has_not_read(
    own_server: Start, place: str
) -> None:
    transport, extra = ("tcp", CLUSTER) if place == "shard port" else (place, ())
    server = own_server(shards=1, workers=1, transport=transport, extra=extra)
    node, message = server.node(0) if extra else server, NOISE[:10_000]
    with subscribe(node) as reader, node.client() as writer, growing_by_less_than(server, 30 * MIB):
        for step in range(80):
            writer.pipeline([("PUBLISH", "c", message)] * 100)
            if step >= 10:
                expect(reader, encode("message", "c", message), 100)


def test_an_occasional_large_reply_leaves_no_buffer_behind(own_server: Start) -> None:
    server, value = own_server(shards=1, workers=1), NOISE[:60_000]
    call(server, "SET", "page", value)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client()) for _ in range(500)]
        with growing_by_less_than(server, 8 * MIB):
            for client in clients:
                assert client.call("GET", "page") == bulk(value)


@pytest.mark.parametrize(("aof", "copies"), [("no", 1.5), ("yes", 2.5)])
def test_a_large_block_is_freed_as_it_runs(own_server: Start, aof: str, copies: float) -> None:
    server = own_server(shards=1, workers=1, extra=("--appendonly", aof))
    values = {b"key%d" % n: NOISE[n : n + 9001] for n in range(4000)}
    size = sum(map(len, values.values()))
    with server.client(60) as client:
        with growing_by_less_than(server, int(copies * size)):
            block = [("MULTI",), *(("SET", *item) for item in values.items()), ("EXEC",)]
            assert client.pipeline(block)[-1] == b"*4000\r\n" + OK * 4000
        if aof == "yes":
            assert client.call("DEBUG", "LOADAOF") == OK
        assert client.pipeline(("GET", key) for key in values) == [*map(bulk, values.values())]


@pytest.mark.sample(place="one shard")
@without_asan
@pytest.mark.parametrize("place", ["one shard", "tls", "three shards", "mget", "shard port"])
def test_a_long_pipeline_waits_for_its_slow_reader(own_server: Start, place: str) -> None:
    server = own_server(
        shards=1 if place in ("one shard", "tls") else 2 if place == "shard port" else 3,
        workers=1,
        transport="tls" if place == "tls" else "tcp",
        extra=LIMITED + (CLUSTER if place == "shard port" else ()),
    )
    keys = [key_of_first_shard()] * 4 if place == "shard port" else list("abcd")
    node = server.node(0) if place == "shard port" else server
    request, reply = b"".join(encode("GET", key) for key in keys), bulk(PAGE) * 4
    if place == "mget":
        request, reply = encode("MGET", *keys), b"*4\r\n" + reply
    with node.client() as client:
        client.pipeline(("SET", key, PAGE) for key in keys)
        with within_its_limit(server):
            client.send(request * 250)
            time.sleep(0.5)
            expect(client, reply, 250, 300e6)


@without_asan
@pytest.mark.parametrize("place", ["one shard", "three shards", "shard port"])
@pytest.mark.parametrize("readers", [1, 2])
def test_slow_readers_leave_room_for_others(own_server: Start, place: str, readers: int) -> None:
    """About 170 MB are left before the first step, and each reader asks for 400."""
    extra = "--memory-limit", "320mb", *(CLUSTER if place == "shard port" else ())
    server = own_server(shards=3 if place == "three shards" else 1, workers=1, extra=extra)
    node = server.node(0) if place == "shard port" else server
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.client()) for _ in range(readers)]
        clients[0].pipeline(("SET", key, PAGE) for key in "abcd")
        for client in clients:
            client.send(b"".join(encode("GET", key) for key in "abcd") * 500, receive=False)
        until(lambda: int(info(server, "memory")["mem_held_clients"]) > 40 * MIB)
        time.sleep(0.5)
        assert info(server, "memory")["mem_pressure"] == "ample"
        for client in clients:
            expect(client, bulk(PAGE), 2000)


@without_asan
@pytest.mark.parametrize(("protection", "count"), [("yes", 250), ("no", 700)])
def test_a_reader_within_its_share_is_not_held_back(
    own_server: Start, protection: str, count: int
) -> None:
    extra = "--memory-limit", "320mb", "--memory-protection", protection
    server = own_server(shards=1, workers=1, extra=extra)
    call(server, "SET", "page", PAGE)
    with server.client() as client:
        client.send(encode("GET", "page") * count + encode("SET", "done", 1), receive=False)
        until(lambda: call(server, "EXISTS", "done") == b":1\r\n")
        expect(client, bulk(PAGE), count)


@without_asan
@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("event", ["pause", "replica", "split"])
def test_waiting_for_commands_in_flight_does_not_drop_a_held_reader(
    own_server: Start, shards: int, event: str
) -> None:
    extra = "--memory-limit", "400mb", "--repl-diskless-sync-delay", "0"
    server = own_server(shards=shards, workers=1, extra=extra)
    call(server, "SET", "page", PAGE)
    with server.client() as client:
        client.send(encode("GET", "page") * 2500, receive=False)
        until(lambda: int(info(server, "memory")["mem_held_clients"]) > 80 * MIB)
        if event == "pause":
            assert call(server, "CLIENT", "PAUSE", 50) == OK
        elif event == "replica":
            follow(own_server(shards=1, workers=1), server)
        else:
            assert shardctl(server, "shards", "add", "--yes").returncode == 0
        time.sleep(0.5)
        expect(client, bulk(PAGE), 2500)


@without_asan
def test_a_client_may_write_its_whole_pipeline_before_it_reads(own_server: Start) -> None:
    server = own_server(shards=1, workers=1, extra=LIMITED)
    call(server, "SET", "page", PAGE)
    with server.client() as client, within_its_limit(server):
        client.send(encode("GET", "page") * 1000)
        time.sleep(0.5)
        client.socket.sendall(encode("SET", "other", PAGE) * 60)  # more than the sockets hold
        expect(client, bulk(PAGE), 1000)
        expect(client, OK, 60)


@without_asan
@pytest.mark.parametrize("shards", [1, 2])
def test_writes_behind_replies_that_fit_do_not_pile_up(own_server: Start, shards: int) -> None:
    server = own_server(shards=shards, workers=1, extra=("--memory-limit", "400mb"))
    call(server, "SET", "page", PAGE)
    with server.client(60) as client, growing_by_less_than(server, 230 * MIB):
        client.socket.sendall(encode("GET", "page") * 800)
        for _ in range(150):
            client.send(encode("SET", "other", PAGE) * 10, receive=False)
        expect(client, bulk(PAGE), 800)
        expect(client, OK, 1500)


@without_asan
@pytest.mark.parametrize("size", [1000, 100_000])
def test_a_message_for_many_subscribers_is_held_and_counted_once(
    own_server: Start, size: int
) -> None:
    server, message = own_server(shards=1, workers=1, extra=LIMITED), NOISE[:size]
    readers = [subscribe(server) for _ in range(20)]
    with server.client() as writer, within_its_limit(server):
        ballast = LIMIT_BYTES - charged_bytes(server.pid) - 45 * MIB
        writer.call("DEBUG", "POPULATE", ballast // 10_000, "key", 10_000)
        for _ in range(100):
            time.sleep(0.005)
            writer.pipeline([("PUBLISH", "c", message)] * (100_000 // size))
        time.sleep(0.5)
        for reader in readers:
            with reader:
                expect(reader, encode("message", "c", message) * (100_000 // size), 100)


@pytest.mark.parametrize("readers_per_channel", [1, 2])
def test_own_messages_between_broadcasts_are_counted_in_full(
    own_server: Start, readers_per_channel: int
) -> None:
    server, message = own_server(shards=1, workers=1), NOISE[:20_000]
    channels = [f"user{n // readers_per_channel}" for n in range(20)]
    with contextlib.ExitStack() as stack, server.client() as writer:
        for channel in channels:
            stack.enter_context(subscribe(server)).call("SUBSCRIBE", channel)
        for _ in range(400):  # more than a socket takes
            writer.call("PUBLISH", "c", message)
        for _ in range(rounds := 100 * readers_per_channel):
            writer.pipeline([("PUBLISH", one, message) for one in set(channels)])
        writer.call("PUBLISH", "c", message)
        size = rounds * len(set(channels)) * len(message)

        def held_in_process() -> int:
            return int(info(server, "memory")["mem_held_clients"]) - unsent_bytes(server)

        until(lambda: size < held_in_process() < 1.5 * size)


@without_asan
def test_the_stalled_subscriber_goes_and_the_one_that_reads_stays(own_server: Start) -> None:
    extra = *LIMITED, "--client-output-buffer-limit", "pubsub 0 0 0"
    server = own_server(shards=1, workers=2, extra=extra)
    idle = charged_bytes(server.pid)
    with subscribe(server) as stalled, subscribe(server) as reader, server.client() as writer:
        with within_its_limit(server):
            for step in range(600):
                writer.call("PUBLISH", "c", PAGE)
                expect(reader, encode("message", "c", PAGE), int(step >= 50))
                time.sleep(0.002)
        assert evicted(server) == 1
        assert len(stalled.read_to_end()) < 20 * MIB
        until(lambda: charged_bytes(server.pid) < idle + 35 * MIB, 20)


@without_asan
@pytest.mark.parametrize(
    "start", [b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$400000000\r\n", b"MULTI\r\n"], ids=["value", "block"]
)
def test_input_that_cannot_fit_ends_its_connection(own_server: Start, start: bytes) -> None:
    server = own_server(shards=1, workers=1, extra=LIMITED)
    with server.client() as client, server.client() as other, within_its_limit(server):
        client.send(start)
        for _ in range(800):
            client.send(encode("GET", PAGE), receive=False)
        assert evicted(server) == 1
        assert other.call("PING") == b"+PONG\r\n"


@without_asan
def test_writers_wait_in_their_sockets_for_a_slow_shard(own_server: Start) -> None:
    server, count = own_server(shards=1, workers=1, extra=LIMITED), 100
    request = encode("SET", "key", NOISE[:20_000]) * count

    def write(client: RespClient) -> list[bytes]:
        with client:
            client.send(request)
            return client.read_replies(count)

    clients, shard = [server.client(30) for _ in range(80)], server.shard_pids()[0]
    with within_its_limit(server), ThreadPoolExecutor(len(clients)) as pool:
        with processes.stopped(shard):
            replies = pool.map(write, clients)
            time.sleep(1)
        assert list(replies) == [[OK] * count] * len(clients)


@without_asan
def test_a_blocked_client_that_closes_behind_a_pipeline_takes_no_job(own_server: Start) -> None:
    server = own_server(shards=1, workers=1)
    assert call(server, "CONFIG", "SET", "memory-limit", charged_bytes(server.pid) + 28 * MIB) == OK
    until(lambda: int(info(server, "memory")["mem_pressure_level"]) >= 2)
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            client = stack.enter_context(server.client())
            client.send(encode("BLPOP", "jobs", 0) + encode("GET", bytes(1000)) * 600)
        until(lambda: info(server, "clients")["blocked_clients"] == "2")
    until(lambda: info(server, "clients")["blocked_clients"] == "0")
    assert call(server, "CONFIG", "SET", "memory-limit", "1gb") == OK
    until(lambda: info(server, "memory")["mem_pressure"] == "ample")
    assert call(server, "RPUSH", "jobs", "job") == b":1\r\n"
    assert call(server, "LLEN", "jobs") == b":1\r\n"
