"""Tests that a cross-shard PFCOUNT behaves as it does on one shard.

Normally it takes no locks. The exception is when the worker batches it with other clients' requests
into one transaction.
"""

from random import Random

import pytest

from tests.sim.sharers import live
from tests.sim.test_batch_traffic import DAYS, SKETCH_BYTES, Pair, month
from tests.sim.test_batching import Connection, direct, stats


def lookups(world):
    return tuple(map(sum, zip(*(one.keyspace.lookups for one in world.shards), strict=True)))


@pytest.mark.parametrize("bulk", [False, True])
def test_the_first_invalid_key_decides_the_error_and_ends_the_lookups(bulk):
    pair, rng = month(), Random(1)
    keys = DAYS[:16]
    for shard in pair.world.shards if bulk else ():
        shard.executor.answers.inline_bytes_max = 128
    pair.both("SET", keys[0], "text")
    pair.both("DEL", keys[1])
    pair.both("RPUSH", keys[1], "item")
    for key in keys[2:6]:
        pair.both("DEL", key)
    for key in keys[2:4]:
        pair.both("PFADD", key, key)
    pair.both("APPEND", keys[2], "\x7f")  # corrupted
    for _ in range(60):
        pair.check([("PFCOUNT", *rng.choices(keys, k=rng.randint(5, 12)))], [], "pipeline")
    assert stats(pair.world)["batched"] == 0


def test_each_shard_sends_one_sketch_and_expired_keys_are_missing():
    pair = month()
    for key in DAYS[4::3]:
        direct(pair.world, "PEXPIRE", key, 1)
        pair.reference.run("DEL", key)
    pair.world.workers[0].stop(pair.world.clock.now_us + 5000)
    pair.check([("PFCOUNT", *DAYS)], DAYS, "pipeline")
    assert pair.world.network.bytes < 4 * SKETCH_BYTES


def test_the_next_command_waits_for_the_second_round():
    pair = month()
    for shard in pair.world.shards:
        shard.keyspace.lookups = 0, 0
    client = Connection(pair.world, 7).send(("PFCOUNT", *DAYS)).send(("DEL", *DAYS))
    live(pair.world, [])
    assert client.replies == pair.reference.run("PFCOUNT", *DAYS) + b":%d\r\n" % len(DAYS)
    assert lookups(pair.world) == (len(DAYS), 0)


def test_the_shape_policy_and_the_doctor_see_it_as_dependent():
    pair = month()
    host = pair.world.workers[0].host
    for _ in range(200):
        pair.world.ask(("PFCOUNT", *DAYS[:6]))
    assert (stats(pair.world)["dependent"], stats(pair.world)["batched"]) == (200, 0)
    assert host.coordinator.commands == 200
    assert {key for key, _ in host.sampler.top()} <= set(DAYS[:6])
    assert host.sampler.top()


def test_concurrent_counts_are_batched():
    pair = month()
    clients = [Connection(pair.world, number).send(("PFCOUNT", *DAYS)) for number in range(1, 21)]
    live(pair.world, [])
    assert {client.replies for client in clients} == {pair.reference.run("PFCOUNT", *DAYS)}
    assert 10 < stats(pair.world)["batched"] < 20


def test_a_shard_may_die_in_either_round():
    outcomes = set()
    for steps in range(0, 30, 2):
        pair = Pair()
        world = pair.world
        pair.both("PFADD", DAYS[0], "x")
        client = Connection(world, 7).send(("PFCOUNT", *DAYS))
        for _ in range(steps):
            world.clock.step()
        world.kill_shard()
        live(world, [])
        assert client.replies == pair.reference.run("PFCOUNT", *DAYS) or client.replies.startswith(
            b"-LOADING"
        )
        outcomes.add(client.replies[:1])
    assert outcomes == {b":", b"-"}
