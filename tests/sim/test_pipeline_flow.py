"""A worker forwards pipelined commands without waiting for earlier replies, yet keeps their order.

These tests cover commands that follow a blocking command, a script or PUBLISH.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

import msgpack
import pytest

from protocol.replies import replies
from router.worker.dispatch.event_order import eventless_commands
from tests.sim.sharers import Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.test_batching import A, B, C, Connection, D, direct, rest, stats
from tests.sim.world import Options
from tests.support.resp_client import bulk, encode, integer, parse

CALM = Options(workers=2, clients=0, deaths=0, hang_ups=0)
WORLDS = {
    "calm": CALM,
    "stalled": replace(CALM, unread_bytes_max=300),
    "stopped": replace(CALM, stops=10),
}
PUSH = "return redis.call('rpush', ARGV[1], ARGV[2])"


def submitted(world):
    return sum(shard["commands"] for shard in world.workers[0].host.dispatcher.statistics())


def leave_at_once(world, connection, *calls):
    """Send a pipeline, and return how many commands the worker forwards before the first reply."""
    before = submitted(world)
    connection.send(*calls)
    count = submitted(world) - before
    rest(world)
    return count


def test_blocking_commands_that_find_data_do_not_stop_the_pipeline():
    world = calm_world(1, CALM)
    client = Connection(world, 1)
    calls = [("RPUSH", A, "x"), ("BLPOP", A, 0), ("RPUSH", D, "y"), ("BRPOP", D, 0)] * 2
    assert leave_at_once(world, client, *calls) == len(calls)
    assert client.replies == (b":1\r\n" + encode(A, "x") + b":1\r\n" + encode(D, "y")) * 2


@pytest.mark.parametrize("later", [D, B], ids=["same shard", "other shard"])
def test_nothing_runs_behind_a_command_that_blocks(later):
    world = calm_world(1, CALM)
    client = Connection(world, 1).send(("INCR", later), ("BLPOP", A, 0), ("INCR", later))
    rest(world)
    assert (client.replies, direct(world, "GET", later)) == (b":1\r\n", b"1")
    assert client.session.blocked
    Connection(world, 2).send(("RPUSH", A, "x"))
    rest(world)
    assert client.replies == b":1\r\n" + encode(A, "x") + b":2\r\n"


def test_a_read_from_the_end_of_a_stream_is_sent_only_once():
    world = calm_world(1, CALM)
    client = Connection(world, 1).send(("XREAD", "BLOCK", 0, "STREAMS", A, "$"), ("GET", D))
    Connection(world, 2).send(("XADD", A, "1-1", "f", "v"))
    rest(world)
    assert b"1-1" in client.replies


def test_an_error_does_not_overtake_a_returned_command():
    world = calm_world(1, CALM)
    client = Connection(world, 1).send(("EVAL", PUSH, 1, A, B, "x"), ("GET", A, A), ("LLEN", B))
    rest(world)
    assert [reply[:2] for reply in replies(client.replies)] == [b":1", b"-E", b":1"]


def test_a_restricted_user_pipelines_scripts_up_to_a_denied_command():
    world = calm_world(1, CALM)
    user = [1, b"default", True, True, [], msgpack.packb([[None, [(b"k*", 3)], None, []]]), None]
    for_all = {"changed": [user], "removed": [], "caller": 0}
    world.workers[0].host.dispatcher.change_users(for_all)
    client, script = Connection(world, 1), ("EVAL", PUSH, 1, A, A, "x")
    assert leave_at_once(world, client, script, script, ("LLEN", A)) == 3
    client.replies = b""
    client.send(("EVAL", PUSH, 1, A, B, "x"), ("GET", b"{%b}" % A), ("LLEN", A))
    rest(world)
    assert [reply[:2] for reply in replies(client.replies)] == [b":1", b"-N", b":2"]
    client.replies, spanning = b"", ("EVAL", PUSH, 2, A, B, B, "x")
    client.send(spanning, spanning, ("COPY", A, b"{%b}" % B), spanning)
    rest(world)
    assert [reply[:2] for reply in replies(client.replies)] == [b":2", b":3", b"-N", b":4"]


class Modelled(Sharer):
    """A client that uses only its own lists, in two databases, and so can predict every reply."""

    def __init__(self, world, number):
        super().__init__(world, world.random.choice(world.workers), number, self.pick, self.check)
        self.keys = [b"{%b}%d" % (key, number) for key in (A, B, D)]
        self.lists, self.database, self.expected = defaultdict(list), 0, []
        self.pipeline_max, self.quota = 12, 100

    def pick(self):
        draw = self.world.random
        key, other = draw.choices(self.keys, (6, 1, 3), k=2)
        items, value = self.lists[self.database, key], b"%d" % draw.randrange(1000)
        kind = draw.randrange(10)
        if kind < 5:
            items.append(value)
            call = ("RPUSH", key, value) if kind < 3 else ("EVAL", PUSH, 1, other, key, value)
            reply = integer(len(items))
        elif kind < 8:
            call, reply = (
                ("BLPOP", key, "0.002"),
                encode(key, items.pop(0)) if items else b"*-1\r\n",
            )
        elif kind == 8:
            call, reply = ("PUBLISH", key, value), integer(0)
        else:
            self.database = draw.randrange(2)
            call, reply = ("SELECT", self.database), b"+OK\r\n"
        self.expected.append(reply)
        return call

    def check(self, call, reply):
        assert reply == self.expected.pop(0), call


@pytest.mark.parametrize("name", WORLDS)
def test_mixed_pipelines_get_the_replies_of_serial_execution(name):
    def run(seed):
        world = calm_world(seed, WORLDS[name])
        clients = [Modelled(world, number) for number in range(1, 5)]
        trouble(world, WORLDS[name], clients)
        live(world, clients)

    each_seed(24, run)


SET_AND_PUBLISH = [call for key in (A, B, C) for call in (("SET", key, 1), ("PUBLISH", "c", key))]


@pytest.mark.parametrize(
    ("observer", "flows"),
    [
        (("SUBSCRIBE", "c", "__ke"), True),
        (("PSUBSCRIBE", "news*"), True),
        (("SUBSCRIBE", "__keyevent@0__:set"), False),
        (("PSUBSCRIBE", "*"), False),
        (("PSUBSCRIBE", "_[_]key*"), False),
        (("CLIENT", "TRACKING", "ON"), False),
    ],
)
def test_publish_waits_only_for_events_and_invalidations(observer, flows):
    world = calm_world(0, CALM)
    client, other = Connection(world, 1), Connection(world, 2, worker=1).send(observer)
    rest(world)
    assert (leave_at_once(world, client, *SET_AND_PUBLISH) == len(SET_AND_PUBLISH)) == flows
    other.send(("RESET",))
    rest(world)
    assert leave_at_once(world, client, *SET_AND_PUBLISH) == len(SET_AND_PUBLISH)


class Reader(Connection):
    """A subscriber that treats each message as a key, and GETs it on a second connection."""

    def __init__(self, world):
        super().__init__(world, 98, worker=1)
        self.second, self.keys = Connection(world, 99, worker=1), []

    def flush_session(self, session):
        for reply in replies(session.take_output()):
            if b"pmessage" in reply:
                self.keys.append(parse(reply).value[-1].value)
                self.second.send(("GET", self.keys[-1]))


@pytest.mark.parametrize("name", WORLDS)
def test_a_subscriber_sees_the_writes_before_each_message(name):
    def run(seed):
        world = calm_world(seed, WORLDS[name])
        reader = Reader(world).send(("PSUBSCRIBE", "k*"))
        rest(world)
        keys, calls = world.random.sample(keys_of_all_shards(30), 30), []
        for key in keys:
            publish = "PUBLISH", world.random.choice(keys), key
            in_multi = world.random.random() < 0.1
            calls += [
                ("SET", key, key),
                *([("MULTI",), publish, ("EXEC",)] if in_multi else [publish]),
            ]
        trouble(world, WORLDS[name], [])
        Connection(world, 1).send(*calls)
        live(world, [])
        assert reader.keys == keys
        assert reader.second.replies == b"".join(map(bulk, keys))

    each_seed(24, run)


def test_keyspace_events_cost_mset_a_batch_only_while_somebody_subscribes():
    world = calm_world(0, CALM)
    world.workers[0].host.coordinator.orders_events = True
    calls = ("MSET", A, 1, B, 1), ("MULTI",), ("INCR", A), ("INCR", B), ("EXEC",)
    client = Connection(world, 1).send(*calls)
    rest(world)
    assert stats(world)["batched"] == 0
    Connection(world, 2, worker=1).send(("PSUBSCRIBE", "__key*"))
    rest(world)
    client.send(*calls)
    rest(world)
    assert stats(world)["batched"] == 2


@pytest.mark.parametrize(
    ("classes", "pattern", "batched"),
    [
        ("g", "__keyevent@*", [0, 0, 1, 1]),
        ("$", "__keyevent@*", [1, 1, 0, 1]),
        ("n", "__keyevent@*", [1, 1, 1, 1]),
        ("A", "__keyevent@*__:expired", [0, 0, 0, 0]),
        ("A", "__key*__:expired", [1, 1, 1, 1]),  # it also matches a key of that name
    ],
)
def test_only_observable_events_cost_a_batch(classes, pattern, batched):
    world = calm_world(0, CALM)
    host = world.workers[0].host
    host.coordinator.orders_events = True
    host.coordinator.eventless = eventless_commands(host.table, set(classes))
    client, counts = Connection(world, 1), [0]
    Connection(world, 2, worker=1).send(("PSUBSCRIBE", pattern))
    rest(world)
    for calls in (
        [("MSET", A, 1, B, 1)],
        [("MULTI",), ("INCR", A), ("GET", B), ("INCR", B), ("EXEC",)],
        [("DEL", A, B)],
        [("MULTI",), ("INCR", A), ("SET", B, 1, "EX", 600), ("EXEC",)],
    ):
        client.send(*calls)
        rest(world)
        counts.append(stats(world)["batched"] - sum(counts))
    assert counts[1:] == batched


def test_transactions_follow_a_deferrable_run_to_its_shard_without_waiting():
    world = calm_world(1, CALM)
    client, block = Connection(world, 1), [("MULTI",), ("INCR", A), ("EXEC",)]
    client.send(*[("INCR", A)] * 40)
    assert leave_at_once(world, client, *block * 5, ("PING",), ("GET", A), ("GET", B)) == 6
    assert replies(client.replies)[-2] == bulk(b"45")
