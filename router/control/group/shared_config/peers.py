"""Syncs ACL users, settings and scripts with the other servers (peers) of a sentinel group.

Each server keeps this shared state in a map called the *ledger*. Two servers sync their ledgers by
exchanging JSON objects in SHARDIS SHARE commands:

1. We send a hash of our whole ledger. If the peer's hash is the same, the sync is done.
2. Otherwise the peer replies with an `index`: its ledger with each value replaced by a hash.
3. We send the `entries` that the peer needs, and list the keys that we need in `wants`.
4. The peer merges our entries, and replies with those that we asked for.

Servers with equal ledgers can still differ, for example if one of them cannot apply a setting. So
step 1 also compares the users and settings in effect, called the `view`. If only the views differ,
the peer replies with its own, and we report the differences in INFO. It also carries the `claims`
(claims.py), and asks which of our `edited` values the peer has `in_files` (local_values.py). If
the users in the peer's `files` are not those in ours, it lists them (revocations.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final

from protocol.version import SHARDIS_VERSION, TOO_OLD, runs_old_release
from router.control.group.membership.decision import Address, info_fields
from router.control.group.membership.queries import LoginError, Outdated, Queries, QueryError
from router.control.group.shared_config.claims import Claims, Known, parse_claims
from router.control.group.shared_config.ledger import (
    LOGIN,
    USER,
    Entries,
    fingerprint,
    parse_entries,
)
from router.control.group.shared_config.origin import Origin
from router.control.group.shared_config.record import View, is_view
from router.control.group.shared_config.state import SharedState

FIELD: Final = "shared_config"
"""The INFO field that shows support for SHARDIS SHARE. Servers without it never get the command."""
REPLY_BYTES_MAX: Final = 60 << 20
GRACE_SECONDS: Final = 1.0
"""How long a change waits for the members whose reply it does not need."""
WAIT_SECONDS_MAX: Final = 4.0
DENIALS: Final = ("NOPERM", "ERR unknown", "ERR This server is not")
REJECTS: Final = "it rejects masterauth"
FOREIGN: Final = "ERR The request comes from another group"


class Kind(Enum):
    UNKNOWN = auto()
    OWN = auto()  # this server
    MEMBER = auto()
    DENYING = auto()  # it answers, but denies INFO or SHARDIS SHARE
    STRANGER = auto()  # it has no sentinel-group


@dataclass(slots=True)
class Peer:
    """Another server of the sentinel group, and how far our shared config has synced with it."""

    address: Address
    kind: Kind = Kind.UNKNOWN
    tried: int = 0  # the last sync round in which we contacted it (see `Peers`)
    answered: int = 0  # the last round in which it replied
    stored: int = 0  # the last round in which it stored our ledger
    stored_digest: str = ""  # the digest of our ledger in round `stored`
    is_primary: bool = False
    link: str = ""  # the source address of its replication link
    has_other_release: bool = False  # as of its last reply
    is_slow: bool = False
    error: str = ""
    differences: list[str] = field(default_factory=list)  # users and settings that differ from ours
    # The ledger digest that both sides had, the peer's view, and which of our edits its files have.
    view: tuple[str, dict[str, str], set[str]] | None = None
    files: View | None = None  # the users in its files, as of `view`; 0.10.0 does not tell
    claims: Known = field(default_factory=dict)  # as of round `answered`
    task: asyncio.Task[None] | None = None

    @property
    def name(self) -> str:
        return "{}:{}".format(*self.address)


@dataclass(eq=False, repr=False)
class Peers:
    """Syncs the shared users, settings and scripts with the other servers of a sentinel group.

    Syncs run in numbered *rounds*, each of which contacts every other server anew. To get
    up-to-date replies, start a round and wait for it.
    """

    _state: SharedState
    _claims: Claims
    _queries: Queries
    _group: str  # the group's name
    _receive: Callable[[Entries], Awaitable[None]]  # merges the entries that a peer has sent
    _is_changing: Callable[[], bool]  # whether this server is in the middle of applying a change
    _origin: Callable[[], Origin]

    def __post_init__(self) -> None:
        self._queries.reply_bytes_max = REPLY_BYTES_MAX
        self._peers: dict[Address, Peer] = {}
        self._progress = asyncio.Event()
        self.round = 0
        self.on_progress: Callable[[], None] = lambda: None

    def set_addresses(self, addresses: Iterable[Address]) -> None:
        self._peers = {one: self._peers.get(one) or Peer(one) for one in addresses}

    @property
    def others(self) -> list[Peer]:
        return [one for one in self._peers.values() if one.kind is not Kind.OWN]

    @property
    def size(self) -> int:
        """The number of servers in the sentinel group, not counting this one."""
        others = self.others
        # The addresses normally include our own. Until we know which it is, assume that one of them
        # is ours, unless all have replied as other servers.
        has_own = len(others) == len(self._peers) and not all(one.answered for one in others)
        return len(others) - has_own

    def begin_round(self) -> int:
        self.round += 1
        for peer in self.others:
            if peer.task is None or peer.task.done():
                peer.task = asyncio.ensure_future(self._keep_visiting(peer))
        return self.round

    def cancel(self) -> None:
        for peer in self._peers.values():
            if peer.task is not None:
                peer.task.cancel()

    async def wait(self, round: int, is_done: Callable[[], bool], seconds: float) -> None:
        """Wait until `is_done()`, or until every other server has been tried in round `round`.

        A round is one attempt to sync with each other server of the group (`run_round`). Give up
        silently after `seconds`.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not is_done() and any(one.tried < round for one in self.others):
                    self._progress.clear()
                    await self._progress.wait()

    async def run_round(self, is_enough: Callable[[int], bool]) -> int:
        """Try once to sync with each other server of the group, and return this round's number.

        Wait until `is_enough(number)` is true or all servers have been tried, for at most
        WAIT_SECONDS_MAX.
        """
        round, started = self.begin_round(), time.monotonic()

        def awaited() -> list[Peer]:
            return [one for one in self.others if one.tried < round and not one.is_slow]

        await self.wait(round, lambda: is_enough(round), WAIT_SECONDS_MAX)
        # Give the others until GRACE_SECONDS after the start, unless they are known to be slow.
        await self.wait(round, lambda: not awaited(), started + GRACE_SECONDS - time.monotonic())
        for peer in awaited():
            peer.is_slow = True
        return round

    async def _keep_visiting(self, peer: Peer) -> None:
        while peer.tried < self.round and peer.kind is not Kind.OWN:
            round, had_answered = self.round, not peer.error
            await self._visit(peer, round)
            # Retry once, because revoking a password may have closed the connection.
            if peer.error and had_answered:
                await self._visit(peer, round)
            peer.tried = round
            self.on_progress()
            self._progress.set()

    async def _visit(self, peer: Peer, round: int) -> None:
        peer.view = None
        try:
            if (peer.kind is Kind.MEMBER and not peer.error) or await self._identify(peer):
                digest = self._state.ledger.digest
                if await self._exchange(peer):
                    peer.stored, peer.stored_digest, peer.error = round, digest, ""
                else:
                    peer.error = "it cannot store them"
                peer.kind = Kind.MEMBER
        except QueryError as error:
            peer.differences = []
            if not str(error).startswith(DENIALS):
                peer.error = REJECTS if isinstance(error, LoginError) else "no reply"
                if isinstance(error, Outdated):
                    peer.kind, peer.error = Kind.MEMBER, f"it {TOO_OLD}"
                elif str(error) == FOREIGN:
                    peer.error = "it has other sentinels, so it seems to belong to another group"
                if peer.kind is Kind.UNKNOWN and await self._queries.is_announced(peer.address):
                    peer.kind = Kind.OWN
                return
            peer.claims = {}
            peer.kind, peer.error = Kind.DENYING, "it denies INFO or SHARDIS SHARE to masteruser"
        except KeyError, TypeError, ValueError:
            peer.error = "unexpected reply"
            return
        peer.answered, peer.is_slow = round, False

    async def _identify(self, peer: Peer) -> bool:
        """Return whether `peer`'s INFO shows another server that supports SHARDIS SHARE.

        If not, record the reason in `peer.kind` and `peer.error`. Raises QueryError, also for a
        member that is too old: like one that is down, it confirms nothing and waives no quorum.
        """
        info = info_fields(str(await self._call(peer, "INFO", "server", "replication")))
        peer.is_primary = info.get("role") == "master"
        if info.get("run_id") == self._queries.run_id:
            peer.kind, peer.error = Kind.OWN, ""
        elif FIELD in info or "sentinel_state" in info:
            if runs_old_release(info):
                raise Outdated
            return True
        else:
            peer.kind, peer.error = Kind.STRANGER, "it is Redis, or has no sentinel-group"
        return False

    async def _exchange(self, peer: Peer) -> bool:
        """Sync the ledger (the group's shared users, settings and scripts) with `peer`, both ways.

        Return whether the peer has stored everything that our ledger held when the exchange began.
        """
        state, ledger = self._state, self._state.ledger
        digest, view, was_changing = ledger.digest, state.view(), self._is_changing()
        own = {self._claims.id: self._claims.own}
        files, hashes = (
            state.file_users,
            {"view": fingerprint(view), "files": state.file_users_hash},
        )
        reply = await self._share(
            peer, {"digest": digest, "claims": own, "edited": [*state.local], **hashes}
        )
        claims = parse_claims(reply["claims"])
        peer.is_primary, peer.link = bool(reply["is_primary"]), str(reply["link"])
        peer.has_other_release = reply.get("release") != SHARDIS_VERSION
        if "index" in reply:
            entries, wants = ledger.compare(parse_entries(reply["index"]))
            reply = await self._share(peer, {"entries": entries, "wants": wants})
            await self._receive(parse_entries(reply["entries"]))
            peer.differences = []
        elif not (was_changing or reply["is_changing"]):
            theirs = dict(reply.get("view", view))
            # Ignore a directive that only one side has, since the peer may run another release.
            keys = {key for key in view.keys() ^ theirs.keys() if key.startswith(USER)}
            keys.update(key for key in view.keys() & theirs.keys() if view[key] != theirs[key])
            # Each member may have a login of its own.
            peer.differences = sorted(keys - {LOGIN})
            listed = dict(reply.get("files") or {})
            if not is_view(listed):
                raise ValueError("invalid users")
            peer.files = (listed or files) if "files" in reply else None
            peer.view = digest, theirs, set(reply["in_files"])
        peer.claims = claims  # only now do we have the changes of those that were released
        return bool(reply["is_stored"])

    async def _share(self, peer: Peer, request: dict[str, Any]) -> dict[str, Any]:
        request = {**request, "origin": self._origin()}
        text = await self._call(peer, "SHARDIS", "SHARE", self._group, json.dumps(request))
        return dict(json.loads(text))

    async def _call(self, peer: Peer, *command: str) -> Any:
        *logins, last = self._state.logins()
        for login in logins:
            with contextlib.suppress(LoginError):
                return await self._queries.call_as(peer.address, login, *command)
        return await self._queries.call_as(peer.address, last, *command)
