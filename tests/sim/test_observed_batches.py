"""Requests are still batched when their clients use CLIENT TRACKING, or MONITOR is running."""

from __future__ import annotations

import re
import time

import pytest

from protocol.replies import replies
from sessions.stats.feed import Feed, merge, text
from tests.sim.sharers import calm_world, each_seed
from tests.sim.test_batching import CALM, A, B, C, Connection, D, E, rest, stats
from tests.sim.test_tracking import ONE_WORKER, STOPPING, Cacher, stale
from tests.support.resp_client import parse
from tests.support.shard import TABLE

COPY = "return redis.call('set', KEYS[2], redis.call('get', KEYS[1]) or 0)"
COUNT = "return redis.call('incr', KEYS[1])"
READ = "return redis.call('mget', unpack(KEYS))"
WRITE = "for _, key in ipairs(KEYS) do redis.call('set', key, ARGV[1]) end"


def tracking(world, count, *options):
    clients = [Connection(world, number) for number in range(1, count + 1)]
    for client in clients:
        client.send(("HELLO", 3), ("CLIENT", "TRACKING", "ON", *options))
    rest(world)
    for client in clients:
        client.replies = b""
    return clients


def invalidated(client):
    """Return the sorted keys in the invalidation messages that `client` has received.

    Assert that the reply to its command arrived before those messages.
    """
    reply, *pushes = replies(client.replies)
    assert not reply.startswith(b">")
    return sorted(key.value for push in pushes for key in parse(push).value[1].value)


@pytest.mark.parametrize("seed", [0, 1])
def test_each_member_is_told_only_about_the_keys_that_it_has_read(seed):
    world = calm_world(seed, CALM)
    first, second, third = tracking(world, 3)
    first.send(("EVAL", COPY, 2, A, B))
    second.send(("EVAL", COPY, 2, B, C))  # reads B after the first has written it
    third.send(("EVAL", COPY, 2, E, A))
    rest(world)
    assert (stats(world)["batches"], stats(world)["batched"]) == (1, 3)
    assert [invalidated(one) for one in (first, second, third)] == [[A], [], []]
    Connection(world, 9).send(("DEL", A, B, C), ("SET", E, 1))
    rest(world)
    assert [invalidated(one) for one in (first, second, third)] == [[A], [B], [E]]


def test_a_read_that_blocks_does_not_take_over_the_next_members_keys():
    world = calm_world(0, CALM)
    blocked, reader = tracking(world, 2)
    world.workers[0].host.batcher.hints.found_data(A)
    blocked.send(("XREAD", "BLOCK", 0, "STREAMS", A, B, 0, 0))
    reader.send(("EVAL", READ, 2, D, E))
    rest(world)
    assert (stats(world)["batches"], stats(world)["batched"]) == (1, 1)
    Connection(world, 9).send(("MSET", D, 1, E, 1))
    rest(world)
    assert invalidated(reader) == sorted([D, E])
    assert blocked.replies == b""


@pytest.mark.parametrize("options", [(), ("BCAST",)], ids=["default", "bcast"])
def test_noloop_spares_only_the_member_that_wrote(options):
    world = calm_world(0, CALM)
    clients = tracking(world, 2, "NOLOOP", *options)
    for client in clients:
        client.send(("MGET", A, B, D, E))
    rest(world)
    for client, keys in zip(clients, [(A, B), (D, E)], strict=True):
        client.replies = b""
        client.send(("EVAL", WRITE, 2, *keys, 1))
    rest(world)
    assert stats(world)["batches"] == 1
    assert [invalidated(one) for one in clients] == [sorted([D, E]), sorted([A, B])]


class Scripted(Cacher):
    """A caching client that sends its MGETs and MSETs as scripts."""

    def encode(self, call):
        if call[0] == "MGET":
            call = "EVAL", READ, len(call) - 1, *call[1:]
        elif call[0] == "MSET":
            call = "EVAL", WRITE, len(call) // 2, *call[1::2], call[2]
        return super().encode(call)


