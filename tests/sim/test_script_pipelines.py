"""Tests how a worker runs a pipeline of scripts that each use one shard, but not the same one."""

from __future__ import annotations

import hashlib

import pytest

from tests.sim.sharers import calm_world, keys_of_all_shards
from tests.sim.test_batching import CALM, Connection, rest, stats

KEYS = keys_of_all_shards(12)
CONFINED = "return redis.call('incr', KEYS[1])"
DIGEST = hashlib.sha1(CONFINED.encode()).hexdigest()
CALLS = [("EVAL", "return redis.call('incr', KEYS[1] .. '')", 1, key) for key in KEYS]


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


class Pipeliner:
    def __init__(self, seed=1):
        self.world = calm_world(seed, CALM)
        self.client = Connection(self.world, 1)

    def send(self, *calls):
        """Send a pipeline, and return (the raw reply lines, the number of batches it took).

        A batch is a group of cross-shard requests that the worker runs as one transaction.
        """
        before, self.client.replies = stats(self.world)["batches"], b""
        self.client.send(*calls)
        rest(self.world)
        return self.client.replies.split(b"\r\n")[:-1], stats(self.world)["batches"] - before

    def statistics(self):
        return [one for worker in self.world.workers for one in worker.host.dispatcher.statistics()]

    def warm_up(self, calls):
        self.send(("SCRIPT", "LOAD", CONFINED))
        for _ in range(3):
            self.send(*calls)
        assert self.send(*calls) == ([b":4"] * len(calls), 0)


BY_DIGEST = [("EVALSHA", DIGEST, 1, key) for key in KEYS]


@pytest.mark.parametrize("script", [("EVAL", CONFINED), ("EVALSHA", DIGEST)])
def test_a_confined_script_is_pipelined_like_a_plain_command(script):
    client = Pipeliner()
    client.warm_up([(*script, 1, key) for key in KEYS])
    mixed = [call for key in KEYS for call in ((*script, 1, key), ("DECRBY", key, 3))]
    before = sum(link["messages"] for link in client.statistics())
    assert client.send(*mixed) == ([b":5", b":2"] * len(KEYS), 0)
    assert sum(link["messages"] for link in client.statistics()) == before + len(
        client.world.shards
    )


@pytest.mark.parametrize("is_pipelined", [False, True])
def test_a_confined_digest_is_unknown_after_a_flush(is_pipelined):
    client = Pipeliner()
    client.warm_up(BY_DIGEST)
    flush = [("SCRIPT", "FLUSH")]
    replies = client.send(*flush, *BY_DIGEST)[0] if is_pipelined else []
    replies = replies or client.send(*flush)[0] + client.send(*BY_DIGEST)[0]
    assert [reply.split()[0] for reply in replies] == [b"+OK"] + [b"-NOSCRIPT"] * len(KEYS)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_an_eval_in_one_shard_after_a_flush_loads_the_script_for_all(seed, is_pipelined):
    client, reload = Pipeliner(seed), [("SCRIPT", "FLUSH"), ("EVAL", CONFINED, 1, "other")]
    # Warm up, so that the worker has proved that the script uses only its declared keys.
    client.send(reload[1], reload[1], reload[1], ("DEL", "other"))
    client.warm_up(BY_DIGEST)
    if is_pipelined:
        replies = client.send(*reload, *BY_DIGEST)[0]
    else:
        replies = [reply for one in reload for reply in client.send(one)[0]]
        replies += client.send(*BY_DIGEST)[0]
    assert replies == [b"+OK", b":1"] + [b":5"] * len(KEYS)
