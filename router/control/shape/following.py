"""Makes a replica with `shards auto` spread its keys over shards the way its primary does.

After a failover, the replica will have to carry the primary's load. So it copies the primary's
shard count and key groups (rules that keep keys with a common prefix in one slot).

The replica polls for both over a separate connection. This keeps the replication stream compatible
with Redis replicas.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Final

from actors.system.container import processors
from actors.system.ticks import next_tick
from protocol.addresses import split_address
from protocol.settings.key_groups import KeyGroups
from protocol.slots import active_groups
from router.config import Config
from router.control.group.membership.queries import Queries, QueryError
from router.control.replication.role import Replication
from router.control.shape.reshaper import Reshaper
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.key_groups.regrouping import RegroupError, Regrouping

POLL_SECONDS: Final = 2.0
SHARDS_PER_CPU_MAX: Final = 2
"""A replica runs at most this many shards per CPU, even if its primary has more."""
REGROUP_BYTES_MAX: Final = 256 << 20
"""Up to this dataset size, a replica temporarily resizes to one shard to change its key groups."""


@dataclass(eq=False, repr=False)
class Following:
    _config: Config
    _supervisor: Supervisor
    _replication: Replication
    _reshaper: Reshaper
    _regrouping: Regrouping

    def __post_init__(self) -> None:
        self._queries = Queries(self._config, str, _numeric)
        # The replication link's local address, if that link's primary rejected REPLCONF shape.
        self._refused_on = ""
        self._failed_groups: KeyGroups | None = None

    async def run(self) -> None:
        while True:
            await next_tick(POLL_SECONDS)
            if self._may_act() and (shape := await self._ask()) and self._may_act():
                await self._take(*shape)

    def _may_act(self) -> bool:
        is_linked = self._replication.primary is not None and self._replication.is_link_up
        return is_linked and self._reshaper.obstacle(is_following=True) is None

    async def _ask(self) -> tuple[int, KeyGroups] | None:
        link = self._replication.replicator.status.link
        connection = link.local_address
        if connection == self._refused_on:
            return None
        host, port = split_address(link.address)
        try:
            address = host, int(port)
            count, groups = await self._queries.ask_server(address, "REPLCONF", "shape", "?")
            return max(int(count), 1), KeyGroups.decode(str(groups))
        except QueryError as error:
            if str(error).startswith(("ERR Unrecognized", "NOPERM")):
                self._refused_on = connection
        except TypeError, ValueError:
            self._refused_on = connection
        return None

    async def _take(self, theirs: int, rules: KeyGroups) -> None:
        reshaper = self._reshaper
        if (groups := self._other_groups(rules)) is not None:
            if reshaper.shards > 1:
                await reshaper.resize(1, "its primary has other key groups")
            if reshaper.shards > 1 or not self._may_act():
                return
            try:
                await self._regrouping.regroup(groups)
                reshaper.decisions["regroupings"] += 1
            except RegroupError:
                self._failed_groups = groups
        count = min(theirs, SHARDS_PER_CPU_MAX * processors())
        reason = f"its primary has {theirs} shard{'s' * (theirs != 1)}"
        if count == reshaper.shards:
            reshaper.explain(reason, "A replica takes its primary's shape")
        elif self._may_act():
            await reshaper.resize(count, reason)

    def _other_groups(self, rules: KeyGroups) -> KeyGroups | None:
        """Return the key groups that this replica should switch to, given its primary's `rules`.

        Rules that an operator set on this replica are kept. Return None if nothing would change, or
        if the key groups cannot be changed now.
        """
        is_small = self._supervisor.plan.page.total("plain_memory") <= REGROUP_BYTES_MAX
        if self._regrouping.may_learn and (is_small or self._reshaper.shards == 1):
            with contextlib.suppress(ValueError):  # too many rules
                groups = active_groups().with_learned(rules.rules)
                if groups not in (active_groups(), self._failed_groups):
                    return groups
        return None


async def _numeric(host: str) -> str:
    """Return `host` unchanged: a stand-in for a DNS lookup, for hosts that are IP addresses."""
    return host
