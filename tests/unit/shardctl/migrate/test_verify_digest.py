"""Tests how `shardctl migrate` compares source and target values, using digests for strings."""

from __future__ import annotations

import pytest

from shardctl.migrate.values import Decoder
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
