"""Asks the sentinels whether they still consider this server the primary."""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from router.control.group.membership.decision import named_primary
from router.control.group.membership.isolation import HEALTHY_SILENCE_MS_MAX
from router.control.group.membership.queries import Queries
from router.control.replication.role import Address, Replication

AFTER_PROMOTION: Final = ("reconf_slaves", "update_config")
"""The failover stages in which the leading sentinel already reports the new primary's address.

They can last for minutes.
"""


class Standing(NamedTuple):
    is_heard: bool = True  # each sentinel that answered got a recent PING reply from the primary
    is_contested: bool = False  # a failover is in progress, or has replaced this server
    successor: Address | None = None  # the replica that was promoted in this server's place
    down_in_ms: float = math.inf  # until the first sentinel considers this server down


class StandingQuery:
    def __init__(self, queries: Queries, replication: Replication) -> None:
        self._queries = queries
        self._replication = replication
        # This server's address as the sentinels know it. It is cached, because checking it takes an
        # INFO query to this server, which is slow during a stall.
        self._own: Address | None = None

    async def can_elect(self) -> bool:
        """Whether the sentinels could carry out a failover now.

        A majority must answer, and every one that answers must see a replica that it could promote.
        """
        views = list((await self._queries.views()).values())
        has_majority = named_primary(views, len(self._queries.sentinels)) is not None
        return has_majority and all(any(view.replicas.values()) for view in views)

    async def ask(self) -> Standing:
        """Ask the sentinels whether this server is still the primary, or is being replaced.

        Sentinels that do not answer are ignored. If none answers, the result says that all is well.
        """
        views = list((await self._queries.views()).values())
        if any(view.stage and view.stage not in AFTER_PROMOTION for view in views):
            return Standing(is_contested=True)
        named = named_primary(views, len(self._queries.sentinels))
        if named and named != self._own:
            is_own, info = await self._queries.identify(named)
            if is_own:
                self._own = named
            elif info and info.get("role") == "master":
                replid = self._replication.replicator.status.replid
                has_history = info.get("master_replid2") == replid
                return Standing(is_contested=True, successor=named if has_history else None)
        if any(view.stage and view.primary != self._own for view in views):
            return Standing(is_contested=True)
        # If this server is cut off from all sentinels, min-replicas-to-write must stop its writes.
        return Standing(
            all(view.primary_silence_ms <= HEALTHY_SILENCE_MS_MAX for view in views),
            down_in_ms=min((view.down_in_ms for view in views), default=math.inf),
        )
