"""What a worker does beside parsing and routing, without a socket of its own; see `Host`.

A worker process (router/worker/worker.py) adds listeners, ZeroMQ links and the control link; the
simulation (tests/sim) adds links in memory and a loop whose time it decides. Both run this code.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, cast
from weakref import WeakValueDictionary

from actors.ipc.boot import Topology, coordinator
from actors.ipc.control import ControlClosed, ControlFailure
from lua.flags import only_reads
from lua.hosted import HostedScripts
from protocol.commands import Command, F, Place
from protocol.errors import CommandError
from protocol.replies import replies as cut_up
from protocol.requests import encode
from protocol.slots import key_slot
from protocol.table import NativeTable
from router.worker.commands.exec import execute
from router.worker.commands.multi_shard import Shards, run_multi_shard
from router.worker.commands.open_slots import names_keys, run_where_keys_are
from router.worker.dispatch.dispatch import WorkerDispatcher
from router.worker.scripts.debugging import debug, is_debugged
from router.worker.scripts.rehearsals import Rehearsals
from router.worker.scripts.scripts import ScriptHost
from router.worker.transactions.transactions import (
    NO_TOUCH,
    NOBODY,
    PLAIN,
    RELEASE,
    TRANSACTIONS_MAX,
    Client,
    Commands,
    Run,
    ShardAbsent,
    ShardLost,
    Transaction,
    replies_of,
)
from router.worker.transactions.waiting import Wait
from sessions.buffers.queue import CommandQueue
from sessions.core.session import Session
from sessions.host.barriers import REPLICAS_AT, Barriers
from sessions.host.clients import ClientControl
from sessions.net.reactor import Reactor
from sessions.push.monitors import Monitors

INTERPRETER_BYTES_MAX = 1 << 30
"""Memory that one Lua interpreter may have."""
SLOW_CLIENTS_MAX = 1024
"""Clients remembered for the shards' slow logs, which outlive them."""
LATE_FLUSH_SECONDS = 0.001
"""The shortest time that the event loop knows."""


class Line:
    """An internal session: commands of this worker itself for one shard, a hop at a time.

    It drives its session itself. What is under way when the shard dies gets LOADING errors for
    replies if it only reads, and else ShardLost.
    """

    def __init__(self, host: Host, shard: int, database: int, resp: int, user: int) -> None:
        self.host = host
        self.session = host.dispatcher.open_session(0)
        self.session.driver = self
        self.session.pinned = shard
        self.session.database = database
        self.session.resp = resp
        self.session.run_user = user
        self.parts: list[bytes] = []
        self.waiting: list[tuple[asyncio.Future[bytes], int]] = []  # and how many replies it gets
        self.ends = False

    def send(
        self, label: tuple[int, int, int] | None, runs: Sequence[Run]
    ) -> asyncio.Future[bytes]:
        """Send runs, given as flags and commands; the raw replies, when all are here.

        `label` is the transaction's id, number and time.
        """
        future: asyncio.Future[bytes] = self.host.loop.create_future()
        session = self.session
        if session.closed:
            lose(future, ShardLost())
            return future
        replies = sum(replies_of(run) for run in runs)
        self.waiting.append((future, replies))
        session.transaction = label
        for flags, commands in runs:
            session.run_flags = flags
            if isinstance(commands, CommandQueue):
                self.host.dispatcher.send_queue(session, commands)
            elif len(commands) == 1:
                session.push(encode(commands[0]))
            else:
                self.host.dispatcher.send_run(session, list(commands))
        self.host.schedule_flush()
        return future

    def close(self) -> None:
        """End it when all that is under way has been answered."""
        self.ends = True
        self._settle()

    def flush_session(self, session: Session) -> None:
        self.parts.append(session.take_output())
        self._settle()

    def _settle(self) -> None:
        session = self.session
        if session.unanswered or session.output_bytes or session.waits:
            return
        waiting, self.waiting = self.waiting, []
        answer, self.parts = b"".join(self.parts), []
        answers = cut_up(answer) if len(waiting) > 1 else []
        at = 0
        for future, count in waiting:
            if not future.done():
                future.set_result(b"".join(answers[at : at + count]) if answers else answer)
            at += count
        if self.ends and not session.closed:
            session.closed_by_driver()

    def close_session(self, session: Session) -> None:
        session.closed_by_driver()
        self.give_up(ShardLost())

    def give_up(self, why: Exception) -> None:
        """Wait no longer for what is under way, though the shard may answer yet."""
        for future, _ in self.waiting:
            if not future.done():
                lose(future, why)


