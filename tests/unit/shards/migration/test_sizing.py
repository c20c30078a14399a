"""Measuring a slot finds the largest piece of its collections, however small their average."""

from __future__ import annotations

import json

import pytest

from persistence.migration.parcel import pack
from protocol.slots import key_slot
from shards.migration.sizing import measure_slot
from tests.support.sides import Pair

LARGE = "x" * (3 << 20)
ADD = {
    "list": lambda text: ("RPUSH", "k", text),
    "set": lambda text: ("SADD", "k", text),
    "hash": lambda text: ("HSET", "k", text[:9], text),
    "zset": lambda text: ("ZADD", "k", 1, text),
    "stream": lambda text: ("XADD", "k", "*", "f", text),
}


def steps(side):
    return measure_slot(side.shard.keyspace, key_slot(b"k"), pieces=True)


def largest(side):
    return max(step[2] for step in steps(side))


@pytest.mark.parametrize("kind", ADD)
def test_one_large_element_among_small_ones(kind):
    side = Pair().source
    for number in range(5000):
        side.call(*ADD[kind](f"e{number}"))
    assert largest(side) < 100
    side.call(*ADD[kind](LARGE))
    assert largest(side) == pytest.approx(len(LARGE), rel=0.01)


@pytest.mark.parametrize("change", [("DEL", "k"), ("SET", "k", 1), ("BF.RESERVE", "k", 0.1, 9)])
def test_a_key_may_be_replaced_while_it_is_searched(change):
    side = Pair().source
    side.call("SADD", "k", LARGE, *range(20_000))
    search = steps(side)
    next(search), next(search)
    side.call("DEL", "k")
    side.call(*change)
    assert list(search) == [(0, 0, 0, 0, 0, 0)]


def test_the_pending_entries_of_a_stream_are_one_piece():
    side = Pair().source
    for _ in range(1000):
        side.call("XADD", "k", "*", "f", 1)
    for group in range(50):
        side.call("XGROUP", "CREATE", "k", group, 0)
        side.call("XREADGROUP", "GROUP", group, "c", "STREAMS", "k", ">")
    packed = pack(side.shard.executor.runner.context, b"k", 0)
    assert largest(side) == pytest.approx(len(packed), rel=0.05)


@pytest.mark.parametrize("position", [0, 9000, 20_000])
@pytest.mark.parametrize("is_name", [False, True])
def test_one_long_text_in_a_json_document(position, is_name):
    side, rows = Pair().source, [{"a": ["x" * 100]}] * 20_000
    side.call("JSON.SET", "k", "$", json.dumps({"rows": rows}))
    assert largest(side) == 100
    row = {LARGE: 1} if is_name else {"a": [LARGE]}
    side.call("JSON.ARRINSERT", "k", "$.rows", position, json.dumps(row))
    assert largest(side) == len(LARGE)


def test_one_long_attribute_in_a_vector_set():
    side = Pair().source
    for number in range(1000):
        side.call("VADD", "k", "VALUES", 2, 1, number, number)
    side.call("VSETATTR", "k", 999, json.dumps({"a": LARGE}))
    assert largest(side) == pytest.approx(len(LARGE), rel=0.01)


def test_one_long_payload_among_suggestions():
    side = Pair().source
    for number in range(1000):
        side.call("FT.SUGADD", "k", number, 1)
    side.call("FT.SUGADD", "k", 999, 1, "PAYLOAD", LARGE)
    assert largest(side) == pytest.approx(len(LARGE), rel=0.01)


def test_a_key_name_is_one_piece():
    side = Pair().source
    side.call("SET", "{k}" + LARGE, 1)
    assert largest(side) == len(LARGE) + 3


@pytest.mark.parametrize(
    "change",
    [("JSON.SET", "k", "$", "[[1]]"), ("SADD", "k", 1), ("VADD", "k", "VALUES", 1, 1, "e")],
)
def test_a_document_may_be_replaced_while_it_is_searched(change):
    side = Pair().source
    side.call("JSON.SET", "k", "$", json.dumps([[1] * 50_000, LARGE]))
    search = steps(side)
    next(search), next(search)
    side.call("DEL", "k")
    side.call(*change)
    assert max(step[2] for step in search) < 1000
