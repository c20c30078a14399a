"""Forms batches: whatever arrives while one batch is in flight becomes the next.

A lone client gets a batch of one at once. Batches on a hot key run one at a time in the whole
server, so their size decides the throughput: the next one waits briefly for clients to come back.

Members are strangers to each other, and must not suffer for long from each other's keys or shards.
A batch that takes longer than STALL_SECONDS stops holding up the queue. If it is still waiting for
locks, or one of its shards is unavailable, it is split into independent groups.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, Protocol

from protocol.commands import Command, F
from protocol.errors import CommandError
from protocol.requests import encode
from protocol.run_flags import REPLY_OFF
from router.worker.batching.batch import Batch, Caller
from router.worker.batching.members import Member, give_replies, take_first
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.transactions import KEY_BYTES_MAX
from sessions.core.session import Session
from sessions.host.clients import ClientControl

COMMANDS_MAX: Final = 512
BYTES_MAX: Final = 48 << 10
"""The commands of a batch fit on the main link."""
IN_FLIGHT_MAX: Final = 2
"""Batches per queue, when more members wait than fit into one."""
STALL_SECONDS: Final = 0.05
LINGER_CLIENTS_MIN: Final = 8
LINGER_SHARE: Final = 0.85
"""Of the clients seen during the last batch, that end the wait."""
LINGER_SECONDS_MIN: Final = 0.001
LINGER_SECONDS_MAX: Final = 0.004
"""Between these two, the wait is at most as long as the last batch took."""


class Runner(Protocol):
    """Runs batches of one kind."""

    def admit(self, member: Member) -> bool:
        """Load the member's commands; False if it has to run on its own."""

    async def run(self, batch: Batch) -> bytes:
        """Return the replies of the first members; the rest have not run.

        Raises CommandError if nothing has run, ShardLost if the outcome is unknown.
        """


Kind = tuple[Runner, int, int, int, int]
"""A runner and the fields of Caller."""


