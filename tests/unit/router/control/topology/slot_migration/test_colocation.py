"""The policy for moving slots to one shard when scripts use their keys together."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest

from protocol.slots import SLOTS
from router.control.topology.retry import MoveError
from router.control.topology.slot_migration.colocation import (
    BACKOFF_SECONDS,
    STAYS_SECONDS,
    Colocator,
)
from router.control.topology.slot_migration.move_job import Job


class Moves:
    """A fake SlotMover whose moves complete immediately."""

    def __init__(self) -> None:
        self.owners = [0] * (SLOTS // 2) + [1] * (SLOTS // 2)
        self.jobs = []

    def begin(self, slots: list[int], target: int) -> Job:
        if target > 1:
            raise MoveError("there is no such shard")
        for slot in slots:
            self.owners[slot] = target
        return Job(1, [], target, len(slots))


def uniting(moves: Moves, **changes: bool) -> Colocator:
    config: Any = {"auto-unite": True, "cluster-enabled": False} | changes
    return Colocator(config, moves)  # type: ignore[arg-type]


def test_a_slot_that_was_brought_somewhere_stays_for_a_while() -> None:
    moves = Moves()
    policy = uniting(moves)
    policy.unite([1, 2, 9000], 1, now=0.0)
    assert moves.owners[1] == moves.owners[2] == moves.owners[9000] == 1
    policy.unite([1, 3, 9001], 0, now=1.0)
    assert moves.owners[1] == moves.owners[3] == moves.owners[9001] == 1
    policy.unite([1], 0, now=STAYS_SECONDS + 1)
    assert moves.owners[1] == 0


def test_no_shard_gets_many_more_slots_than_its_share() -> None:
    moves = Moves()
    policy = uniting(moves)
    for first in range(0, SLOTS // 2, 512):
        policy.unite(list(range(first, first + 512)), 1, now=0.0)
    assert moves.owners.count(1) == SLOTS * 5 // 8


@pytest.mark.parametrize("changes", [{"auto-unite": False}, {"cluster-enabled": True}])
def test_slots_stay_where_others_decide(changes: dict[str, bool]) -> None:
    moves = Moves()
    uniting(moves, **changes).unite([1], 1, now=0.0)
    assert moves.owners[1] == 0


def test_the_log_says_once_that_the_directive_would_help(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", logger="shardis")
    policy = uniting(Moves(), **{"auto-unite": False})
    for _ in range(3):
        policy.unite([1], 1, now=0.0)
    assert ["auto-unite yes" in record.message for record in caplog.records] == [True]


def test_what_can_not_be_moved_may_be_tried_again() -> None:
    moves = Moves()
    policy = uniting(moves)
    policy.unite([1], 2, now=0.0)
    policy.unite([1], 1, now=0.0)
    assert moves.owners[1] == 1


def test_failed_moves_back_off_exponentially() -> None:
    moves, attempts = Moves(), []

    def begin(slots, target):
        attempts.append(now)
        return Job(1, slots, target, len(slots), "failed", ended=now)

    moves.begin = begin
    policy = uniting(moves)
    for now in range(2000):
        policy.unite([now, 9000], 1, now=now)
    delays = [later - earlier for earlier, later in pairwise(attempts)]
    assert delays == [*(BACKOFF_SECONDS * 2**n for n in range(9)), STAYS_SECONDS]
