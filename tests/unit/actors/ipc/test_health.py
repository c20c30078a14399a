"""Tests the rules for declaring a server unhealthy because of a stalled process or a hung disk.

The clock and the kernel are simulated.
"""

from __future__ import annotations

import os

import pytest

from actors.ipc.health import RECOVERY_MS, Health
from actors.ipc.vitals import (
    BEAT_MS,
    DISK_BLOCKS_LOOP,
    DISK_COMPLETED,
    DISK_IN_FLIGHT,
    FIRST_SHARD,
    REPLICATOR,
    ROUTER,
    Vitals,
)
from actors.system.activity import Activity, activity_of

GRACE_MS = 5000
WORKER, SHARD = 0, FIRST_SHARD
EVERYONE = {WORKER, SHARD, REPLICATOR, ROUTER}


class Machine:
    def __init__(self) -> None:
        self.now_ms, self.state, self.uses_cpu = 1, "stopped", False
        self.health = Health(Vitals(lambda: self.now_ms, self.sample))
        for process in EVERYONE:
            self.health.vitals.started(process, 1)
        self.health.configure(GRACE_MS, shards=1)

    def sample(self, pid):
        return Activity(self.state, self.now_ms if self.uses_cpu else 0)

    def run(self, ms, silent=None, needs_disk=False):
        for _ in range(ms // BEAT_MS):
            self.now_ms += BEAT_MS
            for process in EVERYONE - {silent}:
                self.health.vitals.beat(process, needs_disk=needs_disk)
            self.health.look()


@pytest.mark.parametrize("state", ["stopped", "waiting"])
@pytest.mark.parametrize("process", [SHARD, REPLICATOR, ROUTER])
def test_inactivity_is_a_fault_after_the_grace_period(process, state):
    machine = Machine()
    machine.state = state
    for faults in (1, 2):
        machine.run(GRACE_MS, process)
        assert machine.health.culprit is None
        machine.run(4 * BEAT_MS, process)
        assert (machine.health.culprit, machine.health.faults) == (process, faults)
        machine.run(RECOVERY_MS)
        assert machine.health.fault == ""


@pytest.mark.parametrize(("state", "uses_cpu"), [("runnable", False), ("waiting", True)])
def test_a_starved_or_busy_process_is_no_fault(state, uses_cpu):
    machine = Machine()
    machine.state, machine.uses_cpu = state, uses_cpu
    machine.run(20 * GRACE_MS, SHARD)
    assert machine.health.faults == 0


@pytest.mark.parametrize("on_loop", [False, True])
def test_a_hung_disk_is_a_fault_and_a_slow_one_is_not(on_loop):
    machine = Machine()
    machine.state, machine.uses_cpu = "waiting", True
    disk = machine.health.vitals.disk_of(SHARD)
    disk[DISK_IN_FLIGHT], disk[DISK_BLOCKS_LOOP] = 1, on_loop
    waiting = {"silent": SHARD} if on_loop else {"needs_disk": True}
    for _ in range(5):
        machine.run(GRACE_MS, **waiting)
        disk[DISK_COMPLETED] += 1
    assert machine.health.faults == 0
    machine.run(GRACE_MS + 2 * BEAT_MS, **waiting)
    assert machine.health.fault == "Shard 0 is waiting for the disk"
    disk[DISK_IN_FLIGHT] = 0
    machine.run(RECOVERY_MS, **waiting)
    assert machine.health.fault == ""


def test_a_hung_disk_that_no_request_needs_is_no_fault():
    machine = Machine()
    machine.health.vitals.disk_of(SHARD)[DISK_IN_FLIGHT] = 1
    machine.run(2 * GRACE_MS)
    assert machine.health.faults == 0


def test_a_stopped_worker_is_no_fault():
    machine = Machine()
    machine.run(2 * GRACE_MS, WORKER)
    assert machine.health.faults == 0


def test_a_suspension_neither_causes_a_fault_nor_ends_one():
    machine = Machine()
    machine.now_ms += 100 * GRACE_MS
    machine.run(GRACE_MS // 2, SHARD)
    assert machine.health.faults == 0
    machine.run(GRACE_MS, SHARD)
    machine.now_ms += 100 * GRACE_MS
    machine.run(4 * BEAT_MS, SHARD)
    assert (machine.health.culprit, machine.health.faults) == (SHARD, 1)


def test_retries_after_a_failed_load_are_no_progress():
    machine = Machine()
    for _ in range(3):
        machine.health.set_failing(SHARD, True)
        machine.run(GRACE_MS // 2)
    assert machine.health.fault == "Shard 0 is down"
    machine.health.set_failing(SHARD, False)
    machine.run(RECOVERY_MS)
    assert machine.health.fault == ""


def test_the_count_of_good_replicas_expires():
    machine = Machine()
    machine.health.set_good_replicas(2)
    machine.run(1000, REPLICATOR)
    assert (machine.health.good_replicas(1000), machine.health.good_replicas(999)) == (2, 0)


def test_the_kernel_reports_this_process_as_running():
    first, second = activity_of(os.getpid()), activity_of(os.getpid())
    assert first.state == "runnable"
    assert second.cpu_ns > first.cpu_ns
