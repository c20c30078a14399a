"""An idle replicator process is shut down, but never while a replica or a write needs it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from replication import orders
from router.replicator.replicator import UNUSED_SECONDS
from tests.sim.peer import PORT, ModelReplica
from tests.sim.replicated import Server

LONGER_US = int(UNUSED_SECONDS + 2) * 1_000_000


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[Server]:
    """A primary whose replication process has been idle long enough to be shut down."""
    with Server(1, tmp_path) as server:
        server.supervisor.end_replicator = AsyncMock()
        server.sleep(LONGER_US)
        assert server.replication.replicator.status.is_unused
        yield server


def is_retired(server: Server, seconds: int = 1) -> bool:
    server.loop.create_task(server.replication.run())
    server.sleep(seconds * 1_000_000)
    return server.supervisor.end_replicator.called


def test_an_unused_replicator_is_retired(idle: Server) -> None:
    assert is_retired(idle)


def test_a_replica_without_a_history_keeps_it(idle: Server) -> None:
    idle.replicator.cron_paused = True
    assert idle.call(("REPLICAOF", "peer", PORT)) == [b"+OK\r\n"]
    assert not is_retired(idle, 20)


def test_a_replica_that_waits_for_its_snapshot_keeps_it(idle: Server) -> None:
    idle.replicator.settings["repl-diskless-sync-delay"] = 60
    ModelReplica().attach(idle)
    idle.run_until(lambda: idle.replicator.replicas.all)
    assert not is_retired(idle, 20)


def test_held_writes_keep_it(idle: Server) -> None:
    idle.replication.writes.hold("shutdown")
    assert not is_retired(idle)


def test_an_order_that_follows_its_last_answer_keeps_it(idle: Server) -> None:
    handle = idle.replication.replicator
    retiring = idle.loop.create_task(handle.stop_if_unused(lambda: False))
    idle.result_of(handle.order(orders.Listen()))
    idle.run_until(retiring.done)
    assert not idle.supervisor.end_replicator.called
