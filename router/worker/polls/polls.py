"""Answers INFO, ROLE and CONFIG GET in a worker, from cached data if that is fresh enough.

Otherwise, concurrent calls with the same arguments share one refresh.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from actors.ipc.boot import Boot
from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import ToRouter
from actors.ipc.vitals import ROUTER
from protocol.commands import Command, CommandTable
from protocol.settings.key_groups import BUILT_IN, NO_GROUPS
from protocol.slots import active_groups
from replication.status import Status
from router.common.info import HIDDEN, chosen_sections
from router.worker.polls.config import ConfigView
from router.worker.polls.info import HANDSHAKE_LAG_NS_MAX, LAG_NS_MAX, InfoView, Sources
from router.worker.polls.keyspace import KeyspaceView, replace_section
from router.worker.polls.role import RoleView
from router.worker.transactions.merge import bulk, is_error
from sessions.acl.key_names import may_see_key_names
from sessions.core.session import Session
from sessions.host.barriers import Barriers
from sessions.host.inline import answer_now, calls_of, requests_of

EXACT_POLLS_MAX: Final = 16
RAPID_NS: Final = 5_000_000
QUIET_NS: Final = 50_000_000
"""The gap between INFO calls that turns stats caching off again.

Caching starts after more than EXACT_POLLS_MAX consecutive calls that are less than RAPID_NS apart.
"""
EXACT_HANDSHAKES_MAX: Final = 32
EXACT_HANDSHAKE_NS: Final = 500_000_000
"""Clients such as ioredis begin each connection with INFO. A token bucket of this size and refill
interval, divided among the workers, limits how many of those calls get fresh stats.
"""
EXACT_MEMORY_POLLS_MAX: Final = 256
EXACT_MEMORY_POLL_NS: Final = 50_000_000
"""The same for INFO memory, which caches such as Symfony's send with each write."""
TOPICS_MAX: Final = 64
CACHED_ARGUMENT_BYTES_MAX: Final = 1024


class Poll(NamedTuple):
    session: Session
    command: Command
    args: list[bytes]
    active_at: int  # the client's other commands were answered before this time
    lag_ns: int  # how old the stats may be


@dataclass(slots=True)
class Topic:
    """A group of identical INFO or ROLE calls that are waiting for fresh data.

    The data is fetched once, and answers all of the calls.
    """

    view: InfoView | None  # None for ROLE
    waiting: list[Poll] = field(default_factory=list)
    is_refreshing: bool = False


@dataclass(slots=True)
class TokenBucket:
    size: int
    refill_ns: int
    full_at: int = 0

    def take(self, tokens: int, now: int) -> bool:
        if self.full_at - now > self.size * self.refill_ns:
            return False
        self.full_at = max(self.full_at, now) + tokens * self.refill_ns
        return True


