"""The watchdog, with fake child processes: what it detects, logs and does."""

from __future__ import annotations

import asyncio
import logging
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from actors.ipc.health import Health
from actors.ipc.vitals import ROUTER, Vitals
from actors.system.activity import Activity
from actors.system.disk_queue import DATA_DISK
from persistence.files.durable import sync_directory
from router.control.supervisor.child import Child, Role
from router.control.supervisor.watchdog import REPLACEMENT_SECONDS_MAX, SILENT_MS, Watchdog

LOOK_MS = 500
STALE_LOOKS = SILENT_MS // LOOK_MS - 1


class FakeLink:
    """A control link whose requests stay pending until the test calls `answer`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.asked: list[asyncio.Future[Any]] = []
        self.told: list[dict[str, Any]] = []

    def notify(self, message: dict[str, Any]) -> None:
        self.told.append(message)

    def start_request(self, message: dict[str, Any]) -> asyncio.Future[Any]:
        self.asked.append(self.loop.create_future())
        return self.asked[-1]

    def answer(self) -> None:
        for future in self.asked:
            if not future.done():
                future.set_result(None)


class FakeSupervisor:
    def __init__(self, health: Health) -> None:
        self.plan = SimpleNamespace(health=health)
        self.loop = asyncio.new_event_loop()
        self.shards = [self.child(Role.SHARD, 0)]
        self.workers = self.coordinators = [self.child(Role.WORKER, 0)]
        self.everyone = [*self.workers, *self.shards]
        self.health_changed = asyncio.Event()
        self.killed: list[str] = []

    def child(self, role: Role, index: int) -> Child:
        child = Child(role, index, ready=True, pid=1)
        child.link = FakeLink(self.loop)  # type: ignore[assignment]
        return child

    def kill_child(self, child: Child) -> None:
        self.killed.append(child.name)


class Scene:
    def __init__(self, **timeouts: int) -> None:
        self.now_ms = 1
        self.runs = False  # whether the processes use CPU time
        self.vitals = Vitals(lambda: self.now_ms, self.sample)
        self.supervisor = FakeSupervisor(Health(self.vitals))
        self.dog = Watchdog(
            self.supervisor,  # type: ignore[arg-type]
            lambda: {"worker": 0, "shard": 0} | timeouts,
            lambda: 0,
        )
        self.shard, self.worker = self.supervisor.shards[0], self.supervisor.workers[0]
        for child in self.supervisor.everyone:
            self.vitals.started(child.number, child.pid)

    def sample(self, pid: int) -> Activity:
        return Activity("waiting", self.now_ms if self.runs else 0)

    def look(self, times: int, *answering: Child) -> None:
        for _ in range(times):
            self.now_ms += LOOK_MS
            for child in answering:
                self.vitals.beat(child.number)
            self.dog.look()


@pytest.fixture
def scene() -> Any:
    scenes: list[Scene] = []

    def make(**timeouts: int) -> Scene:
        scenes.append(Scene(**timeouts))
        return scenes[-1]

    yield make
    for one in scenes:
        one.supervisor.loop.close()


def test_each_fsync_of_a_long_disk_job_counts_as_progress(scene, tmp_path):
    one = scene()
    one.dog = Watchdog(one.supervisor, lambda: {"worker": 0, "shard": 0}, lambda: 0, lambda: True)
    step = threading.Barrier(2, timeout=60)

    def job():
        step.wait()
        sync_directory(tmp_path)
        step.wait()
        step.wait()

    async def scenario():
        one.look(1, one.shard, one.worker)
        done = DATA_DISK.run(job)
        inactive_ms = []
        for steps in (2, 1):
            one.look(3, one.shard, one.worker)
            inactive_ms.append(one.vitals.inactive_ms(ROUTER))
            for _ in range(steps):
                step.wait()
        await done
        return inactive_ms

    assert asyncio.run(scenario()) == [3 * LOOK_MS, 2 * LOOK_MS]


def test_processes_that_answer_are_up(scene: Any) -> None:
    one = scene()
    one.look(10, one.shard, one.worker)
    assert one.shard.state == one.worker.state == "up"


def test_one_that_neither_answers_nor_runs_is_stuck(
    scene: Any, caplog: pytest.LogCaptureFixture
) -> None:
    one = scene()
    one.look(STALE_LOOKS, one.worker)
    assert one.shard.state == "up"
    one.look(1, one.worker)
    assert one.shard.state == "stuck"
    assert one.worker.state == "up"
    one.look(20, one.worker)
    assert one.worker.link.told == [{"op": "stuck", "shards": [0]}]
    said = [record.message for record in caplog.records]
    assert len(said) == 1, said
    assert "shard 0 (pid 1) is stuck" in said[0]
    caplog.set_level(logging.WARNING)
    one.look(1, one.shard, one.worker)
    assert one.shard.state == "up"
    assert "responding again" in caplog.records[-1].message
    assert one.worker.link.told[1:] == [{"op": "stuck", "shards": []}]
    assert one.supervisor.killed == []


def test_one_with_a_long_command_is_busy_and_never_killed(scene: Any) -> None:
    one = scene(shard=1, worker=1)
    one.runs = True
    one.look(50)
    assert one.shard.state == one.worker.state == "busy"
    assert one.supervisor.killed == []


def test_who_is_stuck_for_too_long_is_killed(scene: Any) -> None:
    one = scene(worker=10)
    one.look(19)
    assert one.supervisor.killed == []
    one.look(1)
    assert one.supervisor.killed == ["worker 0"]
    assert one.shard.state == "stuck"


def test_a_new_incarnation_begins_anew(scene: Any) -> None:
    one = scene()
    one.look(10)
    one.shard.epoch += 1
    one.vitals.started(one.shard.number, 2)
    one.shard.link = FakeLink(one.supervisor.loop)
    one.look(1)
    assert one.shard.state == "up"


def test_a_stuck_shard_is_up_as_soon_as_it_answers(scene: Any) -> None:
    one = scene()
    one.look(STALE_LOOKS + 1, one.worker)
    one.shard.link.answer()
    one.supervisor.loop.run_until_complete(asyncio.sleep(0))
    assert one.shard.state == "up"
    assert [message["shards"] for message in one.worker.link.told] == [[0], []]


@pytest.mark.parametrize("timeout", [0, 10], ids=["never killed", "survives the kill"])
def test_a_stuck_worker_that_is_not_replaced_is_a_fault(scene: Any, timeout: int) -> None:
    one = scene(worker=timeout)
    health = one.supervisor.plan.health
    one.dog._is_running, one.dog._grace = True, lambda: 5
    one.look((timeout + REPLACEMENT_SECONDS_MAX) * 1000 // LOOK_MS, one.shard)
    assert health.faults == 0
    one.look(1, one.shard)
    assert health.fault == "Worker 0 is not responding"
    one.look(1, one.shard, one.worker)
    assert health.fault == ""


@pytest.mark.parametrize("holds_requests", [False, True])
def test_a_hung_disk_job_is_a_fault_only_while_requests_wait_for_it(
    scene: Any, monkeypatch: pytest.MonkeyPatch, holds_requests: bool
) -> None:
    hung = SimpleNamespace(completed=1, is_busy=True)
    monkeypatch.setattr("router.control.supervisor.watchdog.DATA_DISK", hung)
    one = scene()
    one.dog._is_running, one.dog._grace = True, lambda: 5
    one.dog._holds_requests = lambda: holds_requests
    one.vitals.started(ROUTER, 1)
    one.look(12, one.shard, one.worker)
    assert one.supervisor.plan.health.fault == "Router is waiting for the disk" * holds_requests
