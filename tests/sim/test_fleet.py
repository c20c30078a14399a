"""A burst of SUBSCRIBEs or stream reads needs only a few round trips to the shards.

The results must be the same as if the commands had run one by one.
"""

from __future__ import annotations

import re

import pytest

from protocol.replies import replies
from tests.sim.sharers import calm_world, each_seed, live
from tests.sim.test_batching import CALM, A, B, C, Connection, rest, together
from tests.sim.test_delegation import assert_forgotten, volatile_world
from tests.support.resp_client import parse
from tests.support.soak import scaled

STREAMS = A, B, C


def steps_to_rest(world):
    return sum(iter(world.clock.step, False))


def words(reply):
    return [item.value for item in parse(reply).value]


@pytest.mark.parametrize("count", [500, 6000], ids=["one change", "several"])
@pytest.mark.parametrize("prefix", ["", "P", "S"])
def test_pipelined_subscriptions_share_round_trips(prefix, count):
    world = calm_world(1, CALM)
    client = Connection(world, 1)
    subscriptions = client.worker.host.dispatcher.subscriptions
    join, leave = prefix + "SUBSCRIBE", prefix + "UNSUBSCRIBE"
    for names, left in (([join], count), ([leave], 0), ([join, leave], 0)):
        client.replies = b""
        client.send(*[(name, number) for number in range(count) for name in names])
        assert steps_to_rest(world) < 250
        assert client.replies.count(b"subscribe") == count * len(names)
        assert client.replies.endswith(b"\r\n%d\r\n:%d\r\n" % (count - 1, left))
        tables = [shard.executor.runner.context.channels for shard in world.shards]
        for table in (subscriptions, *tables):
            table.check()
            assert sum(table.figures) == left
            assert 10 * left <= table.memory <= 200 * left


def test_messages_arrive_in_order_and_between_their_confirmations():
    def run(seed):
        world = calm_world(seed, CALM)
        draws = world.random
        names = "SUBSCRIBE", "PSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE"
        clients = [Connection(world, number, number % 2) for number in (1, 2, 3)]
        publisher = Connection(world, 9)
        for number in range(40):
            calls = [(draws.choice(names), draws.choice(STREAMS)) for _ in range(5)]
            draws.choice(clients).send(*calls)
            publisher.send(("PUBLISH", draws.choice(STREAMS), number))
            while publisher.replies.count(b":") <= number:
                assert world.clock.step()
        live(world, [])
        counts = [0] * 40
        for client in clients:
            active, numbers = set(), []
            for kind, name, *_, last in map(words, replies(client.replies)):
                subscription = kind.startswith(b"p"), name
                if kind.endswith(b"message"):
                    assert subscription in active
                    numbers.append(int(last))
                    counts[int(last)] += 1
                else:
                    (active.discard if b"unsub" in kind else active.add)(subscription)
                    assert int(last) == len(active)
            assert numbers == sorted(numbers)
            client.worker.host.dispatcher.subscriptions.check()
        assert publisher.replies == b"".join(b":%d\r\n" % count for count in counts)

    each_seed(scaled(20, 400), run)


def read_group(consumer, *options):
    return "XREADGROUP", "GROUP", "g", consumer, *options, "BLOCK", 0, "STREAMS", *STREAMS, *">>>"


def with_groups(world, keys=STREAMS):
    together(world, *[("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in keys])
    return world


@pytest.mark.parametrize("options", [(), ("NOACK",), ("CLAIM", 10**9)], ids=str)
def test_consumers_block_together_and_are_served_in_order(options):
    world = with_groups(volatile_world(1))
    line = [Connection(world, n).send(read_group(n, "COUNT", 1, *options)) for n in range(1, 101)]
    assert steps_to_rest(world) < len(line)
    (listing,) = together(world, ("XINFO", "CONSUMERS", C, "g"))
    assert listing.replies.startswith(b"*100\r\n")
    for number, client in enumerate(line, 1):
        Connection(world, 200).send(("XADD", STREAMS[number % 3], f"{number}-1", "f", "v"))
        rest(world)
        assert b"\r\n%d-1\r\n" % number in client.replies
    assert_forgotten(world)


def test_no_consumer_is_created_if_one_stream_lacks_the_group():
    world = with_groups(volatile_world(1), [A, B])
    (client,) = together(world, read_group("c"))
    assert client.replies.startswith(b"-NOGROUP")
    listings = together(world, *[("XINFO", "CONSUMERS", key, "g") for key in (A, B)])
    assert [listing.replies for listing in listings] == [b"*0\r\n"] * 2
    assert_forgotten(world)


@pytest.mark.parametrize(
    ("read", "write", "expected"),
    [
        (read_group("c"), ("XADD", B, "5-1", "f", "v"), b"5-1"),
        (read_group("c", "NOACK"), ("XADD", B, "5-1", "f", "v"), b"5-1"),
        (read_group("c"), ("XGROUP", "DESTROY", B, "g"), b"-NOGROUP"),
        (("XREAD", "BLOCK", 0, "STREAMS", A, B, "$", 0), ("XADD", B, "5-1", "f", "v"), b"5-1"),
        (("XREAD", "BLOCK", 0, "STREAMS", A, B, "$", "+"), ("XADD", B, "5-1", "f", "v"), b"5-1"),
    ],
)
def test_a_write_at_any_step_of_blocking_wakes_the_reader(read, write, expected):
    def run(seed):
        world = with_groups(calm_world(seed, CALM))
        reader = Connection(world, 8).send(read)
        for _ in range(seed % 24):
            world.clock.step()
        Connection(world, 9, worker=1).send(write)
        assert_forgotten(world)
        assert expected in reader.replies

    each_seed(scaled(24, 240), run)


def test_readers_that_arrive_together_keep_their_own_streams_and_errors():
    world = with_groups(volatile_world(1))
    together(world, ("XADD", B, "1-1", "f", "v"))
    new, old = [("XREAD", "BLOCK", 0, "STREAMS", A, B, "$", id) for id in ("$", 0)]
    unknown = "XREADGROUP", "GROUP", "other", *read_group("c")[3:]
    clients = together(world, new, new, old, old, unknown, unknown)
    together(world, ("XADD", B, "2-1", "f", "v"))
    found = [re.findall(rb"\d-1|NOGROUP", client.replies) for client in clients]
    assert found == [[b"2-1"]] * 2 + [[b"1-1"]] * 2 + [[b"NOGROUP"]] * 2
    assert_forgotten(world)


def test_all_consumers_that_arrive_together_give_up_on_a_stuck_shard():
    world = with_groups(volatile_world(1))
    host = world.workers[0].host
    world.shards[0].stop(world.clock.now_us + 1_000_000)
    clients = [Connection(world, number).send(read_group(number)) for number in (1, 2, 3)]

    def declare_stuck():
        host.dispatcher.set_stuck({0})
        host.transactions.give_up()
        world.workers[0].wake()

    world.clock.after(1000, declare_stuck)
    assert_forgotten(world)
    assert [client.replies[:1] for client in clients] == [b"-"] * 3
