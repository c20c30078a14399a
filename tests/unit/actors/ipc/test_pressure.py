"""The levels of memory pressure and the choice of victims, with a simulated container and clock."""

import os
from types import SimpleNamespace

import pytest

from actors.ipc import memory_account, pressure
from actors.ipc.memory_account import MemoryAccount
from actors.ipc.pressure import DROPPABLE, SLOW, STALLED, Holder, Level, Pressure
from actors.ipc.vitals import FIRST_SHARD, ROUTER, Vitals
from actors.system import container
from protocol.errors import CONTAINER_FULL, OUT_OF_MEMORY

MB = 1 << 20
WORKER, SHARD = 0, FIRST_SHARD


class Server:
    """Three processes in a container of 500 MB, whose unit is 10 MB."""

    def __init__(self, monkeypatch, limit_mb=500):
        self.now_ms, self.keys, self.cached, self.readings = 1_000_000, 0, 0, 0
        self.free = self.limit = limit_mb * MB  # under `memory-limit`
        self.kernel = container.Reading(1 << 40, 1 << 40, container.UNLIMITED_BYTES)
        self._monkeypatch, self.vitals = monkeypatch, Vitals(lambda: self.now_ms)
        for process in ROUTER, WORKER, SHARD:
            self.vitals.started(process, 10_000_000 + process)
        monkeypatch.setattr(container, "read_kernel_memory", self._read)
        monkeypatch.setattr(container.STATED, "size", self.limit)
        monkeypatch.setattr(container.STATED, "usage", lambda: self.limit - self.free)
        self.board = Pressure()
        monkeypatch.setattr(memory_account, "PRESSURE", self.board)
        self.board.start(self.vitals, lambda: self.keys, lambda: self.cached)
        self.board.read()

    def _read(self):
        self.readings += 1
        return self.kernel

    def leave(self, free_mb):
        self.free = int(free_mb * MB)
        return self.board.read()

    def within(self, process):
        with self._monkeypatch.context() as patch:
            patch.setattr(os, "getpid", lambda: 10_000_000 + process)
            yield self.board

    def report(self, process, holder, held_mb, stalled_mb=0, slow_mb=0, kept_mb=0):
        sizes = held_mb, stalled_mb, slow_mb, held_mb - kept_mb
        for board in self.within(process):
            board.report(holder, *(int(size * MB) for size in sizes))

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


@pytest.mark.parametrize(("free_mb", "budget"), [(175, 125 * MB), (60, 10 * MB), (40, 1)])
def test_the_client_budget_is_the_room_before_step_two(server, free_mb, budget):
    server.leave(free_mb)
    assert server.board.client_budget == budget


def test_there_is_no_client_budget_without_memory_protection(server):
    server.board.configure(0, is_enforced=False)
    server.leave(40)
    assert server.board.client_budget == 0


def test_a_maxmemory_above_the_advice_still_takes_writes(server):
    server.board.configure(406 * MB, is_enforced=True)
    assert server.leave(25) == Level.AMPLE
    assert server.leave(8) == Level.REFUSE


def test_a_tight_cache_keeps_room_for_another_process(server):
    server.board.configure(450 * MB, is_enforced=True)
    server.keys = server.cached = 400 * MB
    assert [server.leave(38), server.leave(37)] == [Level.AMPLE, Level.GIVE_BACK]


def test_only_our_own_limit_refuses_writes(server):
    server.kernel = server.kernel._replace(free=10 * MB)
    assert server.board.read() == Level.DROP
    assert (server.board.is_refusing, server.board.oom_error) == (False, OUT_OF_MEMORY)
    server.leave(25)
    assert (server.board.is_refusing, server.board.oom_error) == (True, CONTAINER_FULL)


@pytest.mark.parametrize(
    ("keys_mb", "is_enforced", "level"), [(436, True, 4), (437, True, 0), (0, False, 1)]
)
def test_the_last_steps_are_skipped_if_they_are_off_or_futile(server, keys_mb, is_enforced, level):
    server.keys = keys_mb * MB
    server.board.configure(0, is_enforced=is_enforced)
    server.report(WORKER, Holder.SCRIPTS, 100)
    assert server.leave(-150) == level
    assert server.board.is_refusing == is_enforced
    assert bool(server.claim(WORKER, Holder.SCRIPTS, upcoming_mb=50)) == (level == Level.DROP)


