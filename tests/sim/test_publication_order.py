"""All subscribers receive messages in the same order, even from different shards.

The simulated links between the processes are slow.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import count

import pytest

from protocol.replies import replies
from tests.sim.sharers import Call, Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.world import Options, SimWorker, World
from tests.support.resp_client import encode, parse

CALM = Options(workers=3, clients=0, deaths=0, hang_ups=0)
CHANNELS = keys_of_all_shards(3)
SCRIPT = "return redis.call('publish', ARGV[1], ARGV[2])"


def settle(world: World) -> None:
    while world.clock.step():
        pass


class Client:
    """A client that collects its replies, and in `heard` the payloads of its pub/sub messages."""

    def __init__(self, worker: SimWorker, number: int) -> None:
        self.worker = worker
        self.heard: list[int] = []
        self.replies: list[bytes] = []
        self.session = worker.host.dispatcher.open_session(number)
        self.session.driver = self

    def send(self, *call) -> None:
        self.session.push(encode(*call))
        self.worker.wake()

    def flush_session(self, session) -> None:
        for reply in replies(session.take_output()):
            if b"pmessage" in reply:
                self.heard.append(int(parse(reply).value[-1].value))
            else:
                self.replies.append(reply)


def subscribers(world: World, workers: list[SimWorker]) -> list[Client]:
    clients = [Client(worker, 100 + worker.index) for worker in workers]
    for client in clients:
        client.send("PSUBSCRIBE", "*")
    settle(world)
    return clients


def run(seed: int, options: Options, subscribed_workers: int) -> None:
    world = calm_world(seed, options)
    listeners = subscribers(world, world.workers[:subscribed_workers])
    numbers = count()
    answered: set[int] = set()
    predecessors: dict[int, set[int]] = {}

    def publisher(index: int) -> Sharer:
        own: set[int] = set()

        def choose() -> Call:
            channel, number = world.random.choice(CHANNELS), next(numbers)
            predecessors[number] = answered | own
            own.add(number)
            if world.random.random() < 0.3:
                return ("EVAL", SCRIPT, 0, channel, number)
            return ("PUBLISH", channel, number)

        def heard(call: Call, reply: bytes) -> None:
            assert reply == b":%d\r\n" % len(listeners)
            answered.add(call[-1])

        return Sharer(world, world.workers[index % options.workers], index, choose, heard)

    publishers = [publisher(index) for index in range(1, 6)]
    trouble(world, options, publishers)
    live(world, publishers)
    order = listeners[0].heard
    assert sorted(order) == sorted(answered)
    for at, number in enumerate(order):
        assert predecessors[number] <= set(order[:at]), f"message {number} came too early"
    for listener in listeners:
        assert listener.heard == order
        listener.worker.host.dispatcher.subscriptions.check()


@pytest.mark.parametrize("subscribed_workers", [1, 3])
@pytest.mark.parametrize("options", [CALM, replace(CALM, stops=10)], ids=["calm", "stops"])
def test_all_subscribers_see_one_causal_order(options: Options, subscribed_workers: int) -> None:
    each_seed(24, lambda seed: run(seed, options, subscribed_workers))


def test_a_message_that_never_arrives_delays_others_only_for_a_while() -> None:
    world = calm_world(0, CALM)
    (listener,) = subscribers(world, world.workers[:1])
    publisher = Client(world.workers[1], 1)
    listener.worker.links[0, 1][0].close()
    publisher.send("PUBLISH", CHANNELS[0], 1)
    settle(world)
    began_us = world.clock.now_us
    publisher.send("PUBLISH", CHANNELS[1], 2)
    while not listener.heard:
        assert world.clock.step()
    assert listener.heard == [2]
    assert 250_000 < world.clock.now_us - began_us < 1_000_000
