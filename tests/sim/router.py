"""Adds the router's slot migration to the simulation. Processes may crash at any step of it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from actors.ipc.aof_board import AofBoard
from actors.ipc.control import ControlClosed
from actors.ipc.messages import ToChild
from actors.ipc.passage import Passage
from router.config import Config
from router.control.durability.aof.location import AofLocation
from router.control.maintenance.scheduler import Scheduler
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.mover import SlotMover
from shards.migration.moving import Moving
from tests.sim.clock import VirtualLoop
from tests.sim.world import Options, SimShard, SimWorker, World, only
from tests.support.slots import SLOTS

DELAY_US_MAX = 400
"""The longest random delay of a control message. Messages to one process stay in order."""


class Control:
    """The router's end of the control link to a process. A restarted process gets a new one."""

    def __init__(self, world: MovingWorld, process: SimShard | SimWorker) -> None:
        self.world = world
        self.process = process
        self.waiting: list[asyncio.Future[Any]] = []
        self.answers: list[Any] = []  # the coroutines of asynchronous request handlers
        self.arrived_us = 0  # the next message is delivered after this time
        self.begun: list[Any] = []  # the same coroutines as in `answers`
        self.sent: Callable[[ToChild], object] = lambda message: None

    def post(self, event: Callable[[], object]) -> None:
        """Schedule `event`, the arrival of a control message at `self.process`.

        It runs after a random delay, in the order posted, and only if the process is still alive.
        """
        now = self.world.clock.now_us + self.world.random.randrange(1, DELAY_US_MAX)
        self.arrived_us = max(self.arrived_us + 1, now)
        self.world.clock.at(self.arrived_us, lambda: event() if self.process.alive else None)

    def start_request(self, message: ToChild) -> asyncio.Future[Any]:
        self.sent(message)
        future = self.world.loop.create_future()
        self.waiting.append(future)
        self.post(lambda: self.deliver(message, future))
        return future

    def notify(self, message: ToChild) -> None:
        self.start_request(message)

    def deliver(self, message: ToChild, future: asyncio.Future[Any]) -> None:
        if message["op"] == "heartbeat":
            answer = None
        elif isinstance(self.process, SimShard):
            answer = self.world.moving[self.process].answer(message)
            self.process.wake()
        else:
            answer = self.process.host.clients.answer(message)
        if inspect.isawaitable(answer):
            self.answers.append(answer)
            loop = self.loop
            self.begun.append(answer)
            task = loop.create_task(answer)  # type: ignore[arg-type]
            task.add_done_callback(lambda done: self.reply(done.result(), future))
            loop.wake()
        else:
            self.reply(answer, future)
        if isinstance(self.process, SimWorker):
            self.process.wake()

    @property
    def loop(self) -> VirtualLoop:
        if isinstance(self.process, SimWorker):
            return self.process.host.loop  # type: ignore[return-value]
        return self.world.shard_loop

    def reply(self, answer: Any, future: asyncio.Future[Any]) -> None:
        def arrive() -> None:
            if not future.done():
                future.set_result(answer)
                self.world.wake(self.world.loop)

        self.world.clock.after(self.world.random.randrange(1, DELAY_US_MAX), arrive)

    def close(self) -> None:
        """Fail all pending requests, because the process has died."""
        for answer in self.answers:
            if inspect.getcoroutinestate(answer) == inspect.CORO_CREATED:
                answer.close()  # it never started
        for future in self.waiting:
            if not future.done():
                future.set_exception(ControlClosed())
                future.exception()
                self.world.wake(self.world.loop)
        for answer in self.begun:
            if inspect.iscoroutine(answer) and inspect.getcoroutinestate(answer) == "CORO_CREATED":
                answer.close()  # it will never run


class Child:
    """The router's handle on the worker or shard `group[index]`. It stays valid across restarts."""

    joined = True
    leaving = False

    def __init__(self, world: MovingWorld, group: Sequence[Any], index: int) -> None:
        self.world = world
        self.group = group
        self.index = index
        self.name = f"process {index}"

    @property
    def epoch(self) -> int:
        """The process's epoch, which goes up by one with each restart.

        For a dead process, this is the epoch that its replacement will have.
        """
        process = self.group[self.index]
        return int(process.epoch) + (not process.alive)

    @property
    def ready(self) -> bool:
        return bool(self.group[self.index].alive)

    @property
    def link(self) -> Control | None:
        return self.world.control(self.group[self.index]) if self.ready else None


