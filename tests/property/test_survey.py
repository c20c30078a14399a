"""Compares the biggest keys that the background scan finds with a sorted list of all keys."""

from __future__ import annotations

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from shards.inspect.survey import Survey
from tests.support.shard import Shard

SHOWN = 20
WHOLE_ROUND_US = 10_000_000
"""A time budget that suffices to scan all keys. `walk` returns early at the end of a pass."""


@settings(max_examples=40)
@given(seed=st.integers(0, 1 << 32), count=st.integers(0, 400), sizes=st.integers(1, 60))
def test_the_biggest_keys_are_found(seed: int, count: int, sizes: int) -> None:
    """A scan of `count` random keys finds those with the most memory and the most elements.

    `sizes` is the maximum size of a value. If it is small, many keys tie for biggest.
    """
    chance = random.Random(seed)
    shard = Shard()
    survey = Survey(shard.keyspace)
    lengths: dict[tuple[int, bytes], int] = {}
    for number in range(count):
        database, key = chance.randrange(3), b"key:%04d" % number
        size = chance.randint(1, sizes)
        if chance.random() < 0.5:
            shard.call("SET", key, "x" * size, database=database)
        else:
            shard.call("RPUSH", key, *range(size), database=database)
            lengths[database, key] = size
        if chance.random() < 0.02:  # start a pass while keys are still being added
            survey.walk(1)
            survey.check()
    for _ in range(2):
        survey.walk(WHOLE_ROUND_US)
    survey.check()
    taken = {
        (database, key): shard.keyspace.memory_usage(database, key) or 0
        for database in range(3)
        for key in shard.keyspace.keys(database)
    }
    largest, longest = survey.largest_keys(), survey.longest_keys()
    assert [one[0] for one in largest] == sorted(taken.values(), reverse=True)[:SHOWN]
    assert all(taken[one[3], one[4]] == one[0] for one in largest)
    assert [one[0] for one in longest] == sorted(lengths.values(), reverse=True)[:SHOWN]
    assert all(lengths[one[3], one[4]] == one[0] for one in longest)
