"""Handles the sentinels' requests to elect a new primary when min-sync-replicas is set.

Elections keep a failover from losing acknowledged writes. Each has an epoch number. `Elector`
(replication/election/elector.py) has the logic, and this module does its I/O.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import AdmitPrimary
from replication import orders
from replication.election.ballot import FIELD, NONE, Ballot, Mode
from replication.election.elector import Elector, Offer, Point, promise_at_start
from replication.election.identity import tag
from replication.election.rules import SKIPPED, VARIABLE, Rule
from replication.status import Status
from router.common.log import logger
from router.config import Config
from router.config.endpoints import endpoints_of
from router.control.group.membership import guarantee
from router.control.group.membership.decision import Address, Fields
from router.control.group.membership.errors import Refused
from router.control.group.membership.guarantee import Survey, ballot_in
from router.control.group.membership.queries import Queries
from router.control.group.membership.roster import Roster
from router.control.group.membership.tracker import Tracker
from router.control.group.membership.voters import Voters
from router.control.replication.role import UNKNOWN_PRIMARY, Replication
from router.control.supervisor.supervisor import Supervisor

REASON: Final = "election"
TICK_SECONDS: Final = 0.1
SURVEY_SECONDS: Final = 2.0
URGENT_SURVEY_SECONDS: Final = 0.5
"""The interval for polling the group while the guarantee of min-sync-replicas is inactive."""
REPLY_SECONDS_MAX: Final = 0.5
"""How long `promise` waits for this server to stop before it replies TRYAGAIN.

