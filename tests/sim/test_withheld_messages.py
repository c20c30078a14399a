"""Nobody hears of a transaction before all its parts are logged, and messages keep their order."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from protocol.replies import replies
from tests.checking.clients import COMMIT_PATHS
from tests.checking.requests import ACCOUNTS, PATHS
from tests.checking.workload import Workload
from tests.sim.primary import Script, split
from tests.sim.sharers import each_seed, live, trouble
from tests.sim.test_bundles import CALM, A, B, C, assert_noticed, skip_rule
from tests.sim.test_publication_order import Client, settle, subscribers
from tests.sim.world import World
from tests.support.resp_client import encode, parse

pytestmark = pytest.mark.long

ROUGH = replace(CALM, stops=12, worker_deaths=1)


class Logged(World):
    """A server with the AOF, which records the logged pushes."""

    def __init__(self, seed, *, events=False, skipped=None):
        super().__init__(seed, CALM)
        self.scripts, self.parts, self.logs = [], Counter(), {}
        for worker in self.workers:
            worker.host.coordinator.orders_events = events
        for shard in self.shards:
            shard.executor.runner.context.effects.attach(self)
            shard.executor.runner.context.keyspace_events.set_classes("E$" * events)
            skip_rule(shard, skipped)

    def record(self, *fields):
        for args in split(fields[-1]):
            if args[0] == b"RPUSH" and args[1].endswith(b"log"):
                self.logs.setdefault(args[1], []).append(args[2].decode())
                self.parts[args[2].decode()] += 1

    def run_for(self, span_us):
        end_us = self.clock.now_us + span_us
        self.clock.at(end_us, int)
        while self.clock.now_us < end_us:
            self.clock.step()


class Witness(Client, Workload):
    def __init__(self, world, worker):
        Client.__init__(self, worker, 100 + worker.index)
        self.world, self.early = world, []
        self.send(*self.subscription)

    def lost(self):
        """Its worker has died."""

    def flush_session(self, session):
        for push in replies(session.take_output()):
            self.hear(push)

    def observe(self, token, witness):
        self.heard.append(token)
        if self.world.parts[token] < 2:
            self.early.append(token)


def run(seed, paths, **options):
    world, workload, random = Logged(seed, **options), Workload(), Random(seed)
    witnesses = [Witness(world, worker) for worker in world.workers]
    settle(world)

    def pipeline():
        requests = (random.choice(PATHS[name]) for name in random.choices(paths, k=3))
        return [command for one in requests for command in next(one(workload, random))[1]]

    for _ in range(6):
        Script(world, [pipeline() for _ in range(5)])
    trouble(world, ROUGH, world.scripts)
    live(world, world.scripts)
    assert not [token for one in witnesses for token in one.early], "heard too early"
    first, *others = (one.heard for one in witnesses if one.worker.alive)
    assert first
    assert len(world.logs) == ACCOUNTS
    for heard in first, *others:
        assert sorted(heard) == sorted(first)
        if paths == ["messages"]:
            assert sorted(heard) == sorted(world.parts)
        if "bundle" not in paths and "messages" not in paths:  # its shards publish in parallel
            for log in world.logs.values():
                assert [one for one in heard if one in log] == [one for one in log if one in heard]


@pytest.mark.parametrize("events", [False, True], ids=["messages", "events"])
@pytest.mark.parametrize("path", ["messages", *COMMIT_PATHS[:-1]])
def test_a_message_waits_for_every_part_of_its_transaction(path, events):
    each_seed(12, lambda seed: run(seed, [path], events=events))


def test_a_message_that_is_not_withheld_is_noticed():
    assert_noticed(lambda seed: run(seed, ["messages"], skipped="withhold"), "too early")


def block(number, first=A):
    return [("MULTI",), ("INCR", first), ("INCR", B), ("PUBLISH", "news", number), ("EXEC",)]


def test_a_clients_next_message_does_not_overtake_a_withheld_one():
    def publish(seed):
        world = Logged(seed)
        listeners, choose = subscribers(world, world.workers), world.random.choice
        numbers = range(0, 40, 2)
        Script(
            world,
            ([*block(n, choose([A, C])), ("PUBLISH", choose([A, B, C]), n + 1)] for n in numbers),
        )
        trouble(world, replace(CALM, stops=20), world.scripts)
        live(world, world.scripts)
        assert [one.heard for one in listeners] == [list(range(40))] * len(listeners)

    each_seed(16, publish)


def test_a_stalled_transaction_delays_other_messages_only_for_a_while():
    world = Logged(0)
    (listener,) = subscribers(world, world.workers[:1])
    world.shards[1].stop(world.clock.now_us + 5_000_000)
    Script(world, [[*block(1), ("PING",)]])
    world.run_for(50_000)
    assert world.shards[0].keyspace.read_string(0, A) == b"1"
    Script(world, [[("PUBLISH", A, 2), ("PUBLISH", C, 3)]])
    world.run_for(1_000_000)
    assert listener.heard == [2, 3]
    Script(world, [[("PUBLISH", C, 4)]])
    world.run_for(50_000)
    assert listener.heard == [2, 3, 4]
    live(world, world.scripts)
    assert listener.heard == [2, 3, 4, 1]


@pytest.mark.parametrize(("victim", "is_closed"), [(0, True), (2, False)])
def test_subscribers_are_disconnected_if_withheld_messages_die_with_their_shard(victim, is_closed):
    world = Logged(0)
    (listener,) = subscribers(world, world.workers[:1])
    listener.close_session = lambda session: session.closed_by_driver()
    world.shards[1].stop(world.clock.now_us + 5_000_000)
    Script(world, [[*block(1), ("PING",)]])
    world.run_for(50_000)
    Script(world, [[("PUBLISH", C, 2)]])
    world.run_for(1_000_000)
    world.shards[victim].kill()
    world.announce()
    live(world, world.scripts)
    assert listener.session.closed == is_closed
    assert listener.heard == ([2] if is_closed else [2, 1])


PUBLISH = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) redis.call('PUBLISH', 'news', 1)"
PUBLISHERS = {
    "bundle": block(1),
    "two phases": [("WATCH", A), *block(1)],
    "batch": [("EVAL", PUBLISH, 2, A, B)],
    "pipelined calls": [("EVAL", f"{PUBLISH} redis.call('DBSIZE')", 2, A, B)],
}


@pytest.mark.parametrize("path", PUBLISHERS)
@pytest.mark.parametrize("fault", ["stops", "dies"])
def test_an_answered_transaction_is_heard_first_although_its_shards_never_release_it(path, fault):
    def publish(seed):
        world = Logged(seed)
        listeners = subscribers(world, world.workers)
        client = Client(world.workers[0], 200)
        for command in PUBLISHERS[path]:
            client.send(*command)
        while len(client.replies) < len(PUBLISHERS[path]):
            world.clock.step()
        for shard in world.shards[:2]:
            shard.kill() if fault == "dies" else shard.stop(world.clock.now_us + 5_000_000)
        world.announce()
        Script(world, [[("PUBLISH", C, 2)]])
        world.run_for(1_000_000)
        assert [one.heard for one in listeners] == [[1, 2]] * len(listeners)

    each_seed(8, publish)


@pytest.mark.parametrize("verb", ["", "p", "s"])
@pytest.mark.parametrize("rejoins", [False, True], ids=["leaves", "leaves and rejoins"])
def test_an_unsubscribe_is_confirmed_after_a_counted_message_that_waits(verb, rejoins):
    world = Logged(0)
    client = Client(world.workers[0], 200)
    client.flush_session = lambda session: client.replies.extend(replies(session.take_output()))
    client.send("HELLO", 3)
    client.send("SUBSCRIBE", "news")
    client.send(f"{verb}subscribe", C)
    settle(world)
    world.shards[1].stop(world.clock.now_us + 200_000)
    Script(world, [[*block(1), ("PING",)]])
    world.run_for(50_000)
    client.replies.clear()
    client.send("SPUBLISH" if verb == "s" else "PUBLISH", C, 2)
    world.run_for(50_000)
    assert client.replies == [b":1\r\n"]
    changes = ["unsubscribe", "subscribe"][: 1 + rejoins]
    client.session.push(b"".join(encode(verb + change, C) for change in changes))
    client.worker.wake()
    live(world, world.scripts)
    settle(world)
    kinds = [parse(push).value[0].value.decode() for push in client.replies[1:]]
    assert kinds == ["message", *(verb + kind for kind in ("message", *changes))]
