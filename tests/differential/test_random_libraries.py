"""The Lua libraries handle random values as Redis's do, including errors.

Much of the input is valid JSON or MessagePack with a few bytes changed, which gives arbitrary
lengths, types and nesting. Each EVAL tries many values.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from random import Random
from typing import Any

import msgpack
import pytest

from tests.support.resp_client import parse
from tests.support.servers import Configuration, Oracle, ServerPool

pytestmark = pytest.mark.long

VALUES = 300  # inputs per expression and seed
SCRIPT = """
local function show(value)
    if type(value) == 'number' then return string.format('%.17g', value) end
    if type(value) == 'string' then return string.format('%q', value) end
    if type(value) ~= 'table' then return tostring(value) end
    local items = {}
    for key, one in pairs(value) do items[#items + 1] = show(key) .. '=' .. show(one) end
    table.sort(items)
    return '{' .. table.concat(items, ',') .. '}'
end
local function show_all(...)
    local shown = {}
    for at = 1, select('#', ...) do shown[at] = show((select(at, ...))) end
    return table.concat(shown, ' ')
end
-- Damaged input can have a table as a key, which is hashed by its address, or a long key (TEXTS).
local function has_arbitrary_order(value)
    for key, one in pairs(type(value) == 'table' and value or {}) do
        local is_long = type(key) == 'string' and #key > 31
        if type(key) == 'table' or is_long or has_arbitrary_order(one) then return true end
    end
end
-- That order also decides which of several errors comes first.
local function in_any_order(encode, ...)
    if not has_arbitrary_order({...}) then return encode(...) end
    local is_encoded, text = pcall(encode, ...)
    local bytes = is_encoded and {text:byte(1, -1)} or {}
    table.sort(bytes)
    return is_encoded, bytes
end
local answers = {}
for at = 1, #ARGV, 2 do
    local a, b = ARGV[at], ARGV[at + 1]
    answers[#answers + 1] = show_all(pcall(function() return EXPRESSION end))
end
return answers
"""
EDGES = (
    0,
    1,
    -1,
    127,
    128,
    255,
    256,
    2**31 - 1,
    2**31,
    2**32,
    2**53,
    2**63 - 1,
    -(2**31),
    -(2**63),
)
FLOATS = (0.5, -0.0, 1e15, 1e16, 1e300, 5e-324, 0.1, float("inf"), -float("inf"), 3.0)
KEYS = ("", "a", "key", "\x00\x01", "é", "€", "😀", '"\\/\b', "1", "\x7f")
TEXTS = (
    *KEYS,
    "x" * 40,
)  # not in KEYS: table keys over 31 bytes iterate in a different order in Redis's Lua
NUMBERS_IN_JSON = ("-0", "1e5", "1E-2", "0x1F", "01", "1.", ".5", "-", "nan", "inf", "1e999", "--1")
ESCAPES = (r"\u0041", r"\u00e9", r"\ud83d\ude00", r"\ud83d", r"\udc00", r"\u12", r"\x", r"\/")


def value(draw: Random, depth: int = 3) -> Any:
    kind = draw.randrange(9 if depth else 6)
    if kind < 2:
        return draw.choice(EDGES) if draw.random() < 0.5 else draw.randint(-300, 300)
    if kind == 2:
        return draw.choice(FLOATS)
    if kind < 5:
        return draw.choice(TEXTS)
    if kind == 5:
        return draw.choice((None, True, False))
    items = [value(draw, depth - 1) for _ in range(draw.randrange(5))]
    if kind < 8:
        return items
    return {draw.choice((draw.choice(KEYS), draw.randrange(4))): item for item in items}


def changed(draw: Random, data: bytes, alphabet: bytes) -> bytes:
    """Return `data` after up to three random edits, and often none.

    An edit inserts or replaces a byte with one from `alphabet`, removes a few bytes, or truncates.
    """
    text = bytearray(data)
    for _ in range(draw.choice((0, 0, 1, 1, 3))):
        at = draw.randrange(len(text) + 1)
        how = draw.randrange(4)
        if how < 2:
            text[at : at + how] = bytes([draw.choice(alphabet)])
        elif how == 2:
            del text[at : at + draw.randint(1, 3)]
        else:
            del text[at:]
    return bytes(text)


def some_json(draw: Random) -> tuple[bytes, bytes]:
    text = json.dumps(value(draw), ensure_ascii=draw.random() < 0.5, indent=draw.choice((None, 1)))
    if draw.random() < 0.3:
        text = text.replace("1", draw.choice(NUMBERS_IN_JSON), 1)
    if draw.random() < 0.3:
        text = text.replace('"', '"' + draw.choice(ESCAPES), 1)
    return changed(draw, text.encode(), b'{}[]:,"\\ 0e-.ntf\x00\xff'), b""


def some_msgpack(draw: Random) -> tuple[bytes, bytes]:
    items = (value(draw) for _ in range(draw.randint(1, 3)))
    data = b"".join(map(msgpack.packb, items))
    if draw.random() < 0.1:
        data += b"\xca" + draw.randbytes(4)  # a 32-bit float
    return changed(draw, data, bytes(range(256))), b"%d" % draw.randint(-1, 6)


def some_numbers(draw: Random) -> tuple[bytes, bytes]:
    """Draw two numbers, as strings that Lua's tonumber accepts."""
    one, two = (
        repr(draw.choice((draw.choice(EDGES), draw.randint(-40, 40), draw.choice(FLOATS[:6]))))
        for _ in range(2)
    )
    return one.encode(), two.encode()


def some_format(draw: Random) -> tuple[bytes, bytes]:
    """Draw a format for Lua's struct library, and bytes to use with it."""
    sizes = ("", "", "1", "2", "4", "8", "3", "0", "33", "2147483648")
    letters = "<>=!bBhHlLTiIfdsxc"
    parts = (
        letter + (draw.choice(sizes) if letter in "iIc!" else "")
        for letter in draw.choices(letters, k=draw.randint(1, 5))
    )
    data = struct.pack("<qd", draw.choice(EDGES), draw.choice(FLOATS)) + draw.randbytes(24)
    return "".join(parts).encode(), data[draw.randrange(8) :]


CASES: dict[str, Callable[[Random], tuple[bytes, bytes]]] = {
    "cjson.decode(a)": some_json,
    "cjson.encode(cjson.decode(a))": some_json,
    "cmsgpack.pack(cjson.decode(a))": some_json,
    "cmsgpack.unpack(a)": some_msgpack,
    "cmsgpack.unpack_one(a, tonumber(b))": some_msgpack,
    "cmsgpack.unpack_limit(a, 2, tonumber(b))": some_msgpack,
    "in_any_order(cmsgpack.pack, cmsgpack.unpack(a))": some_msgpack,
    "in_any_order(cjson.encode, cmsgpack.unpack(a))": some_msgpack,
    "struct.unpack(a, b)": some_format,
    "struct.size(a)": some_format,
    "struct.pack(a, 1, 'text', -2.5, 300, 'more')": some_format,
    "struct.pack('>i8<I3d', a, b, a)": some_numbers,
    "bit.tobit(a), bit.tohex(a, b), bit.bnot(a), bit.bswap(a)": some_numbers,
    "bit.band(a, b), bit.bor(a, b), bit.bxor(a, b), bit.lshift(a, b)": some_numbers,
    "bit.rshift(a, b), bit.arshift(a, b), bit.rol(a, b), bit.ror(a, b)": some_numbers,
    "cjson.encode({tonumber(a), tonumber(b)}), cmsgpack.pack(tonumber(a), tonumber(b))": (
        some_numbers
    ),
}


def play(seed: int, pool: ServerPool, oracle: Oracle) -> None:
    with oracle.client() as theirs, pool.get(Configuration(shards=1)).client() as own:
        for expression, make in CASES.items():
            draw = Random(f"{seed} {expression}")
            pairs = [make(draw) for _ in range(VALUES)]
            arguments = [one for pair in pairs for one in pair]
            call = ("EVAL", SCRIPT.replace("EXPRESSION", expression), 0, *arguments)
            wanted, found = (parse(server.call(*call)).value for server in (theirs, own))
            for pair, ours, redis in zip(pairs, found, wanted, strict=True):
                assert ours == redis, f"seed {seed}: {expression} of {pair}"


def test_random_values_become_what_they_do_in_redis(
    server_pool: ServerPool, oracle_server: Oracle
) -> None:
    play(1, server_pool, oracle_server)


@pytest.mark.slow
def test_many_random_values(server_pool: ServerPool, oracle_server: Oracle) -> None:
    for seed in range(200):
        play(seed, server_pool, oracle_server)
