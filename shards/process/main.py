"""The shard process: mailbox, executor and cron on one uvloop."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import uvloop
import zmq

from actors.ipc.boot import Boot, Topology, coordinator, link_path
from actors.ipc.control import ControlClosed, ControlFailure, ControlLink
from actors.ipc.links import SocketLink, open_links
from actors.ipc.mailbox import MemoryLink
from actors.ipc.page import ROOM_FOR_WORKERS
from actors.ipc.zmtp import ZmtpLink
from actors.system.diagnosis import apply_diagnosis
from actors.system.failure import run_process
from actors.system.figures import process_figures
from actors.system.scheduling import apply_scheduling
from persistence.aof.logged_link import LoggedLink
from persistence.files import layout, slot_files, snapshot_set
from persistence.files.disk_trace import trace_disk
from persistence.rdb.loading import LoadError, Loading, restore_libraries
from protocol.errors import INTERNAL_ERROR
from protocol.table import NativeTable
from sessions.acl import accounts, denials
from sessions.acl.accounts import Accounts
from sessions.acl.renames import use_renames
from sessions.core.session import Session
from sessions.host import clients
from sessions.host.draining import drain
from sessions.push import monitors
from sessions.push.monitors import Monitors
from sessions.stats import slowlog
from sessions.stats.feed import Feed
from sessions.stats.slowlog import Monitor
from shards.commands import native
from shards.durability.appendonly import AppendOnly
from shards.durability.saving import OPERATIONS as SAVING
from shards.durability.saving import Saving
from shards.execution.batch.executor import Executor
from shards.execution.call.runner import Runner
from shards.execution.scripts import scripts
from shards.inspect import contract
from shards.keyspace.keyspace import Keyspace, allocator_figures, trim_memory, tune_allocator
from shards.lane.context import Context, Settings
from shards.lane.handler import NativeLane
from shards.migration.moving import ALL_SLOTS, Moving
from shards.migration.moving import OPERATIONS as MOVING
from shards.port.hearing import Hearing
from shards.port.port import ShardPort
from shards.process.memory_figures import MemoryFigures
from shards.process.surveying import Surveying

EXPIRE_STEP_SECONDS = 0.001
EXPIRE_SHARE = 1 / 3
"""Of the time that active expiry may take: no more than redis-server's slow and fast cycles do."""
HARMLESS = (
    frozenset({"heartbeat", "histogram", "histograms", "stats"})
    | {"malloc", "purge", "slots-count", "survey"}
    | slowlog.OPERATIONS
)
"""What the router may ask in the middle of a script."""
SCRIPT_SECONDS_MAX = 10.0
"""How long a script waits for the router."""
PORTS = 1 << 12
"""From here on, links are those of other shards' ports instead of workers'."""
MEMBERS_SECONDS = 1.0
"""How long a shard that has started anew waits for all workers to say what their clients hear."""
LOAD_FAILED = 65  # EX_DATAERR
LOG_LOST = "log-lost"
"""The note that a shard leaves its successor whose log may lack something."""
PUBLISH_SECONDS = 0.1
"""How often a shard that loads its data says what they take."""
FLUSHED_SECONDS_MAX = 1.0
"""How long all answers wait for a slow disk after FLUSHALL."""
FAREWELL_SECONDS = 0.01
"""For what was said last to be sent."""
NEVER_MS = 10**9
"""Nothing is slower than that: a higher latency-monitor-threshold means the same."""
GARBAGE_INTERVAL_SECONDS = 5.0
"""How often Python's cycle collector runs; never inside a batch."""

SCRIPT_BYTES_MAX = 1 << 30
"""Memory that Lua may have; a script that needs more gets an error."""

logger = logging.getLogger("shardis")


