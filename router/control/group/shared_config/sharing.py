"""Keeps ACL users, settings and scripts the same on all servers (members) of a sentinel group.

Commands write their changes to the ledger, a replicated map that every member stores and applies.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from actors.system.diagnosis import apply_diagnosis
from actors.system.disk_queue import CONFIG_DISK
from persistence.files.layout import MEMBER_FILE, SHARED_FILE
from protocol.errors import CommandError
from protocol.settings.words import bytes_of, text_of
from protocol.version import SHARDIS_VERSION, TOO_OLD
from replication.election.identity import Identity
from router.acl.users import Acl, UsersError
from router.common.log import logger
from router.config import Config, scopes
from router.config.endpoints import endpoints_of
from router.control.group.membership import position
from router.control.group.membership.decision import Address
from router.control.group.membership.queries import Queries
from router.control.group.shared_config import record, users
from router.control.group.shared_config.applier import Applier
from router.control.group.shared_config.claims import CLAIM_SECONDS, Claims, parse_claims
from router.control.group.shared_config.ledger import (
    ACL_LOAD,
    SETTING,
    USER,
    Entries,
    fingerprint,
    parse_entries,
)
from router.control.group.shared_config.origin import Origin
from router.control.group.shared_config.peers import FIELD, FOREIGN, REJECTS, Kind, Peer, Peers
from router.control.group.shared_config.state import SharedState, labels
from router.control.replication.role import Replication
from router.control.supervisor.fanout import command_waits
from router.control.supervisor.tasks import Tasks

TICK_SECONDS: Final = 0.1
ROUND_SECONDS: Final = 2.0
URGENT_ROUND_SECONDS: Final = 0.5
"""The interval between ledger exchanges while this member or another may be out of date."""
DISCOVERY_SECONDS: Final = 5.0
START_SECONDS_MAX: Final = 1.0
MEETING_SECONDS_MAX: Final = 2.0
LISTED_MEETING_SECONDS_MAX: Final = 8.0
"""How long `meet_primary` waits if the primary's address is that of a known member.

It is long because, after a partition, an earlier exchange with that member may have to time out.
"""
APPLY_SECONDS_MAX: Final = 1.0
FENCE_SLACK_SECONDS: Final = 1.5
TURN_POLL_SECONDS: Final = 0.005
TURN_SECONDS_MAX: Final = 2 * CLAIM_SECONDS
EXEC_TURN_SECONDS_MAX: Final = 2.0
"""How long a change waits for those on other members. In EXEC, it blocks all clients meanwhile."""
BLOCK_SECONDS_MAX: Final = 600.0
"""When an EXEC whose end was never reported is forgotten."""
NEED_CHECKS: Final = frozenset({"maxclients", "save"})
"""Shared settings that are applied only once the server is running.

They need file descriptors or the data directory.
"""

CUT_OFF: Final = (
    b"NOREPLICAS This change needs another member of the group, and too few answer. To make it "
    b"anyway, first run CONFIG SET shared-config-quorum no"
)
UNCONFIRMED: Final = (
    b"NOREPLICAS The change is in effect on this member, but two members have not stored it. "
    b"Retry it"
)
EXEC_UNCONFIRMED: Final = (
    b"NOREPLICAS The transaction has run, but two members have not stored its changes to users, "
    b"settings or scripts. Retry only those"
)
REJECTED: Final = (
    b"NOREPLICAS This member may be out of date, because the others reject its masterauth"
)
REVOKED: Final = b"TRYAGAIN The group has just changed this connection's user"
BUSY: Final = b"TRYAGAIN Another member of the group is changing the shared configuration"
UNSHARED_USER: Final = (
    b"ERR This user differs on all the other members. Change it on one of them, or define it in "
    b"full, starting with 'reset'"
)
MALFORMED: Final = b"ERR Invalid request"


class ForeignRecord(Exception):
    """Starting would overwrite what may be the last copy of a group's users or positions."""


