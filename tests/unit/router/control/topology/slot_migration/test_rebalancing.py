"""Automatic rebalancing moves slots only when needed, and leaves the shards roughly even."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from protocol.slots import SLOTS
from router.control.topology.retry import Immovable, MoveError
from router.control.topology.slot_migration.rebalancing import (
    LOADED_AT_ONCE,
    Hysteresis,
    Rebalancing,
    last_of,
)

pytestmark = pytest.mark.extended


def test_it_begins_after_the_delay_and_ends_well_below_the_threshold() -> None:
    hysteresis = Hysteresis()
    looks = [(0, 0.3), (5, 0.1), (6, 0.3), (15, 0.3), (16, 0.3), (17, 0.15), (18, 0.06), (19, 0.04)]
    found = [hysteresis.judge(now, skew, 0.2, 10) for now, skew in looks]
    assert found == [False, False, False, False, True, True, True, False]
    assert not hysteresis.judge(20, 0.3, 0.2, 10), "the delay begins anew"


class Moves:
    """A fake SlotMover whose moves complete immediately."""

    def __init__(self, owners: list[int], keys: list[int]) -> None:
        self.owners = owners
        self.ownership = SimpleNamespace(is_open=lambda slot: False)
        self.counts = keys
        self.steps: list[int] = []
        self.immovable: set[int] = set()
        self.refusals = self.measurements = 0
        self.assess = AsyncMock(return_value=SimpleNamespace(refusal=""))
        self.rewrite_aof = AsyncMock()

    async def memory(self) -> list[int]:
        self.measurements += 1
        return self.counts

    def used(self, shard: int, _: str) -> int:
        return sum(n for owner, n in zip(self.owners, self.counts, strict=True) if owner == shard)

    async def keys(self) -> list[int]:
        return self.counts

    async def bring(self, slots: list[int], target: int, *, is_automatic: bool) -> None:
        assert is_automatic
        for slot in set(slots) - self.immovable:
            self.owners[slot] = target
        self.steps.append(len(slots))
        if left := self.immovable.intersection(slots):
            self.refusals += 1
            raise Immovable(sorted(left), "too large")


def rebalancing(moves: Moves, shards: int) -> Any:
    config: Any = {"auto-rebalance-threshold": 20, "auto-rebalance-delay": 60}
    up = {"ready": True, "is_stuck": False, "joined": True, "leaving": False}
    supervisor: Any = SimpleNamespace(
        shards=[SimpleNamespace(index=index, **up) for index in range(shards)],
        plan=SimpleNamespace(page=SimpleNamespace(shard=moves.used)),
    )
    return Rebalancing(config, supervisor, moves)  # type: ignore[arg-type]


@pytest.mark.parametrize("shards", [2, 3])
def test_a_few_slots_move_at_a_time_until_all_have_about_their_share(shards: int) -> None:
    moves = Moves([0] * (SLOTS // 2) + [1] * (SLOTS // 2), [3] * (SLOTS // 2) + [1] * (SLOTS // 2))
    policy = rebalancing(moves, shards)

    async def run() -> None:
        await policy.look("keys", 0.0)
        await policy.look("keys", 59.0)
        assert not moves.steps
        for look in range(1000):
            before = len(moves.steps)
            await policy.look("keys", 60.0 + look)
            if len(moves.steps) == before:
                break

    asyncio.run(run())
    assert max(moves.steps) == LOADED_AT_ONCE
    shares = [0] * shards
    for owner, keys in zip(moves.owners, moves.counts, strict=True):
        shares[owner] += keys
    assert max(shares) * shards / sum(shares) <= 1.05


def test_a_slot_that_has_most_of_it_does_not_move_back_and_forth() -> None:
    moves = Moves([0] * (SLOTS // 2) + [1] * (SLOTS // 2), [100_000] + [1] * (SLOTS - 1))
    policy = rebalancing(moves, 2)

    async def run() -> None:
        for look in range(1000):
            await policy.look("keys", float(look * 5))

    asyncio.run(run())
    assert moves.owners[0] == 0
    assert sum(moves.steps) <= SLOTS // 2


def test_memory_is_measured_once_and_balanced_around_an_immovable_slot() -> None:
    moves = Moves([0] * SLOTS, [1 << 20] * 30 + [28 << 20] + [0] * (SLOTS - 31))
    moves.immovable = {30}
    policy = rebalancing(moves, 2)

    async def run() -> None:
        for now in range(0, 200, 10):
            await policy.look("memory", now)

    asyncio.run(run())
    assert moves.used(0, "") == moves.used(1, "")
    assert (moves.refusals, moves.measurements) == (1, 1)


def test_slots_without_load_come_along() -> None:
    loads = [float(slot % 4 == 0) for slot in range(SLOTS)]
    assert len(last_of(range(1000), loads)) == 4 * LOADED_AT_ONCE
    assert last_of(range(10), loads) == range(10)
    assert last_of(range(1000), [0.0] * SLOTS) == range(1000 - 512, 1000)


def test_little_is_left_alone() -> None:
    moves = Moves([0] * SLOTS, [1] * 500 + [0] * (SLOTS - 500))
    policy = rebalancing(moves, 2)
    asyncio.run(policy.look("keys", 0.0))
    asyncio.run(policy.look("keys", 100.0))
    assert not moves.steps


def test_no_step_is_taken_unless_the_whole_plan_fits() -> None:
    moves = Moves([0] * SLOTS, [1] * SLOTS)
    moves.assess.return_value.refusal = "not enough free memory"
    policy = rebalancing(moves, 2)
    asyncio.run(policy.look("keys", 0.0))
    with pytest.raises(MoveError, match="free memory"):
        asyncio.run(policy.look("keys", 60.0))
    moves.assess.assert_called_once_with([(list(range(SLOTS // 2, SLOTS)), 1)])
    assert not moves.steps
