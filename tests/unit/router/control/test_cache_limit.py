"""How far a cache shrinks, in a simulated container of 500 MB whose unit is 10 MB."""

import asyncio

import pytest

from actors.ipc.pressure import EVICTION_MS, Holder
from router.control.stats import cache_limit
from tests.unit.actors.ipc.test_pressure import MB, SHARD, WORKER, Server


class Settings(dict):
    values = property(lambda self: {key: self[key] for key in self})


class Cache(Server):
    """Always full. Eviction returns its pages at once, unless a fixed `free_mb` is given."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        monkeypatch.setattr(cache_limit, "PRESSURE", self.board)
        settings = {"maxmemory": 400 * MB, "replicaof": None, "io-workers": 1, "shards": 1}
        self.config = Settings(settings)
        self.limit_in_effect, self.protected = cache_limit.CacheLimit(self.config), 0
        self.keys = 400 * MB

    def run(self, ticks, free_mb=None, overhead_mb=0):
        """Return the MB of keys after each tick."""
        sizes = []
        for _ in range(ticks):
            self.cached = self.keys - self.protected
            self.leave(500 - overhead_mb - self.keys / MB if free_mb is None else free_mb)
            self.limit_in_effect.update(self.keys, self.cached)
            self.keys = self.board.cache_limit or self.config["maxmemory"]
            sizes.append(self.keys / MB)
        return sizes


@pytest.fixture
def cache(monkeypatch):
    return Cache(monkeypatch)


@pytest.mark.parametrize(
    ("protected_mb", "free_mb", "keys_mb"),
    [
        (0, 80, 400),
        (0, 70, 320),
        (0, 55, 295),
        (0, 40, 147.5),
        (0, 25, 40),
        (200, 55, 300),
        (200, 25, 220),
    ],
)
def test_the_limit_settles_even_if_no_page_returns(cache, protected_mb, free_mb, keys_mb):
    cache.protected = protected_mb * MB
    sizes = cache.run(400, free_mb)
    assert sizes[-1] == pytest.approx(keys_mb, abs=0.1)
    assert min(sizes) >= keys_mb - 0.1


@pytest.mark.parametrize(("free_mb", "keys_mb"), [(79, 270), (50, 270), (49, 256.5), (40, 135)])
def test_a_cache_within_the_advice_shrinks_only_from_step_two(cache, free_mb, keys_mb):
    cache.config["maxmemory"] = cache.keys = 270 * MB
    assert min(cache.run(400, free_mb)) == pytest.approx(keys_mb, abs=0.1)


@pytest.mark.parametrize(("free_mb", "keys_mb"), [(150, 326.7), (79, 326.7), (50, 295)])
def test_keys_that_a_long_command_has_yet_to_report_are_not_evicted(cache, free_mb, keys_mb):
    cache.keys = 50 * MB
    assert cache.run(1, free_mb) == [pytest.approx(keys_mb, abs=0.05)]


def test_the_cache_shrinks_gradually_from_a_restored_limit(cache):
    cache.keys = 50 * MB
    assert cache.run(1, 25) == [49.5]
    cache.board.restored_limit = 400 * MB
    cache.limit_in_effect.update(300 * MB, 300 * MB, cache.board.restored_limit)
    assert (cache.board.cache_limit, cache.board.restored_limit) == (297 * MB, 0)


@pytest.mark.parametrize(("free_mb", "keys_mb"), [(55, 360), (31, 168), (29, 40)])
def test_before_step_three_a_quarter_of_the_gaps_counts_as_room(cache, free_mb, keys_mb):
    cache.config["shards"] = 20  # so that the advice does not apply
    for board in cache.within(SHARD):
        board.report_gaps(80 * MB)
    assert min(cache.run(400, free_mb)) == pytest.approx(keys_mb, abs=0.1)


def test_the_last_of_the_cache_goes_before_writes_are_refused(cache):
    cache.protected = 200 * MB
    assert min(cache.run(100, 19)) == 200


def test_a_tight_cache_comes_to_rest(cache):
    sizes = cache.run(100, overhead_mb=65)
    assert sizes[-20:] == pytest.approx([360] * 20, abs=0.1)
    assert cache.limit_in_effect.cause == "maxmemory"


def test_a_spike_costs_one_percent_a_tick_and_the_cache_grows_back(cache):
    cache.report(SHARD, Holder.SCRIPTS, 50)
    assert cache.run(3, 10) == pytest.approx([396, 392.04, 388.12], abs=0.01)
    assert cache.limit_in_effect.cause == "scripts"
    assert cache.run(3, 100)[-1] == 400
    assert (cache.limit_in_effect.size, cache.limit_in_effect.cause) == (0, "")


def test_eviction_waits_for_a_snapshot_that_is_behind(cache):
    cache.report(SHARD, Holder.SNAPSHOTS, 2)
    assert cache.run(2, 40) == [400, 400]
    cache.report(SHARD, Holder.SNAPSHOTS, 0)
    assert cache.run(1, 40) == [396]


def test_a_cache_cannot_outgrow_the_room_between_two_ticks(cache):
    cache.keys = 300 * MB
    assert cache.run(1, 90) == [360]
    assert not cache.limit_in_effect.size


def test_a_maxmemory_far_above_the_limit_shrinks_too(cache):
    cache.config["maxmemory"] = 10_000 * MB
    assert cache.run(100, overhead_mb=30)[-1] == pytest.approx(400, abs=0.1)


@pytest.mark.parametrize("reason", ["client", "copy", "neighbour", "replica", "unprotected"])
def test_no_key_is_evicted_for_another_cause(cache, reason):
    free_mb = 30
    if reason in ("client", "copy"):
        cache.report(WORKER, Holder.CLIENTS if reason == "client" else Holder.COPIES, 200, 0, 200)
    elif reason == "neighbour":
        cache.kernel, free_mb = cache.kernel._replace(free=MB), 90
    elif reason == "replica":
        cache.config["replicaof"] = "primary", 6379
    else:
        cache.board.configure(0, is_enforced=False)
    assert cache.run(10, free_mb) == [400] * 10


@pytest.mark.parametrize(("free_mb", "keys_mb"), [(51, 400), (49, 396)])
def test_from_step_two_the_cache_makes_up_for_writes_that_wait(cache, free_mb, keys_mb):
    cache.report(WORKER, Holder.CLIENTS, 200, kept_mb=200)
    assert cache.run(1, free_mb) == [keys_mb]


def test_work_waits_only_briefly_at_each_step_if_no_page_returns(cache):
    cache.run(1, 70)
    for free_mb in 40, 25:
        cache.run(2, free_mb)
        assert cache.board.is_cache_shrinking
        cache.now_ms += EVICTION_MS
        cache.run(2, free_mb)
        assert not cache.board.is_cache_shrinking


@pytest.mark.parametrize(("free_mb", "is_tight"), [(79, True), (81, False)])
def test_only_a_tight_cache_is_expected_to_shrink_at_step_two(cache, free_mb, is_tight):
    cache.run(50, free_mb)
    cache.now_ms += EVICTION_MS
    cache.leave(49)
    assert cache.board.is_cache_shrinking == is_tight


@pytest.mark.parametrize(
    ("overhead_mb", "free_mb", "keys_mb"), [(0, None, 400), (65, None, 340), (0, 70, 262)]
)
def test_a_new_process_waits_only_while_the_cache_makes_room(
    cache, monkeypatch, overhead_mb, free_mb, keys_mb
):
    async def tick(_):
        cache.now_ms += 100
        cache.run(1, free_mb, overhead_mb)

    async def start():
        async with cache_limit.reserved(55 * MB):
            return cache.keys / MB

    cache.run(100, free_mb, overhead_mb)
    monkeypatch.setattr(cache_limit.asyncio, "sleep", tick)
    assert asyncio.run(start()) == pytest.approx(keys_mb, abs=8)
    assert cache.board.reserved_bytes == 0


@pytest.mark.parametrize("is_enforced", [True, False])
def test_a_new_process_waits_for_eviction_only_under_memory_protection(
    cache, monkeypatch, is_enforced
):
    async def tick(_):
        cache.now_ms += 100

    async def start():
        async with cache_limit.reserved(55 * MB):
            return cache.now_ms

    cache.cached, began = cache.keys, cache.now_ms
    cache.board.configure(300 * MB, is_enforced=is_enforced)
    cache.leave(60)
    monkeypatch.setattr(cache_limit.asyncio, "sleep", tick)
    assert asyncio.run(start()) - began == EVICTION_MS * is_enforced


@pytest.mark.parametrize(("mb_per_second", "waited_ms"), [(10, 3500), (4, EVICTION_MS)])
def test_a_new_process_waits_longer_if_pages_are_returning(
    cache, monkeypatch, mb_per_second, waited_ms
):
    async def tick(_):
        cache.now_ms += 100
        cache.run(1, 60 + (cache.now_ms - began) * mb_per_second / 1000)

    async def start():
        async with cache_limit.reserved(55 * MB):
            return cache.now_ms

    cache.run(1, 60)
    began = cache.now_ms
    monkeypatch.setattr(cache_limit.asyncio, "sleep", tick)
    assert asyncio.run(start()) - began == waited_ms


@pytest.mark.parametrize("protected_mb", [0, 100])
@pytest.mark.parametrize("overhead_mb", [10, 65, 90])
def test_the_capacity_foretells_where_the_cache_settles(cache, overhead_mb, protected_mb):
    cache.keys, cache.protected = 150 * MB, protected_mb * MB
    cache.cached = cache.keys - cache.protected
    cache.leave(500 - overhead_mb - 150)
    capacity = cache.limit_in_effect.capacity(cache.keys, cache.cached)
    assert cache.run(200, overhead_mb=overhead_mb)[-1] == pytest.approx(capacity / MB, abs=0.1)


def test_gaps_do_not_take_the_capacity_below_the_advice(cache):
    cache.config["maxmemory"], cache.keys, cache.cached = 270 * MB, 50 * MB, 50 * MB
    cache.leave(90)
    assert cache.limit_in_effect.capacity(cache.keys, cache.cached) == 270 * MB


@pytest.mark.parametrize("overhead_mb", [200, 225, 240, 250])
def test_the_capacity_is_below_the_keys_only_if_they_would_shrink(cache, overhead_mb):
    cache.keys = cache.cached = 220 * MB
    cache.leave(500 - overhead_mb - 220)
    capacity = cache.limit_in_effect.capacity(cache.keys, cache.cached)
    settled = cache.run(200, overhead_mb=overhead_mb)[-1]
    assert (capacity < 220 * MB) == (settled < 220) == (overhead_mb > 225)
