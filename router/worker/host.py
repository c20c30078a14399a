"""Defines `Host`, the part of a worker that runs commands needing the router or several shards.

`Host` opens no sockets, so that tests can run it in a simulation (tests/sim), with in-memory links
and simulated time. The real worker (router/worker/worker.py) is a subclass that adds the sockets.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from actors.ipc.boot import REPLICATOR, Topology, coordinator
from actors.ipc.control import ControlClosed, ControlFailure
from lua.flags import ScriptFlags, flags_of_call
from lua.hosted import HostedScripts
from protocol.commands import Command, F, Place
from protocol.errors import OVERSIZE_REPLY, CommandError
from protocol.run_flags import REPLY_OFF
from protocol.settings.transit import transit_budget
from protocol.table import NativeTable
from router.common.paths import PathCounters, RequestPath
from router.worker.batching.batcher import Batcher
from router.worker.batching.sampling import Sampler
from router.worker.blocking.handover import Handover
from router.worker.blocking.waits import BlockedClients
from router.worker.commands.exec import execute
from router.worker.commands.flushes import is_synchronous_flush, until_freed
from router.worker.commands.linked_appends import LinkedAppends
from router.worker.commands.multi_shard import run_multi_shard
from router.worker.dispatch.confinement import Confinement
from router.worker.dispatch.dispatch import WorkerDispatcher
from router.worker.index_builds import IndexBuilds
from router.worker.scripts.debugging import debug, is_debugged
from router.worker.scripts.declarations import Declarations
from router.worker.scripts.homes import Homes
from router.worker.scripts.scripts import ScriptHost
from router.worker.transactions.context import TransactionContext
from router.worker.transactions.long_merges import LongMerges
from router.worker.transactions.scope import Services, Shards
from router.worker.transactions.shard_client import ShardClient
from router.worker.transactions.tracking import TrackingSync
from sessions.core.session import Session
from sessions.host.admin_blocks import isolated
from sessions.host.barriers import Barriers
from sessions.host.clients import ClientControl, Readmit
from sessions.net.reactor import Reactor
from sessions.push.monitors import Monitors
from sessions.stats.disconnections import close_for_output
from shards.modules.timeseries.query_commands import LONG_IF, is_small_with_latest
from shards.series_tables.links import needs_plan

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

INTERPRETER_BYTES_MAX = 1 << 30
"""The memory limit of one Lua interpreter."""
SLOW_CLIENTS_MAX = 1024
"""How many clients' addresses and names are kept for the shards' slow log entries."""
LATE_FLUSH_SECONDS = 0.001
"""The delay of `flush_later`, which is the event loop's timer resolution."""


