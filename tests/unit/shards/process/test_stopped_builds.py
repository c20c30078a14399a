"""When a shard gives up an index build, and when it starts one over."""

from __future__ import annotations

import pytest

from shards.execution.undo.undo import Undo
from shards.modules.search.index.build_limit import BuildLimit
from tests.support.search import SearchShard


def set_full(monkeypatch, is_full):
    monkeypatch.setattr(BuildLimit, "is_exceeded", lambda *_, **__: is_full)
    monkeypatch.setattr(BuildLimit, "is_trivial", lambda _, size: size == 0)


@pytest.fixture
def shard(monkeypatch):
    """Has stopped the newer of two builds, and waits for the other shards to free theirs."""
    shard = SearchShard()
    shard.ask("HSET a n 1")
    for name in ("old", "new"):
        shard.ask(f"FT.CREATE {name} SCHEMA n NUMERIC")
    shard.catalog.on_stops = lambda messages: None
    set_full(monkeypatch, True)
    shard.catalog.run_slice(0)
    return shard


@pytest.mark.parametrize("stays_full", [False, True])
def test_the_next_build_is_judged_once_all_shards_have_answered(shard, monkeypatch, stays_full):
    shard.settle()
    assert shard.catalog.stopped() == [b"new"]
    set_full(monkeypatch, stays_full)
    shard.catalog.stops_shared()
    shard.settle()
    assert shard.catalog.stopped() == [b"old"] * stays_full + [b"new"]


@pytest.mark.parametrize("swaps", [False, True])
def test_a_stop_that_was_in_flight_during_a_swap_is_ignored(monkeypatch, swaps):
    sender, other, messages = SearchShard(), SearchShard(), []
    for shard in sender, other:
        shard.ask("HSET a n 1")
        shard.ask("FT.CREATE i SCHEMA n NUMERIC")
    sender.catalog.on_stops = messages.append
    set_full(monkeypatch, True)
    sender.catalog.run_slice(0)
    set_full(monkeypatch, False)
    for shard in sender, other:
        if swaps:
            shard.ask("SWAPDB 0 1")
        shard.catalog.abandon(*messages)
        assert shard.catalog.stopped() == ([] if swaps else [b"i"])


def test_setting_maxmemory_resumes_a_build_that_the_container_stopped(shard, monkeypatch):
    set_full(monkeypatch, False)
    shard.catalog.resume_builds()
    assert shard.catalog.stopped() == [b"new"]
    runner = shard.shard.executor.runner
    runner.set_memory_limit(1 << 30, runner.context.settings.maxmemory_policy, 5, 10)
    shard.catalog.resume_builds()
    assert shard.found("new") == {"a"}


@pytest.mark.parametrize("is_full", [False, True])
def test_an_oversized_build_does_not_finish_inside_its_transaction(monkeypatch, is_full):
    shard = SearchShard()
    shard.ask("HSET a n 1")
    undo = Undo(shard.shard.keyspace)
    undo.begin()
    shard.ask("FT.CREATE i SCHEMA n NUMERIC")
    set_full(monkeypatch, is_full)
    for _ in range(10):
        shard.catalog.run_slice(1)
    assert shard.catalog.follower.is_scanning == is_full
    undo.forget()
    shard.catalog.run_slice(0)
    assert shard.catalog.stopped() == [b"i"] * is_full
