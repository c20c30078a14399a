"""Tests how a replica splits its primary's RDB file and command stream among shards.

The shards must end up with the same data as an unsharded primary. Corrupt input is tested too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from persistence.rdb.loader import RdbError, RdbLoader
from persistence.snapshot.snapshot import Snapshot
from replication.replica.errors import BadData
from replication.replica.payload import Payload
from replication.replica.rdb_splitter import RdbSplitter
from replication.replica.routing import Routing
from replication.replica.splitter import Splitter
from shards.inspect.digest import of_value
from shards.inspect.unseen import unseen
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context
from shards.replica.replica import ShardReplica
from tests.differential import machine
from tests.property.test_undo import commands
from tests.sim.replica import CALM, Follower
from tests.sim.router import MovingWorld
from tests.sim.sharers import keys_of_all_shards
from tests.sim.world import World
from tests.support.envelopes import RUN_MULTI
from tests.support.latest_calls import calls_of
from tests.support.replica_writes import cross_shard_writes
from tests.support.resp_client import encode
from tests.support.rollbacks import enable_scripts
from tests.support.shard import TABLE, Shard, run
from tests.support.slots import slot
from tests.support.soak import scaled

pytestmark = pytest.mark.long

RANGES = [(0, 5461, 0), (5462, 10922, 1), (10923, 16383, 2)]


class Primary:
    """Runs commands in one shard, and collects what it propagates."""

    def __init__(self, calls: Iterable[Iterable[bytes]]) -> None:
        self.shard = enable_scripts(Shard())
        self.shard.context.effects.attach(self)
        self.stream = b""
        database = 0
        for name, *args in calls:
            if name.upper() == b"SELECT":
                database = int(args[0])
                continue
            self.shard.now_ms += 1
            self.shard.send(run([[name, *args]], flags=RUN_MULTI, database=database))
            self.shard.parts()

    def record(self, number: int, time_ns: int, database: int, last: int, data: bytes) -> None:
        self.stream += encode("SELECT", database) + data

    def rdb(self) -> bytes:
        pieces: list[bytes] = []
        Snapshot(self.shard.keyspace, pieces.append).step(0)
        return b"".join(pieces)


@pytest.fixture
def sample() -> Primary:
    return Primary(cross_shard_writes(Random(1), 300))


def contents(*contexts: Context) -> dict[tuple[int, bytes], object]:
    found = {}
    for ctx in contexts:
        ctx.keyspace.check()
        for ctx.database in range(16):
            with unseen(ctx):
                for key in list(ctx.keyspace.keys(ctx.database)):
                    assert (ctx.database, key) not in found
                    expiry = ctx.keyspace.expire_ms(ctx.database, key)
                    found[ctx.database, key] = of_value(ctx, key, bytes(20)), expiry
    return found


def replicate(primary: Primary, seed: int, world: World | None = None) -> Follower:
    if world is None:
        world = World(seed, CALM)
        world.clock.now_us += 10**12  # a replica's clock must not matter
    follower = Follower(world, primary.stream, 5000).finish()
    assert follower.error is None
    assert b"".join(follower.forwarded) == primary.stream
    shards = [shard.executor.runner.context for shard in world.shards]
    assert contents(*shards) == contents(primary.shard.context)
    return follower


def pieces_of(data: bytes, chance: Random) -> Iterable[bytes]:
    while data:
        size = chance.choice([1, 2, 9, 40, 700])
        yield data[:size]
        data = data[size:]


def damaged(data: bytes, chance: Random) -> bytes:
    at = chance.randrange(len(data))
    noise = chance.choice([b"", b"-", b"9" * 12, b"*", b"\r\n", chance.randbytes(1), data[:30]])
    return data[:at] + noise + data[at + chance.choice([0, 1, 1, 7]) :]


def new_splitter() -> Splitter:
    routing = Routing(TABLE, 16)
    routing.set_slots(RANGES, 3)
    return Splitter(routing, 0)


def accepted(pieces: Iterable[bytes]) -> tuple[bytes, str]:
    splitter, raw = new_splitter(), b""
    try:
        for piece in pieces:
            splitter.feed(piece)
            while round := splitter.split():
                round.check()
                splitter.consume(round)
                raw += round.raw
    except BadData as error:
        return raw, str(error)
    return raw, ""


@pytest.mark.parametrize("seed", range(6))
def test_the_last_of_repeated_keys_wins_in_any_wave(seed: int) -> None:
    chance = Random(seed)
    keys = [b"k%d" % number for number in range(24)]
    calls: list[list[bytes]] = []
    for _ in range(30):
        written = chance.choices(keys, k=chance.randint(2, 80))
        calls.append([b"MSET", *(word for key in written for word in (key, chance.randbytes(2)))])
        calls.append([b"RENAME", *chance.sample(keys, 2)])
        calls.append([b"DEL", *chance.choices(keys, k=4)])
    replicate(Primary(calls), seed)


@pytest.mark.parametrize("family", machine.FAMILIES, ids=lambda family: family.name)
def test_shards_end_up_with_the_data_of_the_primary(family: machine.Family) -> None:
    for seed in range(scaled(1, 20)):
        replicate(Primary(commands(f"replica {seed} {family.name}", family)), seed)


@pytest.mark.parametrize("seed", range(scaled(5, 200)))
def test_commands_that_span_shards_keep_their_dependencies(seed: int) -> None:
    assert replicate(Primary(cross_shard_writes(Random(seed), 500)), seed).status.dependent_rounds


@pytest.mark.parametrize("seed", range(scaled(2, 100)))
def test_slots_move_between_dependent_rounds(seed: int, tmp_path: Path) -> None:
    world = MovingWorld(seed, replace(CALM, span_us=200_000), tmp_path)
    replicate(Primary(cross_shard_writes(Random(seed), 500)), seed, world)
    assert any(job.state == "done" for job in world.jobs)


@pytest.mark.parametrize("family", ["lists", "sorted_sets"])
def test_moves_of_several_elements_are_applied_as_redis_sends_them(family: str) -> None:
    primary, stream = Primary([]), b""
    for call in calls_of(family):
        changes = primary.shard.keyspace.changes
        if not str(call[0]).startswith("B"):
            primary.shard.call(*call)
        stream += encode(*call) * (primary.shard.keyspace.changes > changes)
    primary.stream = stream
    replicate(primary, 0)


def test_a_queue_takes_two_waves_however_many_jobs_it_moves() -> None:
    queue, working = keys_of_all_shards(2)
    job = (
        encode("LPUSH", queue, "x") + encode("RPOPLPUSH", queue, working) + encode("LPOP", working)
    )
    splitter = new_splitter()
    splitter.feed(job)
    while round := splitter.split():
        splitter.consume(round)
    splitter.feed(job * 1000)
    round = splitter.split()
    assert (round.raw, round.waves) == (job * 1000, 2)


@pytest.mark.parametrize(
    ("bad", "message"),
    [
        (encode("NEW\r\n", "a"), r"unknown command 'NEW\r\n'"),
        (encode("SHARDIS.APPLY", ""), "unsupported command 'SHARDIS.APPLY'"),
        (encode("EVAL", "return 1", 0), "unsupported command 'EVAL'"),
        (encode("SELECT", 16), "SELECT 16, but 'databases' is 16"),
        (encode("SET", "a"), "wrong number of arguments for 'SET'"),
        (encode("MSET", "a", 1, "b"), "wrong number of arguments for 'MSET'"),
        (encode("EXEC"), "EXEC without MULTI"),
        (encode("MULTI") * 2, "nested MULTI"),
        (
            encode("MULTI") + encode("DEL", "a") + encode("X") + encode("EXEC"),
            "unknown command 'X'",
        ),
        (b"SET a 1\r\n", "Protocol error: expected '*', got 'S'"),
        (b"*1\r\n$4\r\nPINGxx", "Protocol error: an argument does not end with CRLF"),
    ],
)
def test_the_stream_ends_right_before_a_bad_command(bad: bytes, message: str) -> None:
    good = encode("SET", "a", 1) + b"\n"
    assert accepted([good + bad + good]) == (good, message)


def test_a_damaged_stream_ends_at_the_same_place_however_it_arrives(sample: Primary) -> None:
    chance = Random(2)
    for _ in range(scaled(80, 5000)):
        stream = damaged(sample.stream[:4000], chance)
        raw, error = accepted([stream])
        assert stream.startswith(raw)
        assert accepted(pieces_of(stream, chance)) == (raw, error)


@pytest.mark.parametrize("family", machine.FAMILIES, ids=lambda family: family.name)
def test_an_rdb_file_is_staged_in_the_shards_that_own_its_keys(family: machine.Family) -> None:
    primary = Primary(commands(f"sync {family.name}", family))
    shards = [enable_scripts(Shard()) for _ in RANGES]
    replicas = [ShardReplica(shard.executor.runner) for shard in shards]
    for shard, replica in zip(shards, replicas, strict=True):
        shard.call("SET", "old", 1)
        shard.call("SWAPDB", 0, 1)
        replica.answer({"step": "begin"})
    rdb = RdbSplitter(16, RANGES)
    for piece in [*pieces_of(primary.rdb(), Random(family.name)), b""]:
        rdb.feed(piece)
        for index, file, is_last in rdb.take_pieces():
            replicas[index].stage(file[:11], is_last=False)
            replicas[index].stage(file[11:], is_last=is_last)
    for shard, replica, (first, last, _) in zip(shards, replicas, RANGES, strict=True):
        assert shard.keyspace.total_size == 1
        replica.answer({"step": "commit", "libraries": []})
        assert all(first <= slot(key) <= last for _, key in contents(shard.context))
    assert contents(*(shard.context for shard in shards)) == contents(primary.shard.context)


def test_validation_accepts_exactly_the_damaged_files_that_load(sample: Primary) -> None:
    chance, whole, refused = Random(3), sample.rdb(), 0
    for _ in range(scaled(300, 20_000)):
        data, checked = damaged(whole, chance), chance.random() < 0.2
        loader = RdbLoader(Keyspace(), data, preamble=True, replace=True, checked=checked)
        rdb, valid = RdbSplitter(16, checked=checked), False
        with contextlib.suppress(RdbError):
            loader.step(10**9)
        with contextlib.suppress(RdbError):
            for piece in [*pieces_of(data, chance), b""]:
                rdb.feed(piece)
            valid = True
        assert valid == (loader.done and loader.position == len(data))
        refused += not valid
    assert refused


@pytest.mark.parametrize("ranges", [(), RANGES], ids=["validating", "splitting"])
def test_a_file_that_ends_within_its_checksum_is_refused(sample: Primary, ranges) -> None:
    whole = sample.rdb()
    for missing in range(1, 11):
        rdb = RdbSplitter(16, ranges)
        rdb.feed(whole[:-missing])
        with pytest.raises(RdbError, match="Unexpected EOF"):
            rdb.feed(b"")


@pytest.mark.parametrize("mark", [b"", b"ab" * 19 + b"cd"], ids=["length", "eof"])
def test_the_payload_ends_where_the_stream_begins(mark: bytes) -> None:
    chance, file = Random(4), b"ab" * 100
    for _ in range(50):
        payload = Payload(b"$EOF:" + mark if mark else b"$200")
        pieces, received = iter(pieces_of(file + mark + b"stream", chance)), b""
        while not payload.done:
            received += payload.feed(next(pieces))
        assert (received, payload.rest + b"".join(pieces)) == (file, b"stream")