def lose(future: asyncio.Future[bytes], why: Exception) -> None:
    """There will be no answer. Whoever has asked may have gone meanwhile."""
    future.set_exception(why)
    future.exception()


def joined(slots: Sequence[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
    """The same (first, last, shard) in ascending order, and as few as possible."""
    found: list[tuple[int, int, int]] = []
    for first, last, shard in sorted(slots):
        if found and found[-1][1:] == (first - 1, shard):
            first = found.pop()[0]
        found.append((first, last, shard))
    return found


class Host(Barriers):
    """The host of a dispatcher (see sessions.dispatcher.Dispatcher), and the topology it works in.

    Subclasses say how connections come (`accept`), what their end means (`connection_closed`), and
    how shards are reached (`connect`, `disconnect`).
    """

    dispatcher: WorkerDispatcher

    def __init__(
        self,
        table: NativeTable,
        shard_count: int,
        settings: dict[str, Any],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.native_table = table
        self.table = table.table
        self.settings = dict(settings)
        self.databases = int(settings["databases"])
        super().__init__(loop)
        self.dispatcher = WorkerDispatcher(table, shard_count)
        self.dispatcher.host = self
        self.dispatcher.debugs = True
        self.reactor = Reactor(self.dispatcher, self.accept)
        self.epochs: list[int] = [0] * shard_count  # 0: no links
        self.late_flush: asyncio.TimerHandle | None = None
        self.barriers: set[asyncio.Task[None]] = set()  # those of `tasks` that work on shards
        self.flushed: set[int] = set()  # clients whose command has run FLUSHALL
        self.blocked_tasks: dict[asyncio.Task[Any], Wait] = {}  # and those that wait there
        self.clients = ClientControl(
            self.dispatcher, loop, self.schedule_flush, lambda: self.barriers
        )
        self.monitors = Monitors(self.dispatcher.feed, self.dispatcher, self.schedule_flush)
        self.ranges: list[tuple[int, int, int]] = []  # of slots, ascending: first, last, shard
        self.coordinator = self.dispatcher.coordinator
        self.coordinator.incarnation = coordinator(0, 1)  # a worker process sets its own
        self.chance = Random()  # for RANDOMKEY
        self.transactions = asyncio.Semaphore(TRANSACTIONS_MAX)
        self.asking: set[Transaction] = set()  # those that ask shards for locks
        self.woken_readers: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()
        self.commits: set[asyncio.Future[None]] = set()  # each is done when it has ended
        self.slow_clients: dict[int, tuple[str, bytes]] = {}  # id -> address, name; oldest first
        self.scripts = ScriptHost(self)  # those that one shard can't run
        self.rehearsals = Rehearsals(self)  # but for these
        self.moving = 0  # of these, those that will change two shards
        self.workers = 1
        self.told_inside = 0  # how often an EXEC has told the shards of clients that track
        self.held: bytes | None = None  # slots that change their shard, a byte for each
        self.clients.on_held = self._hold_waits
        self.waits: dict[int, Wait] = {}  # by transaction: clients that wait for several shards
        self.waits_by_slot: dict[int, Wait] = {}  # the same by their session's slot
        self.queues: Counter[tuple[int | bytes, ...]] = Counter()  # how many wait for the same keys

    def new_interpreter(self) -> HostedScripts:
        """One more for scripts that no shard can run alone."""
        return HostedScripts(self.native_table, INTERPRETER_BYTES_MAX)

    def accept(self, connection: Any, peer: Any) -> tuple[int, str, str] | None:
        """A new connection: its client id and addresses, or None to refuse it."""
        raise NotImplementedError

    def connection_closed(self, session: Session) -> None:
        """A client's connection has gone."""

    def connect(self, shard: int, epoch: int) -> tuple[Any, Any]:
        """Links to this incarnation of a shard: the main one and the bulk one."""
        raise NotImplementedError

    def disconnect(self, link: Any) -> None:
        """Close a link that `connect` gave."""
        raise NotImplementedError

    def note_slow_client(self, session: Session) -> None:
        """A shard has put a command of this client into its slow log, without its name."""
        self.slow_clients.pop(session.id, None)
        self.slow_clients[session.id] = session.address, session.name
        if len(self.slow_clients) > SLOW_CLIENTS_MAX:
            del self.slow_clients[next(iter(self.slow_clients))]

    def unite(self, slots: list[int], shard: int) -> None:
        """Have the server know that these had better be in one shard: scripts use them together."""

    # Topology

    def install(self, topology: Topology) -> None:
        """Leave the shards that have died, link to those that are up, route by the new slots."""
        count = len(topology.shards)
        if count > len(self.epochs):
            self.epochs += [0] * (count - len(self.epochs))
            self.dispatcher.set_shard_count(count)
        self.dispatcher.set_slots(topology.slots)
        self.workers = len(topology.workers)
        self.set_order()
        if self.dispatcher.cluster is not None:
            now_ms = time.time_ns() // 1_000_000
            self.dispatcher.cluster.set_nodes(topology.nodes)
            self.dispatcher.cluster.update(topology.slots, topology.shards, now_ms)
        ranges, self.ranges = self.ranges, joined(topology.slots)
        if self.ranges != ranges:
            self.rehearsals.slots_moved()
        for shard, epoch, up in topology.shards:
            if self.epochs[shard] and (not up or self.epochs[shard] != epoch):
                self.epochs[shard] = 0
                if self.dispatcher.is_up(shard):
                    self.leave(shard)
            if up and not self.epochs[shard]:
                self.dispatcher.shard_up(shard, epoch, *self.connect(shard, epoch))
                self.epochs[shard] = epoch
                self.greet(shard)
        while len(self.epochs) > count:
            if self.epochs.pop() and self.dispatcher.is_up(len(self.epochs)):
                self.leave(len(self.epochs))
        self.dispatcher.set_shard_count(count)

    def set_open_slots(self, states: Sequence[Sequence[int]]) -> None:
        """CLUSTER SETSLOT: know the slots that are open, at the source and at the target."""
        taken = {(node, slot): peer for node, slot, peer, gives in states if not gives}
        self.dispatcher.open_slots = {
            slot: peer
            for node, slot, peer, gives in states
            if gives and taken.get((peer, slot)) == node
        } or None
        if self.dispatcher.cluster is not None:
            self.dispatcher.cluster.set_open(states)

    def link_broken(self, shard: int) -> None:
        """What a shard has sent can't be right: leave it, until there are new links to it."""
        self.leave(shard)

    def leave(self, shard: int) -> None:
        """Settle what this incarnation of a shard will not answer, and close the links to it."""
        for wait in list(self.waits.values()):
            wait.lose(shard)
        for link in self.dispatcher.shard_down(shard):
            self.disconnect(link)
        self.schedule_flush()

    def flush_later(self) -> None:
        """A batch waits for clients that may not come: look at it again soon."""
        if self.late_flush is None:
            self.late_flush = self.loop.call_later(LATE_FLUSH_SECONDS, self._flush_late)

    def _flush_late(self) -> None:
        self.late_flush = None
        self.schedule_flush()

    # Transactions

    @contextmanager
    def committing(self) -> Iterator[None]:
        """While a transaction is executed, until it is noted what a dead shard owes to it."""
        ended = self.loop.create_future()
        self.commits.add(ended)
        try:
            yield
        finally:
            self.commits.discard(ended)
            ended.set_result(None)

    def require(self, shards: Iterable[int]) -> None:
        """Refuse what needs these shards if one can take part in nothing. Raises ShardAbsent."""
        absence = self.dispatcher.absence_of(shards)
        if absence is not None:
            raise ShardAbsent(absence)

    def give_up(self) -> None:
        """Refuse what waits for shards that can't take part now: others wait for its locks."""
        if self.dispatcher.absence_of(range(len(self.epochs))) is None:
            return
        self.coordinator.give_up()
        for transaction in list(self.asking):
            transaction.give_up()
        self.schedule_flush()

    async def end_commits(self) -> None:
        """Return when those that are under way have ended."""
        if self.commits:
            await asyncio.wait(set(self.commits))

    # Slow paths

    def closed(self, session: Session) -> None:
        self.input_ended(session)
        if not isinstance(session.driver, Line):
            session.unwatch()
            self.connection_closed(session)

    # Client-side caching

    async def tell_wanted(self) -> None:
        await asyncio.gather(*(self._tell_wanted(shard) for shard in range(len(self.epochs))))

    async def _tell_wanted(self, shard: int) -> None:
        if self.dispatcher.is_up(shard):
            listen, told_inside = self.listen_command, self.told_inside
            with contextlib.suppress(ShardLost):
                await self.call(shard, [listen], 0, 2)
            if self.told_inside != told_inside and self.listen_command != listen:
                # An EXEC has told it more, and held up this, which has made the shard forget that.
                await self._tell_anew(shard)

    @property
    def listen_command(self) -> list[bytes]:
        return [b"SHARDIS.LISTEN", *self.dispatcher.trackers.wanted]

    def greet(self, shard: int) -> None:
        """A shard serves: let it know what it must to serve our clients."""
        if self.dispatcher.trackers.by_id:
            self.spawn(self._tell_anew(shard))

    async def _tell_anew(self, shard: int) -> None:
        """It may have changed keys before it knew who wants to hear of that."""
        await self._tell_wanted(shard)
        self.dispatcher.trackers.forget_all()
        self.schedule_flush()

    def tracking_ended(self, gone: int, wanted: bool) -> None:
        # Not now: a session may be in the middle of its input, and its scanner is that of all.
        self.loop.call_soon(self._tracking_ended, gone, wanted)

    def _tracking_ended(self, gone: int, wanted: bool) -> None:
        if wanted:
            self.spawn(self.tell_wanted())
        for shard in range(len(self.epochs)) if gone else ():
            if self.dispatcher.is_up(shard):
                self.call(shard, [[b"SHARDIS.UNTRACK", b"%d" % gone]], 0, 2).add_done_callback(
                    asyncio.Future.exception
                )

    def unwatch(self, session: Session, shard: int) -> None:
        """Let a shard forget what a client watches there, before the client watches anew.

        Not now: the session may be in the middle of its input, and its scanner is that of all.
        """
        if shard >= 0:  # else it is none: LOST_WATCH
            self.loop.call_soon(self._unwatch, session.id, shard)

    def _unwatch(self, client_id: int, shard: int) -> None:
        if self.dispatcher.is_up(shard):
            self.call(shard, [[b"SHARDIS.UNWATCH", b"%d" % client_id]], 0, 2).add_done_callback(
                asyncio.Future.exception
            )

    def run_barrier(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Start a command that needs more than this process and one shard."""
        tells_all = F.PUBSUB in command.flags or command.name == "CLIENT|TRACKING"
        busy = self.dispatcher.some_busy() if tells_all else None
        if busy is not None:
            self.loop.call_soon(self.fail_barrier, session, command, args, CommandError(busy))
        elif F.PUBSUB in command.flags:
            self.subscribe(session, command, args)
        elif not (
            F.NO_MANDATORY_KEYS in command.flags and self.rehearsals.take(session, command, args)
        ):
            self.run_alone(session, command, args)

    def run_alone(self, session: Session, command: Command, args: list[bytes]) -> None:
        """The same for one that is not run together with others."""
        task = self.spawn(self.answer_barrier(session, command, args))
        if command.place is not Place.ADMIN and not is_debugged(session, command):
            self.add_barrier(task)

    def add_barrier(self, task: asyncio.Task[None]) -> None:
        """This task works on shards."""
        self.barriers.add(task)
        task.add_done_callback(self.barriers.discard)

    def only_reads(self, args: list[bytes]) -> bool:
        name = args[0].upper()
        if name == b"EVAL":
            return only_reads(args[1])
        script, known = (name, args[1].lower()), self.clients.readers
        if script not in known:
            known[script] = False
            self.spawn(self._find_whether_it_reads(script, known))
        return known[script]

    async def _find_whether_it_reads(
        self, script: tuple[bytes, bytes], known: dict[tuple[bytes, bytes], bool]
    ) -> None:
        found = await self.scripts.only_reads(*script)
        if found is None:
            del known[script]  # it may be loaded yet
        elif found and known is self.clients.readers:
            known[script] = True
            self.dispatcher.retry_paused()
            self.schedule_flush()

    def _hold_waits(self, slots: bytes | None) -> None:
        """Let nobody have a turn for keys of slots that change their shard, until they have."""
        if slots is None:
            for wait in list(self.waits.values()):
                wait.settle()
        self.held = slots
        for wait in list(self.waits.values()) if slots is not None else ():
            wait.hold()

    async def ask_shards(self, session: Session, command: Command, args: list[bytes]) -> bytes:
        try:
            reply = await self._ask_shards(session, command, args)
        finally:
            has_flushed = session.id in self.flushed
            self.flushed.discard(session.id)
        if has_flushed and self.control is not None:
            # The router waits for all that works on shards, before it saves.
            self.barriers.discard(cast("asyncio.Task[None]", asyncio.current_task()))
            with contextlib.suppress(ControlClosed, ControlFailure):
                await self.control.request({"op": "save-flushed"})
        return reply

    async def _ask_shards(self, session: Session, command: Command, args: list[bytes]) -> bytes:
        await self.clients.admit()
        if command.name == "EXEC":
            return await execute(self, session, args)
        if is_debugged(session, command):
            return await debug(Shards(self, session), command, args)
        if self.dispatcher.open_slots is not None and names_keys(command):
            shards = Shards(self, session)
            if shards.keys(command, args):
                return await run_where_keys_are(shards, command, args)
        return await run_multi_shard(self, session, command, args)

    def shard_of(self, key: bytes) -> int:
        """The shard that a key belongs to."""
        return self.dispatcher.shard_of(key_slot(key))

    def taker_of(self, key: bytes) -> int | None:
        """The shard that a key may be in as well, as its slot is open; see
        router/worker/commands/open_slots.py."""
        open_slots = self.dispatcher.open_slots
        return None if open_slots is None else open_slots.get(key_slot(key))

    def open_line(
        self, shard: int, database: int, resp: int, user: int = 0, client: Client = NOBODY
    ) -> Line:
        """A new internal session for one shard; `user` is the number of whom it works for."""
        line = Line(self, shard, database, resp, user)
        line.session.behalf, line.session.tracks = client
        return line

    def call(
        self,
        shard: int,
        commands: Commands,
        database: int,
        resp: int,
        *,
        no_touch: bool = False,
        client: Client = NOBODY,
        user: int = 0,
    ) -> asyncio.Future[bytes]:
        """Run commands on one shard, in order and in one run; the raw replies, one after another.

        An unanswered read on a dying shard gives its LOADING error as the reply; a write raises
        ShardLost.
        """
        line = self.open_line(shard, database, resp, user, client)
        future = line.send(None, [(NO_TOUCH if no_touch else PLAIN, commands)])
        line.close()
        return future

    def set_order(self) -> None:
        """Whether all that is executed is ordered by this process alone.

        A shard locks keys by itself for a client that waits. Where such a client will change two
        shards, others must not read these without locks.
        """
        self.coordinator.alone = self.workers == 1
        self.dispatcher.hears_all = self.coordinator.alone and self.dispatcher.cluster is None
        self.reactor.stamps = not self.dispatcher.hears_all
        self.coordinator.orders_all = (
            self.coordinator.alone and self.dispatcher.cluster is None and not self.moving
        )

    # Clients that wait for keys of several shards

    def begin_moving(self) -> None:
        self.moving += 1
        self.set_order()

    def end_moving(self) -> None:
        self.moving -= 1
        self.set_order()

    async def wait_for_replicas(
        self, session: Session, command: Command, args: list[bytes], reply: bytes
    ) -> bytes:
        if int(args[REPLICAS_AT[command.name]]) <= 0:
            return reply
        wait = Wait(self, session, args, moves=False)
        try:
            wait.limit(int(args[-1]), reply)
            return await wait.turn() or b""
        finally:
            wait.end()

    def begin_waiting(self, wait: Wait) -> None:
        """Its client is blocked, and so is nothing that a pause or the end has to wait for."""
        wait.session.begin_waiting()
        self.schedule_flush()
        task = wait.task
        wait.is_barrier = task in self.barriers
        self.barriers.discard(task)
        self.tasks.discard(task)
        self.blocked_tasks[task] = wait
        wait.since_ns = time.perf_counter_ns()

    def end_waiting(self, wait: Wait) -> None:
        """It goes on, or has ended."""
        session = wait.session
        session.waits_for_keys = False
        blocked_ns = time.perf_counter_ns() - wait.since_ns
        self.blocked_ns[session] = self.blocked_ns.get(session, 0) + blocked_ns
        task = wait.task
        del self.blocked_tasks[task]
        if wait.is_barrier:
            self.barriers.add(task)
        self.tasks.add(task)

    def input_ended(self, session: Session) -> None:
        """A client sends no more: as in Redis it waits no longer, either."""
        if session.reader is not None:
            session.reader.leave()
        wait = self.waits_by_slot.get(session.slot)
        if wait is not None:
            if session.waits_for_keys:
                session.forget_input()
            wait.stop(b"")

    def unblock(self, session: Session, error: bool) -> asyncio.Future[bool]:
        """CLIENT UNBLOCK of one that waits: whether that is what ends it."""
        return self.waits_by_slot[session.slot].unblock(error)

    def claimed(self, shard: int, id: int) -> None:
        """A shard has locked keys for a command that waits; or that does so no more."""
        wait = self.waits.get(id)
        if wait is not None:
            wait.claimed()
            return
        line = self.open_line(shard, 0, 2)
        line.send((id, 0, 0), [(RELEASE | NO_TOUCH, [[b"SHARDIS.RELEASE"]])])
        line.close()
