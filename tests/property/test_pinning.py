"""The count of pinned pages covers every collection, and survives changes between its steps."""

from itertools import chain
from random import Random

import pytest

from protocol.slots import key_slot
from shards.migration.pinning import PinnedPages
from tests.production.huge_values import KINDS
from tests.support.rollbacks import enable_scripts
from tests.support.shard import Shard


def create(shard, name):
    kind = KINDS[name]
    batches = (kind.grow(range(n, n + 100)) for n in range(0, 3000, 100) if kind.grow)
    for command in chain(kind.create(100_000), *batches):
        assert not shard.call(*command).startswith(b"-")


@pytest.mark.parametrize("name", KINDS)
def test_a_collection_pins_at_least_its_size_and_a_string_nothing(name):
    create(shard := enable_scripts(Shard()), name)
    pages = PinnedPages(shard.keyspace)
    assert all(pages.add_slot(key_slot(name.encode())))
    pages.check()
    size = int(shard.call("MEMORY", "USAGE", name, "SAMPLES", 0)[1:])
    assert pages.size == 0 if name == "string" else pages.size > 0.9 * size


def test_pending_entries_are_counted_up_to_a_limit(monkeypatch):
    shard = enable_scripts(Shard())
    shard.call("EVAL", "for n = 1, 1e5 do redis.call('XADD', KEYS[1], '*', 'f', n) end", 1, "s")
    shard.call("XGROUP", "CREATE", "s", "g", 0)
    shard.call("EVAL", "redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 's', '>')", 1, "s")

    def pinned(limit):
        monkeypatch.setattr("shards.migration.pinning.PENDING_WALKED_MAX", limit)
        pages = PinnedPages(shard.keyspace)
        assert all(pages.add_slot(key_slot(b"s")))
        pages.check()
        return pages.size

    size = int(shard.call("MEMORY", "USAGE", "s", "SAMPLES", 0)[1:])
    # The count depends on how fragmented this process's heap is.
    assert 0.9 * size < pinned(100_001) != pinned(100_000) > 10 * size


@pytest.mark.parametrize("seed", range(10))
def test_a_key_may_shrink_or_change_its_type_between_steps(seed):
    rng, shard = Random(seed), Shard()
    create(shard, "hash")
    pages, before = PinnedPages(shard.keyspace), 0
    for _ in pages.add_slot(key_slot(b"hash")):
        create(shard, other := rng.choice(["zset", "set", "list", "string"]))
        changes = [("RENAME", other, "hash"), ("HDEL", "hash", *range(2990)), ("FLUSHALL",)]
        shard.call(*rng.choice(changes) if pages.size else ("DEL", other))
        pages.check()
        assert pages.size >= before
        before = pages.size
    assert before