def test_a_stalled_holder_goes_before_a_larger_healthy_one(server):
    server.report(WORKER, Holder.CLIENTS, 100)
    server.report(SHARD, Holder.SNAPSHOTS, 20, 20)
    server.leave(31)
    assert not server.claim(SHARD, Holder.SNAPSHOTS)
    server.leave(10)
    assert not server.claim(WORKER, Holder.CLIENTS)
    assert server.claim(SHARD, Holder.SNAPSHOTS) == (40 * MB, STALLED)
    server.report(SHARD, Holder.SNAPSHOTS, 0)
    assert not server.claim(WORKER, Holder.CLIENTS), "the first drop has had no time to help"
    server.now_ms += pressure.DROP_PAUSE_MS
    assert server.claim(WORKER, Holder.CLIENTS) == (20 * MB, DROPPABLE)
    assert [server.board.drops(holder) for holder in Holder] == [1, 0, 1, 0, 0, 0]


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
    server.report(WORKER, Holder.CLIENTS, 100, kept_mb=95)
    server.report(SHARD, Holder.SCRIPTS, 20)
    server.leave(10)
    assert server.board.held_bytes(Holder.CLIENTS) == 100 * MB
    assert not server.claim(WORKER, Holder.CLIENTS)
    assert server.claim(SHARD, Holder.SCRIPTS)


@pytest.mark.parametrize(
    ("keys_mb", "cached_mb", "free_mb", "is_ignored", "is_refusing"),
    [
        (460, 0, -30, True, True),
        (460, 30, -30, False, True),
        (460, 0, 10, False, True),
        (500, 0, -70, True, True),
        (501, 0, -70, True, False),
    ],
)
def test_nobody_is_dropped_for_a_memory_limit_that_eviction_cannot_reach(
    server, keys_mb, cached_mb, free_mb, is_ignored, is_refusing
):
    server.keys, server.cached = keys_mb * MB, cached_mb * MB
    server.report(WORKER, Holder.CLIENTS, 20)
    server.leave(free_mb)
    assert (server.board.ignores_stated_limit, server.board.limit_bytes) == (is_ignored, 500 * MB)
    assert bool(server.claim(WORKER, Holder.CLIENTS)) != is_ignored
    assert server.board.is_refusing == is_refusing


def test_a_spike_of_client_memory_does_not_switch_memory_limit_off(server):
    server.keys = 440 * MB
    server.report(WORKER, Holder.CLIENTS, 150, 150)
    assert server.leave(-145) == Level.DROP
    assert server.claim(WORKER, Holder.CLIENTS)


@pytest.mark.parametrize("change", ["it fits again", "the cgroup fills"])
def test_a_server_that_ran_above_its_memory_limit_is_still_protected(server, change):
    server.keys = 460 * MB
    server.report(WORKER, Holder.CLIENTS, 100)
    server.leave(-130)
    assert not server.claim(WORKER, Holder.CLIENTS)
    if change == "it fits again":
        server.keys = 300 * MB
    else:
        server.kernel = container.Reading(500 * MB, 10 * MB, 10 * MB)
    server.leave(10 if change == "it fits again" else -130)
    assert server.claim(WORKER, Holder.CLIENTS) == (20 * MB, DROPPABLE)


@pytest.mark.parametrize(
    ("cached_mb", "free_mb", "is_refusing"), [(9, 29, True), (10, 16, False), (300, 14, True)]
)
def test_a_cache_gives_way_before_writes_are_refused(server, cached_mb, free_mb, is_refusing):
    server.keys, server.cached = 400 * MB, cached_mb * MB
    server.leave(free_mb)
    assert server.board.is_refusing == is_refusing


@pytest.mark.parametrize("holder", [Holder.CLIENTS, Holder.COPIES, Holder.SNAPSHOTS])
@pytest.mark.parametrize(("held_mb", "is_the_cause"), [(20, False), (21, True)])
def test_a_slow_consumer_pays_for_the_shortage_that_it_causes(
    server, holder, held_mb, is_the_cause
):
    server.report(SHARD, holder, held_mb, slow_mb=held_mb)
    server.leave(29)
    assert server.board.is_refusing != is_the_cause
    assert server.claim(SHARD, holder) == ((10 * MB, SLOW) if is_the_cause else None)


def test_a_cache_takes_writes_under_a_lowered_limit_unless_its_memory_grows(server):
    server.keys = server.cached = 300 * MB
    server.limit, server.free = 350 * MB, -20 * MB
    server.board.set_stated_limit(server.limit)
    for free_mb, is_refusing in (-20, False), (-21, False), (-22, True), (9, False), (5, True):
        assert (server.leave(free_mb), server.board.is_refusing) == (Level.DROP, is_refusing)


