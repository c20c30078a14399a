"""Syncs shared ACL users, settings and scripts within a sentinel group, by SHARDIS SHARE.

Each server stores this shared state in a map called the *ledger*. What is in effect on a server may
differ from its ledger. So it also hashes each user and setting in effect, and these hashes form its
*view*.

Requests and replies are JSON objects. An exchange with a peer goes like this:

1. We send one hash of our whole ledger, and one of our view.
2. If the peer's ledger differs, it replies with an `index`: a copy of its ledger in which each
   value is replaced by a hash. If only its view differs, it replies with that view, so that we can
   report the differences.
3. If we got an index, we send the `entries` that the peer needs, and list those that we need in
   `wants`.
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

from router.control.group.ledger import USER, Entries, fingerprint, parse_entries
from router.control.group.state import SharedState
from router.control.sentinels.decision import Address, info_fields
from router.control.sentinels.queries import LoginError, Queries, QueryError

FIELD: Final = "shared_config"
"""The INFO field that shows support for SHARDIS SHARE. Servers without it never get the command."""
REPLY_BYTES_MAX: Final = 60 << 20
GRACE_SECONDS: Final = 1.0
"""How long a change waits for the members whose reply it does not need."""
WAIT_SECONDS_MAX: Final = 4.0
DENIALS: Final = ("NOPERM", "ERR unknown", "ERR This server is not")
REJECTS: Final = "it rejects masterauth"


class Kind(Enum):
    UNKNOWN = auto()
    OWN = auto()  # this server
    MEMBER = auto()
    DENYING = auto()  # it answers, but denies INFO or SHARDIS SHARE
    OLDER = auto()
    STRANGER = auto()  # it has no sentinel-group


@dataclass(slots=True)
class Peer:
    """Another server of the sentinel group, and the state of our sync with it.

    What is synced is the ledger, the group's map of shared ACL users, settings and scripts. Syncs
    run in numbered rounds. `tried` is the last round in which we contacted the server, `answered`
    the last in which it replied, and `stored` the last in which it stored our ledger.
    """

    address: Address
    kind: Kind = Kind.UNKNOWN
    tried: int = 0
    answered: int = 0
    stored: int = 0
    stored_digest: str = ""  # the digest of our ledger in round `stored`
    is_primary: bool = False
    link: str = ""  # the source address of its replication link
    is_slow: bool = False
    error: str = ""
    differences: list[str] = field(default_factory=list)  # users and settings that differ from ours
    task: asyncio.Task[None] | None = None

    @property
    def name(self) -> str:
        return "{}:{}".format(*self.address)


@dataclass(eq=False, repr=False)
class Peers:
    """Syncs the shared users, settings and scripts with the other servers of a sentinel group.

    Syncing runs in numbered *rounds*. A round makes one new exchange with every other server, and
    ignores exchanges that were already in flight. So a caller that needs up-to-date replies can
    start a round and wait for it.

    `group` is the group's name. `receive` merges the entries that another server has sent.
    `is_changing` returns whether this server is in the middle of applying a change.
    """

    _state: SharedState
    _queries: Queries
    _group: str
    _receive: Callable[[Entries], Awaitable[None]]
    _is_changing: Callable[[], bool]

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
        """The number of other servers in the group.

        The configured addresses normally include this server's own, but at first we do not know
        which one it is. So one address is left out of the count. If all of them turn out to be
        other servers, they all count.
        """
        others = self.others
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

        `is_enough` is called with that number, and says whether enough servers have synced. Wait
        until it returns True, all servers have been tried, or WAIT_SECONDS_MAX has passed. Servers
        that are not known to be slow always get at least GRACE_SECONDS to answer.
        """
        round, started = self.begin_round(), time.monotonic()

        def awaited() -> list[Peer]:
            return [one for one in self.others if one.tried < round and not one.is_slow]

        await self.wait(round, lambda: is_enough(round), WAIT_SECONDS_MAX)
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
                if peer.kind is Kind.UNKNOWN and await self._queries.is_announced(peer.address):
                    peer.kind = Kind.OWN
                return
            peer.kind, peer.error = Kind.DENYING, "it denies INFO or SHARDIS SHARE to masteruser"
        except (KeyError, TypeError, ValueError):
            peer.error = "unexpected reply"
            return
        peer.answered, peer.is_slow = round, False

    async def _identify(self, peer: Peer) -> bool:
        """Read the peer's INFO, and return whether it can share our users, settings and scripts.

        The peer can if it is another server of the sentinel group and supports SHARDIS SHARE. When
        returning False, set `peer.kind` and `peer.error` to record why.
        """
        info = info_fields(str(await self._call(peer, "INFO", "server", "replication")))
        peer.is_primary = info.get("role") == "master"
        if info.get("run_id") == self._queries.run_id:
            peer.kind, peer.error = Kind.OWN, ""
        elif FIELD in info:
            return True
        elif "sentinel_state" in info:
            peer.kind, peer.error = Kind.OLDER, "it is an older version"
        else:
            peer.kind, peer.error = Kind.STRANGER, "it is Redis, or has no sentinel-group"
        return False

    async def _exchange(self, peer: Peer) -> bool:
        """Sync the ledger (the group's shared users, settings and scripts) with `peer`, both ways.

        Return whether the peer has stored everything that our ledger held when the exchange began.
        """
        state, ledger = self._state, self._state.ledger
        digest, view, was_changing = ledger.digest, state.view(), self._is_changing()
        reply = await self._share(peer, {"digest": digest, "view": fingerprint(view)})
        peer.is_primary, peer.link = bool(reply["is_primary"]), str(reply["link"])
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
            peer.differences = sorted(keys)
        return bool(reply["is_stored"])

    async def _share(self, peer: Peer, request: dict[str, Any]) -> dict[str, Any]:
        text = await self._call(peer, "SHARDIS", "SHARE", self._group, json.dumps(request))
        return dict(json.loads(text))

    async def _call(self, peer: Peer, *command: str) -> Any:
        *logins, last = self._state.logins()
        for login in logins:
            with contextlib.suppress(LoginError):
                return await self._queries.call_as(peer.address, login, *command)
        return await self._queries.call_as(peer.address, last, *command)
