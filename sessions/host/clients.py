"""Applies server-wide CLIENT commands to the connections of one process.

CLIENT LIST, KILL, PAUSE, UNPAUSE and UNBLOCK run in the router, which sends control messages to
every worker and shard that may hold connections. `ClientControl` handles them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Iterator
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.messages import Clients, HandoverStep, Pause
from protocol.regrouping import change_groups
from protocol.settings.key_groups import KeyGroups
from sessions.core.dispatcher import WRITES_HELD
from sessions.push.redirects import Entry, RedirectListener

if TYPE_CHECKING:
    from sessions.core.dispatcher import Dispatcher
    from sessions.core.session import Session
    from sessions.push.tracking import Trackers

POLL_SECONDS: Final = 0.001
EXCLUSIVE: Final = "exclusive"
"""The pause mode while an EXEC with admin commands runs (router/control/clients/admin_blocks)."""
FENCE: Final = "fence"
"""A pause mode like "write", except that PUBLISH is allowed."""
PAUSE_MODES: Final = ("", FENCE, "write", "all", EXCLUSIVE)  # each forbids more than the last
DESCRIBING_SECONDS: Final = 0.003
"""The time slice for building CLIENT LIST, after which other work gets to run."""
FACTS: Final[dict[str, Callable[[Session], Any]]] = {
    "id": attrgetter("id"),
    "addr": attrgetter("address"),
    "laddr": attrgetter("local_address"),
    "kind": attrgetter("kind"),
    "user": attrgetter("user"),
}
"""The session attribute that each CLIENT KILL filter compares."""


class Readmit(Exception):
    """Raised to restart a waiting command as if it had just arrived.

    The command has not run yet. It must be checked again because, for example, a CLIENT PAUSE may
    have begun while it waited.
    """


def holds_only_writes(slots: bytes | None) -> bool:
    """Whether a pause of hash slots blocks only writes.

    `slots` has each slot's pause mode, one byte per slot. None means no pause, and gives False.
    """
    return slots is not None and WRITES_HELD in slots


def sessions_of(dispatcher: Dispatcher) -> Iterator[Session]:
    """Yield this process's open client sessions, excluding internal ones."""
    for session in dispatcher.sessions:
        if session is not None and session.id and not session.closed:
            yield session


def sessions_with(dispatcher: Dispatcher, ids: Iterable[int] | None) -> list[Session]:
    """Return the open client sessions that have these IDs, or all for None."""
    if ids is None:
        return list(sessions_of(dispatcher))
    found = map(dispatcher.clients.get, sorted(set(ids)))
    return [session for session in found if session is not None and not session.closed]


async def describe_clients(
    dispatcher: Dispatcher, kind: str | None = None, ids: Iterable[int] | None = None
) -> list[list[Any]]:
    """Return [id, CLIENT LIST line] for each client, filtered by type (`kind`) or IDs.

    Yield to the event loop every DESCRIBING_SECONDS, so that other clients are still served.
    """
    found = [one for one in sessions_with(dispatcher, ids) if kind is None or one.kind == kind]
    lines: list[list[Any]] = []
    until = time.monotonic() + DESCRIBING_SECONDS
    for session in found:
        if not session.closed:
            lines.append([session.id, session.describe()])
        if time.monotonic() > until:
            await asyncio.sleep(0)
            until = time.monotonic() + DESCRIBING_SECONDS
    return lines


def kill_clients(dispatcher: Dispatcher, filters: dict[str, Any], caller: int) -> int:
    """Close the clients that match all CLIENT KILL filters, and return their number.

    If the client with ID `caller` matches, it is closed only after it has received its reply.
    """
    killed = 0
    for session in sessions_with(dispatcher, [filters["id"]] if "id" in filters else None):
        if not _matches(session, filters, caller):
            continue
        killed += 1
        if session.id == caller:
            session.close_after_reply()
        else:
            session.abort()
    return killed


def close_applications(dispatcher: Dispatcher) -> None:
    """Close all clients but replicas and sentinels, so that they look for the new primary."""
    for session in list(sessions_of(dispatcher)):
        if session.kind in ("normal", "pubsub") and not session.name.startswith(b"sentinel-"):
            session.close_after_reply()


def close_revoked(dispatcher: Dispatcher, caller: int) -> list[tuple[int, str]]:
    replicas = []
    for session in list(sessions_of(dispatcher)):
        login = session.slot, session.id, session.permissions.number
        if session.id != caller and session.accounts.is_revoked(*login):
            if session.kind == "replica":
                replicas.append((session.id, session.address))
            else:
                session.abort()
    return replicas


def _matches(session: Session, filters: dict[str, Any], caller: int) -> bool:
    if session.id == caller and filters.get("skipme"):
        return False
    if "maxage" in filters and time.time() - session.created_ms / 1000 < filters["maxage"]:
        return False
    return all(FACTS[name](session) == value for name, value in filters.items() if name in FACTS)


def send_here(trackers: Trackers, target: Session, payload: bytes | None) -> bool:
    """Deliver a redirected invalidation to the local client `target`, unless it has disconnected.

    A `payload` of None invalidates all keys. Return whether the invalidation was delivered.
    """
    if target.closed:
        return False
    if payload is None:  # all keys
        payload = b"$-1\r\n" if target.resp == 2 else b"_\r\n"
    trackers.deliver(target, payload)
    return True