@dataclass(slots=True)
class Block:
    """The changes of one EXEC, which pauses all other clients, including the sentinels.

    They therefore take one turn together, and are stored and sent after the pause.
    """

    began_at: float = field(default_factory=time.monotonic)
    turns: contextlib.AsyncExitStack = field(default_factory=contextlib.AsyncExitStack)
    # A turn's sync round or its error reply, by whether the turn has a claim.
    rounds: dict[bool, int | bytes] = field(default_factory=dict)
    is_strict: bool = False  # two members must store the changes


class Sharing:
    """Keeps this member's users, settings and scripts in sync with the group.

    Create it and await `open` before the first fork. Call `attach` before serving clients.
    """

    _applier: Applier
    _replication: Replication
    peers: Peers

    def __init__(self, config: Config, acl: Acl) -> None:
        self._config, self._acl = config, acl
        self._former_monitors = ""  # those of an ignored record whose loss would matter
        stored = self._read()
        self._had_record = stored is not None
        # Replaced by the roster's, once that exists.
        self.identity: Callable[[], Identity] = partial(Identity, self._stored_group())
        self.state = SharedState(config, acl, stored, time.time)
        self._is_informed = False  # this member has fetched the changes made while it was down
        self._joined_in = 0  # the first exchange round after this member got a role, or 0
        self._changes = 0  # the number of changes in flight
        self._applying: set[asyncio.Future[None]] = set()  # one for each running `_apply`
        self._blocks: dict[int, Block] = {}  # by client ID
        self._stored: tuple[Path, object] | None = None
        self._store_error = ""
        self._claims = Claims(time.monotonic)
        self._tasks = Tasks()
        self._on_change: Callable[[], None] = lambda: None
        self.fields: list[tuple[str, str]] = [(FIELD, "syncing")]

    # Startup

    async def open(self, *, is_upgrade: bool) -> None:
        """At startup, apply the ACL users and settings that this server's sentinel group shares.

        Apply the copy on disk first. Then, unless `is_upgrade`, wait briefly for newer changes from
        the other servers. Raises ForeignRecord.
        """
        config, state = self._config, self.state

        async def receive(entries: Entries) -> None:
            state.merge(entries)

        self._is_informed = is_upgrade
        self._apply_at_start()
        if not is_upgrade:
            resolve = partial(_resolve_blocking, time.monotonic() + START_SECONDS_MAX)
            self._connect(Queries(config, str, resolve), receive)
            round = self.peers.begin_round()
            await self.peers.wait(round, self._has_heard_enough, START_SECONDS_MAX)
            if self._former_monitors:
                await self.peers.wait(round, self._has_heard_enough, LISTED_MEETING_SECONDS_MAX)
            self._is_informed = self._has_heard_enough()
            self.peers.cancel()
            if self._former_monitors and not any(one.answered for one in self.peers.others):
                raise ForeignRecord(
                    f"{self._path} belongs to the group {self._former_monitors}, and no "
                    "other member answers. If this group has changed its name or addresses, change "
                    f"them in that file and in {MEMBER_FILE} too. Otherwise, delete both files"
                )
            self._apply_at_start()
        if state.overrides:
            logger.warning(
                "The edited files apply to this member alone: %s", labels(state.overrides)
            )
        if stale := labels(USER + name for name in state.stale_users):
            logger.warning("The files' revoked grants to %s are ignored", stale)
        apply_diagnosis(config.values)
        await self._store()

    def _apply_at_start(self) -> None:
        config, state = self._config, self.state
        state.adopt_users()
        due = {name: x for name, x in state.due_settings().items() if name not in NEED_CHECKS}
        # A setting that is refused stays pending, and is retried later.
        config.commit_valid([(name.encode(), bytes_of(text)) for name, text in due.items()])
        if due:
            logger.info("The group's settings override the config file: %s", labels(due))

    def _connect(self, queries: Queries, receive: Callable[[Entries], Awaitable[None]]) -> None:
        group, self._queries = self._config["sentinel-group"], queries
        self.peers = Peers(
            self.state,
            self._claims,
            queries,
            group,
            receive,
            lambda: self._changes > 0,
            self._origin,
        )
        self.peers.set_addresses(endpoints_of(self._config["sentinel-servers"]))

    def _origin(self) -> Origin:
        own, addresses = self.identity(), self._config["sentinel-addresses"].lower().split()
        return Origin(own.group, own.sentinels, addresses)

    def attach(
        self,
        applier: Applier,
        replication: Replication,
        queries: Queries,
        on_change: Callable[[], None],
    ) -> None:
        """Connect this object to the running server's components.

        `on_change` is called when this object's INFO fields (`self.fields`) change, and when the
        server has caught up with the group and stops refusing commands.
        """
        self._applier, self._replication, self._on_change = applier, replication, on_change
        self._connect(queries, self._receive)
        self.peers.on_progress = self._review
        replication.awaits_group = not self._is_informed or bool(self.state.due.scripts)

    async def run(self) -> None:
        """Keep syncing users, settings and scripts with the group's other servers, until cancelled.

        Call this after each load of the dataset.
        """
        replication, next_round = self._replication, 0.0
        if not self._config["sentinel-servers"]:
            self._tasks.spawn(self._discover())
        try:
            while True:
                if self._has_role and not self._joined_in:
                    self._joined_in, next_round = self.peers.round + 1, 0.0
                if self._follow_files():
                    next_round = 0.0
                if listed := self._config["sentinel-servers"]:  # a member may have been replaced
                    self.peers.set_addresses(endpoints_of(listed))
                if time.monotonic() >= next_round:
                    await self._drop_abandoned_blocks()
                    await self._apply(0)
                    await self._store()
                    self.peers.begin_round()
                    is_urgent = any(x.error and x.kind is not Kind.DENYING for x in self._members)
                    pause = ROUND_SECONDS if self._is_informed and not is_urgent else None
                    next_round = time.monotonic() + (pause or URGENT_ROUND_SECONDS)
                    self._review()
                was_informed = self._is_informed
                await self._applier.apply_scripts()
                if was_informed and replication.awaits_group:
                    replication.awaits_group = False
                    replication.update_refusals()
                    self._on_change()
                if not self._changes:
                    self._applier.drop_revoked_links([one.link for one in self.peers.others])
                await asyncio.sleep(TICK_SECONDS)
        finally:
            self.peers.cancel()
            for task in self._tasks:
                task.cancel()

    def _follow_files(self) -> bool:
        """Act on what all members' files agree on. Return whether the ledger has changed."""
        state, members = self.state, self._members
        if not (members and self._is_informed) or self._changes:
            return False
        views = [one.view[1:] for one in members if one.view and one.view[0] == state.ledger.digest]
        if len(views) < len(members):
            return False
        if state.local and state.retire_agreed(views):
            return True
        files = [one.files for one in members if one.files is not None]
        return len(files) == len(members) and state.compare_files(files)

    async def _discover(self) -> None:
        while True:
            if views := (await self._queries.views()).values():
                self.peers.set_addresses({x for one in views for x in (one.primary, *one.replicas)})
            await asyncio.sleep(DISCOVERY_SECONDS if self._is_informed else URGENT_ROUND_SECONDS)

    @property
    def _has_role(self) -> bool:
        return self._replication.primary is None or self._replication.is_link_up

    @property
    def _members(self) -> list[Peer]:
        """The other servers of the sentinel group.

        If the `sentinel-servers` directive does not list them, they are discovered through the
        sentinels. A discovered server is left out if it is plain Redis or has no `sentinel-group`.
        """
        is_listed = bool(self._config["sentinel-servers"])
        return [one for one in self.peers.others if is_listed or one.kind is not Kind.STRANGER]

    @property
    def _is_unverified(self) -> bool:
        """Whether this server has yet to hear from its sentinel group after startup.

        Until another server accepts its login and replies, its ACL may be out of date, and accept
        passwords that the group has revoked.
        """
        others = self.peers.others
        return bool(others) and not (self._is_informed or any(one.answered for one in others))

    def _has_heard_enough(self) -> bool:
        """Whether enough servers have replied for us to know every confirmed config change."""
        heard = [one for one in self.peers.others if one.answered]
        if any(one.is_primary for one in heard):
            return True
        # A change is confirmed once two servers store it, so one server's copy may be missing.
        # If ours was not on disk at startup, it is the missing one.
        return len(heard) >= max(self.peers.size - self._had_record, 1)

    def _review(self) -> None:
        has_tried_all = all(one.tried >= self._joined_in for one in self.peers.others)
        self._is_informed |= self._has_heard_enough() or bool(self._joined_in and has_tried_all)
        if not self._is_unverified:
            self.state.hint_logins({})
        ledger, members = self.state.ledger, self._members
        if {one.stored_digest for one in members} == {ledger.digest} and not self._store_error:
            ledger.settle()
        drift = list(self._drift())
        status = "syncing" if not self._is_informed else "drift" if drift else "ok"
        fields = [(FIELD, status), *((f"{FIELD}_drift{n}", x) for n, x in enumerate(drift))]
        if stale := self.state.stale_users:
            fields.append((f"{FIELD}_stale_file", labels(USER + name for name in stale)))
        files = [one.files for one in members if one.files is not None]
        if unfiled := self.state.unfiled_users(files):
            fields.append((f"{FIELD}_unfiled", labels(USER + name for name in unfiled)))
        if fields != self.fields:
            self.fields = fields
            self._on_change()

    def _drift(self) -> Iterable[str]:
        state = self.state
        if self._store_error:
            yield f"this member cannot store the shared configuration: {self._store_error}"
        if rejected := self._applier.rejected:
            yield f"this member cannot apply {labels(SETTING + name for name in rejected)}"
        if state.overrides and self._members:
            yield f"this member's edited file differs in {labels(state.overrides)}"
        if not state.accepts(state.login):
            yield "the ACL users reject this member's masteruser and masterauth"
        if self._config["min-sync-replicas"] and not self._wants_quorum:
            yield "changes are accepted without a second copy, because shared-config-quorum is no"
        elif self._wants_quorum and self._config["sentinel-servers"] and not self._can_confirm:
            yield "changes are accepted without a second copy"
        for peer in self._members:
            if peer.error:
                yield f"changes do not reach {peer.name}: {peer.error}"
            elif peer.differences:
                yield f"{peer.name} differs in {labels(peer.differences)}"

    def denial(self) -> str | None:
        """Return a warning that names a server whose ACL denies us SHARDIS SHARE, or None.

        That command syncs users, settings and scripts within a sentinel group. A server that denies
        it can miss a change, which a failover to that server could undo.
        """
        denying = (one.name for one in self._members if one.kind is Kind.DENYING)
        return next((f"{name} denies SHARDIS SHARE to masteruser" for name in denying), None)

    # Commands

    def require_shared_user(self, name: bytes) -> None:
        """Raise CommandError if changing a user would spread what only this member's file says.

        That happens on a new volume, where the member has no record of the group's definition.
        """
        subject, members = USER + text_of(name), self._members
        is_alone = len(members) > 1 and all(subject in one.differences for one in members)
        if is_alone and not (subject in self.state.local or self.state.has_record_of(name)):
            raise CommandError(UNSHARED_USER)

    @property
    def _can_confirm(self) -> bool:
        """Whether the other servers of the sentinel group are able to store our config changes.

        If not, changes are accepted without a second copy, so that an operator can repair the group
        or finish a migration from Redis.
        """
        kinds = {one.kind for one in self._members}
        return kinds != {Kind.DENYING} and Kind.STRANGER not in kinds

    @property
    def _wants_quorum(self) -> bool:
        """Whether `shared-config-quorum` asks that config changes be stored on two servers.

        Its default, `auto`, asks for that only if min-sync-replicas is set.
        """
        setting = self._config["shared-config-quorum"]
        # `auto` is lenient because deployment tools often configure one server before the rest of
        # its group is up.
        return bool(self._config["min-sync-replicas"] if setting == "auto" else setting == "yes")

    def _needs_quorum(self, is_script: bool) -> bool:
        """Whether a change to shared users, settings or scripts must now be stored on two servers.

        It must if the config asks for that and the sentinel group is able to comply. `is_script` is
        True for SCRIPT LOAD and SCRIPT FLUSH.
        """
        config = self._config
        # Scripts are exempt unless min-sync-replicas is set. Clients reload a lost script by
        # themselves, but they would be stuck if SCRIPT LOAD were refused.
        is_wanted = self._wants_quorum and (config["min-sync-replicas"] or not is_script)
        has_others = config["sentinel-servers"] and self.peers.size
        return bool(is_wanted and has_others and self._can_confirm)

    def _refusal(self, round: int, is_strict: bool) -> bytes:
        """Return an error reply if this server may be too stale to change shared config, or b"".

        With `is_strict`, a quorum of the sentinel group must have replied in sync round number
        `round` or later.
        """
        if any(one.error == REJECTS for one in self._members):  # a server rejects our masterauth
            if not any(map(self.state.accepts, self.state.logins())):
                return b""  # the group has locked itself out, and only a change can repair that
            if self._is_unverified:
                return REJECTED
        return CUT_OFF if is_strict and not self._is_current(round) else b""

    def _answers(self, round: int) -> int:
        return sum(one.answered >= round for one in self._members)

    def _is_current(self, round: int) -> bool:
        return self._is_informed and self._answers(round) >= max(self.peers.size - 1, 1)

    def _copies(self, round: int) -> int:
        return (not self._store_error) + sum(one.stored >= round for one in self._members)

    @asynccontextmanager
    async def _turn(
        self, is_enough: Callable[[int], bool], seconds: float | None
    ) -> AsyncIterator[int]:
        """Fetch the other servers' changes, and keep them from making more. Yield the sync round.

        Raises CommandError if others keep changing things for `seconds`. With None, only fetch.
        """
        claims, command, started = self._claims, object(), time.monotonic()
        number, is_first = self.state.ledger.highest, seconds is not None
        try:
            while True:
                if is_first:
                    claims.claim(command, number)
                with command_waits():
                    round = await self.peers.run_round(is_enough)
                rivals = claims.rivals(one.claims for one in self._members if one.answered >= round)
                if (
                    seconds is None
                    or not is_enough(round)
                    or (claims.holds(command) and not rivals)
                ):
                    break
                if time.monotonic() > started + seconds:
                    raise CommandError(BUSY)
                if not (is_first := all((number, claims.id) < one for one in rivals)):
                    claims.release(command)
                with command_waits():
                    await asyncio.sleep(TURN_POLL_SECONDS)
            yield round
        finally:
            claims.release(command)
            if seconds is not None:
                self.peers.begin_round()

    async def _turn_in(
        self, block: Block, is_enough: Callable[[int], bool], seconds: float | None
    ) -> int:
        """Like `_turn`, but once for all changes of an EXEC. Raises CommandError."""
        has_claim = seconds is not None or isinstance(block.rounds.get(True), int)
        if has_claim not in block.rounds:
            try:
                turn = self._turn(is_enough, seconds)
                block.rounds[has_claim] = await block.turns.enter_async_context(turn)
            except CommandError as error:
                block.rounds[has_claim] = error.message
        if isinstance(result := block.rounds[has_claim], bytes):
            raise CommandError(result)
        return result

    async def confirm_block(self, caller: int) -> bytes:
        """Store and send the changes of a client's finished EXEC. Return an error reply, or b""."""
        if (block := self._blocks.pop(caller, None)) is None:
            return b""
        async with block.turns:
            self._changes += 1
            try:
                round = await self._spread(caller, block.is_strict)
            finally:
                self._changes -= 1
        is_missing = block.is_strict and self._copies(round) < 2 and self._needs_quorum(False)
        return EXEC_UNCONFIRMED if is_missing else b""

    async def _drop_abandoned_blocks(self) -> None:
        """Forget the EXECs whose process has died. `run` sends their changes."""
        for caller, block in list(self._blocks.items()):
            if time.monotonic() > block.began_at + BLOCK_SECONDS_MAX:
                self._blocks.pop(caller, None)
                await block.turns.aclose()

    async def _spread(self, caller: int, is_strict: bool) -> int:
        """Apply, store and send this server's changes. Return the sync round."""
        await self._apply(caller)
        await self._store()
        return await self.peers.run_round(lambda at: not is_strict or self._copies(at) > 1)

    @asynccontextmanager
    async def change(
        self,
        client: Mapping[str, Any],  # the caller's "id" and, to check its login, its "user"
        settings: Collection[str] = (),  # the shared directives that the command sets
        passwords: Iterable[bytes] = (),  # those that it adds; one may replace a revoked masterauth
        *,
        is_script: bool = False,  # True for SCRIPT LOAD and SCRIPT FLUSH
    ) -> AsyncIterator[None]:
        """Wrap a command that changes the users, settings or scripts that a sentinel group shares.

        On entry, fetch the other servers' changes. On exit, send them the command's change. Raises
        CommandError if too few servers reply, or if the fetched changes revoke the caller's login.
        In an EXEC, only the first change fetches, and `confirm_block` sends them all.
        """
        state, caller, user = self.state, client["id"], client.get("user", b"")
        before, was_informed = state.facets(user), self._is_informed
        is_override = bool(settings) and scopes.OVERRIDES.issuperset(settings)
        needs_quorum = partial(self._needs_quorum, is_script)
        block = self._blocks.setdefault(caller, Block()) if client.get("exec") else None
        limit = EXEC_TURN_SECONDS_MAX if block else TURN_SECONDS_MAX
        # Scripts and overrides replace whole entries, so they cannot lose another change.
        seconds = None if is_script or is_override else limit

        def is_enough(round: int) -> bool:
            return not needs_quorum() or self._is_current(round)

        async with (
            contextlib.nullcontext(await self._turn_in(block, is_enough, seconds))
            if block
            else self._turn(is_enough, seconds)
        ) as round:
            after = state.facets(user)
            if users.loses_access(before, after) or (before != after and not was_informed):
                raise CommandError(REVOKED)
            is_strict = needs_quorum()
            if not is_override and (refusal := self._refusal(round, is_strict)):
                raise CommandError(refusal)
            is_cut_off = not self._is_current(round) if is_strict else not self._answers(round)
            login, was_valid, stamp = state.login, state.accepts(state.login), state.ledger.highest
            revocations = state.revocations
            self._changes += 1
            try:
                yield
                if settings and not (is_cut_off and is_override):
                    state.record_settings(settings)
                with command_waits():
                    if was_valid and state.login == login and not state.accepts(login):
                        await self._replace_login(passwords)
                    if state.login != login or not was_valid or set(settings) & set(scopes.LOGIN):
                        state.record_login()
                    if state.revocations != revocations:
                        await self._applier.close_revoked_sessions(caller)
                    is_strict &= not is_cut_off
                    if block:
                        block.is_strict |= is_strict
                        if state.due.flush:  # the EXEC's later commands must see it
                            await self._apply(caller)
                        return
                    round = await self._spread(caller, is_strict)
            finally:
                self._changes -= 1
        if self._copies(round) < 2:
            if is_strict and needs_quorum():
                raise CommandError(UNCONFIRMED)
        else:
            with command_waits():
                await self._outlast_primary(round, stamp)

    async def _outlast_primary(
        self,
        round: int,  # the first sync round that included the change
        stamp: int,  # the ledger's latest timestamp before the change
    ) -> None:
        """After an ACL change that reduces access, wait until the primary stops granting it.

        A primary that is cut off from its sentinel group misses the change, and keeps serving for
        up to min-replicas-max-lag. So wait until it has the change, or that time has passed.
        """
        config = self._config

        def has_arrived() -> bool:
            return (
                self._replication.primary is None
                or any(one.is_primary and one.answered >= round for one in self._members)
                or self._answers(round) >= self.peers.size
            )

        # Only with both directives does a cut-off primary stop serving (on primary-port).
        if has_arrived() or not (config["primary-port"] and config["min-replicas-to-write"]):
            return
        if users.has_restricted(self.state.ledger, stamp):
            # Add slack, because replica lag is counted in whole seconds. During the wait, `run`
            # keeps exchanging the ledger.
            deadline = time.monotonic() + config["min-replicas-max-lag"] + FENCE_SLACK_SECONDS
            while time.monotonic() < deadline and not has_arrived():  # noqa: ASYNC110
                await asyncio.sleep(TICK_SECONDS)

    async def _replace_login(self, passwords: Iterable[bytes]) -> None:
        name = self.state.login[0]
        for password in passwords:
            if self.state.accepts((name, text_of(password))):
                logger.info("The password in masterauth was revoked; switching to the new one")
                await self._applier.configure([(b"masterauth", password)])
                return
        logger.warning("The ACL users now reject masterauth, so members cannot connect. Set it")

    def has_confirmed(self, key: str) -> bool:
        """Whether this server and another in its sentinel group have both stored the entry `key`.

        For example, "script <sha1>" is a script's key. The result is False until the other server
        has stored all our other shared entries too.
        """
        ledger = self.state.ledger
        has_copy = any(one.stored_digest == ledger.digest for one in self._members)
        return key in ledger.entries and has_copy and not (self._store_error or self._changes)

    def has_loaded(self, key: str) -> bool:
        """Whether loading the script with this ledger key would change nothing."""
        return self._applier.has_applied(key) and self.has_confirmed(key)

    @asynccontextmanager
    async def writing_files(self) -> AsyncIterator[None]:
        """Wrap a CONFIG REWRITE or ACL SAVE, and record on disk what it writes.

        The next startup then does not mistake the file's new contents for an operator's edit.
        """
        self.state.begin_writing()
        await self._store()
        try:
            yield
        finally:
            self.state.note_files()
            await self._store()

    # Other members

    async def meet_primary(self, address: Address) -> None:
        """Sync the shared users, settings and scripts with the primary at `address`.

        A replica calls this before PSYNC, because a newly promoted primary may have missed changes.
        The primary thus gets every confirmed change before it serves clients.
        """
        peers = self.peers
        round = peers.begin_round()

        def has_met() -> bool:
            return any(one.is_primary and one.answered >= round for one in peers.others)

        if listed := next((one for one in peers.others if one.address == address), None):
            await peers.wait(round, lambda: listed.tried >= round, LISTED_MEETING_SECONDS_MAX)
        else:
            await peers.wait(round, has_met, MEETING_SECONDS_MAX)

    async def answer(self, data: bytes, caller: int) -> bytes:
        """Handle SHARDIS SHARE, by which another server syncs users, settings and scripts with us.

        `data` and the result are JSON (see peers.py). `caller` is the sender's client ID. Raises
        CommandError if the request is malformed, too old, or from another group.
        """
        state, reply = self.state, dict[str, Any]()
        try:
            request = dict(json.loads(data))
            if "origin" not in request or ("digest" in request and "edited" not in request):
                raise CommandError(f"ERR The sender {TOO_OLD}".encode())
            if not self._origin().matches(Origin(*request["origin"])):
                raise CommandError(FOREIGN.encode())
            entries = parse_entries(request.get("entries", {}))
            claims = parse_claims(request.get("claims", {}))
            edited = list(map(str, request.get("edited", ())))
            reply["entries"] = state.ledger.select(request.get("wants", ()))
        except RecursionError, TypeError, ValueError:
            raise CommandError(MALFORMED) from None
        for server, number in claims.items():
            self._claims.note(server, number)
        is_trusted = not (entries and self._is_unverified)
        if is_trusted:
            with command_waits():
                await self._receive(entries, caller)
        else:
            # The sender may have used a revoked password, so do not merge its entries. A real
            # member's entries include the current login, with which we can fetch them ourselves.
            state.hint_logins(entries)
            self.peers.begin_round()
        if request.get("digest", state.ledger.digest) != state.ledger.digest:
            reply["index"] = state.ledger.index()
        elif "view" in request and request["view"] != fingerprint(view := state.view()):
            reply["view"] = view
        if "files" in request and "index" not in reply:
            reply["files"] = state.file_users if request["files"] != state.file_users_hash else None
        reply["in_files"] = state.matching_files(edited)
        reply["is_primary"] = self._replication.primary is None and self._is_informed
        reply["link"] = self._replication.replicator.status.link.local_address
        reply["claims"] = self._claims.known()
        reply["release"] = SHARDIS_VERSION
        reply["is_changing"] = self._changes > 0
        reply["is_stored"] = is_trusted and not self._store_error
        return json.dumps(reply).encode()

    async def _receive(self, entries: Entries, caller: int = 0) -> None:
        self.state.merge(entries)
        # Another exchange may have brought the same changes, and still be applying them.
        earlier = list(self._applying)
        if entries:
            await self._apply(caller)
        if earlier:
            await asyncio.wait(earlier, timeout=APPLY_SECONDS_MAX)
        if ACL_LOAD in entries and self._config["aclfile"]:
            await self._reread_users()
        await self._store()

    async def _reread_users(self) -> None:
        """After another member's ACL LOAD, record what our own file has in common with its file.

        Otherwise a user that was deployed to all files, and later removed, would seem unedited.
        """
        with contextlib.suppress(OSError, UsersError):
            self._acl.mark_matching(await CONFIG_DISK.run(self._acl.read_file))
            self.state.note_reading()

    async def _apply(self, caller: int) -> None:
        """Apply the sentinel group's pending changes to this server's users, settings and scripts.

        The client with ID `caller` (0 for none) stays connected even if its password is revoked.
        """
        applier, done = self._applier, asyncio.get_running_loop().create_future()
        self._applying.add(done)
        self._changes += 1
        try:
            # This updates the router's ACL before it yields, so no command sees the outdated ACL.
            await applier.apply_users(caller, was_stale=not self._is_informed)
            rest = [*map(self._tasks.spawn, (applier.apply_settings(), applier.apply_scripts()))]
            await asyncio.wait(rest, timeout=APPLY_SECONDS_MAX)  # an EXEC may hold them up
        finally:
            self._changes -= 1
            self._applying.remove(done)
            done.set_result(None)

    # Storing the ledger on disk

    @property
    def _path(self) -> Path:
        return Path(self._config["dir"]).absolute() / SHARED_FILE

    def _stored_group(self) -> str:
        with contextlib.suppress(OSError, ValueError):
            if self._had_record:
                return position.Record.decode(self._path.with_name(MEMBER_FILE).read_bytes()).group
        return ""

    def _read(self) -> record.Record | None:
        try:
            data = self._path.read_bytes()
            stored = record.Record.decode(data, is_regenerated=self._config.is_regenerated)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            logger.warning("Ignoring %s: %s", self._path, getattr(error, "strerror", "invalid"))
            return None
        if set(position.monitors_of(self._config)).isdisjoint(stored.monitors):
            logger.warning("Ignoring %s: it belongs to another group", self._path)
            has_position = self._path.with_name(MEMBER_FILE).exists()
            if has_position or any(key.startswith((USER, SETTING)) for key in stored.entries):
                self._former_monitors = ", ".join(stored.monitors)
            return None
        return stored

    async def _store(self) -> None:
        state, path, files = self.state, self._path, self.state.record
        views = files.current, files.writing, dict(files.local)
        version = path, (state.ledger.digest, views)
        if version == self._stored:
            return
        self._stored = None
        try:
            await CONFIG_DISK.run(record.write, path, state.encode())
        except OSError as error:
            if str(error.strerror) != self._store_error:
                logger.warning("Cannot store the shared configuration in %s: %s", path, error)
            self._stored, self._store_error = None, str(error.strerror)
        else:
            self._stored, self._store_error = version, ""


async def _resolve_blocking(deadline: float, host: str) -> str:
    """Return a host's IP address, or "" on failure or if the monotonic `deadline` has passed.

    This blocks the event loop, so use it only at startup.
    """
    # Workers normally resolve hostnames, but none exists yet, and the router must not use threads.
    with contextlib.suppress(OSError, ValueError):
        if time.monotonic() < deadline:
            found = socket.getaddrinfo(host.encode(), 0, type=socket.SOCK_STREAM)
            return min((family, str(address[0])) for family, *_, address in found)[1]
    return ""