def test_a_new_limit_applies_before_the_next_poll(server):
    server.leave(200)
    server.board.set_stated_limit(320 * MB)
    assert (server.board.limit_bytes, server.board.free_bytes) == (320 * MB, 20 * MB)


def test_a_reading_under_the_old_limit_does_not_replace_a_newer_one(server, monkeypatch):
    def lower_the_limit():
        monkeypatch.setattr(container, "read_kernel_memory", lambda: server.kernel)
        server.board.set_stated_limit(320 * MB)
        server.board.poll()
        return server.kernel

    monkeypatch.setattr(container, "read_kernel_memory", lower_the_limit)
    server.leave(200)
    assert (server.board.limit_bytes, server.board.free_bytes) == (320 * MB, 20 * MB)


def test_nobody_is_refused_while_a_dropped_consumer_is_being_freed(server):
    server.report(WORKER, Holder.CLIENTS, 100, slow_mb=100)
    server.leave(29)
    assert server.claim(WORKER, Holder.CLIENTS)
    server.report(WORKER, Holder.CLIENTS, 0)
    server.leave(29)
    assert not server.board.is_refusing
    server.now_ms += pressure.DROP_PAUSE_MS
    server.leave(29)
    assert server.board.is_refusing


def test_a_subscriber_does_not_pay_for_a_reader_under_backpressure(server):
    server.report(WORKER, Holder.CLIENTS, 100, slow_mb=19)
    server.leave(20)
    assert not server.claim(WORKER, Holder.CLIENTS)
    assert not server.board.is_refusing


@pytest.mark.parametrize("holder", [Holder.COPIES, Holder.SNAPSHOTS])
def test_writes_that_queue_behind_the_disk_or_a_shard_are_refused_before_a_drop(server, holder):
    server.keys = server.cached = 300 * MB
    server.report(SHARD, holder, 100)
    server.leave(29)
    assert server.board.is_refusing
    assert not server.claim(SHARD, holder)


def test_an_account_is_empty_after_a_drop_or_its_end(server):
    account = MemoryAccount(Holder.SLOT_MOVES)
    for board in server.within(ROUTER):
        assert not account.report(20 * MB)
        assert board.held_bytes(Holder.SLOT_MOVES) == 20 * MB
        account.close()
        assert board.held_bytes(Holder.SLOT_MOVES) == 0
        server.leave(10)
        assert account.report(20 * MB)
        assert (board.held_bytes(Holder.SLOT_MOVES), board.drops(Holder.SLOT_MOVES)) == (0, 1)


def test_an_account_stalls_only_while_it_holds_memory_without_progress(server, monkeypatch):
    account, stalls = MemoryAccount(Holder.COPIES), []
    clock = SimpleNamespace(monotonic=lambda: len(stalls) * 6)
    monkeypatch.setattr(memory_account, "time", clock)
    for held, progress in (0, 1), (0, 1), (9, 1), (9, 1), (9, 1), (9, 2):
        stalls.append(account.is_stalled(progress))
        account.report(held)
    assert stalls == [False] * 4 + [True, False]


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


@pytest.mark.parametrize(
    ("keys_mb", "cached_mb", "waits"), [(310, 310, True), (309, 309, False), (330, 0, False)]
)
def test_large_writes_wait_for_eviction_that_lags(server, keys_mb, cached_mb, waits):
    server.board.configure(300 * MB, is_enforced=True)
    server.keys, server.cached = keys_mb * MB, cached_mb * MB
    server.leave(100)
    server.leave(49)
    assert server.board.is_cache_shrinking == waits


@pytest.mark.parametrize(
    ("free_mb", "is_pending", "is_enforced", "waits"),
    [
        (29, True, True, True),
        (31, True, True, False),
        (1, True, True, True),
        (-1, True, True, False),
        (29, False, True, False),
        (29, True, False, False),
    ],
)
def test_a_stream_waits_for_a_reclaim_only_while_writes_are_refused(
    server, free_mb, is_pending, is_enforced, waits
):
    server.board.configure(0, is_enforced=is_enforced)
    for board in server.within(SHARD):
        board.report_reclaim(is_pending=is_pending)
    server.leave(free_mb)
    assert server.board.awaits_reclaim == waits