The wait must be short, because the sentinel's PINGs queue behind its request.
"""
STORE_SECONDS_MAX: Final = 0.5
FLUSH_SECONDS_MAX: Final = 2.0
FLUSH_ALL_SECONDS_MAX: Final = 0.5
"""How long a primary waits for all replicas to catch up. After that, one replica is enough."""
POLL_SECONDS: Final = 0.005
SUPERSEDED: Final = "STALE This server has moved on from that election"


@dataclass(eq=False, repr=False)
class Elections:
    """Handles this server's part in electing a new primary when min-sync-replicas is set.

    A sentinel runs each election. It first makes the servers stop and report how recent their data
    is (`promise`). It then promotes the one with the most data (`lead`), so that no acknowledged
    write is lost.
    """

    _config: Config
    _replication: Replication
    _supervisor: Supervisor
    _tracker: Tracker
    _roster: Roster
    _queries: Queries
    _on_change: Callable[[], None]  # called when `fields` may have changed
    # Returns why a failover could undo a change to the group's shared configuration, or None.
    sharing_problem: Callable[[], str | None] = lambda: None

    def __post_init__(self) -> None:
        self._voters = Voters(self._config, self._replication, self._queries)
        self._reset(Mode.DECIDING if self._config["min-sync-replicas"] else None)
        self._fencing: asyncio.Task[None] | None = None
        self._promoting: asyncio.Task[None] | None = None
        self._storing: asyncio.Task[bool] | None = None
        self.stopped_at = -math.inf  # when this server last gave up its role for an election
        self.should_yield = False  # this server was elected, but another has a better priority
        self._tracker.elected_epoch = lambda: self._elector.epoch if self._leads else None
        self._replication.on_demotion = lambda: self._elector.resign()
        self._replication.on_loss = self._lose
        self._replication.on_configure = self._configure

    def _reset(self, mode: Mode | None) -> None:
        self._elector, self._survey = Elector(), Survey(self._queries.run_id)
        self._mode = mode  # None if min-sync-replicas is 0
        self._is_informed = self._is_chosen = False
        self._fenced_for = 0
        self._reason: str | None = "this server has not asked its group yet"

    def _configure(self) -> None:
        if bool(self._config["min-sync-replicas"]) != (self._mode is not None):
            self._reset(Mode.WAITING if self._mode is None else None)
            self._update()

    @property
    def is_binding(self) -> bool:
        """Whether this server can become the primary only by winning an election.

        If not, ordinary Sentinel failovers apply. That is so while min-sync-replicas is 0, or until
        the whole group can enforce it.
        """
        return self._mode in (Mode.DECIDING, Mode.ENFORCING)

    @property
    def _leads(self) -> bool:
        return self._elector.since != NONE

    @property
    def fields(self) -> list[tuple[str, str]]:
        if self._mode is None:
            return []
        ballot = self._ballot(self._replication.replicator.status)
        return [*guarantee.info_fields(self._reason), (FIELD, str(ballot))]

    def _point(self, status: Status) -> Point:
        """Return the replication ID and offset in `status`.

        The ID is "" if a shard crash or data loss means that the dataset may not match that offset.
        """
        is_valid = status.crashes == self._replication.crashes and not self._replication.damaged
        return Point(status.replid if is_valid else "", status.offset)

    def _ballot(self, status: Status) -> Ballot:
        config, replication, position = self._config, self._replication, self._tracker.position
        is_fit = not (replication.is_failing or self._supervisor.plan.health.fault)
        is_fit &= not replication.has_extra_databases
        stored = Ballot(
            members=len(config["sentinel-servers"].split()),
            mode=self._mode or Mode.DECIDING,
            epoch=position.epoch if position else NONE,
            offset=position.offset if position else 0,
            confirmed=position.confirmed if position else 0,
            has_led=position is not None and position.epoch == self._tracker.led,
            priority=config["replica-priority"] if is_fit else 0,
            is_durable=self._tracker.has_all_acknowledged_writes,
            has_keys=not replication.is_blank,
            is_damaged=replication.damaged,
            is_chosen=self._is_chosen,
            lease_ms=config["sync-replicas-timeout"],
            group=int(tag(group), 16) if (group := self._tracker.group) else 0,
        )
        ballot = self._elector.ballot(stored, self._point(status))
        # Do not appear as the elected primary until the promotion is complete and its epoch is on
        # disk. No replica may confirm a write before then.
        return replace(ballot, since=NONE) if _is_running(self._promoting) else ballot

    # Deciding whether elections are enforced

    async def run(self) -> None:
        """Poll the group's servers and sentinels, and track the election epoch, until cancelled.

        Start this task anew each time the dataset has been loaded.
        """
        if SKIPPED:
            logger.warning("%s is set: elections can lose writes", VARIABLE)
        self._elector.lose()
        await asyncio.gather(self._keep_surveying(), self._keep_up())

    async def _keep_surveying(self) -> None:
        while True:
            if self._mode is not None:
                await self._take_survey()
            await asyncio.sleep(SURVEY_SECONDS if self._reason is None else URGENT_SURVEY_SECONDS)

    async def _take_survey(self) -> None:
        queries, survey = self._queries, self._survey
        listed = endpoints_of(self._config["sentinel-servers"])
        _, answers = await asyncio.gather(
            asyncio.gather(*map(self._ask_server, listed)),
            asyncio.gather(*map(queries.votes, queries.sentinels)),
        )
        votes = {at: one for at, one in zip(queries.sentinels, answers, strict=True) if one}
        if survey is not self._survey:
            return
        survey.faults |= {address: one.fault for address, one in votes.items()}
        votes = {address: one for address, one in votes.items() if one.id}
        survey.sentinels |= {address: one.problem for address, one in votes.items()}
        survey.down_after_ms |= {at: x.down_after_ms for at, x in votes.items() if x.down_after_ms}
        survey.watched = {one.id: one.watched for one in votes.values() if one.watched}
        if votes:
            survey.sentinels_known = max(one.sentinels for one in votes.values())
        # A member without a stored epoch may have lost its volume, and the sentinel on the same
        # machine may have lost its votes too. Such a member needs a reply from every sentinel.
        tracker = self._tracker
        needed = len(queries.sentinels) // 2 + 1 if tracker.epoch else len(queries.sentinels)
        if len({one.id for one in votes.values()}) >= max(needed, 1) and not self._is_informed:
            self._is_informed = True
            elected = max(tracker.epoch, *(one.config_epoch for one in votes.values()))
            voted = max(one.epoch for one in votes.values())
            self._elector.learn(promise_at_start(tracker.promised, elected, voted))
            self._store_promise()
        self._update()

    def _store_promise(self) -> asyncio.Task[bool]:
        """Return a task that stores the latest promise on disk, and says whether it succeeded."""
        tracker, task = self._tracker, self._storing
        has_failed = task is not None and task.done() and not task.result()
        if task is None or has_failed or self._elector.promised > tracker.promised:
            tracker.promised = max(tracker.promised, self._elector.promised)
            task = self._storing = asyncio.ensure_future(tracker.save())
        return task

    async def _ask_server(self, address: Address) -> Fields | None:
        survey, info = self._survey, await self._queries.info(address, "server", "replication")
        if info is not None and (reason := self._roster.exclusion(info)):
            survey.excluded[address] = reason
            return None
        if info is not None and address in endpoints_of(self._config["sentinel-servers"]):
            survey.excluded.pop(address, None)
            survey.servers[address] = info
        return info

    async def _keep_up(self) -> None:
        replication = self._replication
        while True:
            await asyncio.sleep(TICK_SECONDS if self._mode is not None else URGENT_SURVEY_SECONDS)
            self._voters.review()
            if self._mode is None:
                continue
            self._is_chosen &= not replication.is_link_up
            if replication.primary is None:
                self._keep_epoch()
            elif replication.is_link_up and not self._is_current:
                await self._catch_up(replication.primary)
            self._update()

    @property
    def _is_current(self) -> bool:
        return self._elector.is_current(self._point(self._replication.replicator.status))

    def _keep_epoch(self) -> None:
        """On a primary that was never elected, step down if the group requires an election.

        If the group does not require one yet, stay the primary and act as if elected.
        """
        replication, position = self._replication, self._tracker.position
        if self._leads or _is_running(self._fencing) or not replication.is_settled:
            return
        status = replication.replicator.status
        is_stored = position is not None and position.replid == status.replid
        if self._mode is Mode.ENFORCING:
            self._step_down("it was not elected")
        elif self._mode is Mode.WAITING and self._is_informed and is_stored:
            assert position is not None
            self._elector.adopt(position.epoch, status.offset)  # use the epoch stored on disk

    async def _catch_up(self, primary: Address) -> None:
        """Ask `primary` for the epoch in which it was elected, if this replica does not know it.

        The replica lacks that epoch if it connected before min-sync-replicas was turned on.
        """
        replication, elector = self._replication, self._elector
        known = self._survey.servers.get(primary)
        if not self._is_informed or (known is not None and ballot_in(known) is None):
            return
        if elector.is_following(self._point(await replication.replicator.refresh())):
            return
        offer = _offer_in(info := await self._ask_server(primary))
        at = self._point(await replication.replicator.refresh())
        is_allowed = replication.is_link_up and (not self.is_binding or self.accepts(info))
        if offer is not None and offer.end.replid == at.replid and is_allowed:
            elector.follow(offer, at, is_full=False)

    def _update(self) -> None:
        mode, survey, replication = self._mode, self._survey, self._replication
        if mode is not None:
            survey.keep_only({*self._roster.listed, *self._queries.sentinels})
            survey.identity, survey.run_id = self._roster.identity, self._queries.run_id
            if guarantee.obstacle(self._config.values, survey):
                mode = Mode.WAITING
            elif mode is Mode.DECIDING and self._is_informed:
                mode = Mode.WAITING if survey.waiting else Mode.ENFORCING
            elif mode is Mode.WAITING and self._is_informed and self._is_current:
                mode = Mode.ENFORCING
            self._mode, survey.strangers = mode, list(self._voters.strangers.values())
            reason = guarantee.why_inactive(self._config.values, survey, mode)
            reason = reason or self.sharing_problem()
            reason = reason or guarantee.why_unwatched(
                self._config.values, survey, is_primary=replication.primary is None
            )
            if reason is None and self._reason is not None:
                logger.info("min-sync-replicas is active")
            elif reason != self._reason and mode is not Mode.DECIDING:
                logger.warning("min-sync-replicas is inactive: %s", reason)
            self._reason = reason
        replication.awaits_catch_up = self.is_binding and not self._is_current
        self._on_change()

    def _lose(self) -> None:
        self._elector.lose()
        if self.is_binding and self._replication.primary is None and not self._supervisor.stopping:
            self._step_down("it may have lost data")

    def _step_down(self, reason: str) -> None:
        logger.warning("This server is stepping down for an election: %s", reason)
        self._stop()

    def _stop(self) -> None:
        self.stopped_at = time.monotonic()
        self._replication.follow(*UNKNOWN_PRIMARY)

    def accept_loss(self) -> bool:
        """Let this replica be elected primary without a quorum, at the risk of losing writes.

        Return False, and do nothing, unless this is a disconnected replica that needs an election
        to be promoted.
        """
        replication = self._replication
        if not self.is_binding or replication.primary is None or replication.is_link_up:
            return False
        logger.warning("Possible data loss accepted: this server can be elected without a quorum")
        self._is_chosen = True
        return True

    @property
    def latest_epoch(self) -> int:
        return max(self._elector.promised, self._tracker.promised, self._tracker.epoch)

    def appoint(self, epoch: int, offset: int) -> None:
        """Become the primary of `epoch` at replication offset `offset`, without an election."""
        if self._mode is not None:
            self._elector.adopt(epoch, offset)
            self._is_informed, self._is_chosen = True, False
            self._promoting = asyncio.ensure_future(self._store_epoch())
        self._replication.promote()
        self._update()

    # Replicating from a primary

    def accepts(self, primary: Fields | None) -> bool:
        """Whether this server may replicate from the server whose INFO fields are `primary`.

        It may if that server has won an election, and this server knows of no later election.
        `primary` is None if that server did not answer, and the result is then False.
        """
        offer = _offer_in(primary)
        # Until the sentinels have reported their latest epoch, any primary could be outdated.
        return offer is not None and self._is_informed and self._elector.accepts(offer.epoch)

    async def admit(self, request: AdmitPrimary) -> str:
        """Return why this replica must not sync from the primary in `request`, or "" if it may.

        The replicator asks both before and after PSYNC. The second time, this also records that the
        server follows that primary.
        """
        if self._mode is None:
            return ""
        host, port = request["primary"]
        info = await self._ask_server((host, port))
        self._update()
        offer, elector = _offer_in(info), self._elector
        if self.is_binding and not self.accepts(info):
            return f"it is not the elected primary of epoch {elector.promised} or later"
        if "resync" not in request:
            return ""
        is_full, replid, offset = request["resync"]
        if offer is None or offer.end.replid != replid:
            if self.is_binding:
                return "its replication ID has just changed"
            elector.lose()
            return ""
        if is_full:
            offer = offer._replace(end=Point(replid, offset))
        at = Point(*request["at"])
        is_valid = self._point(self._replication.replicator.status).replid
        elector.follow(offer, at if is_valid else Point("", at.offset), is_full=is_full)
        self._is_chosen = False
        return ""

    # Requests from the leader of an election

    async def promise(self, epoch: int, leader: str, *, flush: bool) -> Ballot:
        """Stop accepting and acknowledging writes, and report how recent this server's data is.

        The sentinel `leader` requests this at the start of election number `epoch`. With `flush`, a
        primary first lets its replicas catch up. Raises Refused if another election has superseded
        this one, or if the sentinel must retry later.
        """
        replication, elector = self._replication, self._elector
        if self._mode is None or not self._is_informed:
            raise Refused("TRYAGAIN This server is not ready for an election")
        if not elector.promise(epoch, leader):
            raise Refused(SUPERSEDED)
        if Rule.FENCE not in SKIPPED:
            is_loose = not (replication.is_asking or _is_running(self._fencing))
            if epoch != self._fenced_for or is_loose:
                self._fence(epoch, flush)
        storing = self._store_promise()
        with contextlib.suppress(ControlClosed, ControlFailure, TimeoutError):
            async with asyncio.timeout(REPLY_SECONDS_MAX):
                if not await asyncio.shield(storing):
                    raise Refused("TRYAGAIN This server cannot store its promise")
                if self._fencing is not None:
                    await asyncio.wait([self._fencing])
                await replication.settled()
                status = await replication.replicator.order(orders.Settle())
            if elector is not self._elector or not elector.promise(epoch, leader):
                raise Refused(SUPERSEDED)
            if (replication.is_asking and replication.is_settled) or Rule.FENCE in SKIPPED:
                elector.report(epoch, self._point(status))
                heard_at = status.link.last_io if Rule.FENCE in SKIPPED else status.heard_at
                silent_ms = int(1000 * (time.monotonic() - heard_at))
                return replace(self._ballot(status), silent_ms=silent_ms)
        raise Refused("TRYAGAIN This server has not stopped yet")

    def _fence(self, epoch: int, flush: bool) -> None:
        logger.info("Stopping for the election of epoch %d", epoch)
        self._fenced_for = epoch
        if self._fencing is not None:
            self._fencing.cancel()
        if flush and self._replication.primary is None:
            self._fencing = asyncio.ensure_future(self._flush_and_stop())
        else:
            self._stop()

    async def _flush_and_stop(self) -> None:
        replication, started = self._replication, time.monotonic()
        replication.writes.hold(REASON)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(FLUSH_SECONDS_MAX):
                    await replication.writes.final_status()
                    replication.replicator.tell(orders.RequestAcks())
                    while replication.primary is None:
                        status = await replication.status(drain=False)
                        online = [one for one in status.replicas if one.state == "online"]
                        done = sum(one.has_reached(status.offset) for one in online)
                        is_late = time.monotonic() - started > FLUSH_ALL_SECONDS_MAX
                        if done == len(online) or (done and is_late):
                            break
                        await asyncio.sleep(POLL_SECONDS)
            if replication.primary is None:
                self._stop()
        finally:
            replication.writes.release(REASON)

    async def lead(self, epoch: int, *, should_yield: bool) -> None:
        """Become the primary, having won the election numbered `epoch`. Raises Refused.

        `should_yield` means that another server has a better replica-priority. This server then
        asks the sentinels for another failover, once it has a replica that is ready.
        """
        elector = self._elector
        if not (self._leads and elector.epoch == epoch):  # skip this for a repeated request
            if self._replication.damaged or not elector.lead(epoch):
                raise Refused(SUPERSEDED)
            logger.info("Elected as the primary of epoch %d", epoch)
            self._is_chosen, self.should_yield = False, should_yield
            self._promoting = asyncio.ensure_future(self._store_epoch())
            self._replication.promote()
        if self._promoting is not None:
            await asyncio.wait([self._promoting])
        if not (self._leads and elector.epoch == epoch):
            raise Refused(SUPERSEDED)
        self._update()

    async def _store_epoch(self) -> None:
        """Store on disk the epoch (election number) in which this server has become the primary.

        If all members crash, this shows which was the last primary.
        """
        await self._replication.settled()
        await asyncio.wait([self._tracker.store_promotion()], timeout=STORE_SECONDS_MAX)


def _is_running(task: asyncio.Task[None] | None) -> bool:
    return task is not None and not task.done()


def _offer_in(info: Fields | None) -> Offer | None:
    ballot = ballot_in(info)
    if info is None or ballot is None or not ballot.is_serving or info.get("role") != "master":
        return None
    offset = info.get("master_repl_offset", "")
    end = Point(info.get("master_replid", ""), int(offset)) if offset.isdecimal() else None
    return end and Offer(ballot.epoch, ballot.since, end)
