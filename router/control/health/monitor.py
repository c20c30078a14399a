"""Polls for the parts of INFO health that need a history or a network round trip."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from router.common.info import Fields
from router.config import Config
from router.control.group.membership.queries import Queries
from router.control.health import readiness
from router.control.health.replica_age import OffsetHistory
from router.control.replication.role import Replication

SAMPLE_SECONDS: Final = 1.0
SURVEY_SECONDS: Final = 2.0


class HealthMonitor:
    """`queries` is None unless the server is in a sentinel group."""

    def __init__(self, config: Config, replication: Replication, queries: Queries | None) -> None:
        self._config, self._replication, self._queries = config, replication, queries
        self.offsets = OffsetHistory()
        self.readiness: Fields = []

    async def run(self) -> None:
        await asyncio.gather(self._sample_offsets(), self._survey_sentinels())

    async def _sample_offsets(self) -> None:
        while True:
            await asyncio.sleep(SAMPLE_SECONDS)
            if self._replication.replicator.status.replicas:
                status = await self._replication.status(drain=False)
                self.offsets.add(status.replid, status.offset, time.monotonic())

    async def _survey_sentinels(self) -> None:
        while self._queries is not None:
            replicas = len(self._config["sentinel-servers"].split()) - 1
            voters = replicas if self._config["min-sync-replicas"] else 0
            self.readiness = await readiness.survey(self._queries, voters)
            await asyncio.sleep(SURVEY_SECONDS)
