"""Tests loading data in the formats of Redis 7.4, Redis 8 and Valkey 9, intact and corrupted.

Corrupted data must either be rejected or load as valid data. The samples are in tests/data:

    newer-dumps.json  DUMP payloads from Redis 7.4, Redis 8.8 and Valkey 9.1
    redis-7.4.json    commands, and the RDB file and AOF that Redis 7.4.7 wrote for them
"""

from __future__ import annotations

import contextlib
import json
from random import Random

import pytest

from persistence.rdb.dump import dump, is_intact, restore
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.rdb.unsupported import payload_refusal
from protocol.slots import SLOTS
from shards.execution.batch.replay import Replay
from tests.property.test_dump_corruption import damaged, fresh, sealed
from tests.support.servers import ROOT
from tests.support.shard import Shard
from tests.support.snapshots import digest, load

PAYLOADS = {
    name: bytes.fromhex(text)
    for name, text in json.loads((ROOT / "tests/data/newer-dumps.json").read_text()).items()
}
SIGNATURES = {12: b"REDIS0012", 14: b"REDIS0014", 80: b"VALKEY080"}
SLOT_INFO = b"\xf4\x7f\xff\x01\x00"
KEY_METADATA = b"\xf3\x02meta\x01\x05\x03four\x00more\x04eight...\x05\x02hi\x00"
END = b"\xff" + bytes(8)
ROUNDS = pytest.mark.parametrize("rounds", [2000, pytest.param(200_000, marks=pytest.mark.slow)])


def bodies(version: int) -> list[bytes]:
    return [payload[:-10] for payload in PAYLOADS.values() if payload[-10] == version]


def record(body: bytes) -> bytes:
    return SLOT_INFO + body[:1] + b"\x01k" + body[1:]


@pytest.mark.parametrize("name", PAYLOADS)
def test_the_seeds_load_or_are_refused_by_type(name: str) -> None:
    payload = PAYLOADS[name]
    assert is_intact(payload)
    if name == "array":
        assert name in str(payload_refusal(b"k", payload))
        return
    loader = RdbLoader(fresh().keyspace, SIGNATURES[payload[-10]] + record(payload[:-10]) + END)
    assert loader.step(10**9)
    assert loader.loaded == 1


def test_the_files_of_redis_7_4_hold_the_result_of_their_commands() -> None:
    files = json.loads((ROOT / "tests/data/redis-7.4.json").read_text())
    expected, replayed = Shard(), Shard()
    for line in files["commands"]:
        assert not expected.call(*line.split()).startswith(b"-")
    assert Replay(replayed.executor.runner, files["aof"].encode()).step(0)
    reads = [("HPEXPIRETIME", key, "FIELDS", 4, *"abcd") for key in ("small", "large")]
    for shard in (load(bytes.fromhex(files["rdb"])), replayed):
        assert digest(shard) == digest(expected)
        for read in [*reads, ("PEXPIRETIME", "string")]:
            assert shard.call(*read) == expected.call(*read)


@ROUNDS
@pytest.mark.parametrize("version", SIGNATURES)
def test_damaged_payloads(version: int, rounds: int) -> None:
    draw, seeds, ctx, accepted = Random(version), bodies(version), fresh(), 0
    for _ in range(rounds):
        payload = sealed(damaged(draw, seeds), version)
        refusal, value = payload_refusal(b"k", payload), restore(ctx, b"k", payload)
        if value is not None:
            assert refusal is None
            accepted += 1
            value.put()
            ctx.keyspace.check()
            again = dump(ctx, b"k")
            assert again is None or restore(ctx, b"other", again) is not None, payload
            ctx.keyspace.flush(0)
    assert 0 < accepted < rounds


@ROUNDS
@pytest.mark.parametrize("version", SIGNATURES)
def test_a_file_that_loads_can_also_be_skipped(version: int, rounds: int) -> None:
    """If a corrupted RDB file still loads, skipping its keys reads exactly as many bytes.

    This matters when several shards load one file, because each skips the other shards' keys.
    """
    draw, keyspace, accepted = Random(version), fresh().keyspace, 0
    seeds = [*map(record, bodies(version)), KEY_METADATA + b"\x00\x01k\x01v"]
    for _ in range(rounds):
        data = SIGNATURES[version] + damaged(draw, seeds) + END
        full, skipping = RdbLoader(keyspace, data), RdbLoader(keyspace, data, slots=bytes(SLOTS))
        for loader in (full, skipping):
            with contextlib.suppress(RdbError):
                loader.step(10**9)
        if full.done:
            accepted += 1
            assert (skipping.done, skipping.position) == (True, full.position), data
            keyspace.check()
        keyspace.flush(0)
    assert 0 < accepted < rounds