class ClientControl:
    """Lists, kills, pauses and unblocks this process's clients when the router asks.

    `flush()` sends the clients' queued output. `barriers()` returns the asyncio tasks that are
    running commands on the shards, so that a pause can wait for them.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        loop: asyncio.AbstractEventLoop,
        flush: Callable[[], None],
        barriers: Callable[[], Iterable[asyncio.Task[None]]] = tuple,
    ) -> None:
        self.dispatcher = dispatcher
        self.loop = loop
        self.flush = flush
        self.barriers = barriers
        self.has_batches = False  # cross-shard batches are in flight, and may start tasks
        self.settling = 0  # `settle` calls waiting for batches; no command may join one meanwhile
        self.mode = ""  # the current pause mode
        self._pauses_ended = 0
        self.admin_blocks: set[Any] = set()  # EXEC tasks waiting for an EXCLUSIVE pause
        self._before_block: tuple[str, list[Session], frozenset[Session]] = "", [], frozenset()
        self.timer: asyncio.TimerHandle | None = None
        self.redirect_listener = RedirectListener(loop, self._deliver_redirected)
        # (EVALSHA or FCALL, script) -> whether it declares no-writes. Cached for the current pause.
        self.readers: dict[tuple[bytes, bytes], bool] = {}
        # While slots are paused for a migration, new multi-shard commands wait for this event.
        self.released: asyncio.Event | None = None
        self.held: bytes | None = None
        self.begun: frozenset[Any] = frozenset()  # tasks that predate `hold`, and may continue
        self.waiting: set[Any] = set()  # the tasks waiting for `released`
        self.heard: asyncio.Event | None = None  # see `_hear_shards`
        self.on_held: Callable[[bytes | None], None] = lambda slots: None
        self.on_pause: Callable[[bool], None] = lambda is_paused: None
        self.on_regroup: Callable[[], None] = lambda: None
        self.on_handover: Callable[[HandoverStep], Any] = lambda message: None

    def answer(self, message: Clients) -> Any:
        """Handle a message from the router, and return the reply or an awaitable that yields it."""
        match message["op"]:
            case "clients":
                self.dispatcher.evict_clients()  # so that evicted clients are not listed
                return describe_clients(self.dispatcher, message.get("kind"), message.get("ids"))
            case "kill":
                killed = kill_clients(self.dispatcher, message["filters"], message["caller"])
                self.flush()
                return killed
            case "revoke":
                replicas = close_revoked(self.dispatcher, message["caller"])
                self.flush()
                return replicas
            case "unblock":
                return self._unblock(message["id"], message["error"])
            case "demoted":
                for session in sessions_of(self.dispatcher):
                    self.dispatcher.disconnect_if_blocked(session)
                self.flush()
            case "deposed":
                close_applications(self.dispatcher)
                self.flush()
            case "pause":
                return self._pause(message)
            case "hold-slots":
                return self._hold(message["slots"], message["shard"])
            case "handover":
                return self.on_handover(message)
            case "settle":
                return self.settle()
            case "regroup":
                change_groups(KeyGroups.decode(message["groups"]), message["generation"])
                for session in sessions_of(self.dispatcher):
                    if session.waiting:
                        session.waiting.update_slots()
                self.on_regroup()
                return self.settle()
            case "leave-shard":
                return self._leave(message["shard"])
            case "redirect-to":
                if (target := self.find(message["id"])) is not None:
                    self.dispatcher.trackers.add_target(target)
                    return self.redirect_listener.listen(message["directory"])
        return None

    def _deliver_redirected(self, entries: list[Entry]) -> list[int]:
        targets = {client: self.find(client) for client in {entry[0] for entry in entries}}
        broken = []
        for client, origin, payload in entries:
            target = targets[client]
            if target is None or not send_here(self.dispatcher.trackers, target, payload):
                broken.append(origin)
        self.flush()
        return broken

    def find(self, client: int) -> Session | None:
        """Return the open session with this client ID, or None. O(1)"""
        return next(iter(sessions_with(self.dispatcher, [client])), None)

    def _unblock(self, client: int, error: bool) -> Any:
        session = self.find(client)
        if session is None:
            return False
        done = self.dispatcher.unblock(session, error)
        self.flush()
        return done

    def set_pause(self, mode: str, until: float) -> None:
        """Pause the commands that `mode` selects until the time `until` (time.monotonic).

        `mode` is one of PAUSE_MODES, and "" ends the pause. A local timer also ends it at `until`,
        without a message from the router.
        """
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        left, dispatcher = until - time.monotonic(), self.dispatcher
        mode = mode if left > 0 else ""
        before, self.mode = self.mode, mode
        self._pauses_ended += bool(before and not mode)
        if mode:
            self.timer = self.loop.call_later(left, self.set_pause, "", 0.0)
        else:
            self.readers = {}
        self.on_pause(bool(mode))
        pauses_writes = mode in (FENCE, "write", "all")
        dispatcher.set_pause(pauses_writes, mode in ("all", EXCLUSIVE), retries=False)
        if mode == EXCLUSIVE != before:
            self._before_block = before, dispatcher.postponed, frozenset(dispatcher.postponed)
        elif PAUSE_MODES.index(mode) < PAUSE_MODES.index(before) or mode == before == FENCE:
            dispatcher.retry_paused(self._still_paused() if before == EXCLUSIVE else ())
        self.flush()

    def _still_paused(self) -> frozenset[Session]:
        """Return the clients that stay paused after an EXEC that paused all other clients.

        These were already paused before the EXEC, for example by CLIENT PAUSE. As in Redis, they
        keep waiting unless that pause has ended or become less strict.
        """
        mode, queue, sessions = self._before_block
        self._before_block = "", [], frozenset()
        is_relaxed = not mode or PAUSE_MODES.index(self.mode) < PAUSE_MODES.index(mode)
        return frozenset() if is_relaxed or queue is not self.dispatcher.postponed else sessions

    @property
    def stats(self) -> dict[str, int]:
        """A corrected `paused_clients` for INFO, or {} if the usual count is right.

        An EXEC with admin commands pauses all other clients, but INFO should not count those.
        """
        if self.mode != EXCLUSIVE:
            return {}
        return {"paused_clients": sum(one.paused for one in self._before_block[2])}

    async def _pause(self, message: Pause) -> None:
        """Start, change or end a client pause, as the router's `message` says."""
        self.set_pause(message["mode"], message["until"])
        # Wait for the running commands: the reply to CLIENT PAUSE promises that the data has
        # stopped changing.
        if message["mode"] and not message.get("at_once"):
            await self.settle(ignored=self.admin_blocks if message.get("for_block") else ())

    # Slot migration

    def hold(self, slots: bytes | None) -> None:
        """Pause the commands that may access certain hash slots. Pass None to end the pause.

        `slots` has one byte per slot: 0 to leave it alone, 1 to pause it, or WRITES_HELD to pause
        only its writes. `Dispatcher.hold_slots` has the details.
        """
        released, self.released = self.released, None
        self.held = slots
        only_writes = holds_only_writes(slots)
        if slots is not None and not only_writes:
            self.released = asyncio.Event()
            self.begun = frozenset(self.barriers())
        self.dispatcher.hold_slots(slots)
        self.on_held(None if only_writes else slots)
        if released is not None:
            released.set()
        self.flush()

    async def _hold(self, slots: bytes | None, shard: int) -> bool:
        self.hold(slots)
        return slots is None or holds_only_writes(slots) or await self.settle(shard)

    async def admit(self) -> None:
        """Delay a multi-shard command until no slots are paused for a migration.

        Raises Readmit, which restarts the command, if a pause such as CLIENT PAUSE was in effect
        during the delay.
        """
        # A client pause does not wait for the commands delayed here, so they must check for one.
        pauses_ended = self._pauses_ended
        if await self.slots_released() and (self.mode or self._pauses_ended != pauses_ended):
            raise Readmit

    async def slots_released(self) -> bool:
        """Wait until no slots are paused for a migration. Return whether this call had to wait.

        Do not wait if only writes are paused, or if the caller's command began before the pause.
        """
        task = asyncio.current_task()
        while self.released is not None and task not in self.begun:
            self.waiting.add(task)
            await self.released.wait()
        has_waited = task in self.waiting
        self.waiting.discard(task)
        return has_waited

    async def _leave(self, shard: int) -> None:
        while self.dispatcher.is_awaited(shard):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)

    async def settle(self, shard: int = -1, ignored: Container[Any] = ()) -> bool:
        """Wait for the running commands to finish, except blocked ones such as BLPOP.

        If `shard` is given, skip commands that run only on other shards. Also skip the asyncio
        tasks in `ignored`.
        """
        # A shard may hand a script or an EXEC back to this process, which continues it as a task.
        # So wait for the shards first, unless slots are paused: such a task then waits in `admit`.
        if self.released is None:
            await self._all_answered(shard)
        self.settling += 1
        try:
            while self.has_batches:
                await self._hear_shards()
        finally:
            self.settling -= 1
        barriers = [task for task in self.barriers() if task not in ignored]
        await self._all_answered(shard)
        while any(task in self.barriers() and task not in self.waiting for task in barriers):
            await self._hear_shards()  # a task leaves `barriers` when its command blocks on keys
        return True  # the acknowledgement to the router

    async def _all_answered(self, shard: int) -> None:
        marks = self.dispatcher.unanswered_marks(shard)
        while not self.dispatcher.is_answered(marks):
            await self._hear_shards()

    async def _hear_shards(self) -> None:
        """Wait until a shard sends something, or for at most POLL_SECONDS."""
        if self.heard is None:
            self.heard = asyncio.Event()
            self.dispatcher.on_received = self._shards_heard
            self.loop.call_later(POLL_SECONDS, self._shards_heard)
        await self.heard.wait()

    def _shards_heard(self) -> None:
        heard, self.heard = self.heard, None
        self.dispatcher.on_received = None
        if heard is not None:
            heard.set()
