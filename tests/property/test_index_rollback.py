"""After a rollback, a shard's search indexes match those of a shard that ran no transaction."""

from __future__ import annotations

from random import Random

import pytest

from shards.execution.undo.undo import Undo
from tests.support.search import SearchShard

pytestmark = pytest.mark.long

CHANGES = [
    "FT.ALTER {index} SCHEMA ADD t TAG",
    "FT.ALTER {index} SCHEMA ADD t AS invalid NUMERIC",
    "FT.ALTER {index} SKIPINITIALSCAN SCHEMA ADD t TAG",
    "FT.DROPINDEX {index}",
    "FT.DROPINDEX {index} DD",
    "FT.CREATE {index} SCHEMA n NUMERIC",
    "FT.CREATE {index} SKIPINITIALSCAN SCHEMA n NUMERIC",
    "FLUSHDB",
    "SWAPDB 0 1",
]
WRITES = [
    "HSET k{key} n {n} t x",
    "DEL k{key}",
    "PEXPIRE k{key} 1{n}",
    "HPEXPIRE k{key} 1{n} FIELDS 1 n",
    "COPY k{key} k{n} DB 1",
    "FT.SEARCH {index} *",
]


def pick(rng, templates):
    index = rng.choice(["full", "partial"])
    return rng.choice(templates).format(index=index, key=rng.randrange(12), n=rng.randrange(4))


def state(one):
    queries = "*", "@n:[0 1]", "@n:[2 3]"
    found = {name: [one.found(name, query) for query in queries] for name in one.catalog.indexes}
    for index in one.catalog.indexes.values():
        index.check()
    return found, one.catalog.commands()


@pytest.mark.parametrize("seed", range(60))
def test_a_rollback_leaves_no_trace_and_a_commit_equals_plain_commands(seed):
    rng, tested, model = Random(seed), SearchShard(), SearchShard()
    model.shard.now_ms = tested.shard.now_ms

    def run(shards, lines):
        for one in shards:
            for line in lines:
                one.shard.call(*line.split())
                if line.startswith(("FT.", "SWAPDB")) and seed % 2:
                    one.settle()

    both = tested, model
    run(both, [f"HSET k{key} n {key % 4} t x" for key in range(10)])
    run(both, ["FT.CREATE full SCHEMA n NUMERIC"])
    run(both, ["FT.CREATE partial SKIPINITIALSCAN SCHEMA n NUMERIC"])
    for turn in range(6):
        run(both, [pick(rng, WRITES) for _ in range(4)])
        lines = [pick(rng, rng.choice([WRITES, CHANGES])) for _ in range(rng.randrange(1, 7))]
        undo = Undo(tested.shard.keyspace)
        undo.begin()
        run([tested], lines)
        if turn < 5:
            undo.put_back()
        else:
            undo.forget()
            run([model], lines)
        for one in both:
            one.shard.now_ms += 5
        assert state(tested) == state(model), lines
