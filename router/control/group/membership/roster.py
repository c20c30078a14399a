"""Tracks who belongs to this server's sentinel group, so that it copies no outsider's data."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from protocol.version import TOO_OLD, runs_old_release
from replication.election.identity import SILENT, STANDING_FIELD, Identity, Standing, tag
from replication.history import NO_ID
from router.common.log import logger
from router.config import Config
from router.config.endpoints import endpoints_of
from router.control.group.membership.decision import Address, Fields, info_fields, named_primary
from router.control.group.membership.queries import Queries, QueryError
from router.control.group.membership.tracker import Tracker
from router.control.replication.role import Replication

TICK_SECONDS: Final = 0.1
POLL_SECONDS: Final = 2.0
URGENT_POLL_SECONDS: Final = 0.5
"""The interval for polling a server or sentinel that did not answer the last time."""
DENIALS: Final = "NOPERM", "ERR unknown"
FOREIGN: Final = "it belongs to another group"
UNLISTED: Final = "it is not a member of this server's group"
UNRELATED: Final = "it has neither this group's ID nor its history"


@dataclass(eq=False, repr=False)
class Roster:
    """Polls the listed servers and sentinels, and keeps this server's group ID."""

    _config: Config
    _replication: Replication
    _tracker: Tracker
    _queries: Queries
    _on_change: Callable[[], None]  # called when `fields` may have changed

    def __post_init__(self) -> None:
        self._sentinels: dict[Address, str] = {}  # each one's ID, as of its last reply
        self._servers: dict[Address, Fields] = {}  # each one's last INFO
        self._answering: set[Address] = set()
        self._confirmed_term = -1  # the last `Replication.term` in which this server was confirmed
        self.is_alone = False  # see Standing.ALONE

    @property
    def listed(self) -> list[Address]:
        return endpoints_of(self._config["sentinel-servers"])

    @property
    def identity(self) -> Identity:
        name, known = self._config["sentinel-group"], self._sentinels
        sentinels = tuple(tag(name, known[at]) for at in self._queries.sentinels if at in known)
        own, servers = Identity(self._tracker.group, sentinels), []
        for info in (self._servers.get(at) for at in self.listed):
            is_member = info and not own.is_foreign(Identity.parse(info))
            servers.append(tag(info.get("run_id", "")) if info and is_member else SILENT)
        addresses = tag(*sorted(self._config["sentinel-servers"].lower().split()))
        return Identity(own.group, sentinels, tuple(servers), addresses, self._config["databases"])

    @property
    def fields(self) -> list[tuple[str, str]]:
        standing = Standing.MEMBER
        if self._replication.primary is None and self.is_alone:
            standing = Standing.ALONE
        elif self._replication.primary is None and not self._is_confirmed:
            standing = Standing.DETACHED
        return [*self.identity.fields, (STANDING_FIELD, standing.value)]

    @property
    def _is_confirmed(self) -> bool:
        return self._confirmed_term == self._replication.term

    def is_foreign(self, info: Fields) -> bool:
        return self.identity.is_foreign(Identity.parse(info))

    def exclusion(self, info: Fields) -> str:
        """Return why a server's INFO counts for nothing in this group, or "" if it counts.

        Such a server is reported, and otherwise treated as silent, so it suspends no rule.
        """
        if self.is_foreign(info):
            return "belongs to another group"
        return TOO_OLD if _is_old_member(info) else ""

    @property
    def running(self) -> list[Address]:
        """The members that have answered their last poll."""
        answers = ((at, info) for at, info in self._servers.items() if at in self._answering)
        return [at for at, info in answers if not self.is_foreign(info)]

    async def run(self) -> None:
        await asyncio.gather(self._keep_polling(), self._keep_id())

    async def _keep_polling(self) -> None:
        # Each address has its own task, so that one that is down delays no other.
        polls: dict[Address, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                for address in (*self._queries.sentinels, *self.listed):
                    if address not in polls or polls[address].done():
                        polls[address] = tasks.create_task(self._poll(address))
                await asyncio.sleep(URGENT_POLL_SECONDS)

    async def _poll(self, address: Address) -> None:
        queries, before = self._queries, self.identity
        if await self._ask(address):
            self._answering.add(address)
        else:
            self._answering.discard(address)
        is_new = address in self.listed and address not in self._servers
        if is_new and await queries.is_announced(address):  # behind NAT, it cannot reach itself
            self._servers[address] = {"run_id": queries.run_id}
        if self._review_databases() or self.identity != before:
            self._on_change()
        if address in self._answering:
            await asyncio.sleep(POLL_SECONDS - URGENT_POLL_SECONDS)

    def _review_databases(self) -> bool:
        """Note whether all other members have fewer databases. Return whether that has changed.

        If this server were their primary, one write to an extra database would stop them all. A
        pair is exempt, because it has no other server to fail over to.
        """
        own, replication = self._config["databases"], self._replication
        identities = (Identity.parse(self._servers.get(at, {})) for at in self.listed)
        fewer = sum(one.databases < own for one in identities if one)
        before = replication.has_extra_databases
        replication.has_extra_databases = fewer >= max(len(self.listed) - 1, 2)
        return replication.has_extra_databases != before

    async def _ask(self, address: Address) -> bool:
        """Record who is at `address`, a listed server or sentinel. Return whether it answered."""
        if address in self._queries.sentinels:
            if id := await self._queries.sentinel_id(address):
                self._sentinels[address] = id
            return bool(id)
        if info := await self._queries.info(address, "server", "replication"):
            self._servers[address] = info
        return bool(info)

    async def _keep_id(self) -> None:
        """Loop forever: inherit the primary's group ID, or create one as the first primary."""
        replication, inherited_from, retry_at = self._replication, "", 0.0
        while True:
            await asyncio.sleep(TICK_SECONDS)
            primary, status = replication.primary, replication.replicator.status
            if self.is_alone and (primary is not None or status.replicas):
                self.is_alone = False
                self._on_change()
            if time.monotonic() < retry_at:
                continue
            if primary is None and not self._is_confirmed:
                if not await self._confirm():
                    retry_at = time.monotonic() + URGENT_POLL_SECONDS
            elif primary and replication.is_link_up and inherited_from != status.replid:
                if await self._inherit(primary, status.replid):
                    inherited_from = status.replid
                else:
                    retry_at = time.monotonic() + URGENT_POLL_SECONDS

    async def _confirm(self) -> bool:
        """Check that the group has made this server its primary, and then give it an ID."""
        replication, tracker, term = self._replication, self._tracker, self._replication.term
        is_chosen = self.is_alone or tracker.elected_epoch() is not None
        if not (is_chosen or await tracker.is_legitimate(replication.replicator.status)):
            return False
        self._confirmed_term = term
        self._on_change()
        if not tracker.group:
            own, others = self.identity, map(Identity.parse, self._servers.values())
            ids = (one.group for one in others if one and one.group and own.is_kin(one))
            await self._adopt(next(ids, "") or os.urandom(20).hex())
        return True

    async def _inherit(self, primary: Address, replid: str) -> bool:
        """Take the group ID of `primary`, whose data this server has. Return False to retry."""
        info = await self._queries.info(primary, "replication")
        if info is None or info.get("master_replid") != replid:
            return False
        await self._tracker.disown(info.get("member_id"))
        theirs = Identity.parse(info)
        if theirs and theirs.group:
            await self._adopt(theirs.group)
        return theirs is None or bool(theirs.group)

    async def _adopt(self, group: str) -> None:
        if group != self._tracker.group:
            logger.info("The group's ID is %s", group)
            self._tracker.group = group
            self._on_change()
            await self._tracker.save()

    async def refusal(self, address: Address) -> str:
        """Return why this server must not replicate the one at `address`, or "" if it may.

        Raises QueryError if that server does not answer.
        """
        try:
            reply = await self._queries.ask_server(address, "INFO", "server", "replication")
        except QueryError as error:
            if not str(error).startswith(DENIALS):
                raise
            return "" if await self._is_member(address, {}) else UNLISTED
        info = info_fields(str(reply))
        if _is_old_member(info):
            return f"it {TOO_OLD}"
        theirs = Identity.parse(info)
        if theirs is not None and not self.identity.is_kin(theirs):
            with contextlib.suppress(TimeoutError):  # this server may have just started
                async with asyncio.timeout(URGENT_POLL_SECONDS):
                    await asyncio.gather(*map(self._ask, self._queries.sentinels))
            if not self.identity.is_kin(theirs):
                return FOREIGN if self.is_foreign(info) else "it has not found its sentinels yet"
        if not await self._is_member(address, info):
            return UNLISTED
        # Redis, and a server without sentinel-group, can lead a group that is being migrated. But
        # such a server may also be a member that was started with the wrong config file.
        is_established = self._tracker.group and not self._replication.is_blank
        if is_established and "sentinel_state" not in info and not self._shares_history(info):
            return UNRELATED
        return ""

    async def _is_member(self, address: Address, info: Fields) -> bool:
        own, listed, queries = self.identity, self.listed, self._queries
        theirs = Identity.parse(info)
        is_related = self._shares_history(info) or bool(theirs and own.is_kin(theirs))
        if address in listed or own.lists(info.get("run_id", "")) or (is_related and not listed):
            return True
        views = list((await queries.views()).values())
        if not (listed and info):
            return any(address in (view.primary, *view.replicas) for view in views)
        # A member may announce another address than the listed one, or have replaced a listed one.
        is_named = address == named_primary(views, len(queries.sentinels))
        return is_named and (is_related or not own.group)

    def _shares_history(self, info: Fields) -> bool:
        status = self._replication.replicator.status
        own = {status.replid, status.replid2, *self._tracker.replids} - {NO_ID}
        return not own.isdisjoint((info.get("master_replid"), info.get("master_replid2")))


def _is_old_member(info: Fields) -> bool:
    """Without sentinel-group, an old server is like Redis, and can be migrated into a group."""
    return "sentinel_state" in info and runs_old_release(info)
