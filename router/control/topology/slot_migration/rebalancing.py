"""Implements `auto-rebalance`, which moves slots off a shard that has far more than its share.

1. The shards' loads are measured periodically.
2. Rebalancing starts once the most loaded shard has exceeded its share by
   `auto-rebalance-threshold` percent for `auto-rebalance-delay` seconds.
3. Slots move in small steps, chosen as for `shardctl rebalance`.
4. It goes on until the excess is well below the threshold, so that a fluctuating load does not
   move slots back and forth.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from actors.ipc.messages import Survey
from cluster.balance import make_plan
from protocol.slots import SLOTS
from router.common.log import logger
from router.config import Config
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import MoveError
from router.control.topology.slot_migration.mover import SLOTS_AT_ONCE, SlotMover

LOOK_SECONDS_MAX: Final = 5.0
LOOK_SECONDS_MIN: Final = 0.2
LOOKS: Final = 10
"""The number of checks per `auto-rebalance-delay`. The two limits above bound their interval."""
LOADED_AT_ONCE: Final = 64
"""The most slots with a nonzero load to move in one step. Other slots are almost free to move."""
LEFT: Final = 0.25
"""Rebalancing stops when the imbalance falls to this fraction of the threshold."""
LEAST: Final = {"keys": 1000, "memory": 1 << 20, "operations": 1000}
"""The minimum load on the fullest shard. Below it, rebalancing gains nothing."""
ESTIMATES: Final = {"memory": 1, "operations": 2}  # indexes into a match of the SLOT regex
SLOT: Final = re.compile(rb"slot_(\d+):keys=\d+,memory=(\d+),ops_per_sec=([\d.]+)")


@dataclass(slots=True)
class Hysteresis:
    """Decides when rebalancing starts and stops, from periodic measurements of the imbalance."""

    is_active: bool = False
    since: float | None = None  # when the skew rose above the threshold

    def judge(self, now: float, skew: float, threshold: float, delay: float) -> bool:
        """Record the current imbalance, and return whether to rebalance now.

        A `skew` of 0.2 means that the most loaded shard is 20% over its share. Rebalancing starts
        once `skew` has exceeded `threshold` for `delay` seconds. It stops when `skew` falls to
        `threshold * LEFT`.
        """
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
        """Stop rebalancing, and forget how long the load has been above the threshold."""
        self.is_active, self.since = False, None


def last_of(slots: Sequence[int], loads: Sequence[float]) -> Sequence[int]:
    """Return the last few of `slots`, as many as one rebalancing step may move. O(slots)

    That is at most SLOTS_AT_ONCE slots, of which at most LOADED_AT_ONCE have `loads[slot] > 0`.
    """
    loaded = 0
    for count, slot in enumerate(reversed(slots)):
        if loaded == LOADED_AT_ONCE or count == SLOTS_AT_ONCE:
            return slots[-count:]
        loaded += loads[slot] > 0
    return slots


class Rebalancing:
    """Implements `auto-rebalance`: moves slots off a shard whose load is far above average.

    The directive chooses how load is measured: by keys, memory or operations.
    """

    def __init__(self, config: Config, supervisor: Supervisor, moves: SlotMover) -> None:
        self._config = config
        self._supervisor = supervisor
        self._moves = moves
        self._hysteresis = Hysteresis()
        self._moved = 0  # slots moved at the last check

    async def run(self) -> None:
        """Periodically compare the shards' loads, and move slots if needed. Runs forever."""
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
                logger.warning("Automatic rebalancing failed: %s", error)
                self._hysteresis.forget()

    def _all_are_up(self) -> bool:
        """Whether all shards are healthy, and none is being added or removed."""
        return all(
            shard.ready and not shard.is_stuck and shard.joined and not shard.leaving
            for shard in self._supervisor.shards
        )

    async def look(self, measure: str, now: float) -> None:
        """Compare the shards' loads, and move some slots if the imbalance has lasted long enough.

        `measure` is "keys", "memory" or "operations". Raises MoveError.
        """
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
        if bool(found) != bool(self._moved):
            text = "Rebalancing %s: the most loaded shard is %.0f%% over its share of %s"
            logger.info(text, "started" if found else "finished", skew * 100, measure)
        self._moved = found
        if not found and self._hysteresis.is_active:  # no move would help
            self._hysteresis.forget()

    async def _move_some(self, owners: Sequence[int], loads: Sequence[float], shards: int) -> int:
        """Move one small batch of slots to even out the shards' loads, and return how many moved.

        `owners` and `loads` are indexed by slot, and `shards` is the shard count. Raises MoveError.
        """
        for slots, _, target in make_plan(owners, loads, [1.0] * shards).moves:
            some = [
                slot for slot in last_of(slots, loads) if not self._moves.ownership.is_open(slot)
            ]
            if some:
                await self._moves.bring(some, target, is_automatic=True)
                return len(some)
        return 0

    async def _loads(self, measure: str) -> list[float]:
        """Return each slot's load, by `measure`: "keys", "memory" or "operations". O(slots)"""
        if measure == "keys":
            return [float(keys) for keys in await self._moves.keys()]
        loads = [0.0] * SLOTS
        request: Survey = {"op": "survey", "slots": True}
        for answer in await self._supervisor.ask(self._supervisor.shards, request):
            for figures in SLOT.findall(answer["slots"] if answer else b""):
                loads[int(figures[0])] += float(figures[ESTIMATES[measure]])
        return loads
