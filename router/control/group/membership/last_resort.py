"""Makes the last server of a sentinel group its primary, for `shardctl accept-loss`.

With the other machines gone, the sentinels have no majority, and cannot promote anybody.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import Final

from router.common.log import logger
from router.control.group.membership.decision import Address, View
from router.control.group.membership.elections import Elections
from router.control.group.membership.isolation import CONFIRM_SECONDS, HEALTHY_SILENCE_MS_MAX
from router.control.group.membership.queries import Queries
from router.control.group.membership.roster import Roster
from router.control.replication.role import Replication

RETRY_SECONDS: Final = 0.5


@dataclass(eq=False, repr=False)
class LastResort:
    _replication: Replication
    _roster: Roster
    _elections: Elections
    _queries: Queries
    _announcing: asyncio.Task[None] | None = None

    async def take_over(self) -> bool:
        """Become the primary if no other server of the group is left. Return whether it did."""
        replication, queries = self._replication, self._queries
        await replication.status(drain=False)
        if self._is_connected:
            return False
        views = list((await queries.views()).values())
        if replication.primary is not None and any(map(_sees_primary, views)):
            await asyncio.sleep(CONFIRM_SECONDS)  # it may have died just now
            views = list((await queries.views()).values())
        known = {at for view in views for at in (view.primary, *view.replicas)}
        addresses = self._roster.listed or sorted(known)
        addresses += {view.primary for view in views}.difference(addresses)
        answers = await asyncio.gather(*map(queries.identify, addresses))
        others = {at: one[1] for at, one in zip(addresses, answers, strict=True) if not one[0]}
        if any(info and not self._roster.is_foreign(info) for info in others.values()):
            return False
        silent = {at for at, info in others.items() if info is None}
        if any(view.primary in silent and _sees_primary(view) for view in views):
            return False  # the primary is alive, and only this server cannot reach it
        offset = (await replication.status()).offset
        if self._is_connected or (replication.primary is None and not others):
            return False
        # The time exceeds the epochs of the elections that this server has missed.
        latest = max((self._elections.latest_epoch, *(view.epoch for view in views)))
        epoch = max(int(time.time()), latest + 1)
        logger.warning(
            "No other member answers: this server becomes the primary of epoch %d", epoch
        )
        self._roster.is_alone = True
        self._elections.appoint(epoch, offset)
        if self._announcing is not None:
            self._announcing.cancel()
        self._announcing = asyncio.ensure_future(self._announce(epoch))
        return True

    @property
    def _is_connected(self) -> bool:
        replication = self._replication
        if replication.primary is None:
            return bool(replication.replicator.status.good_replicas)
        # A link to a machine that has vanished stays up until repl-timeout.
        silence = time.monotonic() - replication.replicator.status.link.last_io
        return replication.is_link_up and silence <= CONFIRM_SECONDS

    async def _announce(self, epoch: int) -> None:
        """Tell the sentinels to name this server, until one has. That one tells the rest."""
        queries = self._queries

        async def tell(sentinel: Address) -> None:
            while self._replication.primary is None and not await queries.appoint(sentinel, epoch):  # noqa: ASYNC110
                await asyncio.sleep(RETRY_SECONDS)

        tasks = [asyncio.ensure_future(tell(one)) for one in queries.sentinels]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()


def _sees_primary(view: View) -> bool:
    return view.primary_silence_ms <= HEALTHY_SILENCE_MS_MAX
