"""Tests which process runs a MULTI block that contains scripts.

The shard that owns the block's keys runs it. If a script then accesses another shard's key, the
block goes back to the worker, which runs it across shards.
"""

from __future__ import annotations

import asyncio

import pytest

from protocol.replies import replies
from tests.sim.sharers import calm_world, live
from tests.sim.test_batching import CALM, A, B, Connection, D, direct, rest, stats

INCR = "return redis.call('INCR', KEYS[1])"
UNDECLARED = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"


def run_block(world, *calls):
    """Send `calls` between MULTI and EXEC, then GET key A. Return the replies to EXEC and GET."""
    client = Connection(world, 1).send(("MULTI",), *calls, ("EXEC",), ("GET", A))
    live(world, [])
    return replies(client.replies)[-2:]


def test_a_block_that_needs_one_shard_is_not_batched():
    world = calm_world(1, CALM)
    calls = [("INCR", A), ("EVAL", INCR, 1, A), ("EVAL", UNDECLARED, 1, A, D), ("INCR", A)]
    assert run_block(world, *calls) == [b"*4\r\n:1\r\n:2\r\n:1\r\n:4\r\n", b"$1\r\n4\r\n"]
    assert stats(world)["dependent"] == 0


@pytest.mark.parametrize("earlier", [0, 1, 2])
def test_a_returned_block_takes_effect_once(earlier):
    world = calm_world(1, CALM)
    subscriber = Connection(world, 2).send(("SUBSCRIBE", "c"))
    rest(world)
    subscriber.replies = b""
    direct(world, "SET", D, "x" * 100_000)
    calls = [[], [("EVAL", INCR, 1, A)], [("GET", D), ("PUBLISH", "c", "m"), ("INCR", A)]][earlier]
    found, value = run_block(world, *calls, ("EVAL", UNDECLARED, 1, A, B), ("INCR", A))
    total = 2 + bool(earlier)
    assert found.startswith(b"*%d\r\n" % (len(calls) + 2))
    assert found.endswith(b":1\r\n:%d\r\n" % total)
    assert value == b"$1\r\n%d\r\n" % total
    assert subscriber.replies.count(b"message") == (earlier == 2)
    assert stats(world)["dependent"] == 1


def test_a_client_is_disconnected_if_the_shard_dies_with_its_block():
    world = calm_world(1, CALM)
    world.shards[0].executor.lock_keys({A: True}, None)
    client = Connection(world, 1).send(("MULTI",), ("EVAL", INCR, 1, A), ("EXEC",))
    client.close_session = lambda session: session.closed_by_driver()
    rest(world)
    world.workers[0].host.leave(0)
    world.workers[0].wake()
    rest(world)
    assert client.session.closed
    assert b"LOADING" not in client.replies


@pytest.mark.parametrize("in_exec", [False, True], ids=["script", "block"])
def test_a_pause_waits_for_what_a_shard_returns(in_exec):
    world = calm_world(1, CALM)
    worker = world.workers[0]
    world.shards[0].stop(world.clock.now_us + 10_000)
    script = ("EVAL", UNDECLARED, 1, A, B)
    client = Connection(world, 1).send(*([("MULTI",), script, ("EXEC",)] if in_exec else [script]))
    keys_when_paused = []

    async def pause():
        await worker.host.clients.answer({"op": "pause", "mode": "write", "until": 1e12})
        for _ in range(2):
            keys_when_paused.append(sum(shard.keyspace.size(0) for shard in world.shards))
            await asyncio.sleep(0.02)
        worker.host.clients.set_pause("", 0.0)

    def begin():
        worker.host.spawn(pause())
        worker.wake()

    world.clock.after(5_000, begin)
    live(world, [])
    assert client.replies.endswith(b":1\r\n")
    assert keys_when_paused in ([0, 0], [2, 2])
