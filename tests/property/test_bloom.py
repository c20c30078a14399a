"""Compares Bloom filters with a model as they grow and roll back, and tests corrupt dumps."""

from __future__ import annotations

from random import Random

import pytest

from shards.modules.bloom.layout import unpack
from tests.support.bloom_calls import chunks
from tests.support.resp_client import parse
from tests.support.rollbacks import contents, new_shard, run_script

MULTIPLIER = 0xC6A4A7935BD1E995
WORD = 1 << 64


def murmur(data, seed):
    whole = len(data) & ~7
    state = seed ^ len(data) * MULTIPLIER % WORD
    for at in range(0, whole, 8):
        block = int.from_bytes(data[at : at + 8], "little") * MULTIPLIER % WORD
        state = (state ^ (block ^ block >> 47) * MULTIPLIER) * MULTIPLIER % WORD
    if whole < len(data):
        state = (state ^ int.from_bytes(data[whole:], "little")) * MULTIPLIER % WORD
    state = (state ^ state >> 47) * MULTIPLIER % WORD
    return state ^ state >> 47


def mask(item, layer):
    first = murmur(item, MULTIPLIER)
    step = murmur(item, first)
    return sum({1 << (first + i * step) % WORD % layer.bits for i in range(layer.hashes)})


def modelled_bitmaps(layers, items):
    bitmaps, counts = [0], [0]
    for item in items:
        if any(not mask(item, layers[i]) & ~bitmap for i, bitmap in enumerate(bitmaps)):
            continue
        if counts[-1] == layers[len(counts) - 1].capacity:
            bitmaps.append(0)
            counts.append(0)
        bitmaps[-1] |= mask(item, layers[len(counts) - 1])
        counts[-1] += 1
    assert counts == [layer.items for layer in layers]
    return bitmaps


@pytest.mark.parametrize("seed", range(12))
def test_a_filter_holds_the_bits_of_its_committed_items(seed):
    draw, shard = Random(seed), new_shard()
    capacity, expansion = draw.choice([(1, 1), (2, 2), (20, 3), (3, 300), (40, 2000), (30_000, 2)])
    shard.call("BF.RESERVE", "key", draw.choice(["0.2", "0.001"]), capacity, "EXPANSION", expansion)
    committed = []
    for _ in range(25):
        items = [draw.randbytes(draw.randrange(20)) for _ in range(draw.randint(1, 8))]
        adding = draw.choice([("BF.MADD", "key"), ("BF.INSERT", "key", "ITEMS")])
        commands = [(*adding, *items), ("BF.ADD", "key", items[0])]
        if draw.random() < 0.5:
            run_script(shard, commands, commit=True)
            committed += items
        else:
            commands.insert(draw.randrange(3), ("BF.LOADCHUNK", "key", 6, draw.randbytes(5)))
            commands += [("BF.MADD", "key", *range(draw.choice([1, 1000])))]
            before = contents(shard)
            run_script(shard, commands, commit=False)
            assert contents(shard) == before
        shard.keyspace.check()
    header, *bitmaps = (chunk for _, chunk in chunks(shard.call, "key"))
    expected = modelled_bitmaps(unpack(header).layers, committed)
    assert [int.from_bytes(bitmap, "little") for bitmap in bitmaps] == expected


def damaged(draw, data, start=0):
    data = bytearray(data)
    for _ in range(draw.randint(1, 2)):
        at = draw.randrange(start, len(data))
        data[at : at + draw.choice([1, 1, 1, 0, 9])] = [draw.choice([0, 255, draw.randrange(256)])]
    return bytes(data)


def test_a_damaged_header_or_dump_is_refused_or_gives_a_valid_filter():
    draw, shard = Random(0), new_shard()
    shard.context.settings.skip_checksum_validation = True
    shard.call("BF.INSERT", "key", "CAPACITY", 2, "ITEMS", *range(10))
    header, dump = next(chunks(shard.call, "key"))[1], parse(shard.call("DUMP", "key")).value
    accepted = 0
    for _ in range(1000):
        for call in (
            ("BF.LOADCHUNK", "new", 1, damaged(draw, header)),
            ("RESTORE", "new", 0, damaged(draw, dump[:-10], 10) + dump[-10:]),
        ):
            if shard.call(*call) == b"+OK\r\n":
                accepted += 1
                shard.call("BF.MADD", "new", *range(20, 30))
                shard.keyspace.check()
                shard.call("DEL", "new")
            assert shard.call("EXISTS", "new") == b":0\r\n"
    assert 200 < accepted < 1800
