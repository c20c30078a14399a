"""Runs `shards auto`: measures the load, and applies the scaling policy's decisions.

A decision can change the shard count, the placement of the slots, or the key groups (implied hash
tags by key prefix).
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from actors.system.container import processors
from protocol.knobs import knob
from protocol.slots import active_groups
from router.common.log import logger
from router.config import Config
from router.control.shape.meter import Meter
from router.control.shape.placement import Placement
from router.control.shape.reshaper import Reshaper
from router.control.topology.key_groups.regrouping import RegroupError, Regrouping
from router.shape.advisor import Advisor
from router.shape.correction import Correction
from router.shape.load import Load, Machine
from router.shape.policy import Advice
from router.shape.trial import History

TICK_MS: Final = knob("shape-tick-ms", 1000, lowest=20)
RETRY_SECONDS: Final = 60.0
THINKING_SECONDS: Final = 0.1
REST_FACTOR: Final = 50
"""Limits the policy's CPU use.

After deciding to keep the shard count, the driver sleeps for this multiple of the CPU time that the
decision took beyond THINKING_SECONDS.
"""


class Driver:
    """Feeds load measurements to the `shards auto` policy, and acts on its advice."""

    def __init__(
        self,
        config: Config,
        meter: Meter,
        placement: Placement,
        reshaper: Reshaper,
        regrouping: Regrouping,
    ) -> None:
        self._config = config
        self._meter = meter
        self._placement = placement
        self._correction = Correction()
        self._reshaper = reshaper
        self._regrouping = regrouping
        self._advisor = Advisor(self._machine(), History())

    async def run(self) -> None:
        while True:
            began = time.monotonic()
            if self._may_measure():
                try:
                    await self._tick()
                    self._reshaper.ticks += 1
                except Exception:  # a bug in the policy must not stop the server
                    logger.exception("shards auto: the policy failed, and will be retried")
                    await asyncio.sleep(RETRY_SECONDS)
            else:
                self._meter.reset()  # a save or a resize is not the clients' load
            elapsed_ms = (time.monotonic() - began) * 1000
            await asyncio.sleep((TICK_MS - (elapsed_ms if elapsed_ms < TICK_MS else 0)) / 1000)

    def _may_measure(self) -> bool:
        """A save may not hide that one shard is saturated, but would distort a split's trial."""
        reshaper = self._reshaper
        is_unsplit = reshaper.shards == 1 and not reshaper.target
        return reshaper.active and (not reshaper.obstacle() or (is_unsplit and reshaper.is_saving))

    def _machine(self) -> Machine:
        reshaper, workers = self._reshaper, self._config["io-workers"]
        return Machine(processors(), workers, reshaper.shards_max, reshaper.is_short_of_memory)

    async def _tick(self) -> None:
        advisor, reshaper = self._advisor, self._reshaper
        if (load := await self._meter.load()) is None:
            return
        times = self._meter.shard_times
        advisor.machine, advisor.history = self._machine(), History.parse(reshaper.history)
        sample, now = None, time.time()
        if advisor.wants_sample(load, now):
            sample = await self._meter.sample(TICK_MS / 1000)
            if sample is None:
                return
            if self._regrouping.may_learn:
                sample = await self._meter.weigh(sample, may_reuse=True)
        elif reshaper.is_saving:  # the clients may want the time that the save has taken
            return
        began, may_learn = time.thread_time(), self._regrouping.may_learn
        advice = advisor.step(load, sample, active_groups(), now, may_learn=may_learn)
        excess_seconds = time.thread_time() - began - THINKING_SECONDS
        if advice is not None:
            await reshaper.wait_for_save()
        if advice is None or reshaper.obstacle() or reshaper.shards != load.shards:
            return
        if advice.shards == load.shards:
            reshaper.explain(advice.reason, advice.outlook)
            await reshaper.remember(advisor.history.text())
            await asyncio.sleep(max(excess_seconds, 0) * REST_FACTOR)
            if not advisor.history.is_on_trial(load.shards):
                await self._correct(load, times)
            return
        self._correction.abandon()
        is_ready = await self._regroup(advice)
        busy = await self._placement.busy_slots(advice.shards, TICK_MS / 1000) if is_ready else ()
        if is_ready and reshaper.obstacle() is None:
            earlier = reshaper.history
            advisor.begin_resize(advice.shards, now)
            await reshaper.remember(advisor.history.text())
            await reshaper.resize(advice.shards, advice.reason, busy)
            if reshaper.shards == load.shards and not reshaper.target:  # it was refused
                await reshaper.remember(earlier)
        self._meter.reset()

    async def _correct(self, load: Load, times: list[float]) -> None:
        """Place the slots anew if one shard is the limit, and undo that if it does harm."""
        correction, reshaper, now = self._correction, self._reshaper, time.monotonic()
        busy = correction.observe(self._machine(), load, times, now)
        reason = "the last placement served fewer commands"
        if busy is None:
            if not correction.is_due:
                return
            busy = await self._placement.busy_slots(load.shards, TICK_MS / 1000)
            if not correction.begin(busy, reshaper.busy, now):
                return
            reason = "one shard was saturated while another was idle"
        is_free = reshaper.obstacle() is None and reshaper.shards == load.shards
        if is_free and await reshaper.resize(load.shards, reason, busy):
            reshaper.decisions["corrections"] += 1
        else:
            correction.abandon()
        self._meter.reset()

    async def _regroup(self, advice: Advice) -> bool:
        """Before adding shards, apply the rules in `advice` that keep related keys in one slot.

        Return False if that failed, so that the resize must wait.
        """
        if advice.groups is None or advice.groups == active_groups():
            return True
        try:
            await self._regrouping.regroup(advice.groups)
        except RegroupError as error:
            self._reshaper.decisions["postponed"] += 1
            self._reshaper.explain("", f"It splits once it can change its key groups: {error}")
            return False
        self._reshaper.decisions["regroupings"] += 1
        return True
