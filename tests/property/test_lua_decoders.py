"""Tests decoding with Lua's cjson, cmsgpack and struct libraries.

They must agree with Python's libraries on valid input, and must not crash on corrupt input.
"""

from __future__ import annotations

import json
import struct
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shards.execution.scripts.scripts import ShardScripts
from tests.support.resp_client import Node, parse
from tests.support.shard import Shard

pytestmark = pytest.mark.extended

LIMIT_BYTES = 16 << 20
INTEGERS = st.integers(-(2**53), 2**53)
TEXTS = st.text('ab"\\/\n\t\x01é€', max_size=40) | st.integers(30, 300).map(lambda n: "x" * n)
VALUES = st.recursive(INTEGERS | TEXTS, lambda some: st.lists(some, min_size=1, max_size=17))
DAMAGE = st.lists(st.tuples(st.integers(0, 500), st.integers(0, 255)), max_size=4)
ELEMENTS = {"b": "b", "B": "B", "h": "h", "H": "H", "i": "i", "I": "I", "x": "x", "c3": "3s"}
"""Maps format codes of Lua's struct library to those of Python's struct module."""
OTHERS = ["!2", "!8", "l", "L", "T", "f", "d", "s", "i3", "I8", "I33", "c0", "Bc0", "c99", " "]


def new_shard() -> Shard:
    """Return a shard that can run scripts. All Hypothesis examples of a test share one."""
    shard = Shard()
    ShardScripts(shard.executor.runner, LIMIT_BYTES).join(shard.executor)
    return shard


def plain(node: Node) -> Any:
    """Convert a parsed reply into Python lists, ints and strings."""
    if node.kind == "*":
        return [plain(one) for one in node.value]
    return int(node.value) if node.kind == ":" else node.value.decode()


def test_values_of_msgpack_and_json() -> None:
    shard = new_shard()

    @settings(max_examples=100)
    @given(value=VALUES, damage=DAMAGE, kept=st.just(1.0) | st.floats(0, 1))
    def decode(value: Any, damage: list[tuple[int, int]], kept: float) -> None:
        for name, data in (
            ("cmsgpack.unpack", msgpack.packb([value], use_bin_type=False)),
            ("cjson.decode", json.dumps([value], ensure_ascii=False).encode()),
        ):
            script = f"return {name}(ARGV[1])"
            assert plain(parse(shard.call("EVAL", script, 0, data))) == [value]
            changed = bytearray(data)
            for place, byte in damage:
                changed[place % len(changed)] = byte
            parse(shard.call("EVAL", script, 0, bytes(changed[: int(len(changed) * kept)])))

    decode()


def test_layouts_of_struct() -> None:
    shard = new_shard()

    @settings(max_examples=200)
    @given(
        order=st.sampled_from("<>"),
        elements=st.lists(st.sampled_from([*ELEMENTS]), max_size=8),
        data=st.binary(min_size=32, max_size=40),
        others=st.lists(st.sampled_from([*ELEMENTS, *OTHERS]), max_size=8),
        position=st.integers(-9, 50),
    )
    def decode(
        order: str, elements: list[str], data: bytes, others: list[str], position: int
    ) -> None:
        script = "return {struct.unpack(ARGV[1], ARGV[2], ARGV[3])}"
        found = parse(shard.call("EVAL", script, 0, order + "".join(elements), data, 1))
        layout = order + "".join(ELEMENTS[one] for one in elements)
        assert [node.value for node in found.value] == [
            one if isinstance(one, bytes) else b"%d" % one
            for one in (*struct.unpack_from(layout, data), struct.calcsize(layout) + 1)
        ]
        parse(shard.call("EVAL", script, 0, order + "".join(others), data, position))

    decode()