class Polls:
    """Answers INFO, ROLE and CONFIG GET in the worker.

    `counters` has the functions that read this worker's live stats, by name.
    """

    def __init__(
        self,
        host: Barriers,
        boot: Boot,
        table: CommandTable,
        counters: Mapping[str, Callable[[], int]],
        keyspace: KeyspaceView,
    ) -> None:
        self._host = host
        self._health = boot.health
        self._config = ConfigView(boot.status_board.config)
        self._role = RoleView(boot)
        info_calls = partial(calls_of, host.dispatcher.counts, table["INFO"].id)
        counters = {**counters, "info_calls": info_calls}
        self._sources = Sources(boot, self._role, keyspace, self._ask_router, counters)
        self._info_id, self._config_id = table["INFO"].id, table["CONFIG|GET"].id
        self._role_id = table["ROLE"].id
        self.ids = frozenset({self._info_id, self._config_id, self._role_id})
        self._role_topic = Topic(None)
        self._topics: dict[tuple[bytes, ...], Topic] = {}
        self.hosted: set[int] = set()
        """The `Session.slot` of each client that ran a slow-path command since its last INFO."""
        # Session slot -> (client ID, `requests_of` the session, `active_at`) at its last INFO.
        self._seen: dict[int, tuple[int, int, int]] = {}
        self._last_ns = self._count = 0  # time of the last INFO or reply; count of rapid polls
        self._may_lag = False
        self._page = boot.page
        self._handshakes = TokenBucket(EXACT_HANDSHAKES_MAX, EXACT_HANDSHAKE_NS)
        self._memory_polls = TokenBucket(EXACT_MEMORY_POLLS_MAX, EXACT_MEMORY_POLL_NS)

    def start(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Start answering an INFO, ROLE or CONFIG GET.

        Reply immediately if the cached data is fresh enough, otherwise after refreshing it. A call
        that this worker cannot answer is forwarded to the router.
        """
        now = time.monotonic_ns()
        if _must_hide_groups(session) and self._may_show_groups(command, args):
            self._delegate_info(session, command, args)
            return
        if command.id == self._config_id:
            reply = self._config.reply(args, session.resp)
        else:
            topic = self._topic(args) if command.id == self._info_id else self._role_topic
            if topic is None:
                self._delegate_info(session, command, args)
                return
            active_at, lag_ns = (0, 0) if topic.view is None else self._note(session, args, now)
            if topic.view is not None and topic.view.is_memory and not lag_ns:
                lag_ns = 0 if self._memory_polls.take(self._page.workers, now) else LAG_NS_MAX
            reply = self._reply_now(topic.view, session, now, active_at, lag_ns)
            if reply is None:
                topic.waiting.append(Poll(session, command, args, active_at, lag_ns))
                if not topic.is_refreshing:
                    topic.is_refreshing = True
                    self._host.spawn(self._serve(topic))
                return
        if reply is None:
            self._delegate(session, command, args)
            return
        elapsed = time.monotonic_ns() - now
        self._host.dispatcher.count_call(session, command.id, elapsed, args, reply)
        answer_now(session, reply)

    def _may_show_groups(self, command: Command, args: list[bytes]) -> bool:
        if command.id == self._info_id:
            return "server" in chosen_sections(args[1:])
        return command.id == self._config_id

    def _delegate(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Forward `command` to the router, instead of answering it from this worker's cache."""
        self._host.spawn(self._host.answer_barrier(session, command, args))

    def _delegate_info(self, session: Session, command: Command, args: list[bytes]) -> None:
        has_keyspace = command.id == self._info_id and "keyspace" in chosen_sections(args[1:])
        if has_keyspace and self._health.culprit != ROUTER:
            self._host.spawn(self._delegate_with_keyspace(session, command, args))
        else:
            self._delegate(session, command, args)

    async def _delegate_with_keyspace(
        self, session: Session, command: Command, args: list[bytes]
    ) -> None:
        """Have the router answer INFO, but replace its Keyspace section with this worker's.

        The router's key counts may include part of a cross-shard transaction.
        """
        try:
            reply = await self._host.ask_router(session, args, resp=2)
            if not is_error(reply):
                text, section = bulk(reply), await self._sources.keyspace.section()
                reply = verbatim(replace_section(text, section) if section else text, session.resp)
        except Exception as error:
            self._host.fail_barrier(session, command, args, error)
            return
        session.complete_barrier(reply)
        self._host.schedule_flush()

    def _topic(self, args: list[bytes]) -> Topic | None:
        if self._health.culprit == ROUTER:
            return None
        key = tuple(args)
        topic = self._topics.get(key)
        if topic is None:
            chosen = frozenset(chosen_sections(args[1:]))
            if not HIDDEN.isdisjoint(chosen):
                return None
            topic = Topic(InfoView(self._sources, chosen))
            if len(self._topics) >= TOPICS_MAX:
                self._topics.clear()
            if sum(map(len, args)) + len(args) <= CACHED_ARGUMENT_BYTES_MAX:
                self._topics[key] = topic
        return topic

    def _note(self, session: Session, args: list[bytes], now: int) -> tuple[int, int]:
        """Record an INFO call, and return its `Poll.active_at` and `Poll.lag_ns`.

        Times are in monotonic nanoseconds. A new connection counts as active, because its client
        may have just used another.
        """
        is_rapid = now - self._last_ns < (QUIET_NS if self._may_lag else RAPID_NS)
        self._last_ns, self._count = now, self._count + 1 if is_rapid else 0
        self._may_lag = self._count > EXACT_POLLS_MAX
        slot = session.slot
        client, requests, active_at = self._seen.get(slot, (0, 0, 0))
        is_first = client != session.id
        has_run = slot in self.hosted or requests_of(session) != (0 if is_first else requests)
        is_handshake = is_first and not has_run and len(args) == 1
        if is_handshake and not self._handshakes.take(self._page.workers, now):
            self._seen[slot] = session.id, 0, now
            return 0, HANDSHAKE_LAG_NS_MAX
        # Advance the time only if the client has run another command since its last INFO.
        if is_first or has_run:
            self.hosted.discard(slot)
            active_at = now
            self._seen[slot] = session.id, requests_of(session), now
        return active_at, LAG_NS_MAX if self._may_lag else 0

    def _reply_now(
        self, view: InfoView | None, session: Session, now: int, active_at: int, lag_ns: int
    ) -> bytes | None:
        if view is None or view.has_status:
            state = self._role.confirmed_state
            if state is None or state.replicator or not state.is_settled:
                return None
            if view is None:
                return self._role.reply(state, state.status)
            if not view.set_status(state.status):
                return None
        if not view.is_ready(now, active_at, lag_ns):
            return None
        return verbatim(view.text(), session.resp)

    async def _serve(self, topic: Topic) -> None:
        while topic.waiting:
            polls, topic.waiting = topic.waiting, []
            try:
                make_reply = await self._refresh(topic.view, polls)
            except OSError, ControlFailure:
                for poll in polls:
                    self._delegate(poll.session, poll.command, poll.args)
                continue
            except Exception as error:
                for poll in polls:
                    self._host.fail_barrier(poll.session, poll.command, poll.args, error)
                continue
            self._last_ns = time.monotonic_ns()
            for session, command, args, *_ in polls:
                begun = time.monotonic_ns()
                reply = make_reply(session.resp)
                elapsed = time.monotonic_ns() - begun
                self._host.dispatcher.count_call(session, command.id, elapsed, args, reply)
                session.complete_barrier(reply)
            self._host.schedule_flush()
        topic.is_refreshing = False

    async def _refresh(self, view: InfoView | None, polls: list[Poll]) -> Callable[[int], bytes]:
        """Fetch fresh data for INFO, or for ROLE if `view` is None.

        Return a function that builds the reply for a given RESP version. INFO's stats will be fresh
        enough for all `polls`.
        """
        status: Status | None = None
        if view is None or view.has_status:
            status = await self._role.status()
        if view is not None:
            active_at = max(one.active_at for one in polls)
            await view.refresh(active_at, min(one.lag_ns for one in polls))
            if status is None or view.set_status(status):
                return lambda resp: verbatim(view.text(), resp)
        elif status is not None and (state := self._role.confirmed_state) is not None:
            reply = self._role.reply(state, status)
            return lambda _: reply
        raise ControlFailure("the role is not published")

    async def _ask_router(self, message: ToRouter) -> Any:
        if self._host.control is None:
            raise ControlClosed("there is no router")
        return await self._host.control.start_request(message)


def _must_hide_groups(session: Session) -> bool:
    """Return whether the cached text may have learned key groups that this client must not see."""
    if not session.permissions.limited or active_groups() in (BUILT_IN, NO_GROUPS):
        return False
    return not may_see_key_names(session.permissions)


def verbatim(text: bytes, resp: int) -> bytes:
    if resp == 3:
        return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text)
    return b"$%d\r\n%b\r\n" % (len(text), text)
