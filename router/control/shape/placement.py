"""Samples the live traffic before an operator's split, for its key groups and its busy slots.

Once there are several shards, new rules need a restart. The operator's count and rules always
stand, so a split that would slow the traffic down, or fork a library's state, only gets a warning.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from typing import Final

from protocol.slots import active_groups
from router.common.log import logger
from router.config import Config
from router.control.lifecycle.libraries import warn_of_library_state
from router.control.shape.meter import Meter
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.key_groups.regrouping import RegroupError, Regrouping
from router.shape.advisor import thinned
from router.shape.busy_slots import Busy
from router.shape.policy import forecast_split, split_warning
from router.shape.traffic import Request, Sample

TICK_SECONDS: Final = 0.5
TICKS: Final = 4
"""Sampling ends after the first tick if that had no request."""


@dataclass(eq=False, repr=False)
class Placement:
    _config: Config
    _supervisor: Supervisor
    _meter: Meter
    _regrouping: Regrouping
    warning: str = ""  # why the last resize may slow the sampled traffic down; it names no key
    library_warning: str = ""  # why it may change what functions return

    @property
    def warnings(self) -> dict[str, str]:
        """The fields that tell shardctl what the last resize may harm."""
        return {"warning": self.warning, "library_warning": self.library_warning}

    async def prepare(self, count: int) -> bool:
        """Get ready for `count` shards, and return whether the key groups have changed."""
        self.warning, config = "", self._config
        self.library_warning = await warn_of_library_state(self._supervisor, count)
        if not len(self._supervisor.shards) == 1 < count or config["cluster-enabled"]:
            return False
        if config["replicaof"] or (sample := await self._sample()) is None:
            return False
        before, may_learn = active_groups(), self._regrouping.may_learn
        sample = await self._meter.weigh(sample, may_reuse=False) if may_learn else sample
        groups = forecast_split(sample, before, count, may_learn=may_learn).groups
        if groups != before:
            try:
                await self._regrouping.regroup(groups)
            except RegroupError as error:
                logger.warning("Splitting without the learned key groups: %s", error)
        self.warning = split_warning(sample, active_groups(), count)
        if self.warning:
            logger.warning("%d shards may be slower than one: %s", count, self.warning)
        return active_groups() != before

    async def busy_slots(self, count: int, seconds: float = 2 * TICK_SECONDS) -> Busy:
        """Return the slots that a resize to `count` shards should plan around."""
        config = self._config
        # A cluster's slots follow its nodes, and auto-rebalance would even them out again.
        if count == 1 or config["cluster-enabled"] or config["auto-rebalance"] != "no":
            return ()
        return () if config["replicaof"] else await self._meter.busy_slots(seconds)

    async def _sample(self) -> Sample | None:
        requests: list[Request] = []
        sample = await self._meter.sample(TICK_SECONDS)  # this starts the shard's sampler
        for _ in range(TICKS):
            await asyncio.sleep(TICK_SECONDS)
            sample = await self._meter.sample(TICK_SECONDS)
            requests += sample.requests if sample else ()
            if not requests:
                return None
        return sample and replace(sample, requests=thinned(requests))
