"""Tests keyless commands that run on every shard, such as DBSIZE and KEYS.

All shards run such a command at the same point relative to other cross-shard commands. It needs no
locks, and no asyncio task in the worker.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace

import pytest

from protocol.replies import replies
from tests.sim.router import MovingWorld
from tests.sim.sharers import Sharer, calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, C, Connection, direct, rest, together
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

OK, QUEUED = b"+OK\r\n", b"+QUEUED\r\n"


def world_without_tasks():
    world = calm_world(1, CALM)
    for worker in world.workers:
        worker.host.run_barrier = lambda *args: pytest.fail(f"the host runs {args[-1]}")
    return world


def page_of(reply):
    cursor, keys = parse(reply).value
    return int(cursor.value), [key.value for key in keys.value]


@pytest.mark.parametrize("ports", [False, True], ids=["one order", "shard ports"])
def test_a_fan_out_keeps_its_place_in_a_pipeline_that_waits_for_a_lock(ports):
    world = world_without_tasks()
    world.workers[0].host.coordinator.orders_all = not ports
    executor = world.shards[0].executor
    ticket = executor.lock_keys({A: True}, None)
    calls = [("SET", A, 1), ("SET", B, 1), ("DBSIZE",), ("DEL", A), ("KEYS", "*"), ("DEL", B)]
    client = Connection(world, 1).send(*calls, ("RANDOMKEY",), ("SET", C, 1))
    rest(world)
    assert all(shard.executor.locks.tickets == 0 for shard in world.shards[1:]) != ports
    executor.unlock(ticket)
    live(world, [])
    only_b = b"*1\r\n$%d\r\n%b\r\n" % (len(B), B)
    assert replies(client.replies) == [
        *(OK, OK, b":2\r\n", b":1\r\n", only_b, b":1\r\n", b"$-1\r\n", OK)
    ]


def test_script_cache_commands_do_not_overtake_each_other():
    world = world_without_tasks()
    digest = hashlib.sha1(b"return 1").hexdigest()
    exists = "SCRIPT", "EXISTS", digest
    executor = world.shards[0].executor
    together(world, ("SCRIPT", "LOAD", "return 1"))
    ticket = executor.lock_keys({A: True}, None)
    client = Connection(world, 1).send(("SCRIPT", "FLUSH"))
    rest(world)
    executor.locks.release(ticket)  # the FLUSH has its locks, but has not run yet
    client.send(exists)
    rest(world)
    assert executor.unfinished == 2


def test_a_script_that_locks_late_is_not_seen_by_halves():
    """DBSIZE counts both of the keys that a script creates, or neither.

    The test arranges for DBSIZE to run on a shard before the script first writes an undeclared key
    on that shard.
    """
    world = calm_world(1, CALM)
    script = "redis.call('SET', KEYS[1], 1) redis.call('SET', ARGV[1] .. ARGV[2], 1)"
    executor = world.shards[0].executor
    for _ in range(3):
        ticket = executor.lock_keys({A: True}, None)
        together(world, ("EVAL", script, 2, A, C, B[:1], B[1:]))
        reader = Connection(world, 8).send(("DBSIZE",))
        rest(world)
        executor.unlock(ticket)
        live(world, [])
        assert reader.replies in (b":0\r\n", b":2\r\n")
        together(world, ("DEL", A, B))


def test_a_fan_out_fails_with_loading_if_a_shard_dies_before_answering():
    world = world_without_tasks()
    for shard in world.shards:
        shard.executor.lock_keys({A: True}, None)
    block = [("MULTI",), ("SELECT", 1), ("DBSIZE",), ("EXEC",)]
    client = Connection(world, 1).send(("DBSIZE",), ("SCAN", 0), *block)
    rest(world)
    host = world.workers[0].host
    for shard in range(len(world.shards)):
        host.leave(shard)
    world.workers[0].wake()
    rest(world)
    assert [reply[:8] for reply in replies(client.replies)] == [
        *(b"-LOADING", b"-LOADING", OK, QUEUED[:8], QUEUED[:8], b"-EXECABO")
    ]
    assert client.session.database == 0
    host.coordinator.check()


@pytest.mark.parametrize("ports", [False, True], ids=["one order", "shard ports"])
def test_scan_asks_few_shards_while_it_can_and_more_when_it_must(ports):
    world = world_without_tasks()
    world.workers[0].host.coordinator.orders_all = not ports
    for number in range(600):
        direct(world, "SET", b"n%d" % number, 1)
    together(world, ("SCAN", 0))
    before = world.workers[0].host.dispatcher.statistics()
    (client,) = together(world, ("SCAN", 0))
    assert 10 <= len(page_of(client.replies)[1]) < 15
    assert world.workers[0].host.dispatcher.statistics()[1:] == before[1:]
    client = Connection(world, 2).send(("SCAN", 0, "COUNT", 1000), ("DEL", "n1"), ("DEL", "n2"))
    live(world, [])
    cursor, keys = page_of(replies(client.replies)[0])
    assert (cursor, len(set(keys))) == (0, 600)


def test_a_scan_is_not_repeated_on_a_shard_that_died_after_answering():
    world = world_without_tasks()
    host = world.workers[0].host
    for number in range(600):
        direct(world, "SET", b"n%d" % number, 1)
    together(world, ("SCAN", 0, "COUNT", 130))  # the next one asks two of the three shards
    for number in range(600):
        direct(world, "DEL", b"n%d" % number)
    executor = world.shards[1].executor
    ticket = executor.lock_keys({B: True}, None)
    client = Connection(world, 1).send(("SCAN", 0, "COUNT", 130), ("PING",))
    rest(world)
    host.leave(0)
    executor.unlock(ticket)
    live(world, [])
    assert [reply[:8] for reply in replies(client.replies)] == [b"-LOADING", b"+PONG\r\n"]
    host.coordinator.check()


def test_blocks_with_keyless_commands_need_no_task():
    world = world_without_tasks()
    blocks = [
        [("SELECT", 0), ("INCR", A), ("INCR", B)],
        [("INCR", A), ("SELECT", 1), ("INCR", A), ("ECHO", "x"), ("DBSIZE",)],
        [("CLIENT", "SETNAME", "n"), ("SELECT", 2)],
    ]
    calls = [call for block in blocks for call in [("MULTI",), *block, ("EXEC",), ("DBSIZE",)]]
    client = Connection(world, 1).send(*calls)
    live(world, [])
    assert [reply for reply in replies(client.replies) if reply not in (OK, QUEUED)] == [
        *(b"*3\r\n+OK\r\n:1\r\n:1\r\n", b":2\r\n"),
        *(b"*5\r\n:2\r\n+OK\r\n:1\r\n$1\r\nx\r\n:1\r\n", b":1\r\n"),
        *(b"*2\r\n+OK\r\n+OK\r\n", b":0\r\n"),
    ]


def test_each_key_is_counted_and_scanned_once_while_slots_move(tmp_path):
    names = sorted(b"{%d}%d" % (number % 40, number) for number in range(300))

    def run(seed):
        world = MovingWorld(seed, replace(CALM, logged=False), tmp_path)
        for name in names:
            direct(world, "SET", name, 1)
        cursor, found, passes = 0, [], 0

        def choose():
            count = world.random.choice([1, 3, 30, 200])
            return world.random.choice([("DBSIZE",), ("SCAN", cursor, "COUNT", count)])

        def heard(call, reply):
            nonlocal cursor, found, passes
            if call[0] == "DBSIZE":
                assert reply == b":300\r\n"
                return
            cursor, keys = page_of(reply)
            found += keys
            if cursor == 0:
                assert sorted(found) == names
                found, passes = [], passes + 1

        scanner = Sharer(world, world.workers[0], 1, choose, heard)
        scanner.quota, scanner.pipeline_max = 400, 1
        live(world, [scanner])
        assert passes > 3
        assert all(job.state == "done" for job in world.jobs)

    each_seed(10, run)


@pytest.mark.parametrize("ports", [False, True], ids=["one order", "shard ports"])
@pytest.mark.parametrize(
    "calls",
    [
        [("DBSIZE",)],
        [("SCAN", 0)],
        [("SCRIPT", "LOAD", "return 1")],
        [("MULTI",), ("GET", B), ("KEYS", "*"), ("EXEC",)],
    ],
    ids=lambda calls: calls[0][0],
)
def test_an_aborted_fan_out_no_longer_blocks_writes_to_other_keys(calls, ports):
    world = world_without_tasks()
    host = world.workers[0].host
    host.coordinator.orders_all = not ports
    tickets = [shard.executor.lock_keys({b"held": True}, None) for shard in world.shards]
    reader = Connection(world, 1).send(*calls)
    rest(world)
    writer = Connection(world, 2).send(("SET", A, 1), ("SET", B, 1))
    rest(world)
    assert writer.replies == b""
    host.dispatcher.set_stuck([2])
    host.coordinator.give_up()
    world.workers[0].wake()
    rest(world)
    assert b"LOADING" in replies(reader.replies)[-1]
    assert writer.replies == OK + OK
    host.dispatcher.set_stuck([])
    for shard, ticket in zip(world.shards, tickets, strict=True):
        assert shard.executor.locks.tickets == 1
        shard.executor.unlock(ticket)
    assert together(world, ("DBSIZE",))[0].replies == b":2\r\n"
    host.coordinator.check()


def test_a_script_load_that_is_aborted_on_some_shards_takes_effect_on_all():
    world = calm_world(1, CALM)
    host = world.workers[0].host
    digest = hashlib.sha1(b"return 1").hexdigest()
    ticket = world.shards[2].executor.lock_keys({b"held": True}, None)
    loader = Connection(world, 1).send(("SCRIPT", "LOAD", "return 1"))
    rest(world)
    host.dispatcher.set_stuck([2])
    host.coordinator.give_up()
    world.workers[0].wake()
    rest(world)
    assert loader.replies.startswith(b"-LOADING")
    host.dispatcher.set_stuck([])
    world.shards[2].executor.unlock(ticket)
    caches = [shard.executor.runner.context.scripts.scripts for shard in world.shards]
    assert [len(cache) for cache in caches] == [1, 1, 0]
    calls = [("EVALSHA", digest, 1, key) for key in (A, B, C)]
    client = Connection(world, 2).send(("SCRIPT", "EXISTS", digest), *calls)
    rest(world)
    assert client.replies == b"*1\r\n" + b":1\r\n" * 4
    assert [len(cache) for cache in caches] == [1, 1, 1]
