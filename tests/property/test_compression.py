"""Compressed strings against a model: a second shard that gets the same commands, and stores plain.

Only memory may differ. `Keyspace.check` decompresses every value and recounts the totals.
"""

from __future__ import annotations

from random import Random

import pytest

from persistence.migration.parcel import Parcel, lend
from shards.memory.compression import stored_length
from tests.support.rollbacks import new_shard, run_script
from tests.support.shard import call_in
from tests.support.soak import scaled

MB = 1 << 20
KEYS = [b"a", b"b", b"c", b"d", b"k" * 300]
SIZES = [0, 3, 44, 45, 255, 256, 257, 1000, 1024, 5000, 12_304, 65_536, 65_537, 200_000]
PAGE = b"<td>a cell</td>\n" * 1000
UNDONE = {"SET", "MSET", "APPEND", "SETRANGE", "SETBIT", "BITOP", "RENAME", "DEL", "GETDEL"}


def compressing():
    shard = new_shard()
    shard.keyspace.set_limits({"compress-strings": True})
    return shard


def call(shard, *words):
    return call_in(shard.context, *words)


def value(rng):
    size = rng.choice([MB, MB + 1]) if rng.random() < 0.01 else rng.choice(SIZES)
    noise = rng.randbytes(int(size * rng.choice([0, 0.01, 0.3, 0.86, 0.88, 1])))
    return rng.choice([(noise + PAGE * 70)[:size], noise.ljust(size, b"\0"), b"0" * size + b"1.5"])


def command(rng):
    key, other, third = (rng.choice(KEYS) for _ in range(3))
    at, text = rng.choice([0, 5, 300, 70_000]), value(rng)
    return rng.choice(
        [
            *[("SET", key, text)] * 6,
            ("SET", key, text, "GET", "PX", 5000),
            ("SET", key, text, "IFNE", text),
            ("MSET", key, text, other, text[:400]),
            ("MGET", key, other, third),
            ("GET", key),
            ("GETDEL", key),
            ("GETEX", key, "PERSIST"),
            ("DIGEST", key),
            ("STRLEN", key),
            ("APPEND", key, text[:100]),
            ("SETRANGE", key, at, text[:50]),
            ("GETRANGE", key, at, rng.choice([-1, at + 9])),
            ("SETBIT", key, at, 1),
            ("GETBIT", key, at),
            ("BITCOUNT", key),
            ("BITPOS", key, 1),
            ("BITFIELD", key, "GET", "u8", at, *rng.choice([(), ("INCRBY", "u8", at, 1)])),
            ("BITOP", rng.choice(["AND", "XOR", "DIFF", "ONE"]), key, other, third, key),
            ("INCR", key),
            ("INCRBYFLOAT", key, 1),
            ("PEXPIRE", key, 1000),
            ("RENAME", key, other),
            ("COPY", key, other, "REPLACE", "DB", rng.choice([0, 1])),
            ("MOVE", key, 1),
            ("SWAPDB", 0, 1),
            ("DUMP", key),
            ("OBJECT", "ENCODING", key),
            ("DEL", key),
            ("FLUSHDB",) if rng.random() < 0.1 else ("TYPE", key),
        ]
    )


@pytest.mark.parametrize("seed", range(scaled(4, 100)))
def test_no_reply_depends_on_compression(seed):
    rng, shard, model = Random(seed), compressing(), new_shard()
    shard.keyspace.limit_expansion(lambda _: rng.random() < 0.5)
    most = 0
    for step in range(500):
        words = command(rng)
        if rng.random() < 0.1:
            before = shard.keyspace.compressed
            undone = [one for one in (command(rng) for _ in range(4)) if one[0] in UNDONE]
            run_script(shard, undone, commit=False)
            assert shard.keyspace.compressed == before
        if rng.random() < 0.03:
            shard.keyspace.set_limits({"compress-strings": rng.random() < 0.7})
        for one in shard, model:
            one.now_ms += 50
            one.context.runner.refresh_time()
        assert call(shard, *words) == call(model, *words), (step, words[:2])
        shard.keyspace.check()
        most = max(most, shard.keyspace.compressed[0])
    assert call(shard, "MGET", *KEYS) == call(model, "MGET", *KEYS)
    assert most > 1


