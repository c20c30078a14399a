"""A simulated server that runs the real code for replication, role changes, FAILOVER and WAIT.

It uses no files. Its dataset is just integer keys in database 0, so a {key: value} dict stands in
for a snapshot or an AOF.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from actors.ipc.health import Health
from actors.ipc.messages import ToChild
from actors.ipc.vitals import Vitals
from protocol.errors import CommandError
from protocol.reply import Reply
from replication.history import Position
from replication.primary.request import waits_path
from replication.primary.waits import ClientsLink
from replication.stream.recording import Recording
from replication.stream.snapshot import CHUNK_BYTES, Rdb
from router.config import Config
from router.control import admin
from router.control.clients.admin_blocks import AdminBlocks
from router.control.clients.client_pause import ClientPause
from router.control.clients.refusals import Refusals
from router.control.components import inject
from router.control.replication.continuity import Continuity
from router.control.replication.data_loss import DataLoss
from router.control.replication.failover import Failover
from router.control.replication.role import Replication
from router.control.supervisor.child import Role
from router.control.supervisor.supervisor import Supervisor
from router.replicator.replicator import Replicator
from router.worker.worker import Worker
from sessions.host.guard import Guard
from sessions.host.holding import Holding
from shards.replica.replica import ShardReplica
from tests.sim import world
from tests.sim.primary import Script
from tests.sim.replica import CALM
from tests.sim.sharers import Call
from tests.sim.wires import Loop, Requests
from tests.sim.world import SimHost, SimShard, SimWorker, World
from tests.support.shard import TABLE
from tests.support.slots import slot

Counters = dict[str, int]
PATIENCE_US = 20_000_000


class WorkerProcess(Worker, SimHost):
    """A simulated worker that handles control messages with the real code, but has no sockets."""

    connect, disconnect = SimHost.connect, SimHost.disconnect
    connection_closed, report_sample = SimHost.connection_closed, SimHost.report_sample
    cluster_node, spinning, cron_paused = None, None, False
    connections = SimpleNamespace(apply_tls=len)

    def __init__(self, boot: Any, table: Any) -> None:
        server = boot.worker.world
        with patch.object(world, "VirtualLoop", lambda _, wake: server.new_loop(wake)):
            SimHost.__init__(self, boot.worker)
        self.boot = boot
        self.settings.update(server.config.values, **server.replication.boot_settings)
        if not isinstance(self, Replicator):
            self.holding = Holding(self, boot.health, boot.rounds, boot.worker.index, self.settings)
        self.guard = Guard(boot.health, self.settings, self.scripts, self.reactor, self.holding)
        self.control = Requests(self.loop, server.loop, partial(server.answer, boot.worker.index))

    def _apply(self, changes: dict[str, Any]) -> None:
        self.settings.update(changes)
        if self.holding is not None:
            self.guard.refresh()


class ReplicatorProcess(Replicator, WorkerProcess):
    async def _listen(self) -> None:
        path = waits_path(self.boot.directory, self.boot.epoch)
        self.loop.listeners[path] = self.loop, partial(ClientsLink, self.waits)


class SimSupervisor:
    ask, notify = Supervisor.ask, Supervisor.notify
    stopping = is_loading = is_reloading = False

    def __init__(self, directory: str) -> None:
        self.plan = SimpleNamespace(directory=SimpleNamespace(path=directory), snapshots={})
        self.plan.nodes = []
        self.relinker = SimpleNamespace(repair_directory=lambda: True)
        self.settlement = SimpleNamespace(over=partial(asyncio.sleep, 0))
        self.health_changed = asyncio.Event()

    def adopt(self, coordinators: list[Any], shards: list[Any]) -> None:
        *self.workers, self.replicator = self.client_holders = coordinators
        self.shards = self.joined_shards = shards
        self.plan.slots = [(0, 0, shard) for shard in range(len(shards))]
        self.everyone = coordinators + shards

    def add_replicator(self) -> None:
        """Do nothing, because the simulated replicator is always running."""

    def is_deaf(self, child: Any) -> bool:
        return child.is_stuck


class Server(World):
    """A simulated server with a router, two workers, three shards and a replicator.

    It starts as if it had loaded a snapshot with the keys `data` and the replication ID and offset
    `position`. Other keyword arguments are config settings, such as `repl_diskless_sync_delay=0`.
    """

    def __init__(
        self,
        seed: int,
        directory: Path,
        data: Counters | None = None,
        position: Position | None = None,
        **directives: Any,
    ) -> None:
        super().__init__(seed, replace(CALM, workers=0))
        self.sockets = TemporaryDirectory()
        self.config = Config()
        directives = {"dir": str(directory), "repl_diskless_sync_delay": 0, **directives}
        self.config.values |= {name.replace("_", "-"): one for name, one in directives.items()}
        self.scripts: list[Script] = []
        self.loops: list[Loop] = []
        self.listeners: dict[Any, Any] = {}
        self.recordings: dict[int, Recording] = {}
        self.loop = self.new_loop()
        self.has_aof = False
        self.restarts: list[str] = []  # why all processes should have been restarted
        self.snapshot_chunks = 0  # chunks of padding to add to each snapshot
        self.supervisor: Any = SimSupervisor(self.sockets.name)
        self.supervisor.plan.page = SimpleNamespace(shard=self.published, workers=0, shards=0)
        self.refusals = Refusals(self.supervisor)
        pause = self.pause = ClientPause(clock=self.loop.time)
        self.replication = Replication(
            self.config, self.supervisor, self.refusals, pause, lambda is_replica: None
        )
        self.losses = DataLoss(
            *(self.config, self.supervisor, self.refusals, self.replication),
            *(lambda: self.has_aof, self.restarts.append, float, ()),
        )
        self.failover, self.elections, self.member = Failover(self.replication), None, None
        waits = self.replication.status, self.replication.catch_up
        self.blocks = AdminBlocks(self.supervisor, pause, *waits, int, bool)
        self._start_processes()
        files: Any = SimpleNamespace(
            files=SimpleNamespace(loaded_position=position), place=SimpleNamespace(path=directory)
        )
        Continuity(self.config, self.supervisor, self.replication, files, files).restore(
            from_aof=False
        )
        for shard in self.shards:
            self._load(shard, data or {})
        self.replication.process_ready(self.supervisor.replicator)
        self.result_of(self.replication.begin_serving())
        self.result_of(self.refusals.tell())

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        for loop in self.loops:
            loop.end()
        self.replicator.stream._close()
        for recording in self.recordings.values():
            recording.stop()
        self.sockets.cleanup()

    def published(self, shard: int, name: str) -> int:
        """Return a shard's statistic `name`, which a real router reads from shared memory.

        Only "keys", the key count, is supported.
        """
        assert name == "keys"
        return self.shards[shard].keyspace.total_size

    def new_loop(self, wake: Any = None) -> Loop:
        self.loops.append(Loop(self, self.listeners, wake))
        return self.loops[-1]

    # Processes

    def _start_processes(self) -> None:
        children, health = [], Health(Vitals(clock=lambda: 1))
        self.health, health.confirmations.clock = health, lambda: self.clock.now_us
        for index, role in enumerate([Role.WORKER, Role.WORKER, Role.REPLICATOR]):
            worker = SimWorker(self, index)
            boot = SimpleNamespace(
                worker=worker,
                epoch=1,
                directory=self.sockets.name,
                rounds=self.rounds,
                health=health,
                topology=self.topology(),
                page=SimpleNamespace(next_client_id=lambda: 10**6),
            )
            host = worker.host = (WorkerProcess if role is Role.WORKER else ReplicatorProcess)(
                boot, TABLE
            )
            self.workers.append(worker)
            self.outages |= {(index, shard.index): [[0, None]] for shard in self.shards}
            children.append(self._child(role, index, host.loop, host._on_control))
        for worker in self.workers:
            worker.hear(self.topology())
        self.replicator: Any = self.workers[-1].host
        self.replicator.stream.snapshot = self._snapshot
        shards = [
            self._child(Role.SHARD, shard.index, self.loop, partial(self._tell_shard, shard.index))
            for shard in self.shards
        ]
        self.supervisor.adopt(children, shards)

    def _child(self, role: Role, index: int, loop: Any, answer: Any) -> Any:
        child = SimpleNamespace(
            role=role, index=index, name=f"process {index}", epoch=1, restarts=0
        )
        child.exits_since_ready = 1
        child.state, child.ready, child.joined, child.is_stuck = "up", True, True, False
        child.health, child.link = "up", Requests(self.loop, loop, answer)
        return child

    def _load(self, shard: SimShard, data: Counters) -> None:
        ShardReplica(shard.executor.runner)
        for key, value in data.items():
            if self.owners[slot(key.encode())] == shard.index:
                shard.run(["SET", key, value])
        board = self.health.confirmations
        recording = Recording(
            self.sockets.name, self.loop, shard.keyspace, published=True, board=board
        )
        self.recordings[shard.index] = recording
        recording.loaded()

    def _tell_shard(self, index: int, message: ToChild) -> None:
        if message["op"] == "stream-switch":
            recording = self.recordings[index]
            (recording.follow if message["on"] else recording.stop)()

    def crash(self, index: int, unpublished: Call = ("PING",)) -> None:
        """Kill shard `index` and restart it at once. It keeps its data only if `has_aof` is set.

        The shard first runs the command `unpublished`, which never reaches the replication stream.
        """
        self.recordings[index].stop()
        self.shards[index].run(list(unpublished))
        logged = self.data if self.has_aof else {}
        self.shards[index].kill()
        asyncio._set_running_loop(self.loop)  # it may start a task
        try:
            self.replication.process_exited(self.supervisor.shards[index], planned=False)
            self.losses.process_exited(self.supervisor.shards[index], planned=False)
        finally:
            asyncio._set_running_loop(None)
        self.revive(index)
        self._load(self.shards[index], logged)

    def announce(self) -> None:
        self.version += 1
        self.supervisor.notify(self.supervisor.client_holders, self.topology().message())

    # The router

    async def answer(self, sender: int, message: ToChild) -> Any:
        match message["op"]:
            case "begin-admin-block":
                return await self.blocks.begin(self.supervisor.everyone[sender], message["names"])
            case "end-admin-block":
                return self.blocks.end(self.supervisor.everyone[sender])
            case "admin":
                return {"reply": await self.admin(message["args"], message["caller"])}
            case "replication-report":
                return self.replication.replicator.receive(message["status"])
            case "locate-replicator":
                return await self.replication.replicator.locate(waits_path)
            case "admit-primary":  # only a group or a migration refuses one
                return ""
        assert message["op"] == "stream-switch"
        return await self.supervisor.ask(self.supervisor.shards, message)

    async def admin(self, args: list[bytes], caller: dict[str, Any]) -> bytes:
        reply, handler = Reply(2), TABLE.table[args[0].decode()].handler
        parts = SimpleNamespace(**{"saver": None, "rewriter": None, **vars(self)})
        try:
            await inject(handler, parts, call=admin.Call(caller, args, reply))
        except CommandError as error:
            return b"-%b\r\n" % error.message
        return reply.take()

    @contextlib.asynccontextmanager
    async def _snapshot(self, *, on_cut: Any, record: bool, **_: Any) -> AsyncIterator[Rdb]:
        """Yield a snapshot for a full sync, with JSON in place of the RDB format.

        No write may be in flight. `on_cut` is awaited just before the data is captured. `record`
        starts the replication stream if it is not running yet.
        """
        await self.replicator.stream._at_cut(on_cut, record)
        data = json.dumps(self.data).encode()

        async def chunks() -> AsyncIterator[bytes]:
            for chunk in [data, *[b" " * CHUNK_BYTES] * self.snapshot_chunks]:
                yield chunk

        yield Rdb(chunks(), len(data) + self.snapshot_chunks * CHUNK_BYTES)

    # For tests

    @property
    def data(self) -> Counters:
        return {
            key.decode(): int(shard.keyspace.read_string(0, key))
            for shard in self.shards
            for key in list(shard.keyspace.keys(0))
        }

    def run_until(self, condition: Callable[[], object]) -> None:
        deadline_us = self.clock.now_us + PATIENCE_US
        while not condition() and self.clock.now_us < deadline_us:
            self.loop.poll()
            self.replicator.loop.poll()
            self.clock.step()
        for task in (task for loop in self.loops for task in loop.tasks):
            if task.done() and not task.cancelled():
                task.result()
        assert condition()

    def sleep(self, delay_us: int) -> None:
        end_us = self.clock.now_us + delay_us
        self.clock.at(end_us, int)
        self.run_until(lambda: self.clock.now_us >= end_us)

    def result_of(self, work: Awaitable[Any]) -> Any:
        task = self.loop.create_task(work)
        self.run_until(task.done)
        return task.result()

    def client(self, *pipelines: list[Call], worker: int | None = None) -> Script:
        index = self.random.randrange(2) if worker is None else worker
        return Script(self, pipelines, self.workers[index])

    def call(self, *calls: Call) -> list[bytes]:
        client = self.client(list(calls))
        self.run_until(lambda: len(client.replies) == len(calls))
        return client.replies
