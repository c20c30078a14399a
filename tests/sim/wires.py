"""Simulated connections for code that is written against asyncio."""

from __future__ import annotations

import asyncio
import inspect
import select
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from actors.ipc.messages import ToChild
from tests.sim.router import DELAY_US_MAX, ShardLoop
from tests.sim.world import World


class Loop(ShardLoop):
    """A simulated event loop that can connect to other loops of the same simulation.

    `listeners` maps each socket path or port to the loop that listens there and its protocol
    factory.
    """

    def __init__(self, world: World, listeners: dict[Any, Any], wake: Any = None) -> None:
        super().__init__(world.clock, wake or (lambda: world.clock.after(10, self.run_ready)))
        self.world = world
        self.listeners = listeners
        self.readers: dict[int, Callable[[], object]] = {}
        self.tasks: list[asyncio.Task[Any]] = []
        self.wires: dict[Loop, Wire] = {}  # a control link keeps requests and answers in order
        self._poller = select.poll()

    def create_task(self, coroutine: Any, **options: Any) -> Any:
        self.tasks.append(super().create_task(coroutine, **options))
        return self.tasks[-1]

    def add_reader(self, fd: Any, callback: Any, *args: Any) -> None:
        # The descriptor is real, but only this process writes to it, so runs stay deterministic.
        self.readers[fd] = partial(callback, *args)
        self._poller.register(fd, select.POLLIN)

    def remove_reader(self, fd: Any) -> Any:
        if self.readers.pop(fd, None) is not None:
            self._poller.unregister(fd)

    def poll(self) -> None:
        if self.readers and not self.ready and self._poller.poll(0):
            self.call_soon(self._read)

    def _read(self) -> None:
        for fd, _ in self._poller.poll(0):
            self.readers.get(fd, int)()

    async def create_unix_connection(self, factory: Any, path: Any) -> Any:
        if path not in self.listeners:
            raise ConnectionRefusedError
        loop, accept = self.listeners[path]
        connect(self, factory(), loop, accept())

    async def getaddrinfo(self, host: str, port: int, **_: Any) -> Any:
        return [(0, 0, 0, "", (host, port))]

    async def create_connection(self, factory: Any, host: str, port: int, **_: Any) -> Any:
        await self.create_unix_connection(factory, port)

    def end(self) -> None:
        """Cancel all remaining tasks, and run the loop until they have finished."""
        self.abandoned = True
        self.run_ready()
        while [task.cancel() for task in self.tasks if not task.done()]:
            self.run_ready()


class Wire:
    """Schedules callbacks on an event loop after random delays, without reordering them."""

    def __init__(self, loop: Loop) -> None:
        self.loop = loop
        self.due_us = 0

    def post(self, callback: Callable[..., object], *args: Any) -> None:
        world = self.loop.world
        self.due_us = max(self.due_us, world.clock.now_us + world.random.randrange(DELAY_US_MAX))
        world.clock.at(self.due_us, partial(self.loop.call_soon, callback, *args))


class Requests:
    """A simulated control link that carries requests from one event loop to another.

    `answer(message)` runs on the loop `target`, and its result goes back to `source`.
    """

    def __init__(self, source: Loop, target: Loop, answer: Callable[[ToChild], Any]) -> None:
        self.there = source.wires.setdefault(target, Wire(target))
        self.back = target.wires.setdefault(source, Wire(source))
        self.answer = answer

    def start_request(self, message: ToChild) -> asyncio.Future[Any]:
        future = self.back.loop.create_future()
        self.there.post(self._serve, message, future)
        return future

    request = notify = start_request

    def _serve(self, message: ToChild, future: asyncio.Future[Any]) -> None:
        def reply(answer: Any) -> None:
            self.back.post(lambda: future.done() or future.set_result(answer))

        answer = self.answer(message)
        if inspect.isawaitable(answer):
            task = self.there.loop.create_task(answer)
            task.add_done_callback(lambda _: task.cancelled() or reply(task.result()))
        else:
            reply(answer)


class Transport(asyncio.Transport):
    """One end of a connection. Writes may arrive in pieces, and count as buffered until they do."""

    other: Transport

    def __init__(self, loop: Loop, protocol: Any) -> None:
        super().__init__()
        self.wire = Wire(loop)
        self.protocol = protocol
        self.unsent: deque[bytes] = deque()
        self.high_bytes = 1 << 30
        self.closed = self.is_full = self.is_paused = False

    def write(self, data: Any) -> None:
        at = self.wire.loop.world.random.randint(0, 2 * len(data))
        for piece in filter(None, (data[:at], data[at:])):
            self.unsent.append(piece)
            self.other.wire.post(self.other._read)
        if self.get_write_buffer_size() > self.high_bytes and not self.is_full:
            self.is_full = True
            self.protocol.pause_writing()

    def _read(self) -> None:
        if self.other.unsent and not self.is_paused and not self.closed:
            self.protocol.data_received(self.other.unsent.popleft())
            if self.other.is_full:
                self.other.wire.post(self.other._drained)

    def _drained(self) -> None:
        if self.is_full and not self.unsent and not self.closed:
            self.is_full = False
            self.protocol.resume_writing()

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False
        for _ in self.other.unsent:
            self.wire.post(self._read)

    def set_write_buffer_limits(self, high: Any = None, low: Any = None) -> None:
        self.high_bytes = high

    def get_write_buffer_size(self) -> int:
        return sum(map(len, self.unsent))

    def is_closing(self) -> bool:
        return self.closed

    def abort(self) -> None:
        if not self.closed:
            self.closed = True
            self.wire.post(self.protocol.connection_lost, None)
            self.other.wire.post(self.other.abort)


def connect(loop: Loop, protocol: Any, other_loop: Loop, other_protocol: Any) -> None:
    ours, theirs = Transport(loop, protocol), Transport(other_loop, other_protocol)
    ours.other, theirs.other = theirs, ours
    theirs.wire.post(other_protocol.connection_made, theirs)
    protocol.connection_made(ours)
