"""Simulates the clock and the free memory, so that a seed determines the run."""

import itertools
from types import SimpleNamespace

import pytest

from replication.primary import connection as served
from replication.primary import full_sync, replicas
from replication.replica import connection
from router.control.replication import role
from router.control.supervisor import requests
from router.control.topology.slot_migration import copier, cutover, limits, mover
from router.replicator import replicator
from router.worker.replica import link
from sessions.host import clients
from shards.lane import pace
from shards.migration import moving
from tests.sim.clock import Clock

WORK_SECONDS = 0.00002  # how far perf_counter advances with each call


@pytest.fixture(autouse=True)
def simulated_time(monkeypatch):
    time, create = SimpleNamespace(), Clock.__init__

    def use(clock):
        create(clock)
        time.monotonic = time.time = lambda: clock.now_us / 1e6
        time.perf_counter = time.thread_time = itertools.count(0, WORK_SECONDS).__next__

    monkeypatch.setattr(Clock, "__init__", use)
    replication = served, full_sync, replicas, replicator, connection, link, role, requests
    for module in (copier, cutover, mover, moving, pace, clients, *replication):
        monkeypatch.setattr(module, "time", time)


@pytest.fixture(autouse=True)
def simulated_memory(monkeypatch):
    monkeypatch.setattr(limits, "spare_memory", lambda: 8 << 30)
