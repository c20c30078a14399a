"""A JSON argument that is too large or too deeply nested is refused before it is parsed."""

from __future__ import annotations

import json
import tracemalloc

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from shards.modules.json import errors, limits
from shards.modules.json.outline import Outline, size_of_cbor
from tests.support.handlers import Handlers

LIMIT = 4 << 20
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(-1e9, 1e9) | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=12,
)


def extent(value):
    if not isinstance(value, list | dict):
        return 8 + (len(value.encode()) if isinstance(value, str) else 0), 0
    parts = [*map(extent, value if isinstance(value, list) else [*value, *value.values()])]
    return 8 + sum(size for size, _ in parts), 1 + max((depth for _, depth in parts), default=0)


@given(VALUES, st.booleans(), st.sampled_from([None, 1]))
def test_an_outline_has_the_size_and_depth_of_the_value(value, escapes, indent):
    text, cbor = json.dumps(value, ensure_ascii=escapes, indent=indent).encode(), cbor2.dumps(value)
    assert (Outline(text).size, Outline(text).depth) == extent(value)
    assert size_of_cbor(cbor) == extent(value)[0]
    for end in range(len(text)):
        assert Outline(text[:end]).size <= 8 * end
        assert size_of_cbor(cbor[:end]) <= 8 * end


@pytest.mark.parametrize(("tag", "width"), [(64, 1), (78, 4), (84, 2), (86, 8), (0x10000, 2)])
def test_a_typed_array_counts_its_elements(tag, width):
    assert size_of_cbor(cbor2.dumps(cbor2.CBORTag(tag, bytes(10 * width)))) == 88


def text_of(size):
    return b"[" + b"{}," * (size // 8 - 2) + b"{}]"


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setattr(limits, "DOCUMENT_BYTES_MAX", LIMIT)
    client = Handlers()
    client.run("JSON.SET", "k", "$", '{"n":1,"s":"","a":[]}')
    return client


def run_without_parsing(client, *args):
    tracemalloc.start()
    try:
        reply = client.run(*args)
        assert tracemalloc.get_traced_memory()[1] < 16 << 20  # the objects would take 37 MB
    finally:
        tracemalloc.stop()
    return reply


@pytest.mark.parametrize(
    ("line", "error"),
    [
        *(
            (line, errors.TOO_LARGE)
            for line in (
                "SET new $ OVER", "SET k $.a FULL", "MSET new $ FULL k $.a FULL",
                "MERGE new $ OVER", "MERGE k $.a FULL", "ARRAPPEND k $.a HALF HALF",
                "ARRINSERT k $.a 0 FULL", "ARRINDEX k $.a OVER",
            )
        ),
        ("SET new $ DEEP", errors.TOO_DEEP),
        ("NUMINCRBY k $.n FULL", errors.BAD_NUMBER),
        ("STRAPPEND k $.s FULL", errors.EXPECTED % b"string"),
    ],
)  # fmt: skip
def test_a_refused_argument_is_not_parsed(client, line, error):
    texts = {"HALF": text_of(LIMIT // 2), "FULL": text_of(LIMIT), "OVER": text_of(LIMIT + 8)}
    texts["DEEP"] = b"[" * 200 + text_of(LIMIT - 1600) + b"]" * 200
    args = [texts.get(word, word) for word in f"JSON.{line}".split()]
    assert run_without_parsing(client, *args) == b"-%b\r\n" % error


def test_a_document_at_the_limit_is_stored_and_restored(client, monkeypatch):
    assert client.run("JSON.SET", "k", "$", text_of(LIMIT)) == b"+OK\r\n"
    payload = client.run("DUMP", "k").split(b"\r\n", 1)[1][:-2]
    monkeypatch.setattr(limits, "LOADED_BYTES_MAX", LIMIT - 1)
    assert run_without_parsing(client, "RESTORE", "new", 0, payload).startswith(b"-ERR Bad data")
    monkeypatch.setattr(limits, "LOADED_BYTES_MAX", LIMIT)
    assert client.run("RESTORE", "new", 0, payload) == b"+OK\r\n"
