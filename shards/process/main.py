"""Runs the shard process: assembles its components on one uvloop and routes control messages."""

from __future__ import annotations

import asyncio
import os
import select
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import uvloop

from actors.ipc import messages
from actors.ipc.boot import Boot, Topology
from actors.ipc.control import ControlLink
from actors.ipc.messages import is_a
from actors.ipc.vitals import FIRST_SHARD
from actors.system.failure import run_process
from actors.system.scheduling import apply_scheduling
from lua.memory_watch import MemoryWatch
from lua.runaways import Runaways
from persistence.files import layout
from persistence.files.disk_watch import watch_disk
from persistence.rdb.loading import restore_libraries
from protocol.errors import CommandError
from protocol.table import NativeTable
from replication.stream.recording import Recording
from sessions.acl.accounts import Accounts
from sessions.acl.renames import use_renames
from sessions.cluster.messages import BOOT_VIEW
from sessions.core.session import Session
from sessions.host.draining import drain
from sessions.host.guard import NO_REFUSALS, Guard
from sessions.net.fused_loop import FusedLoop, Unsupported
from sessions.net.spinning import Spinning, working_seconds
from sessions.push.monitors import Monitors
from sessions.stats.feed import Feed
from sessions.stats.slowlog import Monitor
from shards.durability.appendonly import AppendOnly
from shards.durability.saving import Saving
from shards.execution.batch.executor import Executor
from shards.execution.call.runner import Runner
from shards.execution.scripts import scripts
from shards.inspect import contract
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.lane.handler import NativeLane
from shards.lane.pace import DEMAND
from shards.memory.heap import trim_memory, tune_allocator
from shards.migration.compaction import Compactor
from shards.migration.moving import ALL_SLOTS, Moving
from shards.modules import native
from shards.modules.definitions import current_definitions, restore_definitions
from shards.process import aof_control, node
from shards.process.compression import Compression
from shards.process.cron import Cron
from shards.process.flush_gate import FlushGate
from shards.process.indexing import Indexing
from shards.process.key_sampling import KeySampling
from shards.process.links import ShardLinks
from shards.process.live_config import LiveConfig
from shards.process.loader import Loader
from shards.process.memory_stats import MemoryStats
from shards.process.ordered_census import OrderedCensus
from shards.process.regrouping import Regrouping
from shards.process.router_client import RouterClient
from shards.process.sampling import Sampling
from shards.process.scheduler import Scheduler
from shards.process.server_load import follow_server_load
from shards.process.stats import StatsReporter
from shards.replica.replica import ShardReplica

if TYPE_CHECKING:
    from shards.port.port import ShardPort

HARMLESS = (
    frozenset({"heartbeat", "histogram", "histograms", "stats"})
    | {"load", "malloc", "purge", "slots-count", "survey"}
    | messages.operations(messages.Slowlog)
)
"""The control operations that are safe to handle in the middle of a script."""

SCRIPT_BYTES_MAX = 1 << 30
"""Lua's memory limit. A script that needs more gets an error."""


