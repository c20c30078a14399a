"""Replicating a large value or transaction takes a small multiple of its size in memory."""

from __future__ import annotations

import contextlib
import mmap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from tests.support.processes import peak_bytes, reset_peak, stopped
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    await_info,
    await_sync,
    call,
    follow,
    full_syncs,
    info,
    pid_of,
    running,
)
from tests.support.servers import Server

SIZE = 48 << 20
SAMPLE_SECONDS = 0.002

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]


def resident_bytes(pids: list[int]) -> int:
    return mmap.PAGESIZE * sum(
        int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids
    )


@contextlib.contextmanager
def growing_less_than(limit: int, server: Server) -> Iterator[None]:
    pids, done = server.pids(), threading.Event()
    before = resident_bytes(pids)

    def peak() -> int:
        highest = before
        while not done.wait(SAMPLE_SECONDS):
            highest = max(highest, resident_bytes(pids))
        return highest

    with ThreadPoolExecutor() as pool:
        sampled = pool.submit(peak)
        try:
            yield
        finally:
            done.set()
    assert sampled.result() - before < limit


def test_a_large_value_in_the_stream_and_in_a_full_sync() -> None:
    value = Random(1).randbytes(SIZE)
    with running("--appendonly", "yes") as primary, running("--appendonly", "yes") as replica:
        follow(replica, primary)
        with (
            primary.client(PATIENCE_SECONDS) as client,
            growing_less_than(3 * SIZE, primary),
            growing_less_than(3 * SIZE, replica),
        ):
            assert client.call("SET", "large", value) == OK
            assert client.call("WAIT", 1, 0) == b":1\r\n"
        assert call(replica, "CLIENT", "KILL", "TYPE", "master") == b":1\r\n"
        await_info(primary, "stats", sync_full=1, sync_partial_ok=1)
        assert call(replica, "DEBUG", "LOADAOF") == OK
        assert call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")

        assert call(replica, "REPLICAOF", "NO", "ONE") == call(replica, "FLUSHALL", "SYNC") == OK
        with growing_less_than(SIZE, primary), growing_less_than(3 * SIZE, replica):
            assert call(replica, "REPLICAOF", "127.0.0.1", primary.port) == OK
            await_info(replica, master_link_status="up")
        assert call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")


@pytest.mark.parametrize("shards", [1, 2])
def test_a_replica_holds_a_large_transaction_only_once(shards: int) -> None:
    noise, count = Random(1).randbytes(20_000), SIZE // 5000
    sets = [("SET", key, noise[key : key + 5000]) for key in range(count)]
    with running() as primary, running(shards=shards) as replica:
        follow(replica, primary)
        with primary.client(PATIENCE_SECONDS) as client, growing_less_than(SIZE * 3 // 2, replica):
            assert client.pipeline([("MULTI",), *sets, ("EXEC",)])[-1].count(OK) == count
            assert client.call("WAIT", 1, 0) == b":1\r\n"
        assert call(replica, "DEBUG", "DIGEST") == call(primary, "DEBUG", "DIGEST")


def block(count: int) -> list[tuple[str | int | bytes, ...]]:
    return [("MULTI",), *(("SET", key, bytes(5000)) for key in range(count)), ("EXEC",)]


def test_a_large_transaction_takes_the_place_of_a_replicas_oldest_backlog() -> None:
    backlog = "--repl-backlog-size", str(SIZE)
    with running() as primary, running(*backlog, shards=1) as replica:
        follow(replica, primary)
        with primary.client(PATIENCE_SECONDS) as client:
            client.pipeline([("SET", "filler", bytes(SIZE // 1000))] * 1100)
            await_sync(primary, replica)
            with growing_less_than(SIZE * 3 // 2, replica):
                client.pipeline(block(SIZE // 5000))
                await_sync(primary, replica)
        assert int(info(replica)["repl_backlog_histlen"]) >= SIZE


def test_a_replica_catches_up_on_one_transaction_at_a_time() -> None:
    with running() as primary, running(shards=1) as replica:
        follow(replica, primary)
        with growing_less_than(SIZE, replica), primary.client(PATIENCE_SECONDS) as client:
            with stopped(pid_of(replica, "shard0")):
                for _ in range(12):
                    client.pipeline(block(SIZE // 6 // 5000))
            await_sync(primary, replica)
        assert full_syncs(primary) == 1


def test_each_process_of_a_primary_holds_a_cross_shard_transaction_only_once() -> None:
    with running("--appendonly", "yes") as primary, running() as replica:
        follow(replica, primary)
        before = {pid: reset_peak(pid) for pid in primary.pids()}
        with primary.client(PATIENCE_SECONDS) as client:
            client.pipeline(block(SIZE // 5000))
        await_sync(primary, replica)
        for name in "worker0", "worker1", "replicator":
            pid = pid_of(primary, name)
            assert peak_bytes(pid) - before[pid] < SIZE * 1.6, name
