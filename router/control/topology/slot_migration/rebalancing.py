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
from router.control.topology.retry import Immovable, MoveError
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
MEASURED_SECONDS: Final = 60.0
"""Measuring the slots' memory visits every key, so the steps of a rebalance reuse it this long."""
PINNED_SECONDS: Final = 600.0
"""How long the plans leave out a slot that could not move."""
SLOT: Final = re.compile(rb"slot_(\d+):keys=\d+,memory=\d+,ops_per_sec=([\d.]+)")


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
        self._pinned: dict[int, float] = {}  # until when, by slot
        self._sizes: list[int] = []  # of the slots, in bytes
        self._measured_at = self._retry_at = 0.0

    async def run(self) -> None:
        """Periodically compare the shards' loads, and move slots if needed. Runs forever."""
        while True:
            delay = self._config["auto-rebalance-delay"] / LOOKS
            await asyncio.sleep(min(max(delay, LOOK_SECONDS_MIN), LOOK_SECONDS_MAX))
            measure = self._config["auto-rebalance"]
            if measure == "no" or self._moves.is_busy or not self._all_are_up():
                self._hysteresis.forget()
                self._moved = 0
                continue
            try:
                if (now := time.monotonic()) >= self._retry_at:
                    await self.look(measure, now)
            except MoveError as error:
                logger.warning("Automatic rebalancing failed: %s", error)
                self._hysteresis.forget()
                self._moved = 0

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
        self._pinned = {slot: until for slot, until in self._pinned.items() if until > now}
        loads: Sequence[float] = ()
        if measure == "memory" and not self._hysteresis.is_active:  # the totals cost nothing
            page, self._sizes = self._supervisor.plan.page, []
            shares = [
                float(page.shard(one.index, "used_memory")) for one in self._supervisor.shards
            ]
        else:
            loads = await self._loads(measure, now)
            shares = [0.0] * len(self._supervisor.shards)
            for owner, load in zip(self._moves.owners, loads, strict=True):
                shares[owner] += load
        fullest = max(shares)
        if fullest < LEAST[measure]:
            self._hysteresis.forget()
            return
        skew = fullest * len(shares) / sum(shares) - 1
        threshold = self._config["auto-rebalance-threshold"] / 100
        found = 0
        if self._hysteresis.judge(now, skew, threshold, self._config["auto-rebalance-delay"]):
            found = await self._move_some(loads or await self._loads(measure, now), now)
        if bool(found) != bool(self._moved):
            text = "Rebalancing %s: the most loaded shard is %.0f%% over its share of %s"
            logger.info(text, "started" if found else "finished", skew * 100, measure)
            await self._moves.rewrite_aof(lambda: not found)
        self._moved = found
        if not found and self._hysteresis.is_active:  # no move would help
            self._hysteresis.forget()

    async def _move_some(self, loads: Sequence[float], now: float) -> int:
        """Move one small batch of slots to even out the shards' loads, and return its size.

        `loads` is indexed by slot. Raises MoveError.
        """
        if not self._all_are_up():  # a resize may have begun while the loads were measured
            return 0
        weights = [1.0] * len(self._supervisor.shards)
        plan = make_plan(self._moves.owners, loads, weights, pinned=self._pinned)
        if plan.is_futile(self._config["auto-rebalance-threshold"] / 100 * LEFT):
            return 0
        if not self._moved:  # the first step
            verdict = await self._moves.assess([(slots, to) for slots, _, to in plan.moves])
            if verdict.refusal:
                self._moves.problem, self._retry_at = verdict.refusal, now + MEASURED_SECONDS
                raise MoveError(verdict.refusal)
        for slots, _, target in plan.moves:
            some = [
                slot for slot in last_of(slots, loads) if not self._moves.ownership.is_open(slot)
            ]
            if some:
                try:
                    await self._moves.bring(some, target, is_automatic=True)
                except Immovable as error:  # the mover has logged it
                    self._pinned.update(dict.fromkeys(error.slots, now + PINNED_SECONDS))
                return len(some)
        return 0

    async def _loads(self, measure: str, now: float) -> Sequence[float]:
        """Return each slot's load, by `measure`: "keys", "memory" or "operations"."""
        if measure == "keys":
            return [float(keys) for keys in await self._moves.keys()]
        if measure == "memory":
            if not self._sizes or now - self._measured_at > MEASURED_SECONDS:
                self._sizes, self._measured_at = await self._moves.memory(), now
            return self._sizes
        loads = [0.0] * SLOTS
        request: Survey = {"op": "survey", "slots": True}
        for answer in await self._supervisor.ask(self._supervisor.shards, request):
            for figures in SLOT.findall(answer["slots"] if answer else b""):
                loads[int(figures[0])] += float(figures[1])
        return loads
