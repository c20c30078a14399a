"""No workload can starve the barrier that pauses all shards for a snapshot."""

from __future__ import annotations

import contextlib
import re
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.durable import ours, started
from tests.support.patience import until
from tests.support.replicas import OK, await_info, await_sync, call, info, running
from tests.support.resp_client import encode
from tests.support.servers import Server

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]

A, B, C = "a", "b", "c"  # with three shards, each is on a different one
SPIN = "local n = 0 for i = 1, ARGV[1] do n = n + i end "
READS = [("SINTER", A, B, C)] * 20
WRITES = [
    ("MSET", "{a}1", 1, "{b}1", 1, "{c}1", 1),
    ("SUNIONSTORE", "{a}2", B, C),
    *[("MULTI",), ("INCR", "{a}n"), ("INCR", "{b}n"), ("SCARD", C), ("EXEC",)],
    ("DBSIZE",),
] * 3
SCRIPTS = [
    ("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', '{b}n')", 1, "{a}n"),
    ("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('DBSIZE')", 1, "{c}1"),
    ("EVAL_RO", SPIN + "return redis.call('SCARD', KEYS[1])", 1, A, 100_000),
] * 2
BLOCKING = [
    ("RPUSH", "{a}q", 1),
    ("BLMOVE", "{a}q", "{b}q", "LEFT", "RIGHT", 1),
    ("BLPOP", "{c}q", "{b}q", 1),
    ("BLPOP", "{c}q", "{a}none", 0.01),
]
TRAFFIC = {"reads": [READS] * 8, "mixed": [READS, WRITES, SCRIPTS, BLOCKING] * 2}


@contextlib.contextmanager
def traffic(server: Server, pipelines: Sequence[Sequence[tuple]], *errors: bytes) -> Iterator[None]:
    """Keep sending each of `pipelines` from its own client during the `with` block.

    An error reply fails the test, unless it starts with one of `errors`.
    """
    ends = threading.Event()
    begun = threading.Barrier(len(pipelines) + 1)

    def send(commands: Sequence[tuple]) -> None:
        data = b"".join(encode(*command) for command in commands)
        with server.client(60) as client:
            client.send(data)  # stay one pipeline ahead, so that the server is never idle
            begun.wait(60)
            while not ends.is_set():
                client.send(data)
                for _ in commands:
                    reply = client.read_reply()
                    assert not reply.startswith(b"-") or reply.startswith(errors), reply
            for _ in commands:
                client.read_reply()

    with ThreadPoolExecutor(len(pipelines)) as pool:
        clients = [pool.submit(send, commands) for commands in pipelines]
        try:
            begun.wait(60)
            yield
        finally:
            ends.set()
        for client in clients:
            client.result()


def fill(server: Server) -> None:
    for key in (A, B, C):
        assert call(server, "SADD", key, 1, 2, 3) == b":3\r\n"


@pytest.mark.parametrize("kind", TRAFFIC)
def test_every_kind_of_snapshot_succeeds_under_traffic(kind: str) -> None:
    options = "--save", "", "--auto-unite", "no"
    with running(*options, shards=3) as server, running(*options, shards=3) as replica:
        fill(server)
        fill(replica)
        with traffic(server, TRAFFIC[kind]), traffic(replica, [READS] * 4, b"-LOADING"):
            assert call(server, "SAVE") == OK
            assert call(server, "BGSAVE") == b"+Background saving started\r\n"
            await_info(server, "persistence", rdb_bgsave_in_progress=0, rdb_saves=2)
            assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
            await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrites=1)
            assert call(server, "DEBUG", "RELOAD") == OK
            assert call(server, "CONFIG", "SET", "save", "1 0") == OK
            until(lambda: int(info(server, "persistence")["rdb_saves"]) > 2)
            assert call(server, "CONFIG", "SET", "save", "") == OK
            assert call(replica, "REPLICAOF", "127.0.0.1", server.port) == OK
            await_info(replica, master_link_status="up")
            assert call(replica, "SAVE") == OK
        await_sync(server, replica)
        for one in (server, replica):
            assert "Can't save" not in one.log(10_000)


def test_a_snapshot_has_a_prefix_of_each_pipeline(tmp_path: Path) -> None:
    """A snapshot taken under load has each client's writes up to some point, and none after it."""
    options = "--save", "", "--auto-unite", "no"
    counters = "{a}n", "{b}n", "{c}n"
    # Plain writes and some cross-shard writes take no locks, so it is not enough for the snapshot
    # to wait until all locks are free.
    pipelines = [
        [("INCR", key) for key in counters] * 10,
        [("MSET", "{a}m", n, "{b}m", n, "{c}m", n) for n in range(30)],
    ]
    with started(ours(tmp_path, *options, shards=3)) as server:
        for _ in range(10):
            with traffic(server, pipelines):
                assert call(server, "SAVE") == OK
            assert call(server, "DEBUG", "RELOAD", "NOSAVE") == OK
            assert len({call(server, "GET", f"{{{tag}}}m") for tag in "abc"}) == 1
            a, b, c = (int(call(server, "INCRBY", key, 0)[1:]) for key in counters)
            assert a >= b >= c >= a - 1
            call(server, "DEL", *counters)


def test_a_read_only_transaction_is_on_one_side_of_an_aof_cut(tmp_path: Path) -> None:
    """An AOF rewrite puts a read-only transaction in all shards' new AOFs or in none.

    Even such a transaction writes a #TXN marker to the AOF of each shard that it uses. If one
    marker were missing, recovery after a power failure would take the transaction for incomplete,
    and drop all later writes.
    """
    options = "--appendonly", "yes", "--appendfsync", "no", "--auto-unite", "no"
    block = [("MULTI",), ("GET", A), ("GET", B), ("GET", C), ("EXEC",)]
    with started(ours(tmp_path, *options, shards=3)) as server:
        for rewrites in range(1, 11):
            with traffic(server, [block * 20] * 3):
                assert call(server, "BGREWRITEAOF").startswith(b"+")
                await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrites=rewrites)
            logs = [path.read_bytes() for path in tmp_path.glob("**/*.incr.aof")]
            assert len(logs) == 3
            first, second, third = (set(re.findall(rb"#TXN (\d+)", log)) for log in logs)
            assert first == second == third != set()
