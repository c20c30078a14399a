"""Index builds, eviction and key group changes follow the shard's pacing rule."""

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from persistence.snapshot.snapshot import Snapshot
from protocol.regrouping import change_groups
from protocol.settings.key_groups import NO_GROUPS, KeyGroups, Rule
from shards.lane import pace
from shards.process.cron import Cron
from shards.process.indexing import Indexing
from shards.process.regrouping import Regrouping
from tests.support.search import SearchShard

KEYS = 3000


@pytest.fixture(params=[0, pace.PAUSE_SECONDS], ids=["idle", "busy"])
def pause(request, monkeypatch):
    monkeypatch.setattr(pace.DEMAND, "is_busy", lambda: bool(request.param))
    monkeypatch.setattr(pace, "IDLE_SLICE_SECONDS", 0)
    monkeypatch.setattr(pace, "SLICE_SECONDS_MAX", 0)
    return request.param


@pytest.fixture
def shard():
    shard = SearchShard()
    for number in range(KEYS):
        shard.shard.call("HSET", f"doc:{number}", "n", number)
    return shard


def delays_until(loop, is_done):
    """Run the timer that was set last until `is_done()`, and return the timers' delays."""
    delays = []
    while not is_done():
        delay, callback, *args = loop.call_later.call_args.args
        loop.reset_mock()
        delays.append(delay)
        callback(*args)
    return delays


def test_an_index_build_pauses_only_on_a_busy_shard(shard, pause):
    loop = Mock()
    Indexing(loop, shard.shard.executor, Mock(index_builds=int), 0).start()
    shard.ask("FT.CREATE i SCHEMA n NUMERIC")
    _, *delays = delays_until(loop, lambda: not shard.catalog.follower.is_scanning)
    assert set(delays) == {pause}
    assert len(shard.found("i")) == KEYS


def test_eviction_pauses_only_on_a_busy_shard(shard, pause, monkeypatch):
    monkeypatch.setattr("shards.process.cron.OrderedCensus", Mock())
    loop, executor = Mock(time=float), shard.shard.executor
    boot = Mock(**{"page.total.return_value": 0})
    executor.runner.memory_limit.configure(1, b"allkeys-lru", 5, 0)
    Cron(boot, loop, executor, *[MagicMock()] * 8)._keep_memory_limit()
    assert set(delays_until(loop, lambda: not shard.shard.keyspace.total_size)) == {pause}


def test_regrouping_waits_for_a_snapshot_and_then_needs_one_request(shard, pause, monkeypatch):
    monkeypatch.setattr(pace, "asyncio", AsyncMock())
    monkeypatch.setattr("shards.process.regrouping.STEP_US", 0)
    answer = Regrouping(shard.shard.executor, AsyncMock()).answer
    groups = KeyGroups.of([Rule(b"doc:", tag=b"a")]).encode()
    snapshot = Snapshot(shard.shard.keyspace, Mock())
    try:
        assert not asyncio.run(answer({"op": "regroup-begin", "groups": groups, "generation": 1}))
        assert asyncio.run(answer({"op": "regroup-step"})) is None
        snapshot.close()
        assert asyncio.run(answer({"op": "regroup-step"})) == KEYS
        shard.shard.keyspace.check()
    finally:
        change_groups(NO_GROUPS, 0)
    assert {call.args for call in pace.asyncio.sleep.call_args_list} == {(pause,)}
