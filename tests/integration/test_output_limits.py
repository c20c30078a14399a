"""Tests that a client that never reads its replies cannot exhaust the server's memory.

The client must be disconnected at the hard output buffer limit, both on the main port and on a
shard's own cluster port. But a shard may run a whole pipeline before it learns of the disconnect,
so the tests also measure how much the server's processes grow.
"""

from __future__ import annotations

import os
import signal
import socket
import ssl
import threading
import time
from collections.abc import Callable

import pytest

from protocol.slots import key_slot
from tests.support import processes
from tests.support.patience import attempts
from tests.support.resp_client import encode
from tests.support.servers import Shardis

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
MIB = 1 << 20
LIMIT_BYTES = 8 * MIB
UNDER_WAY_BYTES_MAX = 64 * MIB
"""Allowance, beyond the limit, for replies in flight to a worker or in TLS buffers."""
GROWN_BYTES_MAX = 32 * MIB
"""The most that any one process may grow because of a single client."""
COPIED_BYTES = 60_000  # a shard copies a value of this size into each reply
COPIED_GETS = 20_000
VALUE_BYTES = 300_000  # a shard sends a value of this size without copying it
GETS = 1500
CLOSED_SECONDS_MAX = 10.0


@pytest.mark.parametrize("transport", ["tcp", "tls"])
def test_a_pipeline_of_large_replies_ends_at_the_hard_limit(
    transport: str, own_server: Callable[..., Shardis]
) -> None:
    server = own_server(
        shards=2, workers=1, transport=transport, extra=("--cluster-enabled", "yes")
    )
    key = next(key for key in map(str, range(100)) if key_slot(key.encode()) < 8192)
    with server.node(0).client() as admin:
        assert admin.call("SET", key, b"x" * VALUE_BYTES) == b"+OK\r\n"
        limit = f"normal {LIMIT_BYTES} 0 0"
        assert admin.call("CONFIG", "SET", "client-output-buffer-limit", limit) == b"+OK\r\n"
    for port in (server, server.node(0)):
        grown = growth_until_closed(server, port, encode("GET", key) * GETS)
        assert grown < LIMIT_BYTES + UNDER_WAY_BYTES_MAX


@pytest.mark.parametrize("port", ["endpoint", "shard"])
@pytest.mark.parametrize("value_bytes", [1000, COPIED_BYTES])
def test_no_process_grows_by_a_pipeline_of_replies_that_nobody_reads(
    port: str, value_bytes: int, own_server: Callable[..., Shardis]
) -> None:
    server = own_server(shards=1, workers=1, extra=("--cluster-enabled", "yes"))
    seen = server if port == "endpoint" else server.node(0)
    with seen.client() as admin:
        assert admin.call("SET", "big", b"x" * value_bytes) == b"+OK\r\n"
        limit = "normal 1mb 0 0"
        assert admin.call("CONFIG", "SET", "client-output-buffer-limit", limit) == b"+OK\r\n"
    pids = {**server.shard_pids(), **{-1: server.worker_pids()[0]}}
    before = {pid: processes.reset_peak(pid) for pid in pids.values()}
    growth_until_closed(server, seen, encode("GET", "big") * COPIED_GETS)
    for pid, size in before.items():
        assert processes.peak_bytes(pid) - size < GROWN_BYTES_MAX


def test_a_single_reply_beyond_the_limit_is_never_assembled(own_server):
    server = own_server(shards=2, workers=1)
    with server.client() as admin:
        admin.call("MSET", "a", b"x" * MIB, "b", b"x" * MIB)
        admin.call("CONFIG", "SET", "client-output-buffer-limit", f"normal {LIMIT_BYTES} 0 0")
        pids = [*server.shard_pids().values(), server.worker_pids()[0]]
        before = {pid: processes.reset_peak(pid) for pid in pids}
        gets = {key: encode("MGET", *key * 100) for key in ("a", "b", "ab")}
        part = encode("GETRANGE", "a", 0, 99_999)
        blocks = gets["a"] + gets["b"], part * 1000, (part + encode("GET", "b")) * 100
        blocks += gets["ab"], gets["a"] + encode("MGET", "x{a}", "x{b}")
        locking = encode("WATCH", "a", "b") + encode("MULTI") + encode("INCR", "n")
        for request in (
            *gets.values(),
            encode("MGET", *"ab" * 100, "x" * 3 * MIB),  # runs step by step
            *(locking + one + encode("EXEC") for one in blocks),
            *(encode("MULTI") + one + encode("EXEC") for one in blocks),
        ):
            with socket.create_connection(("127.0.0.1", server.port), 60) as client:
                client.sendall(request)
                with client.makefile("rb") as replies:
                    assert len(replies.read()) < 2 * LIMIT_BYTES
        for pid, size in before.items():
            assert processes.peak_bytes(pid) - size < LIMIT_BYTES + UNDER_WAY_BYTES_MAX
        assert admin.call("GET", "n") == b"$1\r\n%d\r\n" % len(blocks)
        assert admin.call("MGET", *"abababa").count(b"x") == 7 * MIB
        script = "return #table.concat(redis.call('MGET', unpack(KEYS)))"
        for keys in ("a" * 9, "a" * 9 + "b"):  # a script has no output limit
            assert admin.call("EVAL", script, len(keys), *keys) == b":%d\r\n" % (len(keys) * MIB)


