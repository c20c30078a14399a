"""A request sees the same time on all shards, even if keys expire between any two messages."""

from __future__ import annotations

import itertools
from collections import deque
from functools import partial

import pytest

from tests.serializability.timed import Request, unexplained
from tests.sim.primary import Primary
from tests.sim.sharers import Sharer, calm_world, each_seed, keys_of_all_shards, live
from tests.sim.test_order import as_script
from tests.sim.world import Options
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

KEYS = [key.decode() for key in keys_of_all_shards(3)]
CALM = Options(clients=0, deaths=0, hang_ups=0, may_order_events=False)
MODES = ("lock-free", "logged", "stepwise", "shard ports", "replicated")
CALLS = 30  # per client; checking a history takes exponential time in the worst case

# A workload returns pipelines to choose from. In a pipeline, a list of commands stands for a MULTI
# block, and a `Lua` for a script that runs its commands.


class Lua(tuple):
    pass


def rate_limits(a, b, value, ttl):
    start = [("SET", b, value, "PX", ttl), ("WATCH", b)]
    return [
        [*start, [("INCR", b), ("INCR", a)], ("PTTL", b)],
        [*start, [("INCR", b), ("MGET", a, b)]],
    ]


def locks(a, b, value, ttl):
    lock = ("SET", a, value, "NX", "PX", ttl)
    return [
        [[lock, ("PTTL", b)], lock],
        [lock, [lock, ("PTTL", a), ("PTTL", b)]],
        [Lua([lock, ("PTTL", b), ("PTTL", a)]), lock],
    ]


def pairs(a, b, value, ttl):
    both = ("MSETEX", 2, a, value, b, value, "PX", ttl)
    return [
        [both, ("MGET", a, b)],
        [both, ("GET", a), ("EXISTS", a, b), ("GET", b)],
        [both, ("DEL", a, b)],
        [("MGET", *KEYS)],
    ]


def fields(a, b, value, ttl):
    write = [("HSETEX", key, "PX", ttl, "FIELDS", 1, "f", value) for key in (a, b)]
    read = [("HGET", key, "f") for key in (a, b)]
    return [[write, read], [write, Lua(read)], [read[0], read]]


def moves(a, b, value, ttl):
    fill = [("RPUSH", a, value), ("PEXPIRE", a, ttl)]
    return [
        [fill, ("BLMOVE", a, b, "LEFT", "RIGHT", 0.002)],
        [fill, ("LMOVE", a, b, "LEFT", "RIGHT")],
        [("BLMOVE", a, b, "LEFT", "RIGHT", 0.005)],
        [fill, [("LRANGE", a, 0, -1), ("PTTL", a), ("PTTL", b)]],
    ]


def mixed(*arguments):
    return [*rate_limits(*arguments), *locks(*arguments), *pairs(*arguments)]


def decoded(reply):
    value = reply.value
    if isinstance(value, list | tuple):
        return tuple(map(decoded, value))
    if isinstance(value, bytes):
        return int(value) if value.lstrip(b"-").isdigit() else value.decode()
    return value


class Recorder(Sharer):
    def __init__(self, world, number, workload):
        super().__init__(world, world.random.choice(world.workers), number, None, self.note)
        self.workload = workload
        self.values = itertools.count(number * 100_000, 100)
        self.quota = CALLS
        self.history = []
        self.sent = deque()  # for each call, the request that its reply completes, or None

    def pipeline(self):
        draw, calls = self.world.random, []
        self.start_us = self.world.clock.now_us
        choices = self.workload(*draw.sample(KEYS, 2), next(self.values), draw.randint(1, 4))
        for request in draw.choice(choices):
            if isinstance(request, list):
                words = [("MULTI",), *request, ("EXEC",)]
            else:
                words = [as_script(request) if isinstance(request, Lua) else request]
            calls += words
            self.sent += [*[None] * (len(words) - 1), request]
        return calls

    def note(self, call, reply):
        if (request := self.sent.popleft()) is not None:
            found = decoded(parse(reply))
            if type(request) is tuple:
                request, found = [request], (found,)
            times = self.start_us, self.world.clock.now_us
            self.history.append(Request(tuple(request), found, *times, call == ("EXEC",)))


