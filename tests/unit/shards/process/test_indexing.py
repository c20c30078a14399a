"""The build progress that a starting shard reports."""

import asyncio
from unittest.mock import Mock

import pytest

from shards.process.indexing import Indexing
from tests.support.search import SearchShard


@pytest.mark.parametrize("loads", [True, False])
def test_an_index_is_not_reported_as_built_while_the_keys_are_loading(loads):
    shard = SearchShard()
    indexing = Indexing(Mock(), shard.shard.executor, Mock(), 0)
    shard.ask("FT.CREATE i SCHEMA t TAG")  # as replayed from the AOF
    shard.ask("HSET a t x")
    shard.settle()  # current with the keys so far
    index = shard.catalog.find(b"i")
    assert shard.catalog.progress(index) == 0
    if loads:
        asyncio.run(indexing.load(lambda: True))
    else:
        indexing.start()
    assert shard.catalog.progress(index) == 1
    assert shard.found("i") == {"a"}
