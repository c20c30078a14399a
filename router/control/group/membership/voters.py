"""Decides which replicas count towards min-sync-replicas: those listed in sentinel-servers.

A failover picks the new primary from that list. So a write that only an unlisted replica has
acknowledged could be lost.

A listed replica may announce an address other than the one in the list. It is then recognized by
its run ID.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replication import orders
from router.config import Config
from router.config.endpoints import endpoints_of
from router.control.group.membership.decision import Address
from router.control.group.membership.queries import Queries
from router.control.replication.role import Replication

RETRY_SECONDS: Final = 2.0


class Voters:
    """Checks which connected replicas are listed in sentinel-servers.

    Only those count towards min-sync-replicas.
    """

    def __init__(self, config: Config, replication: Replication, queries: Queries) -> None:
        self._config = config
        self._replication = replication
        self._queries = queries
        self._checks: dict[int, asyncio.Task[None]] = {}  # by client ID
        self.strangers: dict[int, Address] = {}  # the unlisted replicas, by client ID

    @property
    def _listed(self) -> list[Address]:
        return endpoints_of(self._config["sentinel-servers"])

    def review(self) -> None:
        """Start checking whether each newly connected replica is listed in sentinel-servers.

        Also forget the replicas that have disconnected. Call this several times a second.
        """
        # Check even while min-sync-replicas is 0. Otherwise, turning it on would refuse writes
        # until the checks had finished.
        is_due = self._listed and self._replication.primary is None
        replicas = self._replication.replicator.status.replicas if is_due else ()
        voters = {one.client: (one.ip, one.port) for one in replicas if one.can_promise}
        for client in self._checks.keys() - voters.keys():
            self._checks.pop(client).cancel()
            self.strangers.pop(client, None)
        for client in voters.keys() - self._checks.keys():
            self._checks[client] = asyncio.ensure_future(self._check(client, voters[client]))

    async def _check(self, client: int, address: Address) -> None:
        while not (address in self._listed or await self._is_listed_elsewhere(address)):
            self.strangers[client] = address
            await asyncio.sleep(RETRY_SECONDS)
        self.strangers.pop(client, None)
        self._replication.replicator.tell(orders.Recognize(client))

    async def _is_listed_elsewhere(self, address: Address) -> bool:
        """Whether the server at `address` appears in sentinel-servers under another address.

        This compares run IDs. The listed servers are asked concurrently, so that one that is down
        does not delay a match.
        """
        if (run_id := await self._run_id_at(address)) in (None, self._queries.run_id):
            return False
        questions = [asyncio.ensure_future(self._run_id_at(one)) for one in self._listed]
        try:
            for answer in asyncio.as_completed(questions):
                if await answer == run_id:
                    return True
            return False
        finally:
            for question in questions:
                question.cancel()

    async def _run_id_at(self, address: Address) -> str | None:
        return (await self._queries.info(address, "server") or {}).get("run_id")
