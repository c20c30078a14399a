"""The levels of memory pressure and the choice of victims, with a simulated container and clock."""

import os

import pytest

from actors.ipc import pressure
from actors.ipc.pressure import Holder, Level, Pressure
from actors.ipc.vitals import FIRST_SHARD, ROUTER, Vitals
from actors.system import container
from protocol.errors import CONTAINER_FULL, OUT_OF_MEMORY

MB = 1 << 20
WORKER, SHARD = 0, FIRST_SHARD


class Server:
    """Three processes in a container of 500 MB, whose unit is 10 MB."""

    def __init__(self, monkeypatch, limit_mb=500):
        self.now_ms, self.keys, self.readings = 1_000_000, 0, 0
        self.free = self.own_free = self.limit = limit_mb * MB
        self.real_free = container.UNLIMITED_BYTES
        self._monkeypatch, self.vitals = monkeypatch, Vitals(lambda: self.now_ms)
        for process in ROUTER, WORKER, SHARD:
            self.vitals.started(process, 10_000_000 + process)
        monkeypatch.setattr(container, "read_memory", self._read)
        monkeypatch.setattr(container.STATED, "size", self.limit)
        self.board = Pressure()
        self.board.start(self.vitals, lambda: self.keys)
        self.board.read()

    def _read(self):
        self.readings += 1
        return container.Reading(self.limit, self.free, self.own_free, self.real_free)

    def leave(self, free_mb):
        self.free = self.own_free = int(free_mb * MB)
        return self.board.read()

    def within(self, process):
        with self._monkeypatch.context() as patch:
            patch.setattr(os, "getpid", lambda: 10_000_000 + process)
            yield self.board

    def report(self, process, holder, held_mb, stalled_mb=0):
        for board in self.within(process):
            board.report(holder, int(held_mb * MB), int(stalled_mb * MB))

    def claim(self, process, holder, upcoming_mb=0):
        (drop,) = [one.claim_drop(holder, upcoming_mb * MB) for one in self.within(process)]
        return drop


@pytest.fixture
def server(monkeypatch):
    return Server(monkeypatch)


@pytest.mark.parametrize(("level", "free_mb"), [(1, 75), (2, 50), (3, 30), (4, 15)])
def test_a_level_begins_at_its_threshold_and_ends_a_little_above_it(server, level, free_mb):
    levels = [server.leave(free_mb + more) for more in (0.1, -0.1, 4.9, 5.1)]
    assert levels == [level - 1, level, level, level - 1]
    assert server.board.take_peak() == level
    assert server.board.take_peak() == level - 1


@pytest.mark.parametrize(("limit_mb", "free_mb"), [(128, 60), (1600, 240), (256 << 10, 240)])
def test_the_thresholds_have_a_floor_and_a_ceiling(monkeypatch, limit_mb, free_mb):
    server = Server(monkeypatch, limit_mb)
    assert [server.leave(free_mb + 1), server.leave(free_mb - 1)] == [0, 1]


@pytest.mark.parametrize(
    ("free_mb", "held_mb", "most_mb"), [(175, 49, 0), (175, 50, 100), (80, 4, 0), (60, 5, 10)]
)
def test_unread_output_is_limited_to_the_room_once_clients_hold_half_of_that(
    server, free_mb, held_mb, most_mb
):
    server.report(WORKER, Holder.CLIENTS, held_mb)
    server.leave(free_mb)
    assert server.board.unread_bytes_max == most_mb * MB


def test_a_maxmemory_above_the_advice_still_takes_writes(server):
    server.board.configure(370 * MB, is_enforced=True)
    assert server.leave(25) == Level.AMPLE
    assert server.leave(8) == Level.REFUSE


def test_only_our_own_limit_refuses_writes(server):
    server.free = 10 * MB
    assert server.board.read() == Level.DROP
    assert (server.board.is_refusing, server.board.oom_error) == (False, OUT_OF_MEMORY)
    server.leave(25)
    assert (server.board.is_refusing, server.board.oom_error) == (True, CONTAINER_FULL)


@pytest.mark.parametrize(
    ("keys_mb", "is_enforced", "level"), [(499, True, 4), (501, True, 2), (0, False, 1)]
)
def test_the_last_steps_are_skipped_if_they_are_off_or_futile(server, keys_mb, is_enforced, level):
    server.keys = keys_mb * MB
    server.board.configure(0, is_enforced=is_enforced)
    server.report(WORKER, Holder.SCRIPTS, 100)
    assert server.leave(-50) == level
    assert server.board.is_refusing == (level == Level.DROP)
    assert bool(server.claim(WORKER, Holder.SCRIPTS, upcoming_mb=50)) == (level == Level.DROP)


def test_a_stalled_holder_goes_before_a_larger_healthy_one(server):
    server.report(WORKER, Holder.CLIENTS, 100)
    server.report(SHARD, Holder.SNAPSHOTS, 20, 20)
    server.leave(31)
    assert not server.claim(SHARD, Holder.SNAPSHOTS)
    server.leave(10)
    assert not server.claim(WORKER, Holder.CLIENTS)
    assert server.claim(SHARD, Holder.SNAPSHOTS) == (40 * MB, True)
    server.report(SHARD, Holder.SNAPSHOTS, 0)
    assert not server.claim(WORKER, Holder.CLIENTS), "the first drop has had no time to help"
    server.now_ms += pressure.DROP_PAUSE_MS
    assert server.claim(WORKER, Holder.CLIENTS) == (20 * MB, False)
    assert [server.board.drops(holder) for holder in Holder] == [1, 0, 1, 0, 0]