@pytest.mark.parametrize(
    ("text", "is_compressed"),
    [
        (bytes(255), False),
        (bytes(256), True),
        (bytes(MB), True),
        (bytes(MB + 1), False),
        (Random(0).randbytes(8000), False),
        (Random(0).randbytes(7100) + bytes(900), False),
        (Random(0).randbytes(6800) + bytes(1200), True),
        (Random(0).randbytes(1000) * 8, True),
        (Random(0).randbytes(10_000) * 50, True),
        (Random(0).randbytes(300_000) + PAGE * 6, True),
        (Random(0).randbytes(500_000), False),
    ],
    ids=lambda one: len(one) if isinstance(one, bytes) else one,
)
def test_a_string_is_compressed_within_the_bounds_if_it_saves_an_eighth(text, is_compressed):
    shard = compressing()
    call(shard, "SET", "k", text)
    expected = (1, stored_length(text), len(text)) if is_compressed else (0, 0, 0)
    assert shard.keyspace.compressed == expected
    assert (shard.keyspace.memory_usage(0, b"k") < len(text)) == is_compressed
    assert shard.keyspace.copy_bytes(0, b"k") > len(text)


@pytest.mark.parametrize(
    ("line", "stays"),
    [
        *((line, True) for line in ("GET k", "STRLEN k", "EXPIRE k 9", "RENAME k l", "DUMP k")),
        *((line, True) for line in ("GETRANGE k 0 -1", "SETRANGE k 0 ", "PFCOUNT k", "INCR k")),
        *((line, False) for line in ("APPEND k x", "SETRANGE k 1 x", "SETBIT k 1 1")),
        *((line, False) for line in ("GETBIT k 1", "BITCOUNT k", "BITPOS k 1")),
        ("BITFIELD_RO k GET u8 0", False),
    ],
)
@pytest.mark.parametrize("copies", [1, 10])
def test_only_the_use_of_a_part_leaves_a_string_plain(line, stays, copies):
    shard = compressing()
    call(shard, "SET", "k", PAGE * copies, "EX", 100)
    changes = shard.keyspace.changes
    call(shard, *line.split(" "))
    assert shard.keyspace.compressed[0] == stays
    if line.startswith(("GET", "BIT")):
        assert (shard.keyspace.changes, call(shard, "TTL", "k")) == (changes, b":100\r\n")
    shard.keyspace.check()


@pytest.mark.parametrize("has_room", [False, True])
@pytest.mark.parametrize("elements", [300, 3000])
def test_a_restored_hyperloglog_is_expanded_only_if_there_is_room(has_room, elements):
    shard, model = compressing(), new_shard()
    shard.keyspace.limit_expansion(lambda _: has_room)
    for key in b"a", b"b":
        call(model, "PFADD", key, *(b"%b%d" % (key, n) for n in range(elements)))
        call(shard, "SET", key, model.keyspace.read_string(0, key))
    assert shard.keyspace.compressed[0] == 2
    for line in "PFCOUNT a", "PFCOUNT a", "PFCOUNT a b", "MGET a b":
        assert call(shard, *line.split()) == call(model, *line.split())
    assert shard.keyspace.compressed[0] == (0 if has_room else 2)
    for line in "PFMERGE a b", "PFADD b 1 2 3", "PFCOUNT a b", "MGET a b":
        assert call(shard, *line.split()) == call(model, *line.split())
    assert shard.keyspace.compressed[0] == 0


@pytest.mark.parametrize("copies", [1, 60])
def test_a_lent_string_is_as_it_was_and_arrives_compressed_with_the_directive_off(copies):
    source, target = compressing(), new_shard()
    call(source, "SET", "k", PAGE * copies)
    stored, lent, parcel = source.keyspace.compressed, lend(source.context, b"k"), Parcel()
    call(source, "SET", "k", "other")
    for piece in [lent] if isinstance(lent, bytes) else iter(lent.next_piece, b""):
        parcel.add(target.context, piece)
    parcel.put(target.context, b"k")
    assert target.keyspace.read_string(0, b"k") == PAGE * copies
    assert target.keyspace.compressed == stored
    target.keyspace.check()


@pytest.mark.parametrize(
    ("size", "is_replica", "stays"),
    [(64 << 10, False, True), ((64 << 10) + 1, False, False), (1 << 19, True, True)],
)
def test_a_preview_expands_only_a_long_string_on_a_primary(size, is_replica, stays):
    shard = compressing()
    call(shard, "SET", "k", b"x" * size)
    shard.keyspace.replica = is_replica
    assert call(shard, "GETRANGE", "k", 0, 2) == b"$3\r\nxxx\r\n"
    assert shard.keyspace.compressed[0] == stays