class Batcher:
    """The batch queues of one worker."""

    def __init__(
        self,
        context: TransactionContext,
        clients: ClientControl,
        dependent: Runner,
        independent: Runner,
        run_unbatched: Callable[[Session, Command, list[bytes]], None],
    ) -> None:
        self.stats: Counter[str] = Counter()
        self._context = context
        self._host = context.host
        self._clients = clients
        self._dependent = dependent
        self._independent = independent
        self._run_unbatched = run_unbatched
        self._arrived: list[Member] = []
        self._queues: dict[Kind, deque[Member]] = {}
        self._lingering: dict[Kind, tuple[float, asyncio.Event]] = {}  # until so many wait
        self._in_flight: Counter[Kind] = Counter()

    def add(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Run the command that a session waits for, in a batch if possible."""
        has_shard = session.gathers_scripts and self._may_parse_again(session, command)
        session.gathers_scripts = False
        dispatcher = self._context.dispatcher
        member = Member(dispatcher, session, command, args, has_shard, BYTES_MAX, KEY_BYTES_MAX)
        if self._is_draining and not has_shard:
            self._run_unbatched(session, command, args)
            return
        if not self._arrived:
            self._spawn(self._enqueue())  # later: the session is still using the shared scanner
        self._arrived.append(member)

    def _may_parse_again(self, session: Session, command: Command) -> bool:
        """Whether it is a script that can return to the session's input without a trace."""
        return F.NO_MANDATORY_KEYS in command.flags and not (
            session.renames
            or session.debugs
            or session.tracker is not None
            or session.run_flags & REPLY_OFF
            or self._context.dispatcher.feed.on
        )

    @property
    def _is_draining(self) -> bool:
        """Whether a pause or a slot migration needs the batches in flight to end."""
        return self._clients.released is not None or self._clients.settling > 0

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._host.spawn(work)
        self._clients.batch_tasks.add(task)
        task.add_done_callback(self._clients.batch_tasks.discard)

    async def _enqueue(self) -> None:
        arrived, self._arrived = self._arrived, []
        dispatcher = self._context.dispatcher
        is_off = dispatcher.feed.on or dispatcher.open_slots is not None or self._is_draining
        orders_events = self._context.coordinator.orders_events
        for member in arrived:
            session = member.session
            splits = member.is_independent and not orders_events
            runner = self._independent if splits else self._dependent
            if (
                is_off
                or session.debugs
                or session.tracker is not None
                or session.no_touch
                or not runner.admit(member)
            ):
                self._unbatch(member)
                continue
            user = session.permissions
            # A script's calls are checked in the shard, which has to know whom it denies.
            is_named = (user.limited and member.scripts) or (member.is_exec and session.watched)
            client = session.id if is_named else 0
            kind = (runner, session.database, session.resp, user.number, client)
            if kind not in self._queues:
                self._queues[kind] = deque()
                self._start(kind)
            self._queues[kind].append(member)
        for kind, (expected, filled) in self._lingering.items():
            if len(self._queues[kind]) >= expected:
                filled.set()

    def _unbatch(self, member: Member) -> None:
        member.session.gathers_scripts = False
        if not member.has_shard:
            member.put_back(1)
            self._run_unbatched(member.session, member.command, member.args)
            return
        if member:
            member.put_back(0)
        else:
            member.session.put_back(encode(member.args))
        member.session.complete_barrier(b"")  # the session parses it again, for its shard
        self._host.schedule_flush()

    def _start(self, kind: Kind) -> None:
        self._in_flight[kind] += 1
        self._spawn(self._drain(kind))

    async def _drain(self, kind: Kind) -> None:
        """Run batches until the queue is empty, or one stalls and another task takes over."""
        queue, loop = self._queues[kind], self._host.loop
        stalled = False

        def on_stall(batch: Batch) -> None:
            nonlocal stalled
            stalled = True
            self._spawn(self._drain(kind))
            if len(independent_groups(batch.members)) > 1:
                batch.stop_waiting()

        while queue:
            batch = self._batch(kind, take_first(queue, COMMANDS_MAX, BYTES_MAX, KEY_BYTES_MAX))
            if queue and self._in_flight[kind] < IN_FLIGHT_MAX:
                self._start(kind)
            size, started = len(batch.members), loop.time()
            lingers = not queue and has_hot_key(batch.members)
            timer = loop.call_later(STALL_SECONDS, on_stall, batch)
            has_run = await self._run(kind, batch)
            timer.cancel()
            if has_run and not stalled:
                queue.extendleft(reversed(batch.members))
                if lingers and not batch.members and self._in_flight[kind] == 1:
                    await self._linger(kind, size + len(queue), loop.time() - started)
                continue
            for group in independent_groups(batch.members):
                self._spawn(self._finish(kind, self._batch(kind, group)))
            if stalled:
                return
        self._in_flight[kind] -= 1
        if not self._in_flight[kind]:
            del self._in_flight[kind], self._queues[kind]

    async def _linger(self, kind: Kind, clients: int, seconds: float) -> None:
        """Wait until most of so many clients are in the queue, or the time is up."""
        expected = clients * LINGER_SHARE
        if clients < LINGER_CLIENTS_MIN or len(self._queues[kind]) >= expected:
            return
        _, filled = self._lingering[kind] = expected, asyncio.Event()
        seconds = min(max(seconds, LINGER_SECONDS_MIN), LINGER_SECONDS_MAX)
        timer = self._host.loop.call_later(seconds, filled.set)
        await filled.wait()
        timer.cancel()
        del self._lingering[kind]

    async def _finish(self, kind: Kind, batch: Batch) -> None:
        """Run a batch outside the queue, however long it takes."""
        while batch.members:
            if not await self._run(kind, batch):
                batch.expel(batch.members)  # each gets its own error

    def _batch(self, kind: Kind, members: list[Member]) -> Batch:
        return Batch(self._context, Caller(*kind[1:]), members, self._unbatch)

    async def _run(self, kind: Kind, batch: Batch) -> bool:
        """Run a batch and remove the members that were answered; False if it was refused."""
        count = sum(map(len, batch.members))
        started_ns = time.perf_counter_ns()
        try:
            async with self._context.semaphore:
                try:
                    replies = await kind[0].run(batch)
                finally:
                    batch.release()
        except CommandError:
            return False
        except Exception as error:
            for member in batch.members:
                member.put_back(1)
                if member.session.in_multi:
                    member.session.discard()
                self._host.fail_barrier(member.session, member.command, member.args, error)
            batch.members.clear()
            return True
        elapsed_ns = time.perf_counter_ns() - started_ns
        answered = give_replies(batch.members, replies, elapsed_ns // count)
        del batch.members[:answered]
        self.stats["batches"] += 1
        self.stats["batched"] += answered
        self.stats["batch_us"] += elapsed_ns // 1000
        self._host.schedule_flush()
        return True


def has_hot_key(members: list[Member]) -> bool:
    """Judged by the first and the last member."""
    return len(members) > 1 and not members[0].keys.keys().isdisjoint(members[-1].keys)


def independent_groups(members: Iterable[Member]) -> list[list[Member]]:
    """Group members that need the same shards and share keys, directly or through others."""
    parents: dict[Member, Member] = {}
    first_users: dict[tuple[frozenset[int], bytes], Member] = {}

    def root(member: Member) -> Member:
        while parents[member] is not member:
            member = parents[member]
        return member

    for member in members:
        parents[member] = member
        shards = frozenset(member.keys.values())
        for key in member.keys:
            parents[root(member)] = root(first_users.setdefault((shards, key), member))
    groups: dict[Member, list[Member]] = {}
    for member in parents:
        groups.setdefault(root(member), []).append(member)
    return list(groups.values())