def new_world(seed, mode, directory):
    if mode == "replicated":
        (directory / str(seed)).mkdir()
        world = Primary(seed, directory / str(seed))
    else:
        world = calm_world(seed, CALM)
    for worker in world.workers:
        worker.host.coordinator.logged = mode == "logged"
        worker.host.coordinator.orders_all = mode != "shard ports"
        worker.host.batcher.is_enabled = mode != "stepwise" and (mode != "replicated" or seed % 2)
    return world


def simulate(seed, workload, mode, directory):
    world = new_world(seed, mode, directory)
    world.clock.drift = lambda: world.random.choice([0] * 30 + [20, 50, 300])
    clients = [Recorder(world, number, workload) for number in (1, 2)]

    def disturb():
        shard = world.random.choice(world.shards)
        if shard.stopped_until_us <= world.clock.now_us:
            shard.expire_keys()
        if world.random.random() < 0.2:
            process = world.random.choice([*world.workers, *world.shards])
            process.stop(world.clock.now_us + world.random.randrange(4000))
        if any(client.quota > 0 for client in clients):
            world.clock.after(world.random.randrange(3000), disturb)

    disturb()
    live(world, clients)
    world.clock.drift = None
    if mode == "replicated":
        world.finish()
    return unexplained([client.history for client in clients])


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("workload", [rate_limits, locks, pairs, fields, moves, mixed])
def test_every_request_sees_one_instant(workload, mode, tmp_path):
    def run(seed):
        assert not simulate(seed, workload, mode, tmp_path)

    each_seed(16, run)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("workload", [fields, moves, mixed])
def test_many_seeds(workload, mode, tmp_path):
    for seed in range(100):
        assert not simulate(seed, workload, mode, tmp_path), f"seed {seed}"


@pytest.mark.parametrize("move", [("LMOVE",), ("BLMOVE", 0.01)], ids=["LMOVE", "BLMOVE"])
def test_replicas_follow_a_move_whose_source_expires_at_any_reading_of_the_clock(move, tmp_path):
    world = new_world(0, "replicated", tmp_path)
    source, target, _ = KEYS
    replies = set()
    for readings in range(80):
        world.call(("RPUSH", source, "job"), ("PEXPIRE", source, 500))
        world.clock.drift = partial(next, iter([*[0] * readings, 1_000_000]), 0)
        world.shards[1].stop(world.clock.now_us + 2000)
        replies.update(world.call((move[0], source, target, "LEFT", "RIGHT", *move[1:])))
        world.clock.drift = None
        world.finish()
    assert len(replies) == 2, "the source must expire both before and after the move"


def history(*requests):
    """Build one client's history from (commands, replies) pairs.

    Every request is sent at time 0 and answered at 20 ms.
    """
    return [[Request(tuple(one), replies, 0, 20_000, len(one) > 1) for one, replies in requests]]


@pytest.mark.parametrize(
    ("before", "commands", "legal", "illegal"),
    [
        (
            [([("WATCH", "b")], ("OK",)), ([("GET", "b")], (5,))],
            [("INCR", "b"), ("INCR", "a")],
            (6, 6),
            (1, 1),
        ),
        ([([("GET", "a")], (None,))], [("MGET", "a", "b")], ((None, None),), ((None, 5),)),
        ([([("PTTL", "a")], (10,))], [("PTTL", "a")], (9,), (11,)),
        ([], [("PTTL", "a"), ("PTTL", "b")], (7, 7), (7, 8)),
    ],
    ids=["expired watch", "half a pair", "time goes back", "two instants"],
)
def test_the_checker_tells_legal_histories_from_illegal_ones(before, commands, legal, illegal):
    both = [("MSETEX", 2, "a", 5, "b", 5, "PX", 12)], (1,)
    assert not unexplained(history(both, *before, (commands, legal)))
    assert unexplained(history(both, *before, (commands, illegal)))
