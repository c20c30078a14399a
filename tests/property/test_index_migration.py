"""While slots migrate, each document is found on exactly one shard, and no index is rebuilt."""

import asyncio
from random import Random

import pytest

from tests.property.test_index_following import (
    DEFINITIONS,
    KEYS,
    creation,
    expected,
    indexed,
    random_write,
)
from tests.support.sides import Pair
from tests.support.soak import scaled


def indexed_pair():
    pair = Pair()
    for side in pair.source, pair.target:
        for name in DEFINITIONS:
            side.call(*creation(name))
    return pair


def settle(side):
    side.shard.executor.runner.refresh_time()
    while side.shard.context.search.run_slice(100):
        pass


@pytest.mark.parametrize("is_indexed_early", [True, False])
def test_only_keys_that_are_not_indexed_yet_hold_queries(is_indexed_early):
    pair = indexed_pair()
    source, target = pair.source.shard, pair.target.shard
    for number in range(200):
        source.call("HSET", f"a:{number}", "n", number)
    documents = indexed(source, b"wide")
    pair.begin()
    pair.copy()
    if is_indexed_early:
        settle(pair.target)
    assert indexed(target, b"wide") == {}
    pair.flip()
    assert not source.context.search.build_mask()
    assert bool(target.context.search.build_mask()) != is_indexed_early
    assert (indexed(source, b"wide"), indexed(target, b"wide")) == ({}, documents)
    settle(pair.source)
    assert not source.context.search.find(b"wide").live


def test_the_copy_waits_for_indexing():
    pair = indexed_pair()
    pair.source.call("HSET", "a:0", "n", 1)
    pair.begin()

    async def put():
        found = pair.source.read(seals=True) | {"sealed": False}
        answer = asyncio.create_task(pair.target.ask("slots-put", indexed=True, **found))
        await asyncio.sleep(0)
        assert not answer.done()
        settle(pair.target)
        assert await answer

    asyncio.run(put())


@pytest.mark.parametrize("seed", range(scaled(1, 30)))
def test_moves_among_writes_expiry_and_builds(seed):
    rng, pair = Random(seed), indexed_pair()

    def disturb(*, writes=True):
        for _ in range(25 * writes):
            pair.source.call(*random_write(rng, KEYS))
        name, is_rebuilt = rng.choice([*DEFINITIONS]), rng.random() < 0.3
        for side in pair.source, pair.target:
            side.shard.now_ms += 5
            if is_rebuilt:
                assert side.call("FT.DROPINDEX", name) == side.call(*creation(name))
            if rng.random() < 0.6:
                settle(side)

    def check():
        for name in rng.sample([*DEFINITIONS], 2):
            assert indexed(pair.source.shard, name) == expected(pair.source.shard, name, KEYS)
            assert indexed(pair.target.shard, name) == {}

    for turn in range(6):
        disturb()
        pair.begin()
        for attempt in range(2):
            pair.copy()
            disturb()
            check()
            pair.copy()
            if not attempt and rng.random() < 0.5:
                pair.seal()
                disturb(writes=False)
                pair.source.ask("slots-unseal")
                pair.target.ask("slots-unseal")
        if turn % 3 == 1:
            pair.give_up()
        else:
            pair.flip()
            pair.turn()
        check()
