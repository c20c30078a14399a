"""Tests the progress that a shard reports while it builds its search indexes at startup."""

import asyncio
import struct
from itertools import count
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from router.control.info.persistence import loading_progress
from shards.modules.search.index import catalog, follower
from shards.process.indexing import Indexing
from shards.process.loader import Loader
from tests.support.search import SearchShard


@pytest.mark.parametrize("loads", [True, False])
def test_an_index_is_not_reported_as_built_while_the_keys_are_loading(loads):
    shard = SearchShard()
    indexing = Indexing(Mock(), shard.shard.executor, Mock(index_builds=int), 0)
    shard.ask("FT.CREATE i SCHEMA t TAG")  # as replayed from the AOF
    shard.ask("HSET a t x")
    shard.settle()  # index the keys loaded so far
    index = shard.catalog.find(b"i")
    assert shard.catalog.progress(index) == 0
    if loads:
        asyncio.run(indexing.load(lambda: True))
    else:
        indexing.start()
    assert shard.catalog.progress(index) == 1
    assert shard.found("i") == {"a"}


def test_the_progress_of_a_vector_index_never_falls(monkeypatch):
    monkeypatch.setattr(catalog, "BACKLOG_MAX", 100)
    for module in catalog, follower:
        monkeypatch.setattr(module, "monotonic", count().__next__)
    shard = SearchShard()
    for at in range(300):
        shard.ask(f"HSET {at} v", struct.pack("2f", at, 1))
    shard.ask("FT.CREATE i SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2")
    seen = [0]
    while seen[-1] < 1:
        shard.catalog.run_slice(20)
        seen.append(shard.catalog.progress(shard.catalog.find(b"i")))
    assert len(set(seen)) > 4
    assert seen == sorted(seen)


@pytest.mark.parametrize(("is_starting", "percent"), [(True, "75.00"), (False, "50.00")])
def test_a_loaded_shard_counts_towards_progress_only_at_startup(is_starting, percent):
    whole = {"started": 0, "total_bytes": 10, "loaded_bytes": 10, "used_memory": 0}
    values = {"saved-in": ("", ""), "appendonly": False}
    loader = Loader(Mock(epoch=1), Mock(), Mock(), values, *[MagicMock()] * 5)
    loader._load, loader.loading = AsyncMock(), Mock(progress=lambda: whole)
    asyncio.run(loader.load(AsyncMock()))
    figures = Mock(
        shards=[{"loading": loader.progress()}, {"loading": whole | {"loaded_bytes": 5}}]
    )
    refusals = Mock(is_starting=is_starting, awaits_indexes=False)
    resync = Mock(is_active=False, refusals=refusals)
    assert dict(loading_progress(figures, resync))["loading_loaded_perc"] == percent
