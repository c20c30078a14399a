"""Search queries wait for background index maintenance only if their results depend on it."""

from itertools import count
from random import Random

import pytest

from protocol.modules import index_bits
from shards.modules.search.index import field_expiries, follower, scan
from shards.modules.search.index.deadlines import NEVER, Deadlines
from tests.support.search import SearchShard


@pytest.fixture
def shard(monkeypatch):
    # So that a time slice ends after a few steps.
    monkeypatch.setattr(follower, "monotonic", count().__next__)
    shard = SearchShard()
    shard.ask("FT.CREATE i SCHEMA t TEXT g TAG")
    for n in range(200):
        shard.ask(f"HSET {n} t {'word' if n % 3 else 'other'} g x n {n if n % 2 else 'bad'} u new")
    shard.settle()
    return shard


@pytest.mark.parametrize(
    ("query", "waits"),
    [
        ("FT.SEARCH i @g:{x}", False),
        ("FT.SEARCH i @t:word SORTBY g", False),
        ("FT.AGGREGATE i * GROUPBY 1 @g", False),
        ("FT.SEARCH i word", True),
        ("FT.SEARCH i @t:word WITHSCORES", True),
        ("FT.SEARCH i @t|u:word", True),
        ("FT.SEARCH i '@g:{x} -@n:[1 2]'", True),
        ("FT.SEARCH i * SORTBY n", True),
        ("FT.SEARCH i * FILTER n 1 2", True),
        ("FT.AGGREGATE i * APPLY 1+@n AS m", True),
    ],
)
def test_a_query_waits_only_for_the_new_fields_that_it_reads(shard, query, waits):
    shard.ask("FT.ALTER i SCHEMA ADD n NUMERIC u TEXT")
    assert isinstance(shard.ask(query + " TIMEOUT 0"), list)
    assert bool(shard.catalog.build_mask()) != waits


def test_the_rejections_of_a_new_field_take_effect_together(shard):
    shard.ask("FT.ALTER i SCHEMA ADD n NUMERIC")
    totals = set()
    while shard.catalog.build_mask():
        shard.catalog.follower.run_slice(20)
        totals.add(len(shard.found("i", "word|other")))
        shard.catalog.find(b"i").check()
    assert totals == {200, 100}
    shard.settle()
    assert len(shard.catalog.find(b"i").live) == 100


@pytest.mark.parametrize("are_deleted", [False, True])
def test_expired_documents_are_masked_until_they_are_removed(shard, are_deleted):
    for n in range(190):
        shard.ask(f"PEXPIRE {n} 10")
    shard.settle()
    shard.shard.now_ms += 11
    if are_deleted:
        shard.shard.call("EXISTS", *range(190))
    index, query = shard.catalog.find(b"i"), "FT.SEARCH i word WITHSCORES NOCONTENT"
    masked = shard.ask(query)
    assert int(masked[0]) == 7
    assert len(index.live) > 100
    shard.settle()
    assert len(index.live) == 10
    assert shard.ask(query) == masked


@pytest.mark.parametrize(("deleted", "masked"), [(21, 0), (22, 1), (190, 169)])
def test_a_backlog_of_deleted_documents_is_masked(shard, monkeypatch, deleted, masked):
    monkeypatch.setattr(follower, "BACKLOG_KEYS_MAX", 20)
    index, query = shard.catalog.find(b"i"), "FT.SEARCH i word WITHSCORES NOCONTENT"
    shard.shard.call("DEL", *range(deleted))
    shard.catalog.follower.apply_writes()
    assert len(index.masked) == masked
    shard.ask("HSET 1 t word")
    assert shard.found("i", "word|other") == {"1", *map(str, range(deleted, 200))}
    before = shard.ask(query)
    shard.settle()
    index.check()
    assert len(index.live) == 201 - deleted
    assert shard.ask(query) == before


def test_masked_documents_cause_no_further_eviction(shard):
    limit = shard.shard.executor.runner.memory_limit
    before = limit.search_bytes
    shard.shard.call("DEL", *range(200))
    shard.catalog.run_slice(0)
    assert len(shard.catalog.find(b"i").live) > 190
    fixed = shard.catalog.find(b"i").definition.memory
    assert limit.search_bytes - fixed < (before - fixed) / 2


def test_many_new_indexes_share_their_scans(shard, monkeypatch):
    monkeypatch.setattr(follower, "BURST_GAP_SECONDS", 10)
    walks, walk = [], scan.matching_keys
    monkeypatch.setattr(scan, "matching_keys", lambda *args: walks.append(1) or walk(*args))
    for n in range(100, 200):
        shard.ask(f"FT.CREATE i{n} PREFIX 1 {n} SCHEMA g TAG")
    shard.settle()
    assert len(walks) == follower.SEPARATE_SCANS_MAX + 1
    assert all(shard.found(f"i{n}") == {str(n)} for n in range(100, 200))


@pytest.mark.parametrize("seed", range(3))
def test_deadlines_match_a_dictionary(seed):
    rng, deadlines, model = Random(seed), Deadlines(), {}
    for step in range(1, 400):
        doc_id, now, limit = rng.randrange(step), rng.randrange(50), rng.choice([1, 1000])
        assert deadlines.get(doc_id) == model.get(doc_id, NEVER)
        model[doc_id] = rng.choice([NEVER, rng.randrange(50)])
        deadlines.set(doc_id, model[doc_id])
        deadlines.check()
        assert deadlines.earliest == min(model.values())
        assert deadlines.expired(now, limit) == sorted(d for d in model if model[d] < now)[:limit]


@pytest.mark.parametrize(
    ("field", "hashes", "held"),
    [
        ("t", 20, [False, False]),
        ("t", 21, [False, True]),
        ("t", 41, [True, True]),
        ("u", 200, [False, False]),
    ],
)
def test_queries_are_held_while_many_indexed_fields_expire(shard, monkeypatch, field, hashes, held):
    monkeypatch.setattr(field_expiries, "OVERDUE_KEYS_MAX", 20)
    shard.ask("FT.CREATE unrelated PREFIX 1 x SCHEMA t TEXT")
    for n in range(hashes):
        shard.ask(f"HPEXPIRE {n} 100 FIELDS 1 {field}")
    shard.settle()
    assert not shard.catalog.build_mask()
    for step_ms, is_held in zip((99, 2), held, strict=True):
        shard.shard.now_ms += step_ms
        assert shard.found("unrelated") == set()
        shard.catalog.follower.run_slice(0)
        assert shard.catalog.build_mask() == (index_bits(b"i") if is_held else 0)
    shard.settle()
    assert not shard.catalog.build_mask()
    assert len(shard.found("i", "word|other")) == (200 - hashes if field == "t" else 200)


def test_field_expiry_keeps_pace_with_writers(shard):
    for n in range(200):
        shard.ask(f"HPEXPIRE {n} 1 FIELDS 1 t")
        shard.catalog.follower.run_slice(0)
        shard.shard.now_ms += 2
    assert len(shard.catalog.find(b"i").present[b"t"]) == 1
