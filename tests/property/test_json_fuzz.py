"""Damaged JSON text, paths and RDB payloads get an error or a valid document, and nothing else."""

from __future__ import annotations

import json
import struct
from random import Random

import cbor2
import pytest

from shards.modules.json import limits
from shards.modules.json.document import find_document
from shards.modules.json.path import compile_path
from tests.support.json_calls import random_call, random_value
from tests.support.json_model import dumps
from tests.support.rdb_writer import sealed
from tests.support.resp_client import bulk, parse
from tests.support.shard import Shard
from tests.support.soak import scaled

pytestmark = pytest.mark.long

OK = b"+OK\r\n"
ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
MODULE_ID = sum(ALPHABET.index(letter) << 58 - 6 * at for at, letter in enumerate("ReJSON-RL"))
PIECES = [bytes([byte]) for byte in b"$.[]{}()*?@'\",:\\-0 e!<=&|\0\xff\xc3\x9f\xbf\xd8\xf9\x1b"]
PIECES += [b"..", b"=~", b"\\ud800", b"9" * 30, b"1e999", b"\xd8\x1c", b"\xd8\x55", b"null"]


def payload(version, data):
    """Return a DUMP payload for a JSON module value that consists of the string `data`.

    `version` is the JSON module's encoding version.
    """
    value = b"\x07\x81" + struct.pack(">Q", MODULE_ID | version)
    value += b"\x05\x80" + struct.pack(">I", len(data)) + data + b"\0"
    return sealed(value + struct.pack("<H", 11))


def damage(rng, data):
    for _ in range(rng.randint(1, 3)):
        at = rng.randint(0, len(data))
        piece = rng.choice([b"", rng.choice(PIECES), rng.randbytes(1), data[at - 3 : at]])
        data = data[:at] + piece + data[at + rng.choice([0, 0, 1, 1, 2, len(data)]) :]
    return data


def restore(shard, version, data):
    return shard.call("RESTORE", "k", 0, payload(version, data), "REPLACE")


def stored(shard):
    """Return [JSON text] of the document at key "k", or [] if there is no document.

    It also checks that the document's internal structure is valid.
    """
    document = find_document(shard.keyspace, 0, b"k")
    if document is None:
        return []
    document.check()
    return document.texts(compile_path(b"$"))


def call_compiled(shard, name, key, *args):
    """Run the JSON command `name` in a form that forces its path through the path compiler.

    Simple paths would otherwise take a shortcut. For example, JSON.SET is sent as JSON.MSET, which
    has no such shortcut.
    """
    if name == b"JSON.GET":
        return shard.call(name, key, "NOESCAPE", *args)
    return shard.call("JSON.MSET" if name == b"JSON.SET" and len(args) == 2 else name, key, *args)


@pytest.mark.parametrize("seed", range(scaled(3, 200)))
def test_damaged_arguments_give_the_same_result_with_and_without_the_path_compiler(seed):
    rng, direct, compiled = Random(seed), Shard(), Shard()
    for step in range(1000):
        if step % 20 == 0:
            document = {"a": random_value(rng, 3), "b": [random_value(rng)]}
            call = [b"JSON.SET", b"k", b"$", dumps(document).encode()]
        else:
            options = {"names": ("SET", "GET")} if step % 2 else {}
            call = [word.encode() for word in random_call(rng, "k", document, **options)]
            at = rng.randrange(2, len(call))
            call[at] = damage(rng, call[at]) if rng.random() < 0.8 else call[at].lstrip(b"$.")
        before, reply = stored(direct), direct.call(*call)
        assert reply == call_compiled(compiled, *call), call
        assert b"internal error" not in reply, call
        assert stored(direct) == stored(compiled), call
        assert stored(direct) == before or not reply.startswith(b"-"), call
    direct.keyspace.check()
    compiled.keyspace.check()


@pytest.mark.parametrize("seed", range(scaled(2, 200)))
def test_damaged_payloads_are_refused_or_valid(seed):
    rng, shard = Random(seed), Shard()
    for _ in range(400):
        value = random_value(rng, edges=rng.random() < 0.2)
        for version, data in ((3, dumps(value).encode()), (4, cbor2.dumps(value))):
            assert restore(shard, version, data) == OK
            assert dumps(json.loads(*stored(shard))) == dumps(value)
            before, damaged = stored(shard), damage(rng, data)
            reply = restore(shard, version, damaged)
            assert reply == OK or (b"Bad data" in reply and stored(shard) == before), damaged
            json.loads(*stored(shard))
    shard.keyspace.check()


@pytest.mark.parametrize(
    ("tag", "data", "text"),
    [
        (64, b"\1\xff", "[1,255]"),
        (72, b"\1\xff", "[1,-1]"),
        (71, b"\xff" * 8, "[18446744073709551615]"),
        (78, struct.pack("<2i", -70_000, 5), "[-70000,5]"),
        (84, struct.pack("<2e", 1.5, -2), "[1.5,-2.0]"),
        (85, struct.pack("<2f", 1.1, 3.4028235e38), "[1.1,3.4028235e38]"),
        (86, struct.pack("<d", 0.1), "[0.1]"),
        (0x10000, b"\xc0\x3f", "[1.5]"),
    ],
)
def test_typed_arrays_load(tag, data, text):
    shard = Shard()
    assert restore(shard, 4, cbor2.dumps([cbor2.CBORTag(tag, data)])) == OK
    assert shard.call("JSON.GET", "k", "[0]") == bulk(text.encode())


def test_cbor_that_is_not_json_is_refused():
    shared = [0]
    for _ in range(60):
        shared = [shared, shared]
    values = [b"bytes", {1: 2}, float("nan"), 1 << 64, -(1 << 63) - 1, cbor2.undefined]
    values += [cbor2.CBORTag(85, b"abc"), cbor2.CBORTag(85, b"\xff" * 4), cbor2.CBORTag(35, "a")]
    too_deep = b"\x81" * (limits.LOADED_DEPTH_MAX + 1) + b"\0"
    shard = Shard()
    for data in (*map(cbor2.dumps, values), cbor2.dumps(shared, value_sharing=True), too_deep):
        assert b"Bad data" in restore(shard, 4, data)
    assert b"Bad data" in restore(shard, 4, b"\0\0")


def test_a_loaded_document_may_be_deeper_than_a_command_allows():
    shard, depth = Shard(), limits.LOADED_DEPTH_MAX
    assert restore(shard, 3, b"[" * depth + b"1" + b"]" * depth) == OK
    assert shard.call("JSON.NUMINCRBY", "k", "$" + "[0]" * depth, 1) == bulk(b"[2]")
    assert shard.call("JSON.RESP", "k").endswith(b":2\r\n")
    dumped = parse(shard.call("DUMP", "k")).value
    assert dumped[:10] == payload(3, b"")[:10]
    assert shard.call("RESTORE", "copy", 0, dumped) == OK
    assert b"Bad data" in restore(shard, 3, b"[" * (depth + 1) + b"]" * (depth + 1))
