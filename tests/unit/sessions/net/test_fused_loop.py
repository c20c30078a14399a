"""The native epoll loop (the reactor) and uvloop share a thread, and neither delays the other."""

from __future__ import annotations

import asyncio
import math
import os
import select
import socket
import threading

import pytest
import uvloop

from sessions.net.fused_loop import FusedLoop
from sessions.net.spinning import AUTOMATIC, AUTOMATIC_MICROSECONDS, spin_microseconds
from tests.support.rig import Rig

PATIENCE_SECONDS = 20


class World:
    def __init__(self) -> None:
        self.loop = uvloop.new_event_loop()
        self.reactor = Rig(1).reactor
        self.fused = FusedLoop(self.loop, self.reactor)
        self.event = os.eventfd(0)
        self.done = self.loop.create_future()

    def on_event(self, callback, events: int = select.EPOLLIN | select.EPOLLET) -> None:
        """Register `callback` for an eventfd, and signal that eventfd once.

        Nothing reads the eventfd, so without EPOLLET in `events` the callback runs again and again.
        """
        self.reactor.watch(self.event, events, callback)
        os.eventfd_write(self.event, 1)

    def finish(self, *_: object) -> None:
        if not self.done.done():
            self.done.set_result(None)

    def run(self) -> None:
        """Run the loop until `done` is set. Fail if that takes nearly all of PATIENCE_SECONDS.

        That would mean that the loop missed a wake-up, and slept until the timeout.
        """
        began = self.loop.time()
        self.loop.run_until_complete(asyncio.wait_for(self.done, PATIENCE_SECONDS))
        assert self.loop.time() - began < PATIENCE_SECONDS - 1


@pytest.fixture
def world():
    world = World()
    yield world
    world.fused.close()
    world.loop.close()
    os.close(world.event)


@pytest.mark.parametrize("events", [select.EPOLLIN | select.EPOLLET, select.EPOLLIN])
@pytest.mark.parametrize("spin", [0, 1_000_000])
@pytest.mark.parametrize("work", ["callback", "timer", "reader", "thread"])
def test_work_that_the_reactor_schedules_runs(world: World, work: str, spin: int, events) -> None:
    loop, (near, far) = world.loop, socket.socketpair()
    thread = threading.Thread(target=loop.call_soon_threadsafe, args=[world.finish])
    pending = [
        {
            "callback": lambda: loop.call_soon(world.finish),
            "timer": lambda: loop.call_later(0.005, world.finish),
            "reader": lambda: loop.add_reader(near.fileno(), world.finish),
            "thread": thread.start,
        }[work]
    ]
    with near, far:
        far.send(b"x")
        world.fused.set_spin(spin)
        loop.call_later(0.002, world.on_event, lambda: pending and pending.pop()(), events)
        world.run()
        loop.remove_reader(near.fileno())


@pytest.mark.parametrize("spin", [0, 1_000_000])
def test_held_replies_are_sent_although_no_event_follows(world: World, spin: int) -> None:
    near, far = socket.socketpair()
    with far:
        near.setblocking(False)
        session = world.reactor.adopt(near, (1, "", ""))
        world.reactor.linger_ns = 1_000_000
        world.fused.set_spin(spin)
        far.sendall(b"PING\r\nGET unanswered\r\n")
        world.loop.add_reader(far.fileno(), world.finish)
        world.run()
        world.loop.remove_reader(far.fileno())
        assert far.recv(100) == b"+PONG\r\n"
        assert not world.reactor.due_ns
        session.abort()


def test_a_busy_loop_does_not_starve_the_reactor(world: World) -> None:
    def again() -> None:
        if not world.done.done():
            world.loop.call_soon(again)

    again()
    world.loop.call_later(0.002, world.on_event, world.finish)
    world.run()


def test_an_exception_in_the_reactor_counts_as_a_failed_callback(world: World) -> None:
    world.loop.set_exception_handler(lambda loop, context: world.done.set_result(context))
    world.on_event(lambda: 1 / 0)
    world.run()
    assert isinstance(world.done.result()["exception"], ZeroDivisionError)
    assert "handle" in world.done.result()  # such an error makes a worker exit


def test_spinning_stops_when_it_finds_nothing(world: World) -> None:
    def wait(times: int) -> None:
        world.loop.call_later(0.002, *((wait, times - 1) if times else (world.finish,)))

    world.fused.set_spin(10)
    wait(50)
    world.run()
    assert 0 < world.fused.spins <= 10


def test_spinning_needs_a_cpu_for_every_process(monkeypatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: {0, 1, 2})
    for setting, microseconds in (20, 20), (AUTOMATIC, AUTOMATIC_MICROSECONDS):
        assert spin_microseconds(setting, 8, math.inf, processes=8, peers=3) == microseconds
        assert spin_microseconds(setting, 8, math.inf, processes=9, peers=3) == 0
        assert spin_microseconds(setting, 8, math.inf, processes=5, peers=4) == 0
        assert spin_microseconds(setting, 64, 7.5, processes=8, peers=3) == 0


def test_automatic_spinning_leaves_room_on_small_machines_and_in_quotas() -> None:
    assert spin_microseconds(AUTOMATIC, 3, math.inf, processes=2, peers=1) == 0
    assert spin_microseconds(AUTOMATIC, 4, math.inf, processes=2, peers=1) > 0
    assert spin_microseconds(AUTOMATIC, 64, 8, processes=8, peers=1) == 0
    assert spin_microseconds(AUTOMATIC, 64, 9, processes=8, peers=1) > 0
    assert spin_microseconds(20, 2, 2, processes=2, peers=1) == 20


def test_a_loop_spins_only_while_it_expects_input(world: World) -> None:
    expectations = [True, True]
    world.fused.set_spin(100, lambda: bool(expectations and expectations.pop()))

    def wait(times: int) -> None:
        world.loop.call_later(0.003, *((wait, times - 1) if times else (world.finish,)))

    wait(8)
    world.run()
    assert world.fused.spins <= 2
    assert not expectations
