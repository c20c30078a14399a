"""When a shard runs the cyclic garbage collector."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from shards.process import cron


@pytest.mark.parametrize(("search", "full"), [(None, 4), ({}, 4), ({b"index": 1}, 1)])
def test_only_indexes_postpone_full_collections(monkeypatch, search, full) -> None:
    generations, seconds = [], iter(range(100))
    collector = SimpleNamespace(collect=lambda generation=2: generations.append(generation))
    monkeypatch.setattr(cron, "gc", collector)
    monkeypatch.setattr(cron, "time", SimpleNamespace(thread_time=lambda: next(seconds)))
    context = SimpleNamespace(search=None if search is None else SimpleNamespace(indexes=search))
    shard = SimpleNamespace(runner=SimpleNamespace(context=context), collect_all_at=0.0)
    for shard.collected_at in (5, 10, 15, 20):
        cron.Cron._collect_garbage(shard)
    assert (generations.count(2), len(generations)) == (full, 4)
