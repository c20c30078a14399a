"""The directive auto-rebalance: slots move by themselves when a shard has much more than its share.

It looks now and then. Once the fullest shard has been above the threshold for the whole delay, some
slots of the plan that `shardctl rebalance` would follow move, then it looks again, until the
fullest shard is well below the threshold. So what goes up and down moves nothing back and forth.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from cluster.balance import make_plan
from protocol.slots import SLOTS
from router.control.topology.moves import SLOTS_AT_ONCE
from router.control.topology.retry import MoveError

if TYPE_CHECKING:
    from router.config import Config
    from router.control.supervisor.supervisor import Supervisor
    from router.control.topology.moves import Moves

LOOK_SECONDS_MAX: Final = 5.0
LOOK_SECONDS_MIN: Final = 0.2
LOOKS: Final = 10
"""In a delay, if they are not more often or less than that."""
LOADED_AT_ONCE: Final = 64
"""Slots with any load; moving the others costs next to nothing."""
LEFT: Final = 0.25
"""Of the threshold, at which it ends."""
LEAST: Final = {"keys": 1000, "memory": 1 << 20, "operations": 1000}
"""In the fullest shard: with less there is nothing to gain."""
ESTIMATES: Final = {"memory": 1, "operations": 2}  # groups of
SLOT: Final = re.compile(rb"slot_(\d+):keys=\d+,memory=(\d+),ops_per_sec=([\d.]+)")

_log = logging.getLogger("shardis")


@dataclass(slots=True)
class Hysteresis:
    """Whether it is time to move something: `judge` is told the skew at each look."""

    is_active: bool = False
    since: float | None = None  # that it has been above the threshold

    def judge(self, now: float, skew: float, threshold: float, delay: float) -> bool:
        """From when the skew was above the threshold for the delay until little of it is left."""
        if self.is_active:
            self.is_active = skew > threshold * LEFT
        elif skew <= threshold:
            self.since = None
        elif self.since is None:
            self.since = now
        if not self.is_active and self.since is not None and now - self.since >= delay:
            self.is_active, self.since = True, None
        return self.is_active

    def forget(self) -> None:
        """Begin anew."""
        self.is_active, self.since = False, None


def last_of(slots: Sequence[int], loads: Sequence[float]) -> Sequence[int]:
    """The last slots, with those between them that have no load. O(slots)"""
    loaded = 0
    for count, slot in enumerate(reversed(slots)):
        if loaded == LOADED_AT_ONCE or count == SLOTS_AT_ONCE:
            return slots[-count:]
        loaded += loads[slot] > 0
    return slots


class Rebalancing:
    """The policy of one server."""

    def __init__(self, config: Config, supervisor: Supervisor, moves: Moves) -> None:
        self._config = config
        self._supervisor = supervisor
        self._moves = moves
        self._hysteresis = Hysteresis()
        self._moved = 0  # slots, at the last look

    async def run(self) -> None:
        """Look now and then, as long as the server runs."""
        while True:
            delay = self._config["auto-rebalance-delay"] / LOOKS
            await asyncio.sleep(min(max(delay, LOOK_SECONDS_MIN), LOOK_SECONDS_MAX))
            measure = self._config["auto-rebalance"]
            if measure == "no" or self._moves.is_busy or not self._all_are_up():
                self._hysteresis.forget()
                continue
            try:
                await self.look(measure, time.monotonic())
            except MoveError as error:
                _log.warning("Automatic rebalancing failed: %s", error)
                self._hysteresis.forget()

    def _all_are_up(self) -> bool:
        """And none is about to come or to go."""
        return all(
            shard.ready and not shard.is_stuck and shard.joined and not shard.leaving
            for shard in self._supervisor.shards
        )

    async def look(self, measure: str, now: float) -> None:
        """Move some slots if it is time for that. Raises MoveError."""
        loads = await self._loads(measure)
        owners = self._moves.owners
        shares = [0.0] * len(self._supervisor.shards)
        for owner, load in zip(owners, loads, strict=True):
            shares[owner] += load
        fullest = max(shares)
        if fullest < LEAST[measure]:
            self._hysteresis.forget()
            return
        skew = fullest * len(shares) / sum(shares) - 1
        threshold = self._config["auto-rebalance-threshold"] / 100
        found = 0
        if self._hysteresis.judge(now, skew, threshold, self._config["auto-rebalance-delay"]):
            found = await self._move_some(owners, loads, len(shares))
        text = ""
        if found and not self._moved:
            text = "Rebalancing started: the most loaded shard is %.0f%% over its share of %s"
        elif self._moved and not found:
            text = "Rebalancing finished: the most loaded shard is %.0f%% over its share of %s"
        if text:
            _log.info(text, skew * 100, measure)
        self._moved = found
        if not found and self._hysteresis.is_active:  # no move would help
            self._hysteresis.forget()

    async def _move_some(self, owners: Sequence[int], loads: Sequence[float], shards: int) -> int:
        """Move some slots of the plan; how many. Raises MoveError."""
        for slots, _, target in make_plan(owners, loads, [1.0] * shards).moves:
            some = [
                slot for slot in last_of(slots, loads) if not self._moves.ownership.is_open(slot)
            ]
            if some:
                await self._moves.bring(some, target)
                return len(some)
        return 0

    async def _loads(self, measure: str) -> list[float]:
        """What each slot has of it. O(slots)"""
        if measure == "keys":
            return [float(keys) for keys in await self._moves.keys()]
        loads = [0.0] * SLOTS
        request = {"op": "survey", "slots": True}
        for answer in await self._supervisor.ask(self._supervisor.shards, request):
            for figures in SLOT.findall(answer["slots"] if answer else b""):
                loads[int(figures[0])] += float(figures[ESTIMATES[measure]])
        return loads