class ShardProcess:
    """One shard incarnation."""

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
        self.contract = contract.watch(context)  # of effects, in debug builds
        self.runner.native_lane = bool(config["native-lane"])
        self.runner.memory_limit.join(boot.page, boot.index)
        self.surveying = Surveying(self.runner)
        self.executor = Executor(self.runner, boot.epoch)
        self.scripts.join(self.executor, boot.page, boot.notes, boot.index)
        self.scripts.ask_router = self._answer_script
        self.zmq = zmq.Context(1)
        self.links: dict[int, tuple[int, int]] = {}  # worker -> (its epoch, link number)
        self.lazyfreed_before = 0  # CONFIG RESETSTAT
        self.expire_cycle_us = 0
        self.cron_us = 0
        self.commands_at_once = 0  # the most that one wake-up has brought
        self.collected_at = time.monotonic()
        self.expire_from = 0.0  # CLIENT PAUSE: keys do not expire before
        self.cron_paused = False  # DEBUG PAUSE-CRON
        self.serve_due = False  # a call of _serve is scheduled
        self.flushes: set[asyncio.Task[None]] = set()  # each waits for the file after a FLUSHALL
        self.deadline_timer: asyncio.TimerHandle | None = None  # of commands that wait
        self.executor.serving.on_deadline = self._await_deadline
        self.memory = MemoryFigures(self.keyspace, context.databases)
        self.monitor = Monitor(boot.page.next_slow_id)
        self.loop = uvloop.new_event_loop()
        self.control: ControlLink | None = None
        self.values = dict(config)  # of all directives
        self.saved_in: tuple[str, str] = self.values.pop("saved-in")  # the last snapshot
        self.appendonly = AppendOnly(
            self.keyspace,
            self.runner,
            self.values,
            Path(str(self.values.pop("log-place"))),
            on_released=partial(self.loop.call_soon, self._serve, self.executor.serve),
            index=boot.index,
            shards=boot.shards_at_start,
            ask=self._ask_router if len(boot.topology.shards) > 1 else None,
        )
        self.paused = self.values.pop("client-pause", ("", 0.0))  # mode and end when it started
        refusals = self.values.pop("refusals", {})
        self.monitored = bool(self.values.pop("monitored", False))
        self.held = self.values.pop("held-slots", None)  # they change their shard
        users = self.values.pop("users")
        renames = use_renames(table, self.values.pop("renames"))
        self.saving = Saving(
            self.keyspace,
            self.executor,
            self.values,
            own_slots=lambda: self._slots_of(boot.index),
            kept_slots=lambda: self.moving.kept,
            on_released=self._serve_more,
        )
        functions = self.scripts.functions
        self.saving.libraries = lambda: functions.codes
        self.saving.on_late = self._end_flushes
        self.saving.on_libraries = partial(restore_libraries, functions.restore, b"REPLACE")
        self.saving.restore_libraries = functions.restore
        self.appendonly.on_libraries = self.saving.on_libraries
        self.appendonly.cut = self.saving.cut
        self.appendonly.on_durable = partial(setattr, self.executor, "durable")
        self.appendonly.slots_of = self._slots_of
        self.appendonly.is_saving = lambda: self.saving.snapshot is not None
        self.loading: Loading | AppendOnly | None = None  # while it has not all its data yet
        self.moving = Moving(
            self.runner,
            self.executor,
            self._slots_of(boot.index),
            moved=self._moved,
            call_later=self.loop.call_later,
            on_released=self._serve_more,
            passage=boot.passage,
            shard=boot.index,
        )
        self.port: ShardPort | None = None
        if boot.topology.nodes:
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
            if refusals:
                self.port.dispatcher.set_refusals(**refusals)
        self.scripts.refused_writes = refusals.get("writes") or None
        self._set_open_slots(self.values.pop("open-slots", ()), self.values.pop("closing-slot", -1))
        self.accounts = Accounts(table) if self.port is None else self.port.dispatcher.accounts
        self.executor.serving.accounts = self.scripts.accounts = self.accounts
        self._change_users(users)
        self.appendonly.log.on_slow = self.monitor.latency.add
        self.monitors = Monitors(Feed(table)) if self.port is None else self.port.monitors
        context.feed = self.monitors.feed

    def run(self) -> None:
        run_process(self.loop, self._start())

    async def _start(self) -> None:
        self._apply(self.boot.config)
        # What the link brings is newer, and may come before it is there.
        mode, until = self.paused
        self._pause(mode, until)
        self.monitors.set_on(self.monitored)
        if self.port is not None:
            self._link_port(self.port.hearing)
            self.port.clients.set_pause(mode, until)
            self.port.clients.hold(self.held)
            self.port.connections.listen(self.boot.listeners)
        self.control = await ControlLink.connect(
            self.boot.control, self._on_control, lambda: os._exit(1)
        )
        self.loop.add_reader(self.appendonly.disk.fileno(), self.appendonly.disk.collect)
        self._link_all(self.boot.topology)
        self.appendonly.on_trouble = self._tell_trouble
        self.appendonly.on_lost = self._tell_lost
        if self.boot.notes.read(ROOM_FOR_WORKERS + self.boot.index) == LOG_LOST:
            self._tell_lost()
        self.runner.context.on_flushall = self._tell_flushed
        self.monitors.tell_router(self.control)
        if self.port is not None:
            self.port.reactor.before_output = self.appendonly.log.settle_output
            self.port.dispatcher.on_granted = self._serve_more
            self.executor.serving.on_answered = self.port.schedule_resume
            self.port.serve(self.control)
        self.memory.note_start()
        if not self.boot.joins:
            publishing = self.loop.create_task(self._publish_memory())
            await self._load()
            publishing.cancel()
            if self.boot.epoch > 1 and not self.values["appendonly"]:
                await self._fetch_libraries()
                await self.moving.forget_others(self._ask_router)
        self.runner.memory_limit.loaded()
        self.scripts.functions.limited = True
        self.appendonly.tell_trouble()
        self._expire()
        self._cron()
        self._keep_memory_limit()
        if self.boot.epoch > 1 and len(self.links) > 1:
            self.executor.await_members([number for _, number in self.links.values()])
            self.loop.call_later(MEMBERS_SECONDS, self._serve_all)
        self.control.notify({"op": "ready"})

    def _tell_flushed(self) -> None:
        assert self.control is not None
        self.control.notify({"op": "flushed", "changes": self.keyspace.changes})
        # In a transaction its worker waits for the file: nothing can be saved before its end.
        is_alone = len(self.boot.topology.shards) == 1 and self.runner.context.transaction is None
        if is_alone and self.values["save"] and not self.values["appendonly"]:
            held = list(self.appendonly.links.items())
            for _, link in held:
                link.hold()
            task = self.loop.create_task(self._await_save())
            self.flushes.add(task)
            task.add_done_callback(partial(self._let_go, held))

    async def _await_save(self) -> None:
        """Let nobody hear of a FLUSHALL while a start would bring back what it has deleted."""
        with contextlib.suppress(ControlClosed, ControlFailure, TimeoutError):
            async with asyncio.timeout(FLUSHED_SECONDS_MAX):
                await self._ask_router({"op": "save-flushed"})

    def _let_go(self, held: list[tuple[int, LoggedLink]], flush: asyncio.Task[None]) -> None:
        self.flushes.discard(flush)
        for number, link in held:
            if link.let_go() and self.appendonly.links.get(number) is link:
                self._serve(self.executor.serve, number)

    def _end_flushes(self) -> None:
        """What has to end before anything is saved may wait for an answer."""
        for flush in self.flushes:
            flush.cancel()

    def _tell_trouble(self, reason: str) -> None:
        assert self.control is not None
        self.control.notify({"op": "log-problem", "error": reason})

    def _tell_lost(self) -> None:
        """Have the router see to a new base. If this process ends before, its successor tells."""
        assert self.control is not None
        note = partial(self.boot.notes.write, ROOM_FOR_WORKERS + self.boot.index)
        note(LOG_LOST)
        told = self.control.start_request({"op": "log-lost"})
        told.add_done_callback(lambda _: note(None))

    async def _ask_router(self, message: dict[str, Any]) -> Any:
        assert self.control is not None
        return await self.control.request(message)

    async def _publish_memory(self) -> None:
        """Let other shards know what is loaded, so that they do not fill its place."""
        while True:
            self.runner.memory_limit.publish()
            await asyncio.sleep(PUBLISH_SECONDS)

    async def _load(self) -> None:
        """Have the data that were saved last, while the process answers the router."""
        self.appendonly.forget_unfinished()
        try:
            if self.values["appendonly"]:
                await self._load_log()
            else:
                await self._load_saved()
        except (LoadError, layout.LayoutError, OSError) as error:
            assert self.control is not None
            if not isinstance(error, LoadError):  # else the log has it
                logger.warning("%s", error)
            if not self.values["appendonly"]:
                logger.warning("Fatal error loading the DB, check server logs. Exiting.")
            self.control.notify({"op": "loading"})
            await asyncio.sleep(FAREWELL_SECONDS)
            os._exit(LOAD_FAILED)
        finally:
            self.loading = None

    def _answer_script(self, args: list[bytes], database: int, resp: int, client: int) -> bytes:
        """What the router answers to a script of this shard, which waits for it."""
        assert self.control is not None
        caller = {"id": client, "name": b"", "address": "", "database": database, "resp": resp}
        caller |= {"user": b"default", "monitors": False, "exec": True, "script": True}
        if self.port is not None:
            caller["node"] = self.boot.index
        request = {"op": "admin", "caller": caller, "args": args}
        try:
            answer = self.control.request_now(request, self._answer_inside, SCRIPT_SECONDS_MAX)
        except (ControlClosed, ControlFailure) as error:
            logger.warning("A script's %s was not answered: %s", args[0].decode("latin-1"), error)
            return b"-" + INTERNAL_ERROR + b"\r\n"
        return bytes(answer["reply"])

    def _answer_inside(self, message: dict[str, Any]) -> Any:
        """Answer the router in the middle of a script, if that disturbs nothing."""
        return self._on_control(message) if message["op"] in HARMLESS else NotImplemented

    async def _fetch_libraries(self) -> None:
        """Have the functions that all others have, which may be younger than the last snapshot."""
        codes = await self._ask_router({"op": "libraries"})
        functions = self.scripts.functions
        if codes is not None and codes != functions.codes:
            functions.restore(codes, b"FLUSH")

    async def _join(self) -> bool:
        """Others are about to hear of this shard, which is new: it is ready. Raises LoadError."""
        await self._fetch_libraries()
        if self.values["appendonly"]:
            self.appendonly.begin()
        return True

    async def _load_log(self) -> None:
        assert self.control is not None
        started = time.monotonic()
        self.loading = self.appendonly
        self.control.notify({"op": "loading"})
        if await self.appendonly.load():
            seconds = time.monotonic() - started
            logger.info("DB loaded from append only file: %.3f seconds", seconds)
        directory = self.appendonly.root
        if self.moving.forget_foreign() and slot_files.read_slot_map(directory) is None:
            logger.warning(
                "The append-only file has keys of slots that other shards own: %s is missing. Put "
                "it back, it was beside the folders of the shards",
                directory / slot_files.SLOT_MAP,
            )
            raise LoadError("no map of the slots")
        self.appendonly.open()

    async def _load_saved(self) -> None:
        assert self.control is not None
        started = time.monotonic()
        directory, name = Path(self.saved_in[0]), self.saved_in[1]
        handed_over = self.boot.snapshot
        slots = [*layout.ranges_of(self.boot.topology.slots, len(self.boot.topology.shards))]
        wanted = self._slots_of(self.boot.index)
        if self.boot.epoch > 1:  # else the owner of an open slot begins with all of its keys
            wanted = self.moving.kept
            slots[self.boot.index] = layout.ranges_in(wanted)
        sources = (
            [snapshot_set.Source(Path(handed_over), whole=True)]
            if handed_over
            else snapshot_set.sources(directory, name, slots, self.boot.index)
        )
        if not sources:
            return
        loading = self.loading = Loading(
            self.keyspace,
            sources,
            wanted,
            checked=bool(self.values["rdbchecksum"]),
            on_libraries=self.saving.on_libraries,
        )
        self.control.notify({"op": "loading"})
        await self.saving.load(loading)
        logger.info("DB loaded from disk: %.3f seconds", time.monotonic() - started)

    # Links

    def _link_all(self, topology: Topology) -> None:
        """Be reachable for all workers, and for the ports of other shards, which subscribe here."""
        present = {worker for worker, _ in topology.workers}
        present.update(PORTS + shard for shard, _, _ in topology.shards)
        for gone in self.links.keys() - present:
            self._unlink(gone)
        for worker, epoch in topology.workers:
            self._link(worker, epoch)
        if self.port is not None:
            for shard, epoch, _ in topology.shards:
                if shard != self.boot.index:
                    self._link(PORTS + shard, epoch)
                    number = self.links[PORTS + shard][1]
                    self.runner.context.channels.set_neighbour(number)
        alone = len(topology.workers) == 1 and self.port is None
        self.runner.context.channels.set_alone(alone)

    def _link_port(self, hearing: Hearing) -> None:
        """Let the clients of our own port hear what is published, here and in other shards."""
        link, own = MemoryLink.pair("port")
        bulk, _ = MemoryLink.pair("port-bulk")
        self.executor.add_links(link, bulk)
        hearing.connect = self._connect_port
        hearing.disconnect = self._disconnect_port
        hearing.wake = partial(self.loop.call_soon, self._serve_rest)
        hearing.up(self.boot.index, self.boot.epoch, own)
        hearing.install(self.boot.topology)

    def _connect_port(self, shard: int, epoch: int) -> SocketLink:
        """A link to another shard; nothing of it is large, so it needs no bulk link."""
        index, own_epoch = PORTS + self.boot.index, self.boot.epoch
        link = ZmtpLink(link_path(self.boot.directory, shard, epoch, index, own_epoch), False)
        assert self.port is not None
        self.loop.add_reader(link.fileno(), self.port.hearing.look)
        return link

    def _disconnect_port(self, link: SocketLink) -> None:
        self.loop.remove_reader(link.fileno())
        link.close()

    def _link(self, worker: int, epoch: int, turn: int = 0) -> None:
        """Be reachable for this incarnation of a worker, and no longer for earlier ones.

        A `turn` other than 0 begins anew: what was on its way is forgotten.
        """
        known = self.links.get(worker)
        if known is not None:
            if known[0] == epoch and not turn:
                return
            self._unlink(worker)
        directory, index, own_epoch = self.boot.directory, self.boot.index, self.boot.epoch
        path = link_path(directory, index, own_epoch, worker, epoch, turn)
        io_threads = bool(self.values["zeromq-io-threads"])
        main, bulk = open_links(self.zmq, path, bind=True, io_threads=io_threads)
        link = self.appendonly.wrap(main)
        number = self.executor.add_links(link, bulk)
        self.appendonly.links[number] = link
        self.links[worker] = epoch, number
        self.loop.add_reader(link.fileno(), self._serve, self.executor.serve, number)
        self.loop.add_reader(bulk.fileno(), self._serve, self.executor.serve_bulk, number)

    def _unlink(self, worker: int) -> None:
        """Close the links to a worker that has died; what they still hold is discarded."""
        _, number = self.links.pop(worker)
        del self.appendonly.links[number]
        for link in self.executor.remove_links(number):
            self.loop.remove_reader(link.fileno())
            link.close()
        self._serve_rest()  # those who waited for keys that it held have been let go on

    def _fence(self, worker: int, epoch: int, parts: list[bytes]) -> list[tuple[int, int]]:
        """Hear nothing more of a dead worker; its transactions, and whether they were executed."""
        known = self.links.get(worker)
        if known is not None and known[0] == epoch:
            self._unlink(worker)
        self.executor.adopt(parts)
        return list(self.executor.open_transactions(coordinator(worker, epoch)).items())

    def _serve(self, serve: Callable[[int], object], link: int) -> None:
        before = self.runner.commands_processed
        serve(link)
        self.commands_at_once = max(self.commands_at_once, self.runner.commands_processed - before)
        self._serve_more()

    def _serve_all(self) -> None:
        self.executor.serve_all()
        self._serve_more()

    def _serve_more(self) -> None:
        if self.executor.has_more and not self.serve_due:
            self.serve_due = True
            self.loop.call_soon(self._serve_rest)

    def _serve_rest(self) -> None:
        self.serve_due = False
        self._serve(lambda _: self.executor.service(), 0)
        if self.port is not None:
            self.port.hearing.look()

    # Commands that wait

    def _await_deadline(self) -> None:
        """Wake up when the first of those that wait has waited long enough."""
        if self.deadline_timer is not None:
            self.deadline_timer.cancel()
        # Its time is up once the clock is beyond it.
        until_ms = self.executor.serving.blocking.deadline_ms + 1 - time.time() * 1000
        self.deadline_timer = self.loop.call_later(max(until_ms, 0.0) / 1000, self._expire_waiters)

    def _expire_waiters(self) -> None:
        self.deadline_timer = None
        if self.executor.expire_waiters():
            self._await_deadline()
        self._serve_more()

    # Control

    def _on_control(self, message: dict[str, Any]) -> Any:
        match message["op"]:
            case "topology":
                self._install(Topology.of(message))
            case "links":
                worker, epoch = message["worker"], message["epoch"]
                if self.links.get(worker, (0, 0))[0] <= epoch:  # else it has a successor
                    self._link(worker, epoch, message["turn"])
            case "fence":
                return self._fence(message["worker"], message["epoch"], message["parts"])
            case "complete":
                self.executor.complete(message["transactions"])
                self.appendonly.log.settle_output()  # nobody sees it before it outlives this shard
            case "end-transactions":
                self.executor.end_transactions(message["transactions"])
                self._serve_more()
            case "config":
                self._apply(message["changes"])
                if self.port is not None:
                    self.port.connections.apply_tls(message["changes"])
            case "join":
                return self._join()
            case "open-slots":
                return self._open_slots(message["slots"], message["closing"])
            case "dropped-slots":
                if self.port is not None:
                    self.port.drop_slots(message["slots"])
            case "heartbeat":
                return None
            case "sync-log":
                return self.appendonly.sync()
            case "settle-log":
                return self.appendonly.settle()
            case "log-sizes":
                return self.appendonly.sizes()
            case "log-pause":
                self.appendonly.log.pause_us = message["microseconds"]
            case "reload-log":
                return self.appendonly.reload()
            case "rewrite-prepare":
                return self.appendonly.prepare(message["log"], Path(message["directory"]))
            case "rewrite-cut":
                self.appendonly.go_on(message["era"], message["second"])
                if message["base"]:
                    self.saving.save(self.appendonly.begin_base(), keep=False, is_base=True)
            case "link-log":
                return self.appendonly.link(Path(message["target"]), message["shards"])
            case "rewrite-finish":
                return self.appendonly.finish_base()
            case "rewrite-commit":
                return self.appendonly.commit_base()
            case "rewrite-forget":
                return self.appendonly.forget_base()
            case "stats":
                return self.statistics()
            case "histograms":
                table = self.runner.table.table
                found = self.runner.histograms.pairs()
                if self.port is not None:  # of other commands: those that run in the session
                    found = {**self.port.dispatcher.counts.histograms.pairs(), **found}
                return {table.by_id[id].name.lower(): pairs for id, pairs in found.items()}
            case "histogram":
                return self.runner.histograms.together()
            case "survey":
                return self.surveying.answer(slots=message["slots"])
            case "libraries":
                return self.scripts.functions.codes
            case "purge":
                trim_memory()
            case "malloc":
                return allocator_figures()
            case operation if operation in slowlog.OPERATIONS:
                return self.monitor.answer(message)
            case accounts.OPERATION:
                self._change_users(message)
            case denials.OPERATION:
                return self.accounts.denials.take()
            case operation if operation in monitors.OPERATIONS:
                return self.monitors.answer(message)
            case "resetstat":
                self.runner.reset_statistics()
                self.keyspace.reset_statistics()
                self.lazyfreed_before = self.keyspace.lazyfreed
                self.runner.memory_limit.reset_statistics()
                self.expire_cycle_us = 0
                self.cron_us = 0
                self.commands_at_once = 0
                if self.port is not None:
                    self.port.connections.reset_statistics()
            case "pause":
                self._pause(message["mode"], message["until"])
                if self.port is not None:
                    return self.port.clients.answer(message)
            case operation if self.port is not None and operation in clients.OPERATIONS:
                return self.port.clients.answer(message)
            case "listeners" if self.port is not None:
                self.port.connections.take_over(self.boot.descriptors, message["kinds"])
            case "drain" if self.port is not None:
                return drain(self.port.connections, message["grace"], alone=message["alone"])
            case "hand-back":
                self.executor.serving.leave_slots(ALL_SLOTS, self._moved)
                self._serve_more()
            case "refuse":
                self.scripts.refused_writes = message["writes"] or None
                if self.port is not None:
                    self.port.dispatcher.set_refusals(message["loading"], message["writes"])
            case operation if operation in MOVING:
                return self.moving.answer(message)
            case operation if operation in SAVING:
                return self.saving.answer(message)
            case "pause-cron":
                self.cron_paused = bool(message["paused"])
            case "shutdown":
                if self.port is not None:
                    self.port.finish()
                self.executor.service()
                while self.executor.has_more:
                    self.executor.service()
                self.loop.call_soon(self._exit)
            case operation:
                raise ValueError(f"unknown control operation {operation!r}")
        return None

    def _install(self, topology: Topology) -> None:
        """Speak to those that are there now, and serve the slots that are ours by now."""
        self._link_all(topology)
        if self.port is not None:
            self.port.install(topology)
            self.port.hearing.install(topology)
        before, self.boot.topology = self.boot.topology, topology
        if len(topology.shards) != len(before.shards):
            self.appendonly.ask = self._ask_router if len(topology.shards) > 1 else None
            self._share_tracking()
        if topology.slots != before.slots:
            self.moving.own(self._slots_of(self.boot.index))
            self._share_memory()
            self._serve_more()

    def _moved(self, slot: int, session: Session) -> bytes:
        """Where a client at our port finds the keys of a slot that has gone."""
        assert self.port is not None
        owner = next(
            shard for first, last, shard in self.boot.topology.slots if first <= slot <= last
        )
        return self.port.cluster.moved(slot, owner, session)

    def _change_users(self, message: dict[str, Any]) -> None:
        if self.port is None:
            self.accounts.apply(message)
        else:
            self.port.dispatcher.change_users(message)
            self.port.schedule_flush()

    def _exit(self) -> None:
        self.appendonly.finish()
        os._exit(0)

    def _apply(self, changes: dict[str, Any]) -> None:
        self.settings.update(changes)
        apply_diagnosis(changes)
        self.values.update(changes)
        self.appendonly.apply(changes)
        slow_ms = min(int(self.values["latency-monitor-threshold"]), NEVER_MS)
        self.appendonly.log.slow_ns = slow_ms * 1_000_000
        if self.port is not None:
            self.port.apply(changes)
        if "notify-keyspace-events" in changes:
            self.runner.context.keyspace_events.set_classes(changes["notify-keyspace-events"])
        if "native-lane" in changes:
            self.runner.native_lane = bool(changes["native-lane"])
        self.scripts.busy_ms = int(self.values["busy-reply-threshold"])
        self.scripts.calls_all = bool(self.values.get("disable-deny-scripts", False))
        self.runner.set_limits(self.settings.proto_max_bulk_len)
        self.monitor.apply(self.values)
        self.surveying.keep(self.values["key-survey"] == "always")
        self.keyspace.watch_expiry(min(self.monitor.threshold_ms, NEVER_MS))
        tracking = bool(self.values["latency-tracking"])
        self.runner.set_monitor(self.monitor, tracking)
        if self.port is not None:
            self.port.dispatcher.set_memory_limit(self.boot.page, int(self.values["maxmemory"]))
            limit = self.port.connections.client_limit()
            self.port.dispatcher.set_client_limit(self.boot.page, True, self.boot.index, limit)
            self.port.dispatcher.set_monitor(self.monitor, tracking)
        self._share_tracking()
        self.keyspace.set_limits(changes)
        self.keyspace.lfu = b"lfu" in self.settings.maxmemory_policy
        self._share_memory()
        self.keyspace.lfu_log_factor = self.settings.lfu_log_factor
        self.keyspace.lfu_decay_minutes = self.settings.lfu_decay_time

    def _share_tracking(self) -> None:
        """Each shard has its share of the keys that clients may track."""
        keys_max = int(self.values["tracking-table-max-keys"])
        self.executor.tracking.keys_max = -(-keys_max // max(1, len(self.boot.topology.shards)))
        if self.executor.tracking.attached:
            self.executor.sweep_tracking()  # whose keys are too many now hears of it at once

    def _share_memory(self) -> None:
        """Keep maxmemory, of which this shard has the share of its slots."""
        self.runner.set_memory_limit(
            int(self.values["maxmemory"]),
            sum(
                last + 1 - first
                for first, last, owner in self.boot.topology.slots
                if owner == self.boot.index
            ),
            self.settings.maxmemory_policy,
            int(self.values["maxmemory-samples"]),
            int(self.values["maxmemory-eviction-tenacity"]),
        )

    async def _open_slots(self, states: Sequence[Sequence[int]], closing: int) -> None:
        await self.moving.free(slot for node, slot, *_ in states if node == self.boot.index)
        self._set_open_slots(states, closing)

    def _set_open_slots(self, states: Sequence[Sequence[int]], closing: int) -> None:
        """CLUSTER SETSLOT: know whose keys come and go one by one."""
        self.moving.open(
            {slot: bool(gives) for node, slot, _, gives in states if node == self.boot.index}
        )
        if self.port is not None:
            self.port.set_open_slots(states)
            self.port.dispatcher.closing = closing

    def _slots_of(self, shard: int) -> bytes | None:
        """A byte for each slot, 1 for those of a shard; None: there is no other shard."""
        slots = self.boot.topology.slots
        if all(owner == shard for _, _, owner in slots):
            return None
        return layout.slots_mask((first, last) for first, last, owner in slots if owner == shard)

    def statistics(self) -> dict[str, Any]:
        """The answer to {"op": "stats"}: router.stats.ShardStats."""
        keyspace = self.keyspace
        self.runner.refresh_time()
        process = process_figures()
        memory = self.memory.statistics(process["rss"])
        memory["overhead_memory"] += self.executor.tracking.figures[-1]
        return {
            **process,
            **memory,
            "processed": self.runner.commands_processed,
            "commands": self.runner.command_statistics(),
            "errors": {code.decode(errors="replace"): n for code, n in self.runner.errors.items()},
            "used_memory": self._used_memory(),
            "lazyfree_pending": keyspace.lazyfree_pending,
            "lazyfreed": keyspace.lazyfreed - self.lazyfreed_before,
            "expired_stale_percent": keyspace.expired_stale_percent,
            "databases": {
                number: [
                    keyspace.size(number),
                    keyspace.expiring_size(number),
                    keyspace.average_ttl_ms(number),
                    *self.memory.indexes()[number],
                ]
                for number in range(self.runner.context.databases)
                if keyspace.size(number)
            },
            "hits": keyspace.hits,
            "misses": keyspace.misses,
            "expired": keyspace.expired,
            "expired_time_cap_reached": keyspace.expired_time_cap_reached,
            "evicted": self.runner.memory_limit.evictor.evicted,
            "above_limit_ms": self.runner.memory_limit.above_ns // 1_000_000,
            "above_limit_now_ms": self.runner.memory_limit.above_now_ns() // 1_000_000,
            "expire_cycle_us": self.expire_cycle_us,
            "cron_us": self.cron_us,
            "commands_at_once": self.commands_at_once,
            "changes": keyspace.changes,
            "tracking": self.executor.tracking.figures,
            "subscriptions": self.runner.context.channels.figures,
            **self.scripts.statistics,
            "log": self.appendonly.figures(),
            "persistence": self.saving.figures(),
            "loading": self.loading.progress() if self.loading is not None else None,
            "blocked_clients": self.executor.serving.blocking.clients
            + (len(self.port.waits) if self.port is not None else 0),
            "blocking_keys": self.executor.serving.blocking.waited_keys,
            "blocking_keys_on_nokey": self.executor.serving.blocking.removal_keys,
            **({"clients": self.port.statistics()} if self.port is not None else {}),
        }

    def _used_memory(self) -> int:
        return self.keyspace.used_memory + int(self.executor.tracking.figures[-1])

    # Cron

    def _keep_memory_limit(self) -> None:
        """Evict what is above maxmemory though no command comes: other shards may have grown."""
        limit = self.runner.memory_limit
        self.runner.refresh_time()
        unfinished = limit.keep()
        self.executor.serve_waiters()  # who is told of evicted keys need not wait for a command
        if unfinished:
            self._serve_more()
            self.loop.call_soon(self._keep_memory_limit)
        else:
            used = self.boot.page.total("limited_memory") if limit.maximum else 0
            # Above it, another shard may have nothing to evict, and waits for this one.
            near = 0.001 if used > limit.maximum else 0.01
            pause = near if used > limit.maximum * 0.95 else 0.1
            self.loop.call_later(pause, self._keep_memory_limit)

    def _pause(self, mode: str, until: float) -> None:
        """CLIENT PAUSE: nothing expires until then."""
        self.expire_from = until if mode else 0.0
        self.runner.set_paused(bool(mode))

    def _cron(self) -> None:
        period = 1 / max(1, self.settings.hz)
        if self.cron_paused:
            self.loop.call_later(period, self._cron)
            return
        started = time.monotonic()
        if self.expire_from and started >= self.expire_from:
            self._pause("", 0.0)
        self.executor.serving.blocking.rest()
        if self.executor.tracking.sweeps:
            self.executor.sweep_tracking()
        self.appendonly.cron()
        self.surveying.cron()
        page, index = self.boot.page, self.boot.index
        page.set_shard(index, "used_memory", self._used_memory())
        page.set_shard(index, "keys", self.keyspace.total_size)
        page.set_shard(index, "changes", self.keyspace.changes)
        processed = self.runner.commands_processed
        if self.port is not None:
            self.port.cron()
            processed += self.port.dispatcher.counts.commands
            page.set_shard(index, "cycles", self.port.reactor.cycles)
            page.set_shard(index, "cycle_us", self.port.reactor.cycle_ns // 1000)
        page.set_shard(index, "commands", processed)
        ended = time.monotonic()
        if ended - self.collected_at > GARBAGE_INTERVAL_SECONDS:
            self.collected_at = ended
            gc.collect()
        self.cron_us += int((time.monotonic() - started) * 1e6)
        self.loop.call_later(period, self._cron)

    def _expire(self) -> None:
        """Remove expired keys, a step in each cron period, and more while many of them have."""
        pause = 1 / max(1, self.settings.hz)
        # For who has the whole shard, time stands still.
        frozen = self.cron_paused or self.expire_from or self.executor.locks.has_whole
        if self.settings.active_expire and not frozen:
            budget = min(EXPIRE_STEP_SECONDS, pause * EXPIRE_SHARE)
            unfinished = self.keyspace.expired_time_cap_reached
            started = time.monotonic()
            self.runner.refresh_time()
            self.keyspace.active_expire(int(budget * 1e6), self.settings.active_expire_effort)
            self.executor.serve_waiters()
            self._serve_more()
            elapsed = time.monotonic() - started
            self._note_expiry(elapsed)
            self.cron_us += int(elapsed * 1e6)
            if self.keyspace.expired_time_cap_reached != unfinished:
                pause = min(pause, elapsed * (1 / EXPIRE_SHARE - 1))
        self.loop.call_later(pause, self._expire)

    def _note_expiry(self, seconds: float) -> None:
        """Count what a cycle of active expiry took, and tell LATENCY of what was slow."""
        self.expire_cycle_us += int(seconds * 1e6)
        threshold = self.monitor.threshold_ms
        if threshold and seconds * 1e3 >= threshold:
            self.monitor.latency.add("expire-cycle", int(seconds * 1e3))
        if slowest := self.keyspace.slowest_expiry():
            self.monitor.latency.add("expire-del", slowest)


def shard_main(boot: Boot, table: NativeTable) -> None:
    """The life of a shard process; ends by os._exit."""
    apply_scheduling(boot.config["sched-batch"] == "yes", str(boot.config["shard-cpulist"]))
    tune_allocator()
    trace_disk()
    ShardProcess(boot, table).run()
