"""Clients subscribe and unsubscribe while others publish, over slow links.

The reply to PUBLISH must equal the number of deliveries, unless subscribers disconnect. Each
subscriber must receive a publisher's messages in order.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from protocol.replies import replies
from tests.sim.sharers import (
    Call,
    Sharer,
    calm_world,
    each_seed,
    keys_of_all_shards,
    live,
    trouble,
)
from tests.sim.world import Options, SimWorker, World
from tests.support.resp_client import parse
from tests.support.slots import SLOTS

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0, span_us=60_000)
ALONE = replace(CALM, workers=1)
HANGING = replace(CALM, hang_ups=25)
NARROW = replace(
    HANGING, unread_bytes_max=400, shard_bytes_max=300, transactions_max=2, batch_bytes_kept_max=0
)
DEADLY = replace(NARROW, stops=12, worker_deaths=4, deaths=3)
CHANNELS = ("news.a", "news.b", "other")
PATTERNS = ("news.*", "*")
SUBSCRIBES = {"SUBSCRIBE": CHANNELS, "PSUBSCRIBE": PATTERNS, "SSUBSCRIBE": CHANNELS}
MESSAGES = {b"message": 1, b"pmessage": 2, b"smessage": 1}


class Papers:
    """Generates pub/sub commands, and counts the deliveries of each message.

    `receivers` has the count that PUBLISH returned, and `heard` the count that really arrived.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.keys = keys_of_all_shards(4)
        self.number = 0
        self.receivers: dict[int, int] = {}  # message -> the count in PUBLISH's reply
        self.heard = Counter[int]()

    def listen(self) -> Call:
        chance = self.world.random
        name = chance.choice(list(SUBSCRIBES))
        channel = chance.choice(SUBSCRIBES[name])
        if chance.random() < 0.4:
            name = name.replace("SUB", "UNSUB")
        return chance.choice([(name, channel), (name, channel), ("GET", self.keys[0])])

    def publish(self) -> Call:
        self.number += 2
        return ("PUBLISH", self.world.random.choice(CHANNELS), self.number)

    def mix(self) -> Call:
        """Return a random SET, PUBLISH or SPUBLISH, to spread traffic over all shards.

        Messages sent this way may arrive out of order. They carry odd numbers, because subscribers
        check the order of even numbers only.
        """
        chance = self.world.random
        self.number += 2
        if chance.random() < 0.4:
            return ("SET", chance.choice(self.keys), self.number)
        return (chance.choice(["PUBLISH", "SPUBLISH"]), chance.choice(CHANNELS), self.number + 1)

    def answered(self, call: Call, reply: bytes) -> None:
        if reply.startswith(b"-LOADING") and self.world.deaths:
            return
        assert not reply.startswith(b"-"), (call, reply)
        if call[0] in ("PUBLISH", "SPUBLISH"):
            self.receivers[int(call[2])] = int(reply[1:])


class Listener(Sharer):
    """A client that speaks RESP3 and subscribes."""

    def __init__(self, papers: Papers, worker: SimWorker, number: int) -> None:
        self.papers = papers
        self.last: dict[tuple[bytes, ...], int] = {}
        super().__init__(papers.world, worker, number, papers.listen, papers.answered)
        self.session.resp = 3

    def reconnect(self) -> None:
        super().reconnect()
        self.session.resp = 3

    def flush_session(self, session: Any) -> None:
        for reply in replies(session.take_output()):
            if reply.startswith(b">"):
                kind, *rest = (item.value for item in parse(reply).value)
                if kind in MESSAGES:
                    self.hear(kind, rest)
                    continue
                assert str(self.waiting[0][0]).lower().encode() == kind
            self.heard(self.waiting.pop(0), reply)
        if not self.waiting:
            self.world.clock.after(self.world.random.randrange(200), self.go)

    def hear(self, kind: bytes, rest: list[bytes]) -> None:
        number = int(rest[-1])
        self.papers.heard[number] += 1
        by = (kind, *rest[:-1])
        if number % 2:
            return
        assert number > self.last.get(by, 0) or self.papers.world.options.stops, "out of order"
        self.last[by] = number


def world_of(seed: int, options: Options) -> None:
    world = calm_world(seed, options)
    papers = Papers(world)
    listeners = [
        Listener(papers, world.random.choice(world.workers), number) for number in range(1, 7)
    ]
    publishers = [
        Sharer(world, world.workers[0], 10, papers.publish, papers.answered),
        Sharer(world, world.workers[-1], 11, papers.mix, papers.answered),
    ]
    trouble(world, options, listeners)
    live(world, [*listeners, *publishers])
    for number, receivers in papers.receivers.items():
        if options.hang_ups:
            assert papers.heard[number] <= receivers, f"message {number} was heard too often"
        else:
            assert papers.heard[number] == receivers, f"message {number}"
    for worker in world.workers:
        worker.host.dispatcher.subscriptions.check()
    for shard in world.shards:
        channels = shard.executor.runner.context.channels
        channels.check()
        wanted: Counter[tuple[int, bytes]] = Counter()
        for worker in world.workers:
            for kind, names in enumerate(worker.host.dispatcher.subscriptions.by_kind):
                wanted.update({(kind, name): len(found) for name, found in names.items()})
        known = {
            (kind, name): clients
            for kind, names in enumerate(channels.by_kind)
            for name, clients in names.items()
        }
        assert known == wanted


@pytest.mark.parametrize(
    ("options", "count"),
    [
        pytest.param(CALM, 40, id="calm"),
        pytest.param(ALONE, 40, id="alone"),
        pytest.param(HANGING, 40, id="hanging"),
        pytest.param(NARROW, 40, id="narrow"),
        pytest.param(DEADLY, 40, id="deadly"),
    ],
)
def test_a_message_is_heard_as_often_as_it_is_counted(options: Options, count: int) -> None:
    each_seed(count, lambda seed: world_of(seed, options))


@pytest.mark.parametrize("options", [CALM, NARROW, DEADLY], ids=["calm", "narrow", "deadly"])
def test_the_same_holds_for_one_shard_whose_changes_are_pipelined(options, monkeypatch):
    monkeypatch.setattr("tests.sim.world.SHARDS", 1)
    monkeypatch.setattr("tests.sim.world.FIRST_OWNERS", [0] * SLOTS)
    monkeypatch.setattr("tests.sim.world.FIRST_RANGES", [(0, SLOTS - 1, 0)])
    each_seed(30, lambda seed: world_of(seed, options))