def test_a_deepening_shortage_does_not_wait_for_the_last_drop(server):
    server.report(WORKER, Holder.CLIENTS, 100)
    server.leave(14)
    assert server.claim(WORKER, Holder.CLIENTS)
    server.leave(8)
    assert server.claim(WORKER, Holder.CLIENTS)


@pytest.mark.parametrize(
    ("free_mb", "held_mb", "stalled_mb", "is_dropped"),
    [(16, 100, 0, False), (14, 10, 0, True), (14, 9, 4, False), (29, 5, 5, True)],
)
def test_a_victim_must_hold_enough_to_help(server, free_mb, held_mb, stalled_mb, is_dropped):
    server.report(WORKER, Holder.CLIENTS, held_mb, stalled_mb)
    server.leave(free_mb)
    assert bool(server.claim(WORKER, Holder.CLIENTS)) == is_dropped


def test_a_holder_goes_before_its_next_allocation_passes_the_last_threshold(server):
    server.report(SHARD, Holder.SCRIPTS, 100)
    server.leave(80)
    assert not server.claim(SHARD, Holder.SCRIPTS, upcoming_mb=64)
    assert server.claim(SHARD, Holder.SCRIPTS, upcoming_mb=66)


@pytest.mark.parametrize("fault", ["stops", "dies"])
def test_a_process_that_cannot_drop_anything_shields_nobody(server, fault):
    server.report(SHARD, Holder.SNAPSHOTS, 200, 200)
    if fault == "dies":
        server.vitals.exited(SHARD)
    else:
        server.now_ms += pressure.STALE_REPORT_MS + 1
    server.report(WORKER, Holder.CLIENTS, 20)
    server.leave(10)
    assert server.claim(WORKER, Holder.CLIENTS)


def test_work_is_suspended_only_for_a_passing_shortage_that_others_cause(server):
    server.report(SHARD, Holder.INDEX_BUILDS, 100)
    server.leave(70)
    assert not server.board.suspends_work
    server.report(WORKER, Holder.CLIENTS, 20)
    assert server.board.suspends_work
    server.now_ms += pressure.SUSPENSION_MS_MAX + 1
    server.report(WORKER, Holder.CLIENTS, 20)
    assert not server.board.suspends_work


@pytest.mark.parametrize(("free_mb", "wait_ms"), [(475, 400), (175, 100)])
def test_readings_get_more_frequent_as_the_next_level_nears(server, free_mb, wait_ms):
    server.leave(free_mb)
    before = server.readings
    for step_ms, readings in (wait_ms - 1, 0), (1, 1):
        server.now_ms += step_ms
        server.board.poll()
        assert server.readings - before == readings


def test_what_a_process_would_not_drop_shields_nobody(server):
    for board in server.within(WORKER):
        board.report(Holder.CLIENTS, 100 * MB, kept=95 * MB)
    server.report(SHARD, Holder.SCRIPTS, 20)
    server.leave(10)
    assert server.board.held_bytes(Holder.CLIENTS) == 100 * MB
    assert not server.claim(WORKER, Holder.CLIENTS)
    assert server.claim(SHARD, Holder.SCRIPTS)


@pytest.mark.parametrize(
    ("keys_mb", "held_mb", "lasts_ms", "is_dropped"),
    [(420, 20, 0, False), (300, 20, 1000, False), (300, 20, 999, True), (420, 40, 1000, True)],
)
def test_nobody_is_dropped_for_a_memory_limit_that_is_out_of_reach(
    server, keys_mb, held_mb, lasts_ms, is_dropped
):
    server.keys = keys_mb * MB
    server.report(WORKER, Holder.CLIENTS, held_mb)
    server.leave(-30)
    server.now_ms += lasts_ms
    server.leave(-30)
    assert bool(server.claim(WORKER, Holder.CLIENTS)) == is_dropped


@pytest.mark.parametrize("change", ["it fits again", "the cgroup fills"])
def test_a_server_that_ran_above_its_memory_limit_is_still_protected(server, change):
    server.keys = 420 * MB
    server.leave(-30)
    server.report(WORKER, Holder.CLIENTS, 100)
    server.leave(-130)
    assert not server.claim(WORKER, Holder.CLIENTS)
    server.real_free = (10 if change == "the cgroup fills" else 1000) * MB
    server.leave(10 if change == "it fits again" else -130)
    assert server.claim(WORKER, Holder.CLIENTS) == (20 * MB, False)


@pytest.mark.parametrize(("lasts_ms", "is_dropped"), [(999, False), (1000, True)])
def test_an_excess_that_a_holder_reports_late_still_leads_to_a_drop(server, lasts_ms, is_dropped):
    server.keys = 420 * MB
    server.leave(-30)
    server.report(WORKER, Holder.CLIENTS, 40)
    server.now_ms += lasts_ms
    server.leave(-30)
    assert bool(server.claim(WORKER, Holder.CLIENTS)) == is_dropped


@pytest.mark.parametrize(
    ("keys_mb", "free_mb", "is_refusing"),
    [(391, 29, True), (390, 29, False), (200, 20, False), (200, 19, True)],
)
def test_writes_may_fill_the_gaps_of_deleted_keys(server, keys_mb, free_mb, is_refusing):
    server.keys = 400 * MB
    server.leave(29)
    assert server.board.is_refusing
    server.keys = keys_mb * MB
    server.leave(40)
    server.leave(free_mb)
    assert server.board.is_refusing == is_refusing


def test_gaps_are_forgotten_once_their_memory_has_returned(server):
    server.keys = 400 * MB
    server.leave(29)
    server.keys = 200 * MB
    server.leave(229)
    server.leave(29)
    assert server.board.is_refusing
