"""Runs an I/O worker process, which serves client connections on one uvloop event loop.

This module handles connections, sessions and the work outside the hot path.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import uvloop
import zmq

from actors.ipc import messages
from actors.ipc.boot import REPLICATOR, Boot, Topology, coordinator, link_path
from actors.ipc.control import ControlLink
from actors.ipc.links import SocketLink, open_links
from actors.ipc.messages import is_a
from actors.ipc.unread import UnreadInput
from actors.ipc.vitals import ROUTER
from actors.ipc.zmtp import ZmtpLink, link_stats, reset_link_stats, trim_links
from actors.system.collation import apply_collation
from actors.system.diagnosis import apply_diagnosis
from actors.system.failure import run_process
from actors.system.process_stats import own_process_stats
from actors.system.scheduling import apply_scheduling
from lua.hosted import HostedScripts
from lua.memory_watch import MemoryWatch
from protocol.commands import Command
from protocol.errors import STUCK
from protocol.scan_pages import reset_scan_stats, scan_stats
from protocol.settings.eviction import NO_EVICTION, eviction_policy
from protocol.settings.replica_mode import enforced_maxmemory
from protocol.slots import key_slot
from protocol.strategies import FanOut
from protocol.table import NativeTable
from replication.primary.relay import relay_replica
from router.worker import node
from router.worker.batching.sampling import KEYS_MAX
from router.worker.commands import key_moves
from router.worker.dispatch.dispatch import WorkerDispatcher
from router.worker.dispatch.event_order import eventless_commands, ordered_classes
from router.worker.dispatch.expectation import Expectation
from router.worker.dispatch.pacing import Pacer
from router.worker.host import Host
from router.worker.idle_indexes import IdleIndexes
from router.worker.polls.keyspace import KeyspaceView
from router.worker.polls.polls import Polls
from router.worker.polls.role import RoleView
from router.worker.queue_probe import QueueProbe
from sessions.acl.renames import use_renames
from sessions.cluster.cluster import Cluster
from sessions.cluster.messages import BOOT_VIEW
from sessions.core.session import Session
from sessions.host.clients import sessions_of
from sessions.host.draining import drain, has_clients
from sessions.host.guard import NO_REFUSALS, Guard
from sessions.host.holding import Holding
from sessions.net.admission import Admission
from sessions.net.balancer import Balancer
from sessions.net.connections import Connections
from sessions.net.fused_loop import FusedLoop, Unsupported
from sessions.net.held import SENTINEL_CHANNEL
from sessions.net.spinning import AUTOMATIC, Spinning, working_seconds
from sessions.stats.slowlog import Monitor
from shards.memory.heap import trim_memory
from shards.modules.search.index.settings import SEARCH
from shards.series_tables.link_windows import join_windows

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from router.worker.primary_port.port import PrimaryPort

GARBAGE_INTERVAL_SECONDS = 5.0
CRON_SECONDS = 0.1
IDLE_CRON_SECONDS = 0.5
HEAP_BLOCK_BYTES_MAX = 8 << 20
LINGER_NS = 1_000_000
"""How often to check on replies that are held back to be sent with the rest of their pipeline."""
ROLLBACK_SECONDS = 0.25
"""By then, a script that was stopped has usually freed what it held in this worker."""
SHUTDOWN_POLL_SECONDS = 0.002
LEAVE_POLL_SECONDS = 0.05
LEAVE_GRACE_SECONDS = 1.0
"""How long the clients of a worker that is being removed get to finish their commands."""
SLOT_SAMPLES_MAX = 128
"""The most key samples that all workers together send the router per cron period."""

logger = logging.getLogger("shardis")


def keep_freed_buffers() -> None:
    """Keep glibc from returning the buffers of large replies to the kernel after each burst.

    The page faults to get that memory back would cost more than sending the replies.
    """
    # Freeing one large block makes glibc raise its mmap threshold to the block's size, and its trim
    # threshold to twice that; see mallopt(3).
    bytes(HEAP_BLOCK_BYTES_MAX)


def _release_memory() -> None:
    gc.collect()  # a stopped script's calls are part of a reference cycle
    trim_memory()


class Worker(Host):
    """An I/O worker process, which accepts clients and sends their commands to the shards.

    It adds the I/O to `Host`: the listening sockets, and the links to the shards and the router.
    """

    polls: Polls | None = None  # answers INFO, ROLE and CONFIG GET; None in the replicator
    primary_port: PrimaryPort | None = None
    holding: Holding | None = None

    def __init__(self, boot: Boot, table: NativeTable) -> None:
        shards = len(boot.topology.shards)
        dispatcher = WorkerDispatcher.joined(table, shards, boot.rounds, boot.index, boot.epoch)
        super().__init__(table, shards, boot.config, uvloop.new_event_loop(), dispatcher)
        self.boot = boot
        if boot.index != REPLICATOR:
            join_windows(boot.index)
            dispatcher.pacer = Pacer()
        self.reactor.unread = UnreadInput(boot.rounds)
        self.coordinator.incarnation = coordinator(boot.index, boot.epoch)
        self.dispatcher.journal = boot.journal
        self.coordinator.debts = boot.debts
        if boot.topology.nodes:
            self.dispatcher.cluster = Cluster(boot.topology.nodes, self.settings)
        view = self.settings.pop(BOOT_VIEW, None)
        self.cluster_node: node.WorkerNode | None = None
        if view is not None and boot.index != REPLICATOR:
            self.cluster_node = node.WorkerNode(self, boot.page, view)
        self.zmq = zmq.Context(1)
        page, index = boot.page, boot.index
        self.connections = Connections(
            self.dispatcher,
            self.reactor,
            Admission(
                self.settings,
                partial(page.connect, index),
                partial(page.disconnect, index),
                page.next_client_id,
                self.dispatcher.accounts,
            ),
            self.settings,
            self.loop,
            self.schedule_flush,
        )
        self.connections.tls.context = boot.tls
        if index != REPLICATOR:
            self.connections.balancer = Balancer(
                index,
                boot.accept_board,
                page.worker_connections,
                boot.directory,
                self.reactor,
                self.loop,
            )
        self.fused_loop: FusedLoop | None = None
        self.spinning: Spinning | None = None
        self.collected_at = time.monotonic()
        self.published_input_bytes = 0
        self.cron_us = 0
        self.worker_count = len(boot.topology.workers)
        self.slot_samples: list[list[int]] = []  # sent to the router by the cron
        self.monitor = Monitor(boot.page.next_slow_id)
        self.idle_indexes = IdleIndexes(self)
        self.queue_probe = QueueProbe(self.shard_client)
        self.cron_paused = False  # DEBUG PAUSE-CRON
        self.leaving: asyncio.Task[None] | None = None
        self.guard: Guard | None = None  # None in the replicator, which accepts all commands
        if boot.index != REPLICATOR:
            self.holding = Holding(self, boot.health, boot.rounds, index, self.settings)
            self.guard = Guard(boot.health, self.settings, self.scripts, self.reactor, self.holding)
            keyspace = KeyspaceView(boot, self.transactions)
            self.polls = Polls(self, boot, self.table, self._live_counters(), keyspace)
            self.batcher.on_unconfirmed = partial(boot.status_board.counts.set_unconfirmed, index)
            if self.settings.get("primary-port"):
                from router.worker.primary_port.port import PrimaryPort

                role = RoleView(boot)
                self.primary_port = PrimaryPort(
                    self.connections, self.clients, self.guard, lambda: role.state
                )
                self.connections.takers["primary"] = self.primary_port.take
                self.guard.on_refresh = self.primary_port.refresh

    def _live_counters(self) -> dict[str, Callable[[], int]]:
        """Return functions that read this worker's live INFO counters, by counter name."""
        admission, counts = self.connections.admission, self.dispatcher.counts
        traffic = "input_bytes", "output_bytes", "reads", "writes"
        return {
            "connections": lambda: sum(admission.connections.values()),
            "total_connections": partial(getattr, admission, "total_connections"),
            "processed": partial(getattr, counts, "commands"),
            "errors": lambda: sum(counts.errors.values()),
            **{name: partial(getattr, self.reactor, name) for name in traffic},
        }

    def run(self) -> None:
        run_process(self.loop, self._start())

    async def _start(self) -> None:
        self._apply(self.settings)
        self.clients.set_pause(*self.settings.pop("client-pause", ("", 0.0)))
        self.clients.hold(self.settings.pop("held-slots", None))
        refusals: Any = self.settings.pop("refusals", NO_REFUSALS)
        if self.guard is not None:
            self.guard.order(refusals)
        self.boot.health.keep_beating(self.boot.index, self.loop, self._refresh_guard)
        self.monitors.set_on(bool(self.settings.pop("monitored", False)))
        self.dispatcher.change_users(self.settings.pop("users"))
        self.dispatcher.renames = use_renames(self.native_table, self.settings.pop("renames"))
        self.install(self.boot.topology)
        self.set_open_slots(self.settings.pop("open-slots", ()))
        name: Literal["dropped-slots", "log-place", "saved-in"]
        for name in ("dropped-slots", "log-place", "saved-in"):  # only shards use these
            self.settings.pop(name, None)
        # Listen before connecting to the router, which may send new listeners.
        self.connections.listen(self.boot.listeners)
        self.control = await ControlLink.connect(
            self.boot.control, self._on_control, lambda: os._exit(1)
        )
        self.monitors.tell_router(self.control)
        self._run_reactor()
        keep_freed_buffers()
        self.connections.memory.trims = True
        self.reactor.on_more = partial(self.loop.call_soon, self.reactor.go_on)
        assert self.dispatcher.subscriptions is not None
        self.dispatcher.subscriptions.gathers = True
        self._cron()
        self.control.notify({"op": "ready"})

    def _run_reactor(self) -> None:
        try:
            self.fused_loop = FusedLoop(self.loop, self.reactor)
        except Unsupported as error:
            logger.warning("Using a slower, nested event loop with this uvloop build: %s", error)
            self.loop.add_reader(self.reactor.fileno(), self.reactor.tick)
            return
        self.reactor.linger_ns = LINGER_NS
        setting = int(self.settings["spin-microseconds"])
        expects = Expectation(self.dispatcher) if setting == AUTOMATIC else None
        self.spinning = Spinning(self.loop, self.fused_loop, setting, expects, is_shard=False)
        self.spinning.follow(self.boot.topology)

    # Links

    def connect(self, shard: int, epoch: int, turn: int = 0) -> tuple[SocketLink, SocketLink]:
        path = link_path(self.boot.directory, shard, epoch, self.boot.index, self.boot.epoch, turn)
        io_threads = bool(self.settings["zeromq-io-threads"])
        link, bulk = open_links(self.zmq, path, bind=False, io_threads=io_threads)
        if isinstance(link, ZmtpLink):
            self.reactor.wait_for(link, shard)
        else:
            self.loop.add_reader(link.fileno(), self._answers, shard, False)
        self.loop.add_reader(bulk.fileno(), self._answers, shard, True)
        return link, bulk

    def disconnect(self, link: SocketLink) -> None:
        self.loop.remove_reader(link.fileno())
        link.close()

    def link_broken(self, shard: int) -> None:
        super().link_broken(shard)
        if self.control is not None:
            self.control.notify({"op": "broken", "shard": shard})

    def bytes_until_oom(self) -> int | None:
        maximum = enforced_maxmemory(self.settings)
        if not maximum or eviction_policy(self.settings) != NO_EVICTION:
            return None
        return maximum - int(self.boot.page.total("limited_memory"))

    def report_sample(self, keys: list[bytes]) -> None:
        if len(self.slot_samples) * self.worker_count < SLOT_SAMPLES_MAX:
            self.slot_samples.append(list(map(key_slot, keys[:KEYS_MAX])))

    def new_interpreter(self) -> HostedScripts:
        scripts = super().new_interpreter()
        scripts.join(self.boot.page, self.boot.notes, self.boot.index)
        page, vitals = self.boot.page, self.boot.health.vitals
        scripts.memory = MemoryWatch(
            page,
            self.settings,
            lambda: [os.getpid(), *vitals.shard_pids(page.shards)],
            partial(self.loop.call_later, ROLLBACK_SECONDS, _release_memory),
        )
        return scripts

    def _reconnect(self, shard: int, epoch: int, turn: int) -> None:
        """Reconnect to a shard after a disconnection, unless its process has died since.

        `epoch` identifies the shard's process. `turn` is the number of this reconnection. Both are
        part of the socket's path.
        """
        if self.shard_client.epochs[shard] == epoch and not self.dispatcher.is_up(shard):
            self.dispatcher.shard_up(shard, epoch, *self.connect(shard, epoch, turn))
            self.tracking.greet(shard)

    def _answers(self, shard: int, bulk: bool) -> None:
        """Read the replies from a shard's main link, or from its link for large data if `bulk`."""
        self.dispatcher.wake(shard, bulk)
        self.reactor.collect()

    # Connections

    def accept(self, connection: Any, peer: Any) -> tuple[int, str, str] | None:
        return self.connections.admission.accept(connection, peer)

    def connection_closed(self, session: Session) -> None:
        self.connections.admission.closed(session)
        if self.polls is not None:
            self.polls.hosted.discard(session.slot)

    def run_barrier(self, session: Session, command: Command, args: list[bytes]) -> None:
        if (polls := self.polls) is not None:
            if command.id in polls.ids:
                polls.start(session, command, args)
                return
            polls.hosted.add(session.slot)
        Host.run_barrier(self, session, command, args)

    async def serve_replica(self, session: Session, args: list[bytes], path: str) -> bytes:
        return await relay_replica(self, session, args, path)

    # Control

    async def ask_router(
        self, session: Session, args: list[bytes], *, in_exec: bool = False, resp: int = 0
    ) -> bytes:
        """Run an admin command in the router, and return its raw reply.

        `in_exec` means that it is part of an EXEC. `resp`, unless 0, overrides the client's RESP
        version.
        """
        # If the router is stuck, fail INFO at once so that monitors notice. Other commands wait.
        if args[0].upper() == b"INFO" and self.boot.health.culprit == ROUTER:
            return b"-%b%b\r\n" % (STUCK, self.boot.health.fault.encode())
        return await super().ask_router(session, args, in_exec=in_exec, resp=resp)

    def _on_control(self, message: messages.ToChild) -> Any:
        match message["op"]:
            case "topology":
                topology = Topology.of(message)
                self.install(topology)
                if self.holding is not None:
                    self.holding.refresh()
                if self.spinning is not None:
                    self.spinning.follow(topology)
                self.worker_count = len(topology.workers)
            case "links":
                self._reconnect(message["shard"], message["epoch"], message["turn"])
            case "config":
                self._apply(message["changes"])
                self.connections.apply_tls(message["changes"])  # the initial context is inherited
            case "listeners":
                self.connections.take_over(self.boot.descriptors, message["kinds"])
                if self.primary_port is not None and "primary" not in message["kinds"]:
                    self.primary_port.disconnect()
            case "resolve":
                return self._resolve(message["host"])
            case "heartbeat":
                return None
            case "stuck":
                self.dispatcher.set_stuck(message["shards"])
                self.transactions.give_up()
            case "stats":
                return self.statistics()
            case "load":  # see router/control/shape/meter.py
                return self._load()
            case "resetstat":
                self.connections.reset_statistics()
                self.cron_us = self.coordinator.commands = 0
                self.sampler.clear()
                reset_link_stats()
                reset_scan_stats()
                self.batcher.reset_stats()
                self.paths.reset_stats()
                if self.holding is not None:
                    self.holding.reset_stats()
            case "histograms":
                return self.histograms()
            case "queue-wait":
                return self.queue_probe.longest_wait()
            case "slowlog":
                return {**self.monitor.answer(message), "clients": self.slow_clients}
            case "leave":
                self.connections.listen(())
                self.leaving = self.loop.create_task(self._leave(message["seconds"]))
            case "stay":
                if self.leaving is not None:
                    self.leaving.cancel()
            case "end-commits":
                return self.transactions.end_commits()
            case "refuse" if self.guard is not None:
                self.guard.order(message)
            case "open-slots":
                self.set_open_slots(message["slots"])
                return self.clients.settle()
            case "cluster-view" | "cluster-delete" if self.cluster_node is not None:
                return self.cluster_node.answer(message)
            case "move-keys" | "gather-slot":
                return key_moves.answer(self.transactions, message)
            case "idle-indexes":
                self.idle_indexes.drop_soon()
            case "pause-cron":
                self.cron_paused = bool(message["paused"])
            case "drain":
                return self._drain(message["grace"], alone=message["alone"])
            case "shutdown":
                return self._shut_down(message.get("at_once", False))
            case "users":
                self.dispatcher.change_users(message)
                self.schedule_flush()
            case "denials":
                return self.dispatcher.accounts.denials.take()
            case _:
                return self._delegate(message)
        return None

    def _delegate(self, message: messages.ToChild) -> Any:
        if is_a(message, messages.Slowlog):
            return self.monitor.answer(message)
        if is_a(message, messages.Monitor):
            return self.monitors.answer(message)
        if is_a(message, messages.Clients):
            if self.primary_port is not None:  # a role change begins with a pause
                self.primary_port.refresh()
            return self.clients.answer(message)
        raise ValueError(f"unknown control operation {message['op']!r}")

    async def _resolve(self, host: str) -> list[str]:
        """Return a host's IP addresses, IPv4 first, or [] if the lookup fails.

        The worker does this for the router, which must not start threads.
        """
        try:
            found = await self.loop.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        except OSError, ValueError:
            return []
        return sorted({str(entry[4][0]) for entry in found}, key=lambda ip: (":" in ip, ip))

    def _apply(self, changes: ConfigValues) -> None:
        self.settings.update(changes)
        self._refresh_guard()
        SEARCH.update(changes)
        apply_diagnosis(changes)
        apply_collation(changes)
        self.connections.apply(changes)
        classes = ordered_classes(self.settings)
        self.coordinator.orders_events = bool(classes)
        if classes:
            self.coordinator.eventless = eventless_commands(self.table, classes)
        self.coordinator.logged = bool(self.settings["appendonly"])
        self.dispatcher.strict_order = self.settings["pipeline-order"] == "strict"
        self.dispatcher.set_memory_limit(self.boot.page, enforced_maxmemory(self.settings))
        limit = self.connections.client_limit()
        self.dispatcher.set_client_limit(self.boot.page, False, self.boot.index, limit)
        self.monitor.apply(self.settings)
        self.dispatcher.set_monitor(self.monitor, bool(self.settings["latency-tracking"]))

    def _refresh_guard(self) -> None:
        if self.guard is not None:
            self.guard.refresh()

    async def _shut_down(self, at_once: bool) -> None:
        """Stop accepting connections, finish the commands in flight, and exit.

        This does not wait for blocked clients, or for commands that need the router, such as
        SHUTDOWN itself. With `at_once`, it waits for no command, because the dataset has already
        been saved.
        """
        self.connections.listen(())
        if not at_once:
            for session in sessions_of(self.dispatcher):
                session.close_after_reply()  # its further input is not executed
            self.schedule_flush()
        if self.primary_port is not None:
            await self.primary_port.drain()
        while not at_once and self._has_unanswered():  # noqa: ASYNC110
            # Poll, because an event would add work to the hot path for a one-time wait.
            await asyncio.sleep(SHUTDOWN_POLL_SECONDS)
        self.reactor.on_more = None  # the event loop will not run again
        self.reactor.flush_sessions()
        self.connections.flush_before_exit()
        self.loop.call_soon(os._exit, 0)

    async def _leave(self, seconds: float) -> None:
        """Exit once the last client has disconnected, because this worker is being removed.

        Clients that remain after `seconds` are disconnected between two commands.
        """
        deadline = time.monotonic() + seconds
        while self._has_clients() and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(LEAVE_POLL_SECONDS)
        await self._drain(LEAVE_GRACE_SECONDS, alone=False)
        await self._shut_down(at_once=False)

    async def _drain(self, seconds: float, *, alone: bool) -> dict[str, float]:
        pipelining = self.batcher.pipelining
        report = await drain(self.connections, seconds, alone=alone, pipelining=pipelining)
        if self.primary_port is not None:
            await self.primary_port.drain()
        return report

    def _has_clients(self) -> bool:
        port = self.primary_port
        return has_clients(self.connections) or (port is not None and port.has_clients)

    def _has_unanswered(self) -> bool:
        has_held = self.holding is not None and self.holding.replies.bytes
        return bool(self.barriers or self.clients.has_batches or has_held) or any(
            session is not None
            and session.unanswered
            and not (session.blocked or session.is_suspended)
            for session in self.dispatcher.sessions
        )

    def histograms(self) -> dict[str, list[tuple[int, int]]]:
        """Return the latency histograms of commands run here, for the router to merge."""
        return {
            self.table.by_id[id].name.lower(): pairs
            for id, pairs in self.dispatcher.counts.histograms.pairs().items()
        }

    def statistics(self) -> dict[str, Any]:
        """Return this worker's counters and gauges, in reply to the router's "stats" request.

        router/control/stats/stats.py defines the fields.
        """
        return {
            **own_process_stats(),
            **link_stats(),
            **(self.fused_loop.statistics() if self.fused_loop is not None else {}),
            **scan_stats(),
            **self.connections.statistics(),
            **self.clients.stats,
            **(self.primary_port.stats if self.primary_port is not None else {}),
            **(self.holding.stats if self.holding is not None else {}),
            "blocked_clients": self.blocked.count + len(self.acks.blocked),
            "migrate_sockets": len(self.targets.idle),
            **self.batcher.stats,
            **self.paths.stats,
            "cross_shard": self.coordinator.commands,
            "cross_keys": self.sampler.top(),
            "cross_samples": self.sampler.prefixes.samples(),
            "cron_us": self.cron_us,
            "lua_bytes": self.scripts.lua_bytes,
            "links": self.dispatcher.statistics(),
        }

    def _load(self) -> tuple[float, ...]:
        """Return the counters from which `shards auto` computes this worker's part of the load."""
        counts, batching = self.dispatcher.counts, self.batcher.stats
        used = [(self.table[name.upper()], one) for name, one in counts.by_command().items()]
        work_us = sum(us for command, (_, us, *_) in used if command.is_independent)
        fan_outs = sum(calls for command, (calls, *_) in used if isinstance(command.cross, FanOut))
        coordination_ns = self.coordination_ns + self.linked_appends.elapsed_ns
        return (
            counts.commands,
            work_us,
            working_seconds(self.fused_loop),
            coordination_ns / 1e9 + batching["batch_us"] / 1e6,
            batching["dependent"] + self.linked_appends.count + self.pipeline_waits,
            self.coordinator.commands + fan_outs,
            self.reactor.reads,
            *self.traffic(),
        )

    def traffic(self) -> tuple[int, int]:
        """Return the total (input, output) bytes of this worker's client connections."""
        return self.reactor.input_bytes, self.reactor.output_bytes

    def _cron(self) -> None:
        if self.cron_paused:
            self.loop.call_later(IDLE_CRON_SECONDS, self._cron)
            return
        page, index = self.boot.page, self.boot.index
        busy = self.reactor.input_bytes != self.published_input_bytes
        self.published_input_bytes = self.reactor.input_bytes
        page.set_worker(index, "commands", self.dispatcher.counts.commands)
        input_bytes, output_bytes = self.traffic()
        page.set_worker(index, "input_bytes", input_bytes)
        page.set_worker(index, "output_bytes", output_bytes)
        page.set_worker(index, "cycles", self.reactor.cycles)
        page.set_worker(index, "cycle_us", self.reactor.cycle_ns // 1000)
        now = time.monotonic()
        self.dispatcher.refuse_busy_reads()
        self.connections.sweep()
        assert self.dispatcher.subscriptions is not None
        if self.dispatcher.subscriptions.has_channel(SENTINEL_CHANNEL):
            self.boot.health.note_sentinel()
        busy |= self.connections.memory.is_watching
        trim_links()
        if self.connections.balancer is not None:
            self.connections.balancer.poll()
        self.dispatcher.evict_clients()
        self.transactions.give_up()
        if self.slot_samples and self.control is not None:
            self.control.notify({"op": "slot-samples", "samples": self.slot_samples})
            self.slot_samples = []
        if now - self.collected_at > GARBAGE_INTERVAL_SECONDS:
            self.collected_at = now
            gc.collect()
        elapsed_ns = int((time.monotonic() - now) * 1e9)
        self.cron_us += elapsed_ns // 1000
        self.reactor.cycles += 1  # the cron counts as an event loop cycle
        self.reactor.cycle_ns += elapsed_ns
        self.loop.call_later(CRON_SECONDS if busy else IDLE_CRON_SECONDS, self._cron)


def worker_main(boot: Boot, table: NativeTable) -> None:
    """The worker process's main function. It ends with os._exit."""
    apply_scheduling(boot.config["sched-batch"] == "yes", str(boot.config["worker-cpulist"]))
    Worker(boot, table).run()
