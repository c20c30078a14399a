"""Closes `primary-port` while this server is cut off from its sentinel group.

`primary-port` is an extra client port that always leads to the current primary. A server that is
cut off cannot reach that primary, so it refuses connections. Clients and load balancers then try
another server.

The port stays open during an ordinary failover, so that clients can wait here for the new primary.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from router.common.log import logger
from router.config import Config
from router.control.group.membership.decision import named_primary
from router.control.group.membership.queries import Queries
from router.control.replication.role import Replication

CHECK_SECONDS: Final = 1.0
PING_SLACK_SECONDS: Final = 1.0
HEALTHY_SILENCE_MS_MAX: Final = 1500
"""The primary counts as up if it has replied to a sentinel this recently. Pings are 1 s apart."""
CONFIRM_SECONDS: Final = 2.0
"""How long the isolation must last before the port is closed.

This is longer than a dead primary can still look healthy to the sentinels.
"""

SetPort = Callable[[bool], Awaitable[bool]]
"""Opens or closes primary-port. Returns False if that has to be retried."""


class IsolationMonitor:
    def __init__(
        self, config: Config, replication: Replication, queries: Queries, set_port: SetPort
    ) -> None:
        self._config = config
        self._replication = replication
        self._queries = queries
        self._set_port = set_port
        self._suspected_at: float | None = None
        self._reason = ""

    @property
    def fields(self) -> list[tuple[str, str]]:
        return [("sentinel_state_reason", self._reason)] if self._replication.is_isolated else []

    async def run(self) -> None:
        while self._config["sentinel-group"] and self._config["primary-port"]:
            await asyncio.sleep(CHECK_SECONDS)
            await self.check(time.monotonic())

    async def check(self, now: float) -> None:
        replication = self._replication
        reason = "" if await self._is_connected(now) else await self._diagnose()
        # Check again: the queries can take seconds, and a failover may have ended meanwhile.
        if not reason or await self._is_connected(now):
            self._suspected_at = None
            if replication.is_isolated and await self._set_port(True):
                replication.is_isolated = False
                logger.info("No longer isolated: reopened primary-port")
        elif self._suspected_at is None:
            self._suspected_at = now
        elif now - self._suspected_at >= CONFIRM_SECONDS and not replication.is_isolated:
            self._reason = reason
            replication.is_isolated = await self._set_port(False)
            if replication.is_isolated:
                logger.warning("Closed primary-port, because this server is isolated: %s", reason)

    async def _is_connected(self, now: float) -> bool:
        """Whether this server is in contact with its group.

        A primary needs the replicas that min-replicas-to-write requires. A replica must have heard
        from its primary recently.
        """
        config, status = self._config, await self._replication.status(drain=False)
        if self._replication.primary is None:
            wanted: int = config["min-replicas-to-write"] if config["min-replicas-max-lag"] else 0
            return status.good_replicas >= wanted
        silence_max: float = config["repl-ping-replica-period"] + PING_SLACK_SECONDS
        link = status.link
        return link.state in ("sync", "connected") and now - link.last_io <= silence_max

    async def _diagnose(self) -> str:
        """Return why this server is cut off from its sentinel group, or "" if it is not.

        If the sentinels cannot reach the primary either, that is a failover and does not count.
        """
        queries = self._queries
        answers, reaches_primary = await asyncio.gather(queries.views(), self._reaches_primary())
        if reaches_primary:
            return ""
        views = list(answers.values())
        if (named := named_primary(views, len(queries.sentinels))) is None:
            return "it reaches neither a writable primary nor a majority of the sentinels"
        silence_ms = min(view.primary_silence_ms for view in views if view.primary == named)
        if silence_ms > HEALTHY_SILENCE_MS_MAX or await queries.is_own(named):
            return ""
        if self._replication.primary is None:
            return "it acts as a primary, but the sentinels' primary is {}:{}".format(*named)
        return "the primary {}:{} is up, but this server has no link to it".format(*named)

    async def _reaches_primary(self) -> bool:
        primary = None if self._replication.is_asking else self._replication.primary
        return primary is not None and await self._queries.info(primary) is not None