class SimSupervisor:
    """A stand-in for the parts of the router's Supervisor that SlotMover uses."""

    def __init__(self, world: MovingWorld) -> None:
        self.world = world
        self.plan = SimpleNamespace(
            slots=world.topology().slots,
            shards=len(world.shards),
            page=SimpleNamespace(total=lambda name: 0, shard=self.figure),
            passage=world.passage,
            aof_board=AofBoard(),
        )
        self.shards = [Child(world, world.shards, index) for index in range(len(world.shards))]
        self.workers = [Child(world, world.workers, index) for index in range(len(world.workers))]
        self.client_holders = self.coordinators = self.workers

    def figure(self, shard: int, name: str) -> int:
        """Return the shard's stat `name`, which a real router reads from shared memory."""
        keyspace = self.world.shards[shard].keyspace
        if name == "plain_memory":
            return keyspace.used_memory + keyspace.compression_saving
        return int(getattr(keyspace, name))

    async def ask(self, children: Sequence[Child], message: ToChild, _: float = 0) -> list[Any]:
        asked = [child.link.start_request(message) for child in children if child.link]
        answers = await asyncio.gather(*asked, return_exceptions=True)
        return [None if isinstance(answer, BaseException) else answer for answer in answers]

    def broadcast_topology(self) -> None:
        self.world.adopt_owners()

    async def informed(self, children: Sequence[Child]) -> None:
        await self.ask(children, {"op": "heartbeat"})


class ShardLoop(VirtualLoop):
    """An event loop that asks the simulation to run it whenever a callback is queued."""

    def call_soon(self, callback: Callable[..., object], *args: Any, **given: Any) -> Any:  # type: ignore[override]
        handle = super().call_soon(callback, *args, **given)
        self.wake()
        return handle


class MovingWorld(World):
    """A simulation that starts `moves` slot migrations at random times."""

    def __init__(self, seed: int, options: Options, directory: Path, moves: int = 6) -> None:
        self.controls: dict[SimShard | SimWorker, Control] = {}
        self.moving: dict[SimShard, Moving] = {}
        self.passage = Passage()
        super().__init__(seed, options)
        self.loop = VirtualLoop(self.clock, lambda: self.wake(self.loop))  # type: ignore[abstract]
        self.shard_loop = ShardLoop(  # type: ignore[abstract]
            self.clock, lambda: self.wake(self.shard_loop)
        )
        for shard in self.shards:
            self.equip(shard)
        config = Config()
        config.values |= {"appendonly": False, "dir": str(directory)}
        supervisor: Any = SimSupervisor(self)
        self.moves = SlotMover(config, supervisor, Scheduler(), AofLocation(config))
        self.jobs: list[Job] = []
        for _ in range(moves):
            self.at_random(self.begin_move)

    def wake(self, loop: VirtualLoop) -> None:
        self.clock.after(self.random.randrange(1, 60), loop.run_ready)

    def control(self, process: SimShard | SimWorker) -> Control:
        return self.controls.setdefault(process, Control(self, process))

    # Shards

    def owned(self, index: int) -> bytes:
        return bytes(self.owners).translate(only(index))

    def equip(self, shard: SimShard) -> None:
        def step(call: Callable[[], None]) -> None:
            if shard.alive:
                call()
                self.wake(self.shard_loop)

        self.moving[shard] = Moving(
            shard.executor.runner,
            shard.executor,
            self.owned(shard.index),
            moved=lambda slot, session: b"",
            call_later=lambda _, call: self.clock.after(20, lambda: step(call)),
            on_released=shard.wake,
            passage=self.passage,
            shard=shard.index,
            clock=lambda: self.clock.now_us / 1e6,
        )

    def revive(self, index: int) -> None:
        super().revive(index)
        self.equip(self.shards[index])

    def kill_shard(self) -> None:
        super().kill_shard()
        self.close_controls()

    def kill_worker(self) -> None:
        super().kill_worker()
        self.close_controls()
        for worker in self.workers:
            if worker not in self.controls:
                worker.host.clients.hold(self.moves.holds.held)

    def close_controls(self) -> None:
        for process, control in self.controls.items():
            if not process.alive:
                control.close()

    # Slots

    def some_slots(self) -> Sequence[int]:
        """Choose the slots for the next migration."""
        first = self.random.randrange(SLOTS)
        return range(first, min(SLOTS, first + self.random.randrange(1, SLOTS)))

    def begin_move(self) -> None:
        slots = self.some_slots()
        asyncio._set_running_loop(self.loop)
        try:
            self.jobs.append(self.moves.begin(slots, self.random.randrange(len(self.shards))))
        finally:
            asyncio._set_running_loop(None)
        self.wake(self.loop)

    def adopt_owners(self) -> None:
        """Take the new slot map from the SlotMover, and send it to all processes."""
        self.owners = self.moves.owners
        self.note(
            f"slots of the shards: {[self.owners.count(shard.index) for shard in self.shards]}"
        )
        self.announce()

    def announce(self) -> None:
        """Send a new version of the topology to all workers and shards.

        Each process receives it after the control messages that were already sent to that process.
        """
        self.version += 1
        topology = self.topology()
        for worker in self.workers:
            self.control(worker).post(partial(worker.hear, topology))
        for shard in self.shards:
            self.control(shard).post(partial(self.hear, shard, self.owned(shard.index)))

    def hear(self, shard: SimShard, owned: bytes) -> None:
        self.moving[shard].own(owned)
        shard.wake()

    def shard_was_down(self, client: Any, request: Any) -> bool:
        """Return whether any shard was down while `request` was in flight.

        All shards count, because the request's keys may have been on any of them.
        """
        assert request.sent_us is not None
        return any(
            end is None or end >= request.sent_us
            for shard in self.shards
            for _, end in self.outages[client.worker.index, shard.index]
        )
