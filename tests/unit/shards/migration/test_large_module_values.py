"""Large module values migrate in short steps, and expiries in transit count once."""

from __future__ import annotations

import json

import pytest

from protocol.slots import key_slot
from shards.inspect.digest import of_database
from tests.support.sides import Pair

DOCUMENT = json.dumps([{"n": n, "s": "x" * 40, "e": [], "o": {"f": n / 7}} for n in range(12_000)])
VALUES = {
    "json": [("JSON.SET", "k", "$", DOCUMENT)],
    "bloom": [("BF.RESERVE", "k", "0.0001", 500_000), ("BF.MADD", "k", *range(2000))],
    "bloom layers": [("BF.RESERVE", "k", "0.00000001", 1000), ("BF.MADD", "k", *range(40_000))],
    "cuckoo": [("CF.RESERVE", "k", 1_000_000), ("CF.INSERT", "k", "ITEMS", *range(2000))],
    "cms": [("CMS.INITBYDIM", "k", 100_000, 4), ("CMS.INCRBY", "k", "a", 5)],
    "topk": [("TOPK.RESERVE", "k", 50, 30_000, 5, "0.9"), ("TOPK.ADD", "k", *range(2000))],
    "suggestions": [("FT.SUGADD", "k", n, n, "PAYLOAD", "p" * 200) for n in range(5000)],
}
WRITES = {
    "json": ("JSON.ARRPOP", "k", "$", 0),
    "bloom": ("BF.ADD", "k", "new"),
    "bloom layers": ("BF.ADD", "k", "new"),
    "cuckoo": ("CF.ADD", "k", "new"),
    "cms": ("CMS.INCRBY", "k", "a", 1),
    "topk": ("TOPK.ADD", "k", "new"),
    "suggestions": ("FT.SUGDEL", "k", 4000),
}


def filled(name):
    pair = Pair()
    for command in VALUES[name]:
        assert not pair.source.call(*command).startswith(b"-")
    return pair


@pytest.mark.parametrize("name", VALUES)
def test_a_value_is_built_piece_by_piece_while_it_changes(name):
    pair = filled(name)
    keyspace = pair.target.shard.keyspace
    size = pair.source.shard.keyspace.memory_usage(0, b"k")
    before = keyspace.used_memory
    pair.begin()
    for _ in range(3):
        found = pair.source.ask("slots-read", place=0, bytes=32 << 10)
        assert 0 < found["bytes"] < min(size / 2, 200_000)
        assert pair.target.ask("slots-put", **found)
    assert keyspace.used_memory > before, "decoded on arrival, not buffered"
    writes = iter(range(2))
    pair.source.call(*WRITES[name])
    pair.copy(lambda: next(writes, None) is None or pair.source.call(*WRITES[name]))
    expected = of_database(pair.source.shard.context)
    pair.copy()
    pair.flip()
    assert of_database(pair.target.shard.context) == expected
    keyspace.check()


@pytest.mark.parametrize("command", [("DEL", "k"), ("SET", "k", 1), ("JSON.CLEAR", "k")])
def test_a_document_that_goes_while_it_is_streamed(command):
    pair = filled("json")
    pair.begin()
    assert pair.copy_some(2)
    pair.source.call(*command)
    pair.copy()
    expected = of_database(pair.source.shard.context)
    pair.flip()
    assert of_database(pair.target.shard.context) == expected
    pair.source.rest()
    for side in (pair.source, pair.target):
        side.shard.keyspace.check()


def test_a_huge_element_among_small_ones_is_reported_instead_of_sent():
    source = Pair().source
    source.call("RPUSH", "k", *range(1000), "x" * 300_000)
    source.ask("slots-leave", slots=[key_slot(b"k")], keys=0, piece=200_000)
    while "oversized" not in (found := source.read()):
        assert found["bytes"] < 200_000
        assert not found["done"]
    assert found["oversized"][0] == key_slot(b"k")
    assert "oversized" in source.read(seals=True)


@pytest.mark.parametrize("value", ["small", "x" * 300_000], ids=["small", "large"])
@pytest.mark.parametrize("is_rewritten", [False, True])
def test_a_key_that_expires_in_transit_counts_once(value, is_rewritten):
    pair = Pair()
    pair.source.call("SET", "k", value, "PX", 1000)
    pair.begin()
    pair.copy()
    for side in (pair.source, pair.target):
        side.shard.now_ms += 2000
    assert pair.source.call("GET", "k") == b"$-1\r\n"
    if is_rewritten:
        pair.source.call("SET", "k", value)
    pair.copy()
    pair.flip()
    assert pair.target.call("EXISTS", "k") == b":%d\r\n" % is_rewritten
    assert (pair.source.shard.keyspace.expired, pair.target.shard.keyspace.expired) == (1, 0)