@pytest.mark.parametrize("options", [ONE_WORKER, STOPPING], ids=["one worker", "stopping"])
def test_caches_filled_by_batches_are_true_when_all_is_quiet(options):
    def run(seed):
        assert not stale(seed, options, Scripted)

    each_seed(12, run)


def test_monitor_shows_each_batched_call_once_and_in_order():
    world = calm_world(0, CALM)
    dispatcher = world.workers[0].host.dispatcher
    dispatcher.set_feed(True)
    for shard in world.shards:
        shard.executor.runner.context.feed = feed = Feed(TABLE)
        feed.on = True
    since_ns = time.monotonic_ns()
    late = "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2]) redis.call('get', ARGV[1])"
    Connection(world, 1).send(
        ("EVAL", late, 2, A, B, C),  # runs twice, because the first run discovers the key C
        ("GET", A),
        ("EVAL", COPY, 2, B, A),
        ("MULTI",),
        ("EVAL", COPY, 2, A, B),
        ("RENAME", A, C),
        ("EXEC",),
    )
    rest(world)
    shown = re.findall(rb'\[0 (lua)?\] "(\w+)"', text(dispatcher.feed.take()[0], since_ns))
    assert b" ".join(map(b"".join, shown)) == (
        b"EVAL luaincr luaincr luaget GET EVAL luaget luaset MULTI EVAL luaget luaset RENAME EXEC"
    )
    assert (stats(world)["batches"], stats(world)["batched"]) == (2, 3)
    assert not any(shard.executor.runner.context.feed.take()[0] for shard in world.shards)


def monitored_world():
    """Return a world with MONITOR on, and a function that returns the commands shown so far."""
    world = calm_world(0, CALM)
    feeds = [world.workers[0].host.dispatcher.feed]
    world.workers[0].host.dispatcher.set_feed(True)
    for shard in world.shards:
        shard.executor.runner.context.feed = feed = Feed(TABLE)
        feed.on = True
        feeds.append(feed)

    def shown():
        lines, _ = merge([feed.take()[0] for feed in feeds], time.monotonic_ns())
        return [b"".join(one) for one in re.findall(rb'\[0 (lua)?\] "(\w+)"', text(lines, 0))]

    return world, shown


@pytest.mark.parametrize("keys", [(A,), (A, B, C)], ids=["one shard", "three shards"])
def test_monitor_does_not_stop_a_pipeline_at_each_script(keys):
    world, shown = monitored_world()
    calls = [call for key in keys * 6 for call in (("EVAL", COUNT, 1, key), ("GET", key))]
    client = Connection(world, 1).send(*calls)
    rest(world)
    assert replies(client.replies) == [
        reply for n in range(1, 7) for _ in keys for reply in (b":%d\r\n" % n, b"$1\r\n%d\r\n" % n)
    ]
    assert shown() == [b"EVAL", b"luaincr", b"GET"] * 6 * len(keys)
    assert stats(world)["batches"] == 1


@pytest.mark.parametrize(
    ("unfit", "calls"),
    [
        (("EVAL", "redis.call('select', 1) return redis.call('get', KEYS[1])", 1, A), []),
        (("EVAL", "return redis.call('dbsize')", 1, A), [b"luadbsize"]),
        (("EVALSHA", "0" * 40, 1, A), []),
    ],
    ids=["other database", "all shards", "unknown"],
)
def test_monitor_shows_a_script_once_although_it_leaves_its_batch(unfit, calls):
    world, shown = monitored_world()
    count = "EVAL", COUNT, 1, A
    client = Connection(world, 1).send(unfit, count, unfit, unfit, count, count)
    rest(world)
    assert len(replies(client.replies)) == 6
    assert replies(client.replies)[-1] == b":3\r\n"
    left, counted = [unfit[0].encode(), *calls], [b"EVAL", b"luaincr"]
    assert shown() == [*left, *counted, *left, *left, *counted, *counted]