def test_a_shard_does_not_run_ahead_of_a_worker_that_does_not_read(
    own_server: Callable[..., Shardis],
) -> None:
    """A shard's memory stays bounded while a worker does not read its replies.

    The test suspends the worker with SIGSTOP. No reply is lost, and the shard keeps serving other
    clients.
    """
    server = own_server(shards=1, workers=1, extra=("--cluster-enabled", "yes"))
    shard, worker = server.shard_pids()[0], server.worker_pids()[0]
    gets = 2000
    with server.client() as client, server.node(0).client() as other:
        assert other.call("SET", "big", b"x" * COPIED_BYTES) == b"+OK\r\n"
        assert client.call("STRLEN", "big") == b":%d\r\n" % COPIED_BYTES
        other.send(encode("DEBUG", "SLEEP", "1"), receive=False)
        time.sleep(0.2)
        client.send(encode("GET", "big") * gets, receive=False)
        time.sleep(0.3)  # let the worker forward all the GETs
        before = processes.reset_peak(shard)
        os.kill(worker, signal.SIGSTOP)
        try:
            assert other.read_reply(10) == b"+OK\r\n"
            for _ in range(100):
                assert other.call("PING") == b"+PONG\r\n"
                time.sleep(0.01)
            assert processes.peak_bytes(shard) - before < GROWN_BYTES_MAX
        finally:
            os.kill(worker, signal.SIGCONT)
        reply = b"$%d\r\n%b\r\n" % (COPIED_BYTES, b"x" * COPIED_BYTES)
        assert all(client.read_reply(30) == reply for _ in range(gets))
        assert client.call("PING") == b"+PONG\r\n"


def growth_until_closed(server: Shardis, port: Shardis, pipeline: bytes) -> int:
    """Send `pipeline` without reading replies, until the server closes the connection.

    Return the peak growth of `server`'s memory, in bytes. The client connects to `port`, which is
    either `server` itself or one of its shards, `server.node(i)`.
    """
    pids = server.pids()
    before = peak = processes.memory_bytes(pids)
    with port.client() as admin, port.client() as lazy:
        sender = threading.Thread(target=lazy.send, args=(pipeline,), kwargs={"receive": False})
        sender.start()
        for _ in attempts(CLOSED_SECONDS_MAX, "still connected", pause_seconds=0):
            if admin.call("CLIENT", "LIST").count(b"id=") <= 1:
                break
            peak = max(peak, processes.memory_bytes(pids))
        sender.join()
        peak = max(peak, processes.memory_bytes(pids))
    return peak - before


def require_password(server: Shardis) -> None:
    with server.client() as admin:
        assert admin.call("CONFIG", "SET", "requirepass", "secret") == b"+OK\r\n"


@pytest.mark.parametrize("port", ["endpoint", "shard"])
@pytest.mark.parametrize("transport", ["tcp", "tls", "unix"])
@pytest.mark.parametrize("command", [("GET", "k"), ("HELLO", "2")], ids=" ".join)
def test_who_has_not_said_the_password_is_closed_for_replies_that_are_not_read(
    transport: str, port: str, command: tuple[str, ...], own_server: Callable[..., Shardis]
) -> None:
    """An unauthenticated client that keeps sending but never reads its replies is disconnected.

    Regression: 139 MB of rejected commands grew a worker from 28 MB to 697 MB.
    """
    if transport == "unix" and port == "shard":
        pytest.skip("a shard has no unix socket")
    server = own_server(
        shards=1,
        workers=1,
        transport=transport,
        extra=("--cluster-enabled", "yes"),
    )
    require_password(server)
    seen = server if port == "endpoint" else server.node(0)
    pids = [*server.shard_pids().values(), *server.worker_pids().values()]
    before = {pid: processes.reset_peak(pid) for pid in pids}
    with seen.connect(10.0) as client:
        client.socket.settimeout(CLOSED_SECONDS_MAX)
        calls = encode(*command) * 10_000
        with pytest.raises((ConnectionError, ssl.SSLEOFError)):
            client.socket.sendall(calls * (64 * MIB // len(calls)))
    for pid, size in before.items():
        assert processes.peak_bytes(pid) - size < 16 * MIB


def test_a_pipeline_that_begins_with_the_password_may_have_long_replies(
    own_server: Callable[..., Shardis],
) -> None:
    server = own_server(shards=1, workers=1)
    require_password(server)
    with server.connect(10.0) as client:
        calls = [("AUTH", "secret"), *[("ECHO", b"x" * 1000)] * 2000]
        assert len(client.pipeline(calls)) == 2001
