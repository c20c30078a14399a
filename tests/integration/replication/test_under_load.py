"""Failovers between two shardis servers while clients write."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.patience import until
from tests.support.replicas import (
    OK,
    PATIENCE_SECONDS,
    await_info,
    await_sync,
    call,
    crash,
    follow,
    full_syncs,
    running,
)
from tests.support.resp_client import parse
from tests.support.servers import Server, Shardis

pytestmark = pytest.mark.distributed

WRITERS = 3
Pair = tuple[Shardis, Shardis]


@pytest.fixture
def pair() -> Iterator[Pair]:
    with running("--appendonly", "yes", shards=3) as first, running(shards=2) as second:
        follow(second, first)
        yield first, second


def keys_of(writer: int) -> list[str]:
    return [f"{writer}:{name}" for name in "abcdef"]


def counters(server: Server) -> list[int]:
    """Return the value of each writer's counter.

    A writer increments all of its keys together, so this fails if their values differ.
    """
    found = []
    for writer in range(WRITERS):
        (value,) = {one.value for one in parse(call(server, "MGET", *keys_of(writer))).value}
        found.append(int(value))
    return found


@contextlib.contextmanager
def writing(server: Server, *, waits: bool) -> Iterator[list[int]]:
    """Run writer threads, and yield a live list of each writer's last acknowledged value.

    With `waits`, a write counts only once WAIT confirms it. A writer stops at its first failure.
    """
    confirmed, stop = [0] * WRITERS, threading.Event()

    def write(writer: int) -> None:
        commands = [["MULTI"], *(["INCR", key] for key in keys_of(writer)), ["EXEC"]]
        with contextlib.suppress(ConnectionError), server.client(PATIENCE_SECONDS) as client:
            while not stop.is_set():
                *_, executed, acked = client.pipeline([*commands, ["WAIT", int(waits), 1000]])
                if not executed.startswith(b"*6\r\n:"):
                    return
                if not waits or acked == b":1\r\n":
                    confirmed[writer] = int(parse(executed).value[0].value)

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write, writer) for writer in range(WRITERS)]
        try:
            until(lambda: all(confirmed))
            yield confirmed
        finally:
            stop.set()
        for done in writers:
            done.result()


def test_failover_loses_no_acknowledged_write(pair: Pair) -> None:
    primary, replica = pair
    for _ in range(8):
        with writing(primary, waits=False) as confirmed:
            assert call(primary, "FAILOVER") == OK
            await_info(primary, role="slave", master_failover_state="no-failover")
        primary, replica = replica, primary
        assert counters(primary) == confirmed
        await_sync(primary, replica)
    assert sum(map(full_syncs, pair)) == 1


def test_a_promoted_replica_has_every_write_that_wait_confirmed(pair: Pair) -> None:
    primary, replica = pair
    for victim in ("shard0", "shard1", "replicator", "replicator", "worker0", "worker1"):
        with writing(primary, waits=True) as confirmed:
            crash(primary, victim)
            until(lambda server=replica: call(server, "REPLICAOF", "NO", "ONE") == OK)
        primary, replica = replica, primary
        assert all(has >= due for has, due in zip(counters(primary), confirmed, strict=True))
        follow(replica, primary)
