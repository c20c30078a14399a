"""Decides when `shards auto` places the slots anew, because one shard has become the limit.

Like a split, a correction is a trial, and the next one has to wait.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from router.shape import policy
from router.shape.advisor import MERGE_TICKS, SPLIT_TICKS
from router.shape.busy_slots import GAIN_MIN, Busy, busiest_share, is_alike
from router.shape.load import Load, Machine, average
from router.shape.trial import (
    BACKOFF,
    FAILED_HOLD_SECONDS,
    HOLD_SECONDS,
    HOLD_SECONDS_MAX,
    RECENT_SECONDS,
    is_same_load,
    is_worse,
)

IDLE_SHARE: Final = 0.6
"""A shard is idle by comparison if it takes at most this share of the busiest one's time."""
LOSS_MAX: Final = 0.9
"""A correction has failed if the throughput falls below this share, whatever the commands cost."""


class Correction:
    """Call `observe` once a second. `now` is always a monotonic time."""

    def __init__(self) -> None:
        self._loads: list[Load] = []
        self._peak_shares: list[float] = []  # of the busiest shard, in those loads
        self._trial: tuple[Load, Busy] | None = None  # the load and the placement before
        self._hold_seconds = 0.0
        self._held_until = 0.0

    @property
    def is_due(self) -> bool:
        """Whether one shard has been the limit for long enough to look for its busy slots."""
        return self._trial is None and len(self._loads) >= SPLIT_TICKS

    def observe(
        self, machine: Machine, load: Load, times: Sequence[float], now: float
    ) -> Busy | None:
        """Take in one second of load, and each shard's CPU time in it.

        Return the placement to go back to if a correction has failed its trial.
        """
        if self._trial is not None:
            return self._judge(*self._trial, load, now)
        if now < self._held_until or not _is_lopsided(machine, load, times):
            self._forget()
            return None
        self._loads.append(load)
        self._peak_shares.append(max(times) / sum(times))
        return None

    def begin(self, measured: Busy, placed: Busy, now: float) -> bool:
        """Return whether to replace the placement for `placed` by one for `measured`."""
        load, peak = average(self._loads), sum(self._peak_shares) / len(self._peak_shares)
        self._forget()
        if is_alike(measured, placed) or peak < GAIN_MIN * busiest_share(measured, load.shards):
            self._held_until = now + HOLD_SECONDS
            return False
        self._trial = load, placed
        self._hold(HOLD_SECONDS, now)
        return True

    def abandon(self) -> None:
        """Forget the trial and the measurements, because the slots are not placed as assumed."""
        self._trial = None
        self._forget()

    def _judge(self, before: Load, placed: Busy, load: Load, now: float) -> Busy | None:
        if not policy.is_light(load):
            self._loads.append(load)
        if len(self._loads) < MERGE_TICKS:
            return None
        after = average(self._loads)
        self.abandon()
        has_lost = after.commands < LOSS_MAX * before.commands or is_worse(before, after)
        if not (has_lost and is_same_load(before, after)):
            return None
        self._hold(FAILED_HOLD_SECONDS, now)
        return placed

    def _hold(self, least: float, now: float) -> None:
        earlier = self._hold_seconds if now < self._held_until + RECENT_SECONDS else 0
        self._hold_seconds = min(max(BACKOFF * earlier, least), HOLD_SECONDS_MAX)
        self._held_until = now + self._hold_seconds

    def _forget(self) -> None:
        self._loads, self._peak_shares = [], []


def _is_lopsided(machine: Machine, load: Load, times: Sequence[float]) -> bool:
    if len(times) < 2 or machine.cpus - load.cpu_time < policy.IDLE_CPUS_MIN:
        return False
    is_working = 100 * load.work >= policy.WORK_PERCENT_MIN * load.shard_time
    is_saturated = 100 * max(times) >= policy.SATURATED_PERCENT
    return is_working and is_saturated and min(times) <= IDLE_SHARE * max(times)
