"""Many clients at once, and MONITOR, stay within the memory of an empty server of 180 MB."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.test_client_memory import (
    CLUSTER,
    LIMITED,
    MIB,
    NOISE,
    OK,
    PAGE,
    Start,
    evicted,
    expect,
    growing_by_less_than,
    key_of_first_shard,
    within_its_limit,
    without_asan,
)
from tests.support import processes
from tests.support.memory_peak import HEAP, charged_bytes
from tests.support.patience import until
from tests.support.replicas import call, info
from tests.support.resp_client import RespClient, bulk, encode

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only"), pytest.mark.fresh_interpreter]

BLOCK = encode("MULTI") + encode("SET", "key", NOISE[:10_000]) * 100 + encode("EXEC")


@without_asan
@pytest.mark.parametrize("place", ["tcp", "tls", "unix", "block", "shard port"])
def test_many_large_writes_are_read_in_turn(own_server: Start, place: str) -> None:
    transport = place if place in ("tls", "unix") else "tcp"
    extra = LIMITED + (CLUSTER if place == "shard port" else ())
    server = own_server(shards=1, workers=1, transport=transport, extra=extra)
    node = server.node(0) if place == "shard port" else server
    request, replies = encode("SET", key_of_first_shard(), NOISE), [OK]
    if place == "block":
        request, replies = BLOCK, [OK, *[b"+QUEUED\r\n"] * 100, b"*100\r\n" + OK * 100]
    clients = [node.client(60) for _ in range(200)]
    start = threading.Barrier(len(clients))

    def write(client: RespClient) -> list[bytes]:
        with client:
            client.send(request[:20_000])
            start.wait()
            client.send(request[20_000:])
            return client.read_replies(len(replies))

    # The server finds all the sockets full, however slowly the threads start.
    with within_its_limit(server), ThreadPoolExecutor(len(clients)) as pool:
        with processes.stopped(server.worker_pids()[0]):
            results = pool.map(write, clients)
        assert list(results) == [replies] * len(clients)
    assert evicted(server) == 0


def test_unfinished_requests_do_not_keep_a_large_one_out(own_server: Start) -> None:
    server, request = own_server(shards=1, workers=1), encode("SET", "key", NOISE)
    call(server, "CONFIG", "SET", "memory-limit", charged_bytes(server.pid) + 50 * MIB)
    with contextlib.ExitStack() as stack:
        *others, client = (stack.enter_context(server.client(60)) for _ in range(21))
        for other in others:
            other.send(request[:100_000])
        assert client.call("SET", "key", NOISE * 5) == OK
        for other in reversed(others):
            other.send(request[100_000:])
            assert other.read_reply() == OK


@without_asan
def test_a_server_that_runs_above_its_memory_limit_keeps_a_reader(own_server: Start) -> None:
    server, value = own_server(shards=1, workers=1), NOISE * 40
    with server.client(60) as client:
        assert client.call("SET", "large", value) == OK
        assert client.call("CONFIG", "SET", "memory-limit", 80 * MIB) == OK
        until(lambda: info(server, "memory")["mem_pressure"] == "drop")
        client.send(encode("GET", "large"))
        until(lambda: int(info(server, "memory")["mem_held_clients"]) or evicted(server))
        expect(client, bulk(value), 1)
    assert evicted(server) == 0


@without_asan
def test_the_unread_replies_of_a_lost_client_are_discarded_in_place(own_server: Start) -> None:
    server = own_server(shards=1, workers=1)
    call(server, "SET", "page", PAGE)
    with server.client() as client:
        client.send(encode("GET", "page") * 400 + encode("SET", "done", 1), receive=False)
        until(lambda: call(server, "EXISTS", "done") == b":1\r\n")
        with growing_by_less_than(server, 20 * MIB):
            client.close()
            until(lambda: info(server, "clients")["connected_clients"] == "1")


def count_lines(monitor: RespClient, last: bytes) -> int:
    count, tail = 0, b""
    while last not in tail:
        data = monitor.socket.recv(4 * MIB)
        assert data, f"disconnected after {count} lines"
        count, tail = count + data.count(b"\n"), (tail + data)[-100:]
    return count


@without_asan
@pytest.mark.parametrize("workers", [1, 2])
def test_a_monitor_that_reads_gets_every_line_of_a_burst(own_server: Start, workers: int) -> None:
    server = own_server(shards=1, workers=workers)
    with server.client(60) as monitor, server.client(60) as writer, ThreadPoolExecutor() as pool:
        assert monitor.call("MONITOR") == OK
        idle = processes.memory_bytes([server.pid], HEAP)
        lines = pool.submit(count_lines, monitor, b'"end"\r\n')
        writer.pipeline([("SET", "key", bytes(200_000))] * 300)  # 240 MB of lines
        writer.call("ECHO", "end")
        assert lines.result() == 301
    call(server, "PING")
    until(lambda: processes.memory_bytes([server.pid], HEAP) < idle + 8 * MIB)


def test_clients_do_not_wait_for_a_router_that_fetches_no_lines(own_server: Start) -> None:
    server = own_server(shards=1, workers=1)
    with server.client(60) as monitor, server.client(60) as writer:
        assert monitor.call("MONITOR") == OK
        with processes.stopped(server.pid):
            assert writer.pipeline([("SET", "key", bytes(200_000))] * 100) == [OK] * 100
        assert monitor.read_to_end().count(b"\n") < 100


@without_asan
def test_a_stalled_monitor_is_disconnected_in_time(own_server: Start) -> None:
    server = own_server(shards=1, workers=1, extra=LIMITED)
    with server.client() as monitor, server.client(60) as writer, within_its_limit(server):
        assert monitor.call("MONITOR") == OK
        for _ in range(30):
            writer.pipeline([("SET", "key", PAGE)] * 10)
        until(lambda: evicted(server) == 1)


@pytest.mark.parametrize("kind", ["mget", "exec that writes", "watched exec", "shard ports"])
def test_cross_shard_replies_stay_near_maxmemory_clients(own_server: Start, kind: str) -> None:
    extra = "--maxmemory-clients", "32mb", *(CLUSTER if kind == "shard ports" else ())
    server, keys, value = own_server(shards=4, workers=1, extra=extra), "abcd", NOISE * 2
    reads = [("GET", key) for key in keys]
    commands = {
        "exec that writes": [("MULTI",), *reads, ("INCR", "n"), ("EXEC",)],
        "watched exec": [("WATCH", "a", "b"), ("MULTI",), *reads, ("EXEC",)],
    }.get(kind, [("MGET", *keys)])
    with contextlib.ExitStack() as stack:
        reader, *clients = (stack.enter_context(server.client(60)) for _ in range(61))
        reader.pipeline(("SET", key, value) for key in keys)
        with growing_by_less_than(server, 160 * MIB):  # of 480 MB of replies
            with processes.stopped(server.worker_pids()[0]):
                for client in clients:
                    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
                    client.send(b"".join(encode(*command) for command in commands))
            until(lambda: evicted(server) >= 50)
        for client in clients:
            client.close()
        until(lambda: info(server, "clients")["connected_clients"] == "2")
        assert reader.pipeline(commands)[-1].count(value) == len(keys)


@pytest.mark.parametrize(("shards", "count"), [(1, 8), (2, 8), (1, 20)])
def test_bulk_loaders_are_not_evicted_for_read_ahead(
    own_server: Start, shards: int, count: int
) -> None:
    extra = "--maxmemory", "128mb", "--maxmemory-clients", "5%"
    server = own_server(shards=shards, workers=1, extra=extra)
    request = b"".join(encode("SET", f"key{n}", NOISE[:60]) for n in range(30_000))

    def load(client: RespClient) -> None:
        with client:
            client.send(request)
            assert client.read_replies(30_000) == [OK] * 30_000

    clients = [server.client(60) for _ in range(count)]
    with ThreadPoolExecutor(count) as pool:
        with processes.stopped(server.shard_pids()[0]):
            loads = pool.map(load, clients)
            time.sleep(0.5)
        list(loads)
    assert evicted(server) == 0


def test_the_input_behind_a_blocked_command_counts_towards_maxmemory_clients(
    own_server: Start,
) -> None:
    server = own_server(shards=1, workers=1, extra=("--maxmemory-clients", "512kb"))
    with server.client() as client:
        client.send(encode("BLPOP", "jobs", 0) + encode("GET", bytes(1000)) * 700, receive=False)
        until(lambda: evicted(server) == 1)
