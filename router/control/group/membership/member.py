"""Implements `sentinel-group`, which makes this server follow the sentinels' decisions.

The server becomes primary or replica as they assign, and can hand the primary role to a replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from router.common.log import logger
from router.common.resolver import Resolver
from router.config import Config
from router.config.endpoints import endpoints_of
from router.control.durability.aof.rewriting import Rewriter
from router.control.group.membership.decision import (
    Address,
    Fields,
    View,
    is_stale,
    is_successor,
    named_primary,
    obstacle,
)
from router.control.group.membership.elections import Elections
from router.control.group.membership.isolation import IsolationMonitor, SetPort
from router.control.group.membership.last_resort import LastResort
from router.control.group.membership.queries import Queries, QueryError
from router.control.group.membership.roster import Roster
from router.control.group.membership.tracker import Tracker
from router.control.replication.role import UNKNOWN_PRIMARY, Replication
from router.control.supervisor.supervisor import Supervisor

RETRY_SECONDS: Final = 0.5
AWAITS_FAILOVER: Final = "waiting for the failover"
AWAITS_ELECTION: Final = (
    "min-sync-replicas needs an election, among all members but one if they are up to date, or "
    "else among all. To choose the primary yourself, run 'shardctl accept-loss' on it"
)


class Member:
    """Makes this server the primary or a replica, as its sentinels decide.

    The constructor takes three callbacks:
    - `set_port` opens or closes primary-port.
    - `on_change` is called when this object's INFO fields have changed.
    - `sharing_problem` returns why a failover could undo a change to the ACL users, scripts or
      directives that the group's servers share. It returns None if there is no such risk.
    """

    def __init__(
        self,
        config: Config,
        replication: Replication,
        rewriter: Rewriter,
        supervisor: Supervisor,
        set_port: SetPort,
        on_change: Callable[[], None],
        sharing_problem: Callable[[], str | None],
    ) -> None:
        self._config = config
        self._replication = replication
        self._supervisor = supervisor
        self._on_change = on_change
        self._resolver = Resolver(self._look_up, started=True)  # also used while the data loads
        queries = partial(Queries, config, lambda: supervisor.plan.run_id, self._resolve)
        self.queries = queries()
        self.new_queries = queries
        self._tracker = Tracker(config, replication, rewriter, queries(), on_change)
        self.roster = Roster(config, replication, self._tracker, queries(), on_change)
        parts = config, replication, supervisor, self._tracker, self.roster
        self.elections = Elections(*parts, queries(), on_change, sharing_problem)
        self.last_resort = LastResort(replication, self.roster, self.elections, queries())
        self._isolation = IsolationMonitor(config, replication, queries(), set_port)
        self._logged = ""
        self._chosen: Address | None = None  # the primary that the sentinels named, until connected
        self._candidates: list[Address] = []  # the servers that `fields` lists as replicas

    async def run(self) -> None:
        config = self._config
        if not config["min-replicas-to-write"]:
            logger.warning(
                "min-replicas-to-write is 0: a primary that is cut off will keep taking writes, "
                "and the failover will discard them"
            )
        if not (config["appendonly"] or config["save"] or config["rdb-del-sync-files"]):
            logger.warning(
                "Persistence is off, but a restart of all servers can bring back the data of an "
                "old full sync. Set rdb-del-sync-files yes to start empty"
            )
        await self._resolver.start()
        await self._tracker.open()
        parts = self._tracker, self.roster, self._isolation, self.elections
        await asyncio.gather(self._keep_role(), *(part.run() for part in parts))

    def fields(self, shared: list[tuple[str, str]]) -> list[tuple[str, str]]:
        """Return this server's INFO fields about its sentinel group, plus those in `shared`."""
        # Sentinels discover replicas only in the INFO of the server that they consider the primary.
        # So while this server has no role, it lists the other servers as its replicas. The
        # sentinels can then find one to promote.
        candidates = self._candidates if self._replication.is_asking else []
        parts = self._tracker, self.roster, self.elections, self._isolation
        return [*(field for part in parts for field in part.fields), *shared] + [
            (f"slave{index}", f"ip={host},port={port},state=wait_bgsave,offset=0,lag=0")
            for index, (host, port) in enumerate(candidates)
        ]

    @property
    def _has_fence(self) -> bool:
        return bool(self._config["min-replicas-to-write"] and self._config["min-replicas-max-lag"])

    @property
    def _has_link(self) -> bool:
        return self._replication.replicator.status.link.state in ("sync", "connected")

    async def _keep_role(self) -> None:
        """Loop forever: while this replica is disconnected, ask the sentinels who the primary is.

        On a newly elected primary, request a failover if another server has a better
        replica-priority.
        """
        replication = self._replication
        while True:
            if self._has_link or replication.primary != self._chosen:
                self._chosen = None
            if replication.primary is None or self._has_link or replication.is_leaving:
                self._nominate(False)
                if self.elections.should_yield:
                    await self._yield_role()
            elif (reason := await self._take_role()) and replication.is_asking:
                self._log(f"Waiting for a role: {reason}")
            await asyncio.sleep(RETRY_SECONDS)

    async def _yield_role(self) -> None:
        """Ask the sentinels to fail over to a server with a better replica-priority than this one.

        Wait until a replica is ready, and stop once a request is accepted. Give up after
        handover-timeout.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._config["handover-timeout"]):
                while self._replication.primary is None:
                    views = await self.queries.views()
                    is_quiet = not any(view.stage for view in views.values())
                    is_due = is_quiet and self._replication.replicator.status.good_replicas
                    if is_due and await self._request_failover(list(views)) == AWAITS_FAILOVER:
                        logger.info("Handing over to a member with a better replica-priority")
                        break
                    await asyncio.sleep(RETRY_SECONDS)
        self.elections.should_yield = False

    async def hand_over(self) -> None:
        """If this server is the primary, have the sentinels promote a replica, and wait for that.

        Give up after handover-timeout.
        """
        replication = self._replication
        if replication.primary is not None:
            return
        try:
            async with asyncio.timeout(self._config["handover-timeout"]):
                replicas = (await replication.status(drain=False)).good_replicas
                while reason := await self._advance_handover(replicas):
                    self._log(f"Handing over: {reason}")
                    await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError:
            logger.warning("The handover timed out")

    async def _take_role(self) -> str:
        """Try to become the primary or a replica, according to which primary the sentinels name.

        If the role cannot be decided yet, return the reason. Otherwise return "".
        """
        replication, before = self._replication, self._replication.primary
        views = list((await self.queries.views()).values())
        named = named_primary(views, len(self.queries.sentinels))
        if named is None:
            return self._no_majority()
        is_own, info = await self.queries.identify(named)
        if is_own is None:
            return f"cannot resolve the primary's hostname {named[0]}"
        if info is not None and (reason := self.roster.exclusion(info)):
            return "the sentinels name {}:{}, which {}".format(*named, reason)
        is_vacant = (
            replication.is_asking if is_own else (info or {}).get("sentinel_state") == "asking"
        )
        others = await self._others(views) if is_vacant else {}
        if replication.primary != before or self._has_link:
            return ""  # the role was settled during the queries, for example by REPLICAOF
        replication.has_primary_clients |= is_own and replication.is_asking
        if self.elections.is_binding:
            self._nominate(False)
            if is_own:
                await self._show_candidates(others)
            elif named != before and self.elections.accepts(info):
                logger.info("Following %s:%d, which the sentinels name as the primary", *named)
                replication.follow(*named)
            return AWAITS_ELECTION
        if is_own and replication.is_asking:
            return await self._resume(views, others)
        wanted = UNKNOWN_PRIMARY if is_own else named
        if (replication.is_asking or self._chosen) and wanted != before:
            if not is_own:
                logger.info("Following %s:%d, which the sentinels name as the primary", *named)
            self._chosen = wanted
            replication.follow(*wanted)
        elif info is not None and not is_own:
            self._stand_in(views, info, [one for at, one in others.items() if at != named])
        return ""

    async def _resume(self, views: list[View], others: dict[Address, Fields | None]) -> str:
        replication = self._replication
        if replication.damaged:
            reason = "the sentinels name this server, but its dataset is damaged"
        else:
            reason = obstacle(
                views,
                others,
                has_data=not replication.is_blank,
                position=self._tracker.position,
                needs_replica=self._has_fence,
                group=self._tracker.group,
            )
        if not reason:
            logger.info("Starting as the primary: the sentinels name it, and no replica is newer")
            replication.promote()
            return ""
        await self._show_candidates(others)
        return reason

    async def _show_candidates(self, others: dict[Address, Fields | None]) -> None:
        servers = endpoints_of(self._config["sentinel-servers"])
        self._candidates = [await self._announced(one) for one in servers if others.get(one)]
        self._on_change()

    async def _announced(self, address: Address) -> Address:
        """Return another server's `address`, with its host resolved to an IP address if needed.

        Sentinels reject hostnames by default. If this server's replica-announce-ip is a hostname,
        they are assumed to accept hostnames, and `address` is returned unchanged.
        """
        (host, port), announced = address, self._config["replica-announce-ip"]
        if announced and not _is_ip(announced):
            return address
        return await self._resolve(host) or host, port

    def _stand_in(self, views: list[View], named: Fields, others: list[Fields | None]) -> None:
        """Let the sentinels promote this replica if the primary lost data and it has the newest.

        `views` are the sentinels' reports. `named` is the INFO of the server that they name as the
        primary. `others` has the INFO of each remaining server, or None if it did not answer.
        """
        replication = self._replication
        has_data, position = not replication.is_blank, self._tracker.position
        group = self._tracker.group
        is_newest = is_successor(named, others, has_data=has_data, position=position, group=group)
        self._nominate(is_newest and not replication.damaged)
        down_since = replication.replicator.status.link.down_since
        if replication.is_nominated and replication.primary and down_since is not None:
            down_ms = int(1000 * (time.monotonic() - down_since))
            if is_stale(down_ms, views):
                replication.follow(*replication.primary)  # reconnect, to reset the link's downtime

    def _nominate(self, is_nominated: bool) -> None:
        if is_nominated != self._replication.is_nominated:
            if is_nominated:
                logger.warning("The primary has lost data, and this replica has the newest")
            self._replication.is_nominated = is_nominated
            self._on_change()

    async def _others(self, views: list[View]) -> dict[Address, Fields | None]:
        known = {address for view in views for address in (view.primary, *view.replicas)}
        addresses = sorted(known.union(endpoints_of(self._config["sentinel-servers"])))
        answers = await asyncio.gather(*map(self.queries.identify, addresses))
        pairs = zip(addresses, answers, strict=True)
        found = {address: info for address, (is_own, info) in pairs if not is_own}
        return {at: None if x and self.roster.exclusion(x) else x for at, x in found.items()}

    async def _advance_handover(self, replicas: int) -> str:
        """Take the next step in handing the primary role to a replica.

        Return what the handover is still waiting for, or "" when it is over. It is not over until
        the new primary has `replicas` replicas online.
        """
        replication = self._replication
        status = await replication.status(drain=False)
        if replication.primary is None and not status.replicas:
            logger.warning("No replica to hand over to")
            return ""
        views = await self.queries.views()
        named = named_primary(list(views.values()), len(self.queries.sentinels))
        if named is None:
            return self._no_majority()
        is_own, info = await self.queries.identify(named)
        if replication.primary is None:
            if is_own and not any(view.stage for view in views.values()):
                return await self._request_failover([a for a in views if views[a].primary == named])
        elif info is not None and info.get("role") == "master":
            # Until the other replicas have connected to the new primary, it needs this server to
            # satisfy min-replicas-to-write.
            if sum("state=online" in value for value in info.values()) < replicas:
                return "waiting for the other replicas to follow the new primary"
            if len({view.epoch for view in views.values()}) == 1:
                logger.info("Handed over to %s:%d", *named)
                return ""
        return AWAITS_FAILOVER

    async def _request_failover(self, sentinels: list[Address]) -> str:
        reason = ""
        for sentinel in sentinels:
            try:
                await self.queries.request_failover(sentinel)
            except QueryError as error:
                if not str(error).startswith("INPROG"):
                    reason = "sentinel {}:{}: {}".format(*sentinel, error)
                    continue
            return AWAITS_FAILOVER
        return reason

    def _no_majority(self) -> str:
        errors = sorted(self.queries.errors.items())
        details = "".join(f"; {host}:{port}: {error}" for (host, port), error in errors)
        return f"no majority of the sentinels has answered{details}"

    def _log(self, message: str) -> None:
        if message != self._logged:
            self._logged = message
            logger.warning("%s", message)

    async def _resolve(self, host: str) -> str:
        return host if _is_ip(host) else await self._resolver.known(host)

    async def _look_up(self, host: str) -> str:
        """Resolve a hostname to an IP address. Raises OSError.

        A worker process does the lookup, because it needs a thread and the router must not start
        any.
        """
        links = (one.link for one in self._supervisor.workers if one.ready and not one.is_stuck)
        if link := next(filter(None, links), None):
            with contextlib.suppress(ControlClosed, ControlFailure):
                for ip in await link.request({"op": "resolve", "host": host}):
                    return str(ip)
        raise OSError("no address found")


def _is_ip(host: str) -> bool:
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(host)
        return True
    return False
