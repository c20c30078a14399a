"""Tests how much SORT reads. tests/differential compares its replies with Redis's."""

from __future__ import annotations

import tracemalloc

import pytest

from tests.support.handlers import Handlers
from tests.unit.shards.commands.test_list import bulks

COUNT = 20_000


@pytest.mark.parametrize("kind", ["list", "zset"])
def test_only_what_is_wanted_is_read_if_nothing_is_sorted(kind: str) -> None:
    """SORT with BY nosort and LIMIT reads only the requested elements.

    Regression: it read the whole list, so LIMIT 0 5 on a long list blocked the shard.
    """
    shard = Handlers()
    for at in range(0, COUNT, 1000):
        numbers = [f"{n:05d}" for n in range(at, at + 1000)]
        if kind == "list":
            shard.run("RPUSH", "k", *numbers)
        else:
            shard.run("ZADD", "k", *(word for n in numbers for word in (int(n), n)))
    expected = {
        ("LIMIT", 100, 2): ("00100", "00101"),
        ("LIMIT", 100, 2, "DESC"): ("19899", "19898"),
        ("LIMIT", COUNT - 1, 5): ("19999",),
        ("LIMIT", COUNT, 5): (),
        ("LIMIT", 0, 0): (),
    }
    tracemalloc.start()
    try:
        for options, elements in expected.items():
            assert shard.run("SORT", "k", "BY", "nosort", *options) == bulks(*elements)
        assert tracemalloc.get_traced_memory()[1] < COUNT
    finally:
        tracemalloc.stop()