class ShardProcess:
    """Owns and connects the components of one shard process."""

    spinning: Spinning | None = None

    def __init__(self, boot: Boot, table: NativeTable) -> None:
        config = boot.config
        self.boot = boot
        self.settings = Settings(config)
        self.keyspace = Keyspace(
            int(config["databases"]), boot.hash_seed, int.from_bytes(os.urandom(8), "little")
        )
        self.keyspace.start_reaper()
        self.keyspace.keep_indexes()
        context = Context(self.keyspace, self.settings, table.table, int(config["databases"]))
        lane = NativeLane()
        native.register(lane)
        scripts.register(lane)
        self.runner = Runner(table, self.keyspace, context, lane)
        self.scripts = scripts.ShardScripts(self.runner, SCRIPT_BYTES_MAX)
        self.runner.memory_limit.join(boot.page, boot.eviction_board, boot.index)
        self.replica = ShardReplica(self.runner)
        self.surveying = KeySampling(self.runner)
        self.executor = Executor(self.runner, boot.epoch)
        self.executor.join(boot.rounds, boot.index)
        self.scripts.join(self.executor, boot.page, boot.notes, boot.index)
        self.router = RouterClient(boot)
        self.scripts.ask_router = partial(self.router.ask_for_script, self._answer_inside)
        self.memory = MemoryStats(self.keyspace, context.databases)
        self.monitor = Monitor(boot.page.next_slow_id)
        self.loop = uvloop.new_event_loop()
        self.scheduler = Scheduler(self.loop, self.executor)
        self.scripts.runaways = Runaways(self.loop.call_soon)
        self.sampling = Sampling(self.loop, self.runner)
        self.values = config.copy()  # the values of all directives
        self.scripts.memory = MemoryWatch(
            boot.page, self.values, lambda: [os.getpid()], partial(self.loop.call_soon, trim_memory)
        )
        self.appendonly = AppendOnly(
            self.runner,
            self.values,
            Path(str(self.values.pop("log-place"))),
            on_released=self.scheduler.wake,
            index=boot.index,
            shards=boot.shards_at_start,
            ask=self.router.ask if len(boot.topology.shards) > 1 else None,
            record=boot.aof_record,
            board=boot.status_board.aof_board,
        )
        self.executor.report_debts_to(self.appendonly.writer.history.log_debts)
        # The mode and end time of the CLIENT PAUSE in force at the fork.
        self.paused = self.values.pop("client-pause", ("", 0.0))
        refusals: Any = self.values.pop("refusals", NO_REFUSALS)
        self.monitored = bool(self.values.pop("monitored", False))
        self.held = self.values.pop("held-slots", None)  # slots paused for a migration
        users = self.values.pop("users")
        renames = use_renames(table, self.values.pop("renames"))
        self.saving = Saving(
            self.keyspace,
            self.executor,
            self.values,
            own_slots=lambda: self._slots_of(boot.index),
            kept_slots=lambda: self.moving.kept,
            on_released=self.scheduler.serve_more,
        )
        self.indexing = Indexing(self.loop, self.executor, boot.page, boot.index)
        self.indexing.on_idle_indexes = partial(self.router.notify, {"op": "idle-indexes"})
        self.indexing.ask_router = self.router.ask
        self.saving.libraries = partial(current_definitions, context, with_hints=True)
        self.flush_gate = FlushGate(
            boot,
            self.loop,
            self.executor,
            self.values,
            self.appendonly,
            self.scheduler,
            self.router,
        )
        self.saving.on_late = self.flush_gate.release
        restore = self.saving.restore_libraries = partial(restore_definitions, context)
        self.saving.on_libraries = partial(restore_libraries, restore, b"REPLACE")
        self.appendonly.on_libraries = self.saving.on_libraries
        self.saving.flush_aof = self.appendonly.log.flush
        self.appendonly.cut = self.saving.cut
        self.appendonly.writer.on_durable = partial(setattr, self.executor.answers, "durable")
        self.census = OrderedCensus(self.executor, boot.status_board.counts, boot.index)
        self.appendonly.census = self.census
        self.appendonly.slots_of = self._slots_of
        self.appendonly.writer.is_saving = lambda: self.saving.snapshot is not None
        self.compactor = Compactor(self.keyspace, self.runner.memory_limit)
        self.moving = Moving(
            self.runner,
            self.executor,
            self._slots_of(boot.index),
            moved=self._moved,
            call_later=self.loop.call_later,
            on_released=self.scheduler.serve_more,
            passage=boot.passage,
            shard=boot.index,
            compactor=self.compactor,
        )
        self.regrouping = Regrouping(self.executor, self.appendonly.record_groups)
        has_bus = config["cluster-enabled"] and config["cluster-member"] == "server"
        self.recording = Recording(
            boot.directory,
            self.loop,
            self.keyspace,
            published=not has_bus,
            board=boot.health.confirmations,
        )
        self.port: ShardPort | None = None
        if boot.topology.nodes:
            from shards.port.port import ShardPort

            self.port = ShardPort(
                table,
                self.executor,
                self.values,
                index=boot.index,
                nodes=boot.topology.nodes,
                page=boot.page,
                loop=self.loop,
                tls=boot.tls,
            )
            self.port.dropped = self.values.pop("dropped-slots", {}).get(boot.index)
            self.port.install(boot.topology)
            self.port.dispatcher.renames = renames
        reactor = None if self.port is None else self.port.reactor
        self.guard = Guard(boot.health, self.values, self.scripts, reactor)
        self.guard.order(refusals)
        self._set_open_slots(self.values.pop("open-slots", ()), self.values.pop("closing-slot", -1))
        self.accounts = Accounts(table) if self.port is None else self.port.dispatcher.accounts
        self.executor.serving.accounts = self.scripts.accounts = self.accounts
        self._change_users(users)
        self.appendonly.log.on_slow = self.monitor.latency.add
        self.monitors = Monitors(Feed(table)) if self.port is None else self.port.monitors
        context.feed = self.monitors.feed
        self.links = ShardLinks(
            boot, self.loop, self.executor, self.values, self.appendonly, self.scheduler, self.port
        )
        self.node: node.ShardNode | None = None
        if (view := self.values.pop(BOOT_VIEW, None)) is not None:
            self.node = node.ShardNode(
                self.scheduler, self.scripts, self.appendonly, self.router, self.values, view
            )
        self.loader = Loader(
            boot,
            self.runner,
            self.scripts,
            self.values,
            self.appendonly,
            self.saving,
            self.moving,
            self.router,
            self._slots_of,
        )
        self.loader.start_recording = self.recording.loaded
        self.compression = Compression(boot, self.runner, self.values)
        self.cron = Cron(
            boot,
            self.loop,
            self.executor,
            self.settings,
            self.appendonly,
            self.scheduler,
            self.surveying,
            self.monitor,
            self.port,
            self.compactor,
            self.compression,
        )
        self.cron.on_tick = self.recording.report_memory
        self.config = LiveConfig(
            boot,
            self.executor,
            self.scripts,
            self.settings,
            self.values,
            self.appendonly,
            self.surveying,
            self.monitor,
            self.port,
            self.compression,
        )
        self.stats = StatsReporter(
            self.executor,
            self.scripts,
            self.memory,
            self.appendonly,
            self.saving,
            self.loader,
            self.scheduler,
            self.cron,
            self.port,
        )

    def run(self) -> None:
        try:
            fused = self.stats.fused_loop = FusedLoop(self.loop, self.scheduler)
        except Unsupported:  # the workers log the warning
            self.loop.add_reader(self.scheduler.fileno(), self.scheduler.tick)
        else:
            setting, was_active = int(self.values["spin-microseconds"]), self.scheduler.was_active
            self.spinning = Spinning(self.loop, fused, setting, was_active, is_shard=True)
            self.spinning.follow(self.boot.topology)
        inputs = select.poll()
        inputs.register(self.scheduler.fileno(), select.POLLIN)
        DEMAND.has_input = lambda: inputs.poll(0) or self.executor.has_more
        DEMAND.cpu_seconds = partial(working_seconds, self.stats.fused_loop)
        follow_server_load(self.loop, self.boot, DEMAND)
        run_process(self.loop, self._start())

    async def _start(self) -> None:
        self.config.apply(self.boot.config)
        self.boot.health.keep_beating(
            FIRST_SHARD + self.boot.index, self.loop, self.guard.refresh, self._needs_disk
        )
        # Apply the inherited state first: the control link can deliver newer state at once.
        mode, until = self.paused
        self.cron.set_client_pause(mode, until)
        self.monitors.set_on(self.monitored)
        if self.port is not None:
            self.links.link_port(self.port.hearing)
            self.port.clients.set_pause(mode, until)
            self.port.clients.hold(self.held)
            self.port.connections.listen(self.boot.listeners)
        control = self.router.control = await ControlLink.connect(
            self.boot.control, self._on_control, lambda: os._exit(1)
        )
        control.before_send = self.census.publish
        disk = self.appendonly.files.disk
        self.loop.add_reader(disk.fileno(), disk.collect)
        self.links.link_all(self.boot.topology)
        self.appendonly.writer.on_error = self.router.report_disk_error
        self.appendonly.writer.on_lost = self.router.report_aof_gap
        self.router.resend_aof_gap()
        self.runner.context.on_flushall = self.flush_gate.flushed
        self.monitors.tell_router(control)
        if self.port is not None:
            self.port.reactor.before_output = self._before_port_output
            self.port.dispatcher.on_granted = self.scheduler.serve_more
            self.executor.serving.on_answered = self.port.schedule_resume
            self.port.control = control
            self.scheduler.watch(self.port.reactor.fileno(), select.EPOLLIN, self.port.reactor.tick)
        self.memory.record_baseline()
        if not self.boot.joins:
            watching = asyncio.create_task(self.compression.watch_load())
            await self.loader.load(self.indexing)
            watching.cancel()
        self.recording.loaded()
        if not self.paused[0]:
            self.loader.expire_loaded()
        # From here on, debug builds check that every write is reported. Loading reports none.
        self.contract = contract.watch(self.runner.context)
        self.runner.memory_limit.loaded()
        self.compression.explain_overflow()  # the load may have ended between two checks
        self.scripts.functions.limited = True
        self.appendonly.writer.report_error()
        self.cron.start()
        self.indexing.is_frozen = self.cron.is_frozen
        self.indexing.start()
        self.links.await_members()
        self.router.notify({"op": "ready"})

    def _needs_disk(self) -> bool:
        """Whether clients are waiting for an AOF fsync, or are paused for a snapshot."""
        return self.appendonly.log.is_awaited or self.saving.ticket is not None

    def _before_port_output(self) -> None:
        self.appendonly.log.settle_output()
        self.census.before_reply()

    def _answer_inside(self, message: messages.ToChild) -> Any:
        """Handle a control message that arrives during a script, and return the reply.

        Return NotImplemented to defer a message that is unsafe to handle before the script ends.
        """
        return self._on_control(message) if message["op"] in HARMLESS else NotImplemented

    def _on_control(self, message: messages.ToChild) -> Any:
        match message["op"]:
            case "topology":
                self._install(Topology.of(message))
            case "complete":
                self.executor.complete(message["transactions"], message["times"])
                self.appendonly.log.settle_output()  # log the writes before they become visible
            case "end-transactions":
                self.executor.end_transactions(message["transactions"])
                self.scheduler.serve_more()
            case "config":
                self.config.apply(message["changes"])
                self.guard.refresh()
                if message["changes"].keys() & {"maxmemory", "maxmemory-policy", "cache-databases"}:
                    self.cron.evict_now()
                if self.port is not None:
                    self.port.connections.apply_tls(message["changes"])
            case "stream-switch" if message["on"]:
                self.recording.follow()
            case "stream-switch":
                self.recording.stop()
            case "join":
                return self.loader.join()
            case "has-definitions":
                return self.loader.has_definitions()
            case "open-slots":
                return self._open_slots(message["slots"], message["closing"])
            case "cluster-view" | "cluster-deliver" if self.node is not None:
                return self.node.answer(message)
            case "dropped-slots":
                if self.port is not None:
                    self.port.drop_slots(message["slots"])
            case "heartbeat":
                return None
            case "survey":
                return self.surveying.answer(slots=message["slots"])
            case "load":
                seconds = working_seconds(self.stats.fused_loop) - self.saving.pace.cpu_seconds
                return *self.runner.load_figures(), seconds
            case "sample-bytes":
                return self.sampling.weigh(message["keys"])
            case "sample":
                return self.sampling.answer(message)
            case "libraries":
                return current_definitions(self.runner.context, with_hints=True)
            case "stateful-libraries":
                return self.scripts.functions.stateful()
            case "cached-scripts":
                return self.runner.context.scripts.scripts.export(message["bytes"])
            case "cache-scripts":
                for text, is_evictable in message["scripts"]:
                    self.runner.context.scripts.scripts.add(text, is_evictable)
                return True
            case "load-scripts":  # SCRIPT LOAD or FLUSH, shared across a sentinel group
                return self._load_scripts(message["texts"], flush=message["flush"])
            case "resume-indexes":
                self.indexing.resume()
            case "abandon-index":
                return self.indexing.abandon(message)
            case "purge":
                trim_memory()
            case "users":
                self._change_users(message)
            case "denials":
                return self.accounts.denials.take()
            case "pause":
                self.cron.set_client_pause(message["mode"], message["until"])
                if self.port is not None:
                    return self.port.clients.answer(message)
            case "listeners" if self.port is not None:
                self.port.connections.take_over(self.boot.descriptors, message["kinds"])
            case "drain" if self.port is not None:
                return drain(self.port.connections, message["grace"], alone=message["alone"])
            case "hand-back":
                self.executor.serving.leave_slots(ALL_SLOTS, self._moved)
                self.scheduler.serve_more()
            case "refuse":
                self.guard.order(message)
            case "resync":
                return self._resync(message)
            case "pause-cron":
                self.cron.paused = bool(message["paused"])
            case "shutdown":
                if self.port is not None:
                    self.port.finish()
                self.executor.service()
                while self.executor.has_more:
                    self.executor.service()
                self.loop.call_soon(self._exit)
            case _:
                return self._delegate(message)
        return None

    def _delegate(self, message: messages.ToChild) -> Any:
        if is_a(message, messages.Links):
            return self.links.answer(message)
        if is_a(message, messages.Aof):
            return aof_control.answer(self.appendonly, self.saving, self.recording, message)
        if is_a(message, messages.Stats):
            return self.stats.answer(message)
        if is_a(message, messages.Slowlog):
            return self.monitor.answer(message)
        if is_a(message, messages.Monitor):
            return self.monitors.answer(message)
        if self.port is not None and is_a(message, messages.Clients):
            return self.port.clients.answer(message)
        if is_a(message, messages.Migration):
            return self.moving.answer(message)
        if is_a(message, messages.Regrouping):
            return self.regrouping.answer(message)
        if is_a(message, messages.Snapshots):
            return self.saving.answer(message)
        raise ValueError(f"unknown control operation {message['op']!r}")

    def _resync(self, message: messages.SyncStep) -> int:
        if message["step"] == "stop-log":
            self.appendonly.writer.stop()  # the router starts a new AOF
        keys = self.replica.answer(message)
        if message["step"] == "commit":
            self.saving.loaded, self.saving.expired = self.replica.loaded, 0
        self.executor.serve_waiters()
        self.scheduler.serve_more()
        return keys

    def _install(self, topology: Topology) -> None:
        """Apply a new topology: update the links to peers, and the slots that we serve."""
        self.recording.follow()  # the stream may have started before this shard joined
        self.links.link_all(topology)
        if self.spinning is not None:
            self.spinning.follow(topology)
        if self.port is not None:
            self.port.install(topology)
            self.port.hearing.install(topology)
        before, self.boot.topology = self.boot.topology, topology
        if len(topology.shards) != len(before.shards):
            self.appendonly.ask = self.router.ask if len(topology.shards) > 1 else None
            writer = self.appendonly.writer
            if writer.on and max(writer.history.shards, 1) < len(topology.shards):
                # This shard restarted during the resize and missed the new AOF generation.
                self.router.report_aof_gap()
            self.config.share_tracking()
        if topology.slots != before.slots:
            self.moving.own(self._slots_of(self.boot.index))
            self.scheduler.serve_more()

    def _moved(self, slot: int, session: Session) -> bytes:
        """Build the MOVED error that redirects a client to the new owner of `slot`.

        This is for clients that are connected directly to this shard's own port.
        """
        assert self.port is not None
        owner = next(
            shard for first, last, shard in self.boot.topology.slots if first <= slot <= last
        )
        return self.port.cluster.moved(slot, owner, session)

    def _load_scripts(self, texts: list[bytes], *, flush: bool) -> list[tuple[bytes, bytes]]:
        """Add the Lua scripts `texts` to the script cache, after emptying it if `flush` is set.

        Return a pair for each script: (SHA1, b"") on success, or (b"", error message) on failure.
        """
        host, results = self.runner.context.scripts, []
        if flush:
            host.scripts.flush()
            host.reset_json(of_functions=False)
        for text in texts:
            try:
                results.append((host.scripts.load(text), b""))
            except CommandError as error:
                results.append((b"", error.message))
        return results

    def _change_users(self, message: messages.ChangeUsers) -> None:
        if self.port is None:
            self.accounts.apply(message)
        else:
            self.port.dispatcher.change_users(message)
            self.port.schedule_flush()

    def _exit(self) -> None:
        self.appendonly.writer.finish()
        self.recording.finish()
        if self.port is not None:
            self.port.connections.flush_before_exit()
        os._exit(0)

    async def _open_slots(self, states: Sequence[Sequence[int]], closing: int) -> None:
        await self.moving.free(slot for node, slot, *_ in states if node == self.boot.index)
        self._set_open_slots(states, closing)

    def _set_open_slots(self, states: Sequence[Sequence[int]], closing: int) -> None:
        """Record which slots CLUSTER SETSLOT has marked as migrating or importing.

        Each state is (shard, slot, other shard, is_migrating), where False means importing.
        `closing` is a slot whose keys are moving back because its migration was cancelled, or -1
        for none.
        """
        self.moving.open(
            {slot: bool(gives) for node, slot, _, gives in states if node == self.boot.index}
        )
        if self.port is not None:
            self.port.set_open_slots(states)
            self.port.dispatcher.closing = closing

    def _slots_of(self, shard: int) -> bytes | None:
        """Return a shard's slot mask, one byte per slot, or None if it owns every slot."""
        slots = self.boot.topology.slots
        if all(owner == shard for _, _, owner in slots):
            return None
        return layout.slots_mask((first, last) for first, last, owner in slots if owner == shard)


def shard_main(boot: Boot, table: NativeTable) -> None:
    """Run a shard process. It ends with os._exit, so this never returns."""
    apply_scheduling(boot.config["sched-batch"] == "yes", str(boot.config["shard-cpulist"]))
    tune_allocator()
    if "SHARDIS_DISK_TRACE" in os.environ:  # fault injection, available only in a source tree
        import_module("tests.probes.disk_trace").trace_disk()
    watch_disk(boot.health.vitals.disk_of(FIRST_SHARD + boot.index))
    ShardProcess(boot, table).run()
