"""Pipelines of single-shard scripts that alternate between shards."""

from __future__ import annotations

from tests.sim.sharers import calm_world, keys_of_all_shards
from tests.sim.test_batching import CALM, Connection, rest, stats

KEYS = keys_of_all_shards(12)
CALLS = [("EVAL", "return redis.call('incr', KEYS[1])", 1, key) for key in KEYS]


def test_a_client_is_batched_from_its_first_script_only_while_it_alternates():
    world = calm_world(1, CALM)
    client = Connection(world, 1)

    def batches(calls, value):
        before, client.replies = stats(world)["batches"], b""
        client.send(*calls)
        rest(world)
        assert client.replies == b":%d\r\n" % value * len(calls)
        return stats(world)["batches"] - before

    assert batches(CALLS, 1) > 0
    assert batches(CALLS, 2) > 0
    assert [batches(CALLS[:1], value) for value in (3, 4)] == [1, 0]
