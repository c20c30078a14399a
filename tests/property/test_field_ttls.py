"""Compares hashes that have field TTLs with a model.

The tests also cover rollbacks, snapshots, replays of logged commands and slot migrations.
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from struct import pack

import pytest

from persistence.rdb.dump import dump, restore
from persistence.snapshot.snapshot import Snapshot
from shards.execution.batch.replay import Replay
from shards.inspect.unseen import unseen
from shards.replica.local_expiry import LocalExpiry
from shards.views.field_expiry import expire_fields
from shards.views.hash import HashView
from tests.property.test_dump_corruption import sealed
from tests.property.test_moving_values import Logged, copied
from tests.support.resp_client import bulk, integer, parse
from tests.support.rollbacks import new_shard, run_script
from tests.support.shard import START_MS, Shard, Word
from tests.support.sides import Pair
from tests.support.snapshots import load, save

pytestmark = pytest.mark.long

Fields = dict[bytes, tuple[int, int]]  # value and deadline
KEYS = (b"a", b"b", b"c")
encodings = pytest.mark.parametrize("listpack_max", [0, 6, 512])


def stored(shard: Shard) -> dict[bytes, Fields]:
    """Return the stored fields of each hash, including expired ones, as (value, expiry time).

    Also run the consistency checks of the keyspace and of each hash.
    """
    found = {}
    shard.keyspace.check()
    with unseen(shard.context):
        for key in KEYS:
            view = HashView.open(shard.context, key)
            view.check()
            found[key] = {name: (int(n), view.deadline(name) or 0) for name, n in view.items()}
    return found


def alive(fields: Fields, now_ms: int) -> Fields:
    return {name: pair for name, pair in fields.items() if not 0 < pair[1] < now_ms}


def write(rng: Random, now_ms: int, model: dict[bytes, Fields] | None = None) -> list[Word]:
    """Return a random write command, and apply it to `model` if one is given."""
    model = model or {key: {} for key in KEYS}
    key, other = rng.sample(KEYS, 2)
    fields, name = model[key], b"%d" % rng.randrange(60)
    value, deadline = rng.randrange(1000), now_ms + rng.randrange(1, 300)
    old, old_deadline = fields.get(name, (0, 0))
    if rng.random() < 0.01:
        model[other] = dict(fields)
        return ["COPY", key, other, "REPLACE"] if fields else ["DEL", other]
    if rng.random() < 0.01 and fields:
        model[key], model[other] = {}, fields
        return ["RENAME", key, other]
    match rng.randrange(9):
        case 0:
            fields[name] = value, 0
            return ["HSET", key, name, value]
        case 1:
            fields[name] = old + 1, old_deadline
            return [rng.choice(("HINCRBY", "HINCRBYFLOAT")), key, name, 1]
        case 2:
            fields.pop(name, None)
            return ["HDEL", key, name]
        case 3 | 4:
            fields.update({name: (old, deadline)} if name in fields else {})
            return ["HPEXPIRE", key, deadline - now_ms, "FIELDS", 1, name]
        case 5:
            fields.update({name: (old, 0)} if name in fields else {})
            return ["HPERSIST", key, "FIELDS", 1, name]
    fields[name] = value, deadline
    return ["HSETEX", key, "PX", deadline - now_ms, "FIELDS", 1, name, value]


def limited(listpack_max: int) -> Shard:
    shard = new_shard()
    shard.keyspace.set_limits({"hash-max-listpack-entries": listpack_max})
    return shard


def run_writes(shard: Shard, rng: Random, count: int) -> None:
    for _ in range(count):
        shard.now_ms += rng.randrange(2)
        shard.call(*write(rng, shard.now_ms))


def replayed(log: Logged) -> Shard:
    shard = Shard()
    shard.now_ms *= 2  # long after every deadline
    replay = Replay(shard.executor.runner, log.text)
    assert replay.step(0)
    assert not replay.errors, replay.first_error
    return shard


def assert_reads(shard: Shard, key: bytes, fields: Fields) -> None:
    def words(*call: Word) -> list[bytes]:
        return sorted(node.value for node in parse(shard.call(*call)).value)

    assert shard.call("HLEN", key) == integer(len(fields))
    assert words("HKEYS", key) == words("HRANDFIELD", key, 100) == sorted(fields)
    assert {*words("HRANDFIELD", key, -9), *words("HRANDFIELD", key, 2)} <= fields.keys()
    assert parse(shard.call("HRANDFIELD", key)).value in (fields or [None])
    scanned = parse(shard.call("HSCAN", key, 0, "COUNT", 9999, "NOVALUES")).value[1].value
    assert sorted(node.value for node in scanned) == sorted(fields)
    for name in (b"1", b"2", b"3"):
        value = b"%d" % fields[name][0] if name in fields else None
        assert shard.call("HGET", key, name) == bulk(value)
        assert shard.call("HEXISTS", key, name) == integer(name in fields)


@encodings
def test_hashes_follow_the_model(listpack_max: int) -> None:
    rng, shard, log = Random(listpack_max), limited(listpack_max), Logged()
    shard.context.effects.attach(log)
    model: dict[bytes, Fields] = {key: {} for key in KEYS}
    for turn in range(60):
        for _ in range(25):
            shard.call(*write(rng, shard.now_ms, model))
        shard.now_ms += rng.randrange(60)
        model = {key: alive(fields, shard.now_ms) for key, fields in model.items()}
        before = stored(shard)
        shard.keyspace.replica = turn % 2 == 0
        assert_reads(shard, b"a", model[b"a"])
        if turn % 3 == 0:
            assert not expire_fields(shard.keyspace, 0)
            assert stored(shard) == (before if shard.keyspace.replica else model)
        shard.keyspace.replica = False
    assert stored(replayed(log)) == stored(shard)


def test_a_backlog_of_expired_fields_is_hidden_and_deleted_in_steps() -> None:
    shard, log = limited(0), Logged()
    shard.context.effects.attach(log)
    pairs = [word for name in (*range(10_000), *"vwxyz") for word in (name, 5)]
    shard.call("HSETEX", "a", "PX", 10, "FIELDS", len(pairs) // 2, *pairs)
    shard.now_ms += 11
    assert shard.call("HRANDFIELD", "a") == bulk(None)
    assert shard.call("HDEL", "a", "v") == integer(0)
    for command, name in (("HINCRBY", "w"), ("HSETNX", "x"), ("HSET", "y")):
        assert shard.call(command, "a", name, 1) == integer(1)
    shard.call("HSETEX", "a", "KEEPTTL", "FIELDS", 1, "z", 1)
    assert shard.call("HLEN", "a") == integer(4)
    assert len(stored(shard)[b"a"]) > 5000
    expire_fields(shard.keyspace, 0)
    assert stored(shard)[b"a"] == dict.fromkeys((b"w", b"x", b"y", b"z"), (1, 0))
    assert stored(replayed(log)) == stored(shard)


@pytest.mark.parametrize("name", [b"f%d", b"%d", b"0%d", b"x" * 255 + b"%d"], ids=len)
def test_a_dict_keeps_its_deadlines_as_they_outgrow_their_listpack(name: bytes) -> None:
    shard, model = limited(0), {}
    for n in range(20):
        model[name % n] = 1, shard.now_ms + 100 - n % 7
        shard.call("HSETEX", "a", "PXAT", model[name % n][1], "FIELDS", 1, name % n, 1)
        shard.call("COPY", "a", "b", "REPLACE")
        run_script(
            shard, [["HSETEX", "b", "PX", 5, "FIELDS", 2, name % 0, 2, "g", 2]], commit=False
        )
        assert stored(shard) == {b"a": model, b"b": model, b"c": {}}
        if n == 9:
            shard.call("COPY", "a", "few")
    shard.now_ms += 97
    few = {name % n: model[name % n] for n in range(10)}
    assert_reads(shard, b"a", alive(model, shard.now_ms))
    assert_reads(shard, b"few", alive(few, shard.now_ms))
    expire_fields(shard.keyspace, 0)
    shard.call("RENAME", "few", "c")
    left = alive(model, shard.now_ms)
    assert stored(shard) == {b"a": left, b"b": left, b"c": alive(few, shard.now_ms)}


def test_one_write_removes_the_last_ttl_and_outgrows_the_listpack() -> None:
    shard = limited(2)
    shard.call("HSET", "a", "f", 1, "g", 1)
    shard.call("HPEXPIRE", "a", 10, "FIELDS", 1, "f")
    shard.call("HSET", "a", "f", 1, "h", 1)
    assert stored(shard)[b"a"] == dict.fromkeys((b"f", b"g", b"h"), (1, 0))
    assert save(shard.keyspace).startswith(b"REDIS0011")


@encodings
def test_a_writable_replica_expires_only_the_hashes_written_to_it(listpack_max: int) -> None:
    shard = limited(listpack_max)
    shard.call("HSETEX", "a", "PX", 10, "FIELDS", 1, "f", 1)
    shard.keyspace.replica = True
    expiry = LocalExpiry(shard.keyspace)
    expiry.track(True)
    shard.call("HSET", "c", "kept", 1)
    for key, ttl in (("b", 10), ("b", 20), ("c", 10)):
        shard.call("HSETEX", key, "PX", ttl, "FIELDS", 1, ttl, 1)
    for left in ([b"20"], []):
        shard.now_ms = shard.keyspace.now_ms = shard.now_ms + 11
        expiry.step()
        assert [list(fields) for fields in stored(shard).values()] == [[b"f"], left, [b"kept"]]
    assert len(expiry) == 0


@encodings
def test_a_late_replay_of_hpersist_keeps_the_fields(listpack_max: int) -> None:
    """Fields that HPERSIST saved from expiring survive a replay after their old expiry time.

    Valkey 9 keeps them too. Redis 8.8 uses the time of the replay, and so loses them.
    """
    shard, log = limited(listpack_max), Logged()
    shard.context.effects.attach(log)
    shard.call("HSETEX", "a", "PX", 10, "FIELDS", 1, "expired", 1)
    shard.call("HSETEX", "a", "PX", 20, "FIELDS", 2, "f", 1, "g", 1)
    shard.now_ms += 11
    shard.call("HPERSIST", "a", "FIELDS", 3, "expired", "f", "g")
    assert stored(replayed(log))[b"a"] == {b"f": (1, 0), b"g": (1, 0)}


@encodings
def test_rollback_restores_fields_and_deadlines(listpack_max: int) -> None:
    rng, shard, log = Random(1), limited(listpack_max), Logged()
    shard.context.effects.attach(log)
    for _ in range(30):
        before = stored(shard)
        shard.now_ms += rng.randrange(80)
        writes = [write(rng, shard.now_ms) for _ in range(rng.choice((3, 30, 300)))]
        writes.insert(2, rng.choice([["RENAME", "a", "b"], ["MOVE", "a", 1], ["HLEN", "c"]]))
        run_script(shard, writes, commit=False)
        assert stored(shard) == before
        run_writes(shard, rng, 30)
    assert stored(replayed(log)) == stored(shard)


@encodings
def test_a_snapshot_has_the_deadlines_of_its_start(listpack_max: int) -> None:
    rng, shard = Random(2), limited(listpack_max)
    shard.call("HSET", "a", *range(60))  # gets its first TTL during a snapshot
    for _ in range(10):
        before = stored(shard)
        pieces: list[bytes] = []
        snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
        run_writes(shard, rng, 150)
        expire_fields(shard.keyspace, 0)
        assert snapshot.step(0)
        assert stored(load(b"".join(pieces))) == before


@encodings
def test_hashes_that_change_during_a_slot_move_arrive_intact(listpack_max: int) -> None:
    rng, pair = Random(3), Pair()

    def writes() -> Iterator[list[bytes]]:
        while True:
            now_ms = pair.target.shard.now_ms = pair.source.shard.now_ms + 1
            pair.source.shard.now_ms = pair.target.shard.keyspace.now_ms = now_ms
            expire_fields(pair.target.shard.keyspace, 0)  # must spare the incoming keys
            yield [w if isinstance(w, bytes) else str(w).encode() for w in write(rng, now_ms)]

    for side in (pair.source, pair.target):
        side.shard.keyspace.tune(inline_bytes_max=64)
        side.shard.keyspace.set_limits({"hash-max-listpack-entries": listpack_max})
    for _ in range(4):
        log, target = Logged(), pair.target.shard
        pair.run_some(writes(), 200)
        target.context.effects.attach(log)
        assert copied(pair, writes(), rng)
        wanted = stored(pair.source.shard)
        pair.flip()
        target.context.effects.detach(log)
        assert stored(target) == stored(replayed(log)) == wanted
        pair.turn()


@encodings
def test_version_12_is_written_only_while_a_field_has_a_ttl(listpack_max: int) -> None:
    shard = limited(listpack_max)
    shard.call("HSET", "a", "f", 1)
    plain = shard.call("DUMP", "a"), save(shard.keyspace)
    assert plain[1].startswith(b"REDIS0011")
    shard.call("HEXPIRE", "a", 10, "FIELDS", 1, "f")
    assert save(shard.keyspace).startswith(b"REDIS0012")
    assert parse(shard.call("DUMP", "a")).value[-10] == 12
    shard.call("HPERSIST", "a", "FIELDS", 1, "f")
    assert (shard.call("DUMP", "a"), save(shard.keyspace)) == plain


def test_damaged_dumps_are_refused_or_sound() -> None:
    rng = Random(4)
    valkey = b"\x16\x02\x01f\x011" + pack("<q", START_MS) + b"\x01g\x012" + pack("<q", -1)
    seeds = [(valkey, 80)]
    for shard in (limited(0), limited(512)):
        run_writes(shard, rng, 30)
        body = (dump(shard.context, b"a") or b"")[:-10]
        seeds += [(body, 12), (bytes([body[0] - 2]) + body[9:], 12)]  # and as 7.4 RC wrote it
    context = shard.context
    for body, version in seeds:
        assert restore(context, b"k", sealed(body, version)) is not None
        for _ in range(1500):
            at = rng.randrange(1, len(body))
            damaged = body[:at] + rng.randbytes(rng.randrange(3)) + body[at + rng.randrange(3) :]
            if restored := restore(context, b"k", sealed(damaged, version)):
                restored.put()
                assert restore(context, b"l", dump(context, b"k") or b"") is not None
                HashView.open(context, b"k").check()
        shard.keyspace.check()
