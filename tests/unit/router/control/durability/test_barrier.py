"""Timeouts of the barrier that pauses all shards for a snapshot.

tests/integration/test_snapshot_point.py tests it under real traffic.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from itertools import repeat
from unittest.mock import Mock

import pytest

from actors.ipc.rounds import Rounds
from router.control.durability import barrier
from router.control.durability.errors import NotNow
from router.control.supervisor.child import Child, Role


class Shard:
    """A fake shard that must work through queued requests before it pauses for a snapshot.

    `progress` has its answers to the router's polls: the number still queued, or None for no
    answer. The shard pauses when they run out.
    """

    def __init__(self, progress: Iterable[int | None]) -> None:
        self.progress = iter(progress)
        self.granted = asyncio.Event()
        self.positions: list[int] = []
        self.notices: list[str] = []
        link = Mock(start_request=self.answer, notify=lambda one: self.notices.append(one["op"]))
        shards = [Child(Role.SHARD, 0, ready=True, link=link)]
        self.supervisor = Mock(replicator=None, shards=shards, ask=self.report)
        self.rounds = self.supervisor.plan.rounds = Rounds()

    async def answer(self, message: dict) -> None:
        if message["op"] == "hold":
            self.positions.append(message["position"])
            await self.granted.wait()

    async def report(self, *_: object, **__: object) -> list[int | None]:
        for ahead in self.progress:
            return [ahead]
        self.granted.set()
        return [0]

    def hold(self) -> None:
        asyncio.run(barrier.Barrier(self.supervisor).hold(alone=False))


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barrier, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(barrier, "HOLD_SECONDS_MAX", 0.005)


def test_the_barrier_keeps_its_position_while_the_queue_ahead_shrinks() -> None:
    shard = Shard(range(50, 0, -1))
    shard.hold()
    assert shard.positions == [shard.rounds.latest()]
    assert shard.notices == []


@pytest.mark.parametrize("ahead", [1, None], ids=["a lock is never released", "a stuck shard"])
def test_the_barrier_gives_up_without_progress(ahead: int | None) -> None:
    shard = Shard(repeat(ahead))
    with pytest.raises(NotNow, match="timed out"):
        shard.hold()
    assert shard.notices == ["release"]


def test_a_position_that_the_workers_have_passed_is_replaced() -> None:
    class Overtaken(Shard):
        async def answer(self, message: dict) -> None:
            if message["op"] == "heartbeat" and len(self.positions) == 1:
                assert self.rounds.skip_to(self.positions[0] + 1)
            await super().answer(message)

    shard = Overtaken([])
    shard.hold()
    assert shard.notices == ["release"]
    assert shard.positions[0] < shard.positions[1] == shard.rounds.latest()
