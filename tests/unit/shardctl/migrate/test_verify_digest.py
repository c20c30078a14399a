"""Tests how `shardctl migrate` compares source and target values, using digests for strings."""

from __future__ import annotations

import pytest

from shardctl.migrate.timeseries import TIME_SERIES, rollup_errors
from shardctl.migrate.values import Decoder
from shardctl.migrate.vector_sets import is_same_element, read_elements
from shardctl.migrate.verify import JSON, Value, _match, _set_digest
from tests.support.datasets import ask
from tests.support.shard import Shard


def digest(data):
    value = Value("string", -1, -1, len(data))
    _set_digest(value, data.decode("utf-8", "surrogateescape"))
    return value.digest


def test_binary_strings_are_compared_by_content():
    data = bytes(range(256))
    assert digest(data + b"\xfe") == digest(data + b"\xfe") != digest(data + b"\xff")


def document(text):
    ask(shard := Shard(), "JSON.SET", "key", "$", text)
    payload = ask(shard, "DUMP", "key").decode(errors="surrogateescape")
    contents, numbers = Decoder().document(payload)
    return Value(JSON, -1, -1, digest=hash(repr(contents)), numbers=numbers)


@pytest.mark.parametrize(
    ("other", "is_equal"),
    [
        ('[1286.528571428571, 9007199254740993, "0.5"]', True),
        ('[1286.52857, 9007199254740993, "0.5"]', False),
        ('[1286.5285714285712, 9007199254740992, "0.5"]', False),
        ('[1286.5285714285712, 9007199254740993, "0.50"]', False),
        ('[1286.5285714285712, 9007199254740993, "0.5", 0.0]', False),
    ],
)
def test_documents_may_differ_only_in_the_rounding_of_floats(other, is_equal):
    one = document('[1286.5285714285712, 9007199254740993, "0.5"]')
    assert _match(one, document(other)) == is_equal


class Played:
    """Answers a migration's commands from a shard in this process."""

    def __init__(self, *commands):
        self.shard = Shard()
        for command in commands:
            ask(self.shard, *command.split())

    def call_all(self, commands):
        return [as_text(ask(self.shard, *command)) for command in commands]

    pipeline = call_all


def as_text(reply):
    if isinstance(reply, list):
        return [as_text(one) for one in reply]
    return reply.decode(errors="surrogateescape") if isinstance(reply, bytes) else reply


def rollup(aggregator, result):
    server = Played(
        "TS.ADD raw 100 1000",
        f"TS.ADD rollup 10 {result}",
        f"TS.CREATERULE raw rollup AGGREGATION {aggregator} 10",
    )
    (error,) = rollup_errors(server, ["raw", "rollup"]).values()
    contents, numbers = Decoder().rollup(*server.pipeline([("DUMP", "rollup")]))
    return Value(TIME_SERIES, -1, -1, digest=hash(repr(contents)), numbers=numbers, error=error)


@pytest.mark.parametrize(
    ("aggregator", "one", "other", "is_equal"),
    [
        ("twa", "1286.5285714285712", "1286.528571428571", True),
        ("twa", "1286.5285714285712", "1286.52857", False),
        ("avg", "0", "1e-10", False),
        ("var.p", "0", "1e-10", True),
        ("var.p", "0", "1e-6", False),
        ("std.s", "0", "1e-5", True),
        ("std.s", "0", "1e-3", False),
    ],
)
def test_rollups_may_differ_only_by_a_rounding_error(aggregator, one, other, is_equal):
    assert _match(rollup(aggregator, one), rollup(aggregator, other)) == is_equal


@pytest.mark.parametrize("quantization", ["NOQUANT", "Q8", "BIN"])
@pytest.mark.parametrize(
    ("other", "is_equal"),
    [
        ("1.0000002 -2 3.0000005 a", True),
        ("1.01 -2 3 a", False),
        ("1 2 3 a", False),
        ("1 -2 3 a SETATTR {}", False),
        ("1 -2 3 b", False),
    ],
)
def test_vectors_may_differ_only_by_a_rounding_error(quantization, other, is_equal):
    servers = (Played(f"VADD k VALUES 3 {words} {quantization}") for words in ("1 -2 3 a", other))
    assert is_same_element(*(read_elements(one, "k", ["a"])["a"] for one in servers)) == is_equal
