"""Interleavings that could make the replication stream differ from the primary's history."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.differential import newer
from tests.differential.grammar import Draw
from tests.differential.test_effects import Recorder
from tests.sim.primary import Primary, Script, libraries, split
from tests.sim.sharers import Call, each_seed, keys_of_all_shards, trouble
from tests.sim.world import Options
from tests.support.replica_writes import cross_shard_writes
from tests.support.resp_client import encode
from tests.support.slots import slot
from tests.support.workload import LIBRARY, next_commands

pytestmark = pytest.mark.long

A, B, C, A2, B2, C2 = keys_of_all_shards(6)
ROUGH = Options(deaths=0, worker_deaths=2, stops=6, hang_ups=2)


@pytest.fixture
def world(tmp_path: Path) -> Iterator[Primary]:
    world = Primary(1, tmp_path, ring_bytes=256)
    yield world
    world.abandon()


def counter(world: Primary, key: bytes) -> int:
    return int(world.replica.keyspace.read_string(0, key) or 0)


def add_random_clients(world: Primary, seed: int) -> None:
    draw = Draw(seed)
    for _ in range(4):
        Script(world, ([*map(tuple, next_commands(draw))] for _ in range(60)))
    Script(world, (newer_commands(draw) for _ in range(60)))


def newer_commands(draw: Draw) -> list[Call]:
    """Return random commands that a Redis 7.2 replica would not know."""
    family = draw.choice([newer.hashes, newer.hashes, newer.strings, newer.streams])
    key, field = draw.choice(newer.KEYS), draw.choice(newer.FIELDS)
    return [tuple(family(draw)), ("HPEXPIRE", key, draw.randint(1, 5), "FIELDS", 1, field)]


def test_a_replica_follows_all_commands_through_moves_and_worker_crashes(tmp_path: Path) -> None:
    def run(seed: int) -> None:
        world = Primary(seed, tmp_path)
        add_random_clients(world, seed)
        trouble(world, ROUGH, world.scripts)
        for _ in range(2):
            world.at_random(world.begin_move)
        for _ in range(100):
            world.at_random(world.expire_actively)
        world.finish()

    each_seed(16, run)


def test_a_replica_sees_neither_an_effect_without_its_cause_nor_half_a_transaction(
    tmp_path: Path,
) -> None:
    def run(seed: int) -> None:
        world = Primary(seed, tmp_path, ring_bytes=64)

        def check() -> None:
            assert counter(world, B) - counter(world, A) in (0, 1)
            assert counter(world, A2) == counter(world, B2) == counter(world, C2)

        world.on_applied = check
        Script(world, [[("INCR", B)], [("INCR", A)]] * 20)
        Script(world, [[("MSET", A2, n, B2, n, C2, n)] for n in range(20)])
        Script(world, [[("MULTI",), ("INCR", C2), ("INCR", B2), ("INCR", A2), ("EXEC",)]] * 20)
        trouble(world, Options(deaths=0, stops=8, hang_ups=0), world.scripts)
        world.finish()

    each_seed(16, run)


def test_with_keyspace_events_a_block_goes_out_in_order(tmp_path: Path) -> None:
    def run(seed: int) -> None:
        world = Primary(seed, tmp_path)
        for worker in world.workers:
            worker.host.coordinator.orders_events = True
        for shard in world.shards:
            shard.executor.runner.context.keyspace_events.set_classes("EA")
        keys = world.random.choices([A, B, C, A2, B2, C2], k=60)
        blocks = [[("SET", key, "block") for key in keys[at : at + 6]] for at in range(0, 60, 6)]
        Script(world, [[("MULTI",), *block, ("EXEC",)] for block in blocks])
        add_random_clients(world, seed)
        world.finish()
        assert [args[1] for args in world.stream if args[::2] == [b"SET", b"block"]] == keys

    each_seed(6, run)


def test_a_replica_sees_a_pipeline_in_order(tmp_path: Path) -> None:
    def run(seed: int) -> None:
        world = Primary(seed, tmp_path)
        keys = world.random.choices([A, B, C], k=60)
        Script(world, [[("INCR", key) for key in keys[at : at + 6]] for at in range(0, 60, 6)])
        trouble(world, Options(deaths=0, stops=8, hang_ups=0, span_us=5000), world.scripts)
        world.finish()
        assert [args[1] for args in world.stream] == keys

    each_seed(16, run)


def test_idle_shards_and_blocked_clients_do_not_hold_the_stream_back(world: Primary) -> None:
    Script(world, [[("BLPOP", A, 0)]])
    Script(world, [[("BLPOP", A2, B2, 0)]])
    world.run_until()
    world.call(("INCR", B))
    world.merge()
    assert world.stream == [[b"INCR", B]]
    world.call(("RPUSH", A, 1, 2), ("RPUSH", B2, 1, 2))
    world.finish()
    assert sorted(args[1] for args in world.stream if args[0] == b"LPOP") == sorted([A, B2])


def test_nothing_passes_a_transaction_that_lacks_a_part(world: Primary) -> None:
    Script(world, [[("MSET", A, 1, B, 1)]])
    first, second, _ = world.shards
    world.run_until(lambda: first.keyspace.size(0) or second.keyspace.size(0))
    (second if first.keyspace.size(0) else first).stop(world.clock.now_us + 10**6)
    world.call(("INCR", C))
    world.merge()
    assert world.stream == []
    world.finish()
    assert [(args[0], len(args)) for args in world.stream] == [(b"MSET", 5), (b"INCR", 2)]


def test_a_stalled_shard_does_not_stall_the_writes_of_others(world: Primary) -> None:
    until_us = world.clock.now_us + 10**6
    world.shards[0].stop(until_us)
    Script(world, [[("INCR", A)]])
    world.call(*[("INCR", B)] * 100)
    assert world.clock.now_us < until_us
    world.finish()


def test_slot_moves_are_invisible_and_carry_expired_keys(world: Primary) -> None:
    world.call(("SET", A, 5, "PX", 50), ("SET", A2, "x" * 70_000, "PX", 50), ("SET", B, 1))
    world.call(("SADD", B2, *(b"%0100d" % n for n in range(1000))), ("SET", C, 1))
    world.drain()
    world.stream.clear()
    world.wait(100_000)
    world.move([slot(key) for key in (A, A2, B, B2)], 2)
    world.finish()
    assert world.shards[2].keyspace.size(0) == 5
    assert world.stream == []
    assert world.call(("INCR", A), ("INCR", A2)) == [b":1\r\n"] * 2
    world.finish()


def test_a_moved_key_expires_after_its_writes_on_the_old_shard(world: Primary) -> None:
    world.merge = lambda: None  # type: ignore[method-assign]
    world.call(("SET", A, 5, "PX", 1000))
    world.move([slot(A)], 1)
    world.wait(2_000_000)
    assert world.shards[1].run(["EXISTS", A]) == b":0\r\n"
    del world.merge
    world.finish()


def test_global_commands_go_out_once_between_the_writes_around_them(world: Primary) -> None:
    calls = [("SET", C, 1), ("FLUSHALL",), ("SET", B, 1), ("SWAPDB", 0, 1), ("SET", A, 1)]
    world.call(("MULTI",), *calls, ("EXEC",), ("FUNCTION", "FLUSH"), ("SWAPDB", 0, 1))
    world.call(("EVAL", "redis.call('FLUSHDB') redis.call('INCR', KEYS[1])", 1, B))
    world.finish()
    assert b" ".join(args[0] for args in world.stream) == (
        b"MULTI SET FLUSHALL SET SWAPDB SET EXEC FUNCTION SWAPDB MULTI FLUSHDB INCR EXEC"
    )


def test_a_key_that_expires_in_a_rolled_back_script_is_deleted_on_replicas(world: Primary) -> None:
    world.call(("SET", A, 5, "PX", 50))
    world.wait(100_000)
    world.call(("EVAL", "redis.call('GET', KEYS[1]) redis.call('INCR', ARGV[1])", 1, A, B))
    world.call(("INCR", A))
    world.finish()
    assert counter(world, A) == 1


def test_a_replica_follows_blocks_with_select_and_scripts(tmp_path: Path) -> None:
    script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"

    def run(seed: int) -> None:
        world = Primary(seed, tmp_path)
        chance = world.random

        def block() -> list[Call]:
            first, second = chance.sample([A, B, C, A2], 2)
            select = ("SELECT", chance.randrange(3))
            calls: list[list[Call]] = [
                [("INCR", first), select, ("INCR", first), ("DBSIZE",), ("INCR", second)],
                [select, ("INCR", first), ("SELECT", 0), ("INCR", first)],
                [("INCR", first), ("EVAL", script, 1, first, second), ("INCR", first)],
            ]
            return [("MULTI",), *chance.choice(calls), ("EXEC",)]

        for _ in range(4):
            Script(world, (block() for _ in range(20)))
        trouble(world, ROUGH, world.scripts)
        world.finish()

    each_seed(8, run)


def test_a_reader_cannot_expire_the_source_of_an_uncommitted_copy(world: Primary) -> None:
    """A GET must not delete an expired key that an uncommitted transaction has copied.

    The expiry's DEL would be logged before the transaction, so replicas and AOF replay would find
    nothing to copy.
    """
    world.call(("SET", A, 5, "PX", 50))
    calls = [("BITOP", "OR", A2, A), ("SELECT", 1), ("INCR", B)]  # SELECT needs undo mode
    Script(world, [[("MULTI",), *calls, ("EXEC",)]])
    world.run_until(lambda: world.shards[0].keyspace.size(0) == 2)
    world.shards[1].stop(world.clock.now_us + 200_000)
    world.clock.after(100_000, lambda: Script(world, [[("GET", A)]]))
    world.finish()
    assert counter(world, A2) == 5


def test_a_rollback_restores_the_function_libraries(world: Primary) -> None:
    kept, dropped = (LIBRARY % (number, number, 1) for number in range(2))
    world.call(("FUNCTION", "LOAD", kept))
    calls = [("FUNCTION", "FLUSH"), ("FUNCTION", "LOAD", dropped), ("MSET", A, 1, B, 1)]
    client = Script(world, [[("MULTI",), *calls, ("EXEC",)]])
    world.run_until(lambda: libraries(world.shards[0]) == [dropped])
    with patch.object(world.random, "choice", lambda _: client.worker):
        world.kill_worker()
    world.finish()
    assert [libraries(shard) for shard in world.shards] == [[kept]] * 3


def test_no_key_is_removed_under_a_prepared_global_command(world: Primary) -> None:
    """Active expiry removes no key while a SWAPDB is prepared but not yet committed.

    Otherwise the SWAPDB could overtake that key's DEL in the replication stream. Eviction is
    guarded by the same check.
    """
    world.call(("SET", A, 1, "PX", 50))
    world.wait(100_000)
    Script(world, [[("SWAPDB", 0, 1)]])
    world.run_until(lambda: world.shards[0].executor.transactions)
    assert world.shards[0].keyspace.active_expire(0, 1) == 0
    world.finish()


def test_a_write_is_in_the_snapshot_or_after_its_offset_but_not_both(tmp_path: Path) -> None:
    def run(seed: int) -> None:
        world = Primary(seed, tmp_path, ring_bytes=64)
        for key in (A, B, C):
            Script(world, [[("INCR", key)] * 5] * 10)
        world.run_until(lambda: len(world.stream) > 3)
        applied = len(world.stream)
        world.full_sync()
        assert len(world.stream) > applied, "no write was still in a ring"
        world.finish()

    each_seed(8, run)


@pytest.mark.parametrize("keys", [(A, A2), (A, B)], ids=["one shard", "two shards"])
def test_each_command_reaches_only_its_audience(world: Primary, keys: tuple[bytes, ...]) -> None:
    aof = Recorder()
    for shard in world.shards:
        shard.executor.runner.context.effects.attach(aof)
    aof.record = lambda *record: record[-1] and Recorder.record(aof, *record)  # type: ignore[method-assign]
    script = """
        for index, name in ipairs({'AOF', 'REPLICA', 'NONE', 'ALL'}) do
            redis.set_repl(redis['REPL_' .. name])
            redis.call('SELECT', index)
            redis.call('SET', KEYS[1], name)
            redis.call('SET', KEYS[2], name)
            redis.call('PUBLISH', 'news', name)
        end"""
    world.call(("EVAL", script, 2, *keys))
    world.drain()
    logged = sorted((database, args[2]) for database, args in aof.logged if args[1:])
    assert logged == [(1, b"AOF")] * 2 + [(4, b"ALL")] * 2
    assert [world.replica.keyspace.size(database) for database in range(5)] == [0, 0, 2, 0, 2]
    assert [args[2] for args in world.stream if args[0] == b"PUBLISH"] == [b"REPLICA", b"ALL"]


@pytest.mark.parametrize("members", [3, 1000], ids=["batched", "stepwise"])
def test_cross_shard_commands_go_out_as_themselves(world: Primary, members: int) -> None:
    world.call(("SADD", A, *(b"%0100d" % n for n in range(members))), ("SADD", B, b"%0100d" % 1))
    calls = [
        ("SUNIONSTORE", C, A, B),
        ("SINTERSTORE", C2, A, B),
        ("SDIFFSTORE", C2, B, A),
        ("RENAME", A, B2),
        ("COPY", B2, A),
        ("SORT", B2, "ALPHA", "STORE", C),
    ]
    for in_exec in (False, True):
        world.drain()
        world.stream.clear()
        block = [("MULTI",), *calls, ("EXEC",)] if in_exec else calls
        world.call(*block, ("COPY", B2, A), ("SINTERSTORE", C2, A, A2))  # these change nothing
        world.finish()
        sent = [args for args in world.stream if len(args) > 1]  # a batch is a transaction too
        assert sent == [next(split(encode(*call))) for call in calls]


def test_a_replica_follows_cross_shard_commands_with_expiring_sources(tmp_path: Path) -> None:
    def run(seed: int) -> None:
        world = Primary(seed, tmp_path)
        large = [b"%0100d" % n for n in range(700)]
        for _ in range(3):
            pipelines: list[list[Call]] = []
            for _ in range(40):
                calls = [*map(tuple, cross_shard_writes(world.random, 4))]
                calls = [call for call in calls if call[0] != b"SELECT"]
                key = b"s%d" % world.random.randrange(5)
                if world.random.random() < 0.05:
                    calls.insert(0, ("SADD", key, *large))
                calls.insert(1, ("PEXPIRE", key, world.random.randint(1, 3)))
                is_block = world.random.random() < 0.4
                pipelines.append([("MULTI",), *calls, ("EXEC",)] if is_block else calls)
            Script(world, pipelines)
        trouble(world, ROUGH, world.scripts)
        world.finish()

    each_seed(6, run)