def joined(slots: Sequence[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
    """Sort (first, last, shard) slot ranges, and merge adjacent ranges of the same shard."""
    found: list[tuple[int, int, int]] = []
    for first, last, shard in sorted(slots):
        if found and found[-1][1:] == (first - 1, shard):
            first = found.pop()[0]
        found.append((first, last, shard))
    return found


class Host(Barriers):
    """The base class of a worker. Runs the commands that need the router or several shards.

    Single-shard commands take a fast path instead (`self.dispatcher`). Subclasses provide the I/O:
    `accept` and `connection_closed` for clients, and `connect` and `disconnect` for shards.
    """

    dispatcher: WorkerDispatcher

    def __init__(
        self,
        table: NativeTable,
        shard_count: int,
        settings: ConfigValues,
        loop: asyncio.AbstractEventLoop,
        dispatcher: WorkerDispatcher | None = None,
    ) -> None:
        self.native_table = table
        self.table = table.table
        self.settings = settings.copy()
        self.databases = int(settings["databases"])
        super().__init__(loop)
        self.dispatcher = dispatcher or WorkerDispatcher(table, shard_count)
        self.paths = PathCounters()
        self.dispatcher.host = self
        self.dispatcher.debugs = True
        self.reactor = Reactor(self.dispatcher, self.accept)
        self.late_flush: asyncio.TimerHandle | None = None
        # The tasks, and the `Wait`s of blocking commands, that have requests in flight on shards.
        # Pauses and slot migrations wait for them.
        self.barriers: set[asyncio.Task[None]] = set()
        self.clients = ClientControl(
            self.dispatcher, loop, self.schedule_flush, lambda: self.barriers
        )
        self.monitors = Monitors(self.dispatcher.feed, self.dispatcher, self.schedule_flush)
        self.coordinator = self.dispatcher.coordinator
        self.coordinator.incarnation = coordinator(0, 1)  # a worker process sets its own
        self.index_builds = IndexBuilds(loop, self.table, self._resume_query)
        self.slow_clients: dict[int, tuple[str, bytes]] = {}  # id -> address, name; oldest first
        self.shard_client = ShardClient(self, self.dispatcher)
        self.transactions = TransactionContext(self, self.shard_client, table, self._copy_bytes_max)
        self.tracking = TrackingSync(self, self.shard_client)
        self.sampler = Sampler(table, self.report_sample, loop.time)
        homes = Homes(self.sampler.prefixes.note)
        self.scripts = ScriptHost(self.shard_client, self.new_interpreter, homes)
        self.script_homes = homes.templates
        self._linkable = frozenset(
            one.id for one in self.table.by_id if F.LINKED in one.flags or one.name in LONG_IF
        )
        self.pipeline_waits = 0  # commands that awaited earlier ones on another shard
        self.confinement = Confinement(table, self.scripts.find)
        self.declarations = Declarations(self, self.scripts)
        self.batcher = Batcher(self, self.sampler)
        self.blocked = BlockedClients(self, self._try_stepwise)
        self.clients.on_held = self.blocked.hold
        self.clients.on_pause = self.blocked.set_paused
        self.clients.on_regroup = self.blocked.update_slots
        self.handover = Handover(self.transactions, self.blocked)
        self.clients.on_handover = self.handover.answer
        self.transactions.asking.update((self.batcher, self.blocked))
        self.services = Services(
            host=self,
            native_table=table,
            settings=self.settings,
            context=self.transactions,
            tracking=self.tracking,
            barriers=self.barriers,
            long_merges=LongMerges(),
            paths=self.paths,
        )
        self.linked_appends = LinkedAppends(self.services)

    def _copy_bytes_max(self, grows: bool) -> int:
        """Return how many bytes this worker may be copying between shards at once; 0 for no limit.

        Each worker gets an equal share of transit-memory-budget. `grows` means that the copy will
        enlarge the dataset, so it must also fit below maxmemory.
        """
        budget = transit_budget(self.settings)
        if grows and (room := self.bytes_until_oom()) is not None:
            budget = min(budget, max(room, 1))
        return -(-budget // int(self.settings.get("io-workers") or 1))

    def bytes_until_oom(self) -> int | None:
        """Return the bytes left until maxmemory is reached and writes are refused.

        Return None if there is no maxmemory limit, or if keys can be evicted.
        """
        return None

    def new_interpreter(self) -> HostedScripts:
        """Create an interpreter for scripts that need more than one shard."""
        deprecated_api = bool(self.settings.get("lua-enable-deprecated-api", True))
        scripts = HostedScripts(self.native_table, INTERPRETER_BYTES_MAX, deprecated_api)
        scripts.share_state(self.dispatcher.rounds)
        return scripts

    def _resume_query(self, session: Session) -> None:
        self.coordinator.resume(session)
        self.schedule_flush()

    def accept(self, connection: Any, peer: Any) -> tuple[int, str, str] | None:
        """Admit a new connection, and return (client ID, peer address, local address).

        Return None if the connection is rejected.
        """
        raise NotImplementedError

    def connection_closed(self, session: Session) -> None:
        """Handle a client's disconnection."""

    def connect(self, shard: int, epoch: int) -> tuple[Any, Any]:
        """Open and return two links to a shard: the main link, and the bulk link for large data.

        `epoch` identifies the shard's current process.
        """
        raise NotImplementedError

    def disconnect(self, link: Any) -> None:
        """Close a link returned by `connect`."""
        raise NotImplementedError

    def note_slow_client(self, session: Session) -> None:
        """Remember the address and name of a client whose command is in a shard's slow log.

        Shards do not know these details, so the worker supplies them for SLOWLOG GET.
        """
        self.slow_clients.pop(session.id, None)
        self.slow_clients[session.id] = session.address, session.name
        if len(self.slow_clients) > SLOW_CLIENTS_MAX:
            del self.slow_clients[next(iter(self.slow_clients))]

    def report_sample(self, keys: list[bytes]) -> None:
        """Report keys that were used together, so that the router may move them to one shard.

        Does nothing here; `Worker` overrides it.
        """

    # Topology

    def install(self, topology: Topology) -> None:
        """Update the slot map and this worker's shard connections to match `topology`.

        This disconnects from shards that have died or been removed, and connects to new or
        restarted ones.
        """
        count = len(topology.shards)
        epochs = self.shard_client.epochs
        if count > len(epochs):
            epochs += [0] * (count - len(epochs))
            self.dispatcher.set_shard_count(count)
        self.dispatcher.set_slots(topology.slots)
        self.settings["has-replicator"] = REPLICATOR in dict(topology.workers)
        self.coordinator.orders_all = self.dispatcher.cluster is None
        self.coordinator.replicated = self.settings["has-replicator"]
        if self.dispatcher.cluster is not None and topology.nodes:
            now_ms = time.time_ns() // 1_000_000
            self.dispatcher.cluster.set_nodes(topology.nodes)
            self.dispatcher.cluster.update(topology.slots, topology.shards, now_ms)
        ranges, self.shard_client.ranges = self.shard_client.ranges, joined(topology.slots)
        if self.shard_client.ranges != ranges:
            self.batcher.hints.backoff.clear()  # requests may be batchable under the new slot map
        for shard, epoch, up in topology.shards:
            if epochs[shard] and (not up or epochs[shard] != epoch):
                epochs[shard] = 0
                if self.dispatcher.is_up(shard):
                    self.leave(shard)
            if up and not epochs[shard]:
                self.dispatcher.shard_up(shard, epoch, *self.connect(shard, epoch))
                epochs[shard] = epoch
                self.tracking.greet(shard)
        while len(epochs) > count:
            if epochs.pop() and self.dispatcher.is_up(len(epochs)):
                self.leave(len(epochs))
        self.dispatcher.set_shard_count(count)

    def set_open_slots(self, states: Sequence[Sequence[int]]) -> None:
        """Record which slots CLUSTER SETSLOT has marked as migrating between shards.

        Each item of `states` is (shard, slot, peer shard, true for MIGRATING or false for
        IMPORTING).
        """
        # A slot counts as migrating only once both of its shards have set their state.
        taken = {(node, slot): peer for node, slot, peer, gives in states if not gives}
        self.dispatcher.open_slots = {
            slot: peer
            for node, slot, peer, gives in states
            if gives and taken.get((peer, slot)) == node
        } or None
        if self.dispatcher.cluster is not None:
            self.dispatcher.cluster.set_open(states)

    def link_broken(self, shard: int) -> None:
        """Disconnect from a shard that sent a malformed message.

        The worker stays disconnected until the router tells it to reconnect.
        """
        self.leave(shard)

    def leave(self, shard: int) -> None:
        """Disconnect from a shard, and fail the requests that are in flight to it.

        Unanswered reads get LOADING, and a client with an unanswered write is disconnected.
        """
        self.blocked.lose(shard)
        # Send the delayed batches first. A commit needs its position in the global order before its
        # outcome is recorded for the dead shard's replacement.
        self.dispatcher.send_kept()
        self.transactions.pool.shard_down(shard)
        for link in self.dispatcher.shard_down(shard):
            self.disconnect(link)
        self.schedule_flush()

    def flush_later(self) -> None:
        """Schedule a flush after LATE_FLUSH_SECONDS, unless such a timer is already running.

        Commands for a shard may be held back so that more can join them. The flush sends them even
        if no more arrive.
        """
        if self.late_flush is None:
            self.late_flush = self.loop.call_later(LATE_FLUSH_SECONDS, self._flush_late)

    def _flush_late(self) -> None:
        self.late_flush = None
        self.schedule_flush()

    # Slow paths

    def closed(self, session: Session) -> None:
        self.input_ended(session)
        if session.pinned < 0:
            self.connection_closed(session)

    async def tell_wanted(self) -> None:
        await self.tracking.tell_wanted()

    async def hear_shards(self) -> None:
        await self.tracking.hear_shards()

    def tracking_ended(self, gone: int, wanted: bool) -> None:
        self.tracking.tracking_ended(gone, wanted)

    def unwatch(self, session: Session, shard: int) -> None:
        self.shard_client.unwatch(session, shard)

    def run_barrier(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Start a command that needs the router or several shards, in the background.

        Such a command is a *barrier*: the client's next command waits until it has finished.
        """
        if command.id in self._linkable and self._is_linked(command, args):
            if not self.linked_appends.take(session, command, args):
                self.run_alone(session, command, args)
            return
        if self.batcher.take(session, args):
            return
        if command.name == "WAIT":
            self.begin_wait(session, command, args)
            return
        tells_all = F.PUBSUB in command.flags or command.name == "CLIENT|TRACKING"
        busy = self.dispatcher.some_busy() if tells_all else None
        if busy is not None:
            self.loop.call_soon(self.fail_barrier, session, command, args, CommandError(busy))
        elif F.PUBSUB in command.flags:
            self.subscribe(session, command, args)
        else:
            self.run_alone(session, command, args)

    def _is_linked(self, command: Command, args: list[bytes]) -> bool:
        if self.dispatcher.gate is not None:
            return False
        if F.LINKED in command.flags:
            return needs_plan(self.native_table, command.id, args)
        return is_small_with_latest(command.name, args)

    def run_alone(self, session: Session, command: Command, args: list[bytes]) -> None:
        """Start a command that needs the router or several shards, and return without waiting.

        The command runs by itself, and not in a batch with other clients' commands.
        """
        answer = self.answer_barrier
        if F.BLOCKING in command.flags and command.place is Place.SHARD:
            if self.clients.released is not None:
                answer = self._block_after_move
            elif self.blocked.begin(session, command, args):
                return
        task = self.spawn(answer(session, command, args))
        if command.place is not Place.ADMIN and not is_debugged(session, command):
            self.barriers.add(task)
            task.add_done_callback(self.barriers.discard)

    def declared_flags(self, session: Session, calls: list[list[bytes]]) -> int | None:
        return self.declarations.of_block(session, calls)

    def only_reads(self, args: list[bytes]) -> bool:
        return ScriptFlags.NO_WRITES in flags_of_call(args, self._flags_during_pause)

    def _flags_during_pause(self, how: bytes, name: bytes) -> int | None:
        script, known = (how, name), self.clients.readers
        if script not in known:
            known[script] = False
            self.spawn(self._find_whether_it_reads(script, known))
        return ScriptFlags.NO_WRITES if known[script] else None

    async def _find_whether_it_reads(
        self, script: tuple[bytes, bytes], known: dict[tuple[bytes, bytes], bool]
    ) -> None:
        found = await self.scripts.flags_of(*script)
        if found is None:
            del known[script]  # the script may be loaded later
        elif found & ScriptFlags.NO_WRITES and known is self.clients.readers:
            known[script] = True
            self.dispatcher.retry_paused()
            self.schedule_flush()

    async def ask_shards(self, session: Session, command: Command, args: list[bytes]) -> bytes:
        try:
            self.index_builds.fail_if_overdue(session)
            await self.clients.admit()
            shards = Shards(self.services, session)
            frees = is_synchronous_flush(shards, command, args) and self.dispatcher.is_large(
                -1 if command.name == "FLUSHALL" else session.database
            )
            reply = await self._ask_shards(shards, command, args)
        finally:
            has_flushed = session.id in self.services.flushed
            self.services.flushed.discard(session.id)
        if has_flushed or frees:
            # The router waits for all commands in flight before it saves, so stop counting this
            # one.
            self.barriers.discard(cast("asyncio.Task[None]", asyncio.current_task()))
        if has_flushed and self.control is not None:
            with contextlib.suppress(ControlClosed, ControlFailure):
                await self.control.request({"op": "save-flushed"})
        if frees and reply.startswith(b"+"):
            await until_freed(shards)
        is_awaited = not (session.closed or session.run_flags & REPLY_OFF)
        if is_awaited and reply == OVERSIZE_REPLY and F.NO_MANDATORY_KEYS not in command.flags:
            # See protocol/oversize.pxd. Scripts are exempt, as they may return any error text.
            close_for_output(session)
        self.executed_ns[session] = shards.executed_ns
        return reply

    async def _ask_shards(self, shards: Shards, command: Command, args: list[bytes]) -> bytes:
        if command.name == "EXEC":
            self.paths.count(RequestPath.PIPELINED_EXEC)
            async with isolated(self.control, self.clients, shards.session):
                return await execute(shards, args, self.scripts.run_in_block)
        if is_debugged(shards.session, command):
            self.paths.count(RequestPath.PIPELINED_SCRIPT)
            return await debug(shards, command, args, self.new_interpreter)
        if F.NO_MANDATORY_KEYS in command.flags:
            self.paths.count(RequestPath.PIPELINED_SCRIPT)
            return await self.scripts.run(shards, command, args)
        return await run_multi_shard(shards, command, args)

    # Clients blocked on keys of several shards

    async def _block_after_move(
        self, session: Session, command: Command, args: list[bytes]
    ) -> None:
        try:
            await self.clients.admit()
        except Readmit:
            self.resubmit(session, args)
            return
        if not self.blocked.begin(session, command, args):
            await self.answer_barrier(session, command, args)
        self.schedule_flush()

    async def _try_stepwise(
        self, session: Session, command: Command, args: list[bytes]
    ) -> tuple[bytes, list[bytes]]:
        """Try a blocking command once without blocking, and return (raw reply, args for a retry).

        The retry args replace each `$` of an XREAD with the stream's last ID, so that no entry is
        missed.
        """
        shards = Shards(self.services, session)
        shards.retry_args = args
        return await run_multi_shard(shards, command, args), shards.retry_args

    def wait_again(
        self, session: Session, command: Command, args: list[bytes], queued_ns: int
    ) -> None:
        """Keep a client blocked after a shard has returned its command, such as BLPOP, unanswered.

        That happens when the key migrates to another shard, for example. `queued_ns` is when the
        client first blocked, which preserves its place among the waiting clients.
        """
        self.handover.redirect([self.blocked.take_over(session, command, args, queued_ns)])

    def end_waiting(self, session: Session, reply: bytes) -> None:
        if not self.acks.end(session, reply):
            self.blocked.stop(session, reply)

    def input_ended(self, session: Session) -> None:
        if session.reader is not None:
            session.reader.leave()
        if session.waits_for_keys and self.acks.end(session, b""):
            session.forget_input()
        self.blocked.input_ended(session)

    def unblock(self, session: Session, error: bool) -> bool | asyncio.Future[bool]:
        return self.acks.unblock(session, error) or self.blocked.unblock(session, error)

    def claimed(self, shard: int, id: int) -> None:
        self.blocked.claimed(shard, id)
