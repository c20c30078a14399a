"""Cross-shard scripts take effect completely or not at all, even when workers and shards crash.

The scripts move elements between lists on all shards. No element may be duplicated, and none may be
lost unless a shard crashes. Some scripts raise errors, and some use undeclared keys.

The tests cover both ways in which the server runs such scripts. Most are batched with other
clients' scripts into one transaction (see router/worker/batching). The rest run in a worker.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from tests.sim.sharers import Call, Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.test_batching import stats
from tests.sim.world import Options, World, seeds
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0, span_us=40_000)
DEADLY = replace(CALM, worker_deaths=6, hang_ups=4)
NARROW = replace(DEADLY, unread_bytes_max=200, shard_bytes_max=300, batch_bytes_kept_max=0, stops=8)
MORTAL = replace(NARROW, worker_deaths=3, deaths=3)
ELEMENTS = 24

MOVE = """
local moved = redis.call('LPOP', KEYS[1])
if moved then redis.call('RPUSH', KEYS[2], moved) end
return {redis.call('LLEN', KEYS[1]), redis.call('LLEN', KEYS[2]), redis.call('INCR', KEYS[3])}
"""
ROTATE = """
for _, key in ipairs(KEYS) do
    local moved = redis.call('RPOP', key)
    if moved then redis.call('RPUSH', KEYS[1], moved) end
end
return redis.pcall('HLEN', KEYS[1])
"""
FAIL = """
local moved = redis.call('LPOP', KEYS[1])
if moved then redis.call('RPUSH', KEYS[2], moved) end
error('after all')
"""
UNFIT = """
local moved = redis.call('LPOP', KEYS[1])
if moved then redis.call('RPUSH', KEYS[2], moved) end
redis.call('SADD', KEYS[3], 1, 2)
redis.call('SPOP', KEYS[3])
return redis.call('MOVE', KEYS[3], 1)
"""
MOVE_ANYWHERE = """
local found = {KEYS[1], ARGV[1], ARGV[2]}
local moved = redis.call('LPOP', found[1])
if moved then redis.call('RPUSH', found[2], moved) end
redis.call('INCR', found[3])
return redis.call('LLEN', found[2])
"""
COUNT_ANYWHERE = (
    "local n = 0 for _, key in ipairs(ARGV) do n = n + redis.call('LLEN', key) end return n"
)
COUNT = "local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('LLEN', key) end return n"


class Scripts:
    """A workload of scripts that move elements between lists. None may be lost or duplicated."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.lists = keys_of_all_shards(4)
        self.moves = 0
        self.counted: list[int] = []

    def fill(self) -> None:
        calls: list[Call] = [("RPUSH", self.lists[n % 4], n) for n in range(ELEMENTS)]
        loader = Sharer(self.world, self.world.workers[0], 90, lambda: calls.pop(), self.heard)
        loader.quota = len(calls)
        while self.world.clock.step() and (loader.quota or loader.waiting):
            pass

    def choose(self) -> Call:
        chance = self.world.random
        some = chance.sample(self.lists, 3)
        calls: list[Call] = [
            ("EVAL", MOVE, 3, *some[:2], b"count of " + some[0]),
            ("EVAL", MOVE, 3, *some[:2], b"count of " + some[0]),
            ("EVAL", ROTATE, 3, *some),
            ("EVAL", FAIL, 2, *some[:2]),
            ("EVAL", UNFIT, 3, *some[:2], b"set of " + some[2]),
            ("EVAL", COUNT, 4, *self.lists),
            ("EVAL", MOVE_ANYWHERE, 1, *some[:2], b"count of " + some[0]),
            ("EVAL", COUNT_ANYWHERE, 1, some[0], *self.lists),
            ("LMOVE", *some[:2], "LEFT", "RIGHT"),
            ("GET", b"count of " + some[0]),
        ]
        return chance.choice(calls)

    def heard(self, call: Call, reply: bytes) -> None:
        if reply.startswith(b"-LOADING") and self.world.deaths:
            return
        if call[1] in (COUNT, COUNT_ANYWHERE) and not self.world.deaths:
            assert reply == b":%d\r\n" % ELEMENTS, reply  # nobody sees half of another script
        elif call[1] == MOVE:
            assert reply.startswith(b"*3\r\n"), reply
        elif call[1] == ROTATE:
            assert reply.startswith((b"-WRONGTYPE", b":")), reply
        elif call[1] == FAIL:
            assert b"after all" in reply, reply
        else:
            assert not reply.startswith(b"-"), (call, reply)

    def check(self) -> None:
        found: Counter[bytes] = Counter()
        for shard in self.world.shards:
            shard.keyspace.check()
            shard.executor.runner.context.database = 0
            for key in shard.keyspace.keys(0):
                if key in self.lists:
                    reply = parse(shard.run(["LRANGE", key, 0, -1]))
                    found.update(item.value for item in reply.value)
        expected = Counter({b"%d" % n: 1 for n in range(ELEMENTS)})
        assert found <= expected, "an element is in two places"
        assert self.world.deaths or found == expected, "an element is nowhere"


def world_of(seed: int, options: Options) -> World:
    world = calm_world(seed, options)
    scripts = Scripts(world)
    scripts.fill()
    sharers = [
        Sharer(world, world.random.choice(world.workers), number, scripts.choose, scripts.heard)
        for number in range(1, 9)
    ]
    trouble(world, options, sharers)
    live(world, sharers)
    scripts.check()
    return world


@pytest.mark.parametrize(
    ("options", "count"),
    [
        pytest.param(CALM, 5, id="calm"),
        pytest.param(replace(CALM, workers=1), 5, id="alone"),
        pytest.param(DEADLY, 15, id="deadly"),
        pytest.param(NARROW, 10, id="narrow"),
        pytest.param(MORTAL, 10, id="mortal"),
    ],
)
def test_a_script_is_whole_or_absent(options: Options, count: int) -> None:
    each_seed(count, lambda seed: world_of(seed, options))


def test_scripts_are_rehearsed_together() -> None:
    """The random script workload used by these tests really does exercise batching.

    That is, several scripts often run together in one transaction.
    """
    seen = sum((stats(world_of(seed, replace(CALM, workers=1))) for seed in seeds(5)), Counter())
    assert seen["batched"] > max(100, seen["batches"])


@pytest.mark.parametrize(
    "limits",
    [
        {"ATTEMPTS_MAX": 1},
        {"ROUNDS_MAX": 1, "ATTEMPTS_MAX": 9},
        {"UNDECLARED_BYTES_MAX": 20},
        {"COMMANDS_MAX": 2, "PIPELINED_MAX": 1, "MORE_KEYS_MAX": 0},
    ],
    ids=lambda limits: "-".join(limits),
)
def test_scripts_beyond_the_limits_run_all_the_same(
    limits: dict[str, int], monkeypatch: Any
) -> None:
    for name, value in limits.items():
        module = "batcher" if name in ("COMMANDS_MAX", "PIPELINED_MAX") else "batch"
        monkeypatch.setattr(f"router.worker.batching.{module}.{name}", value)
    each_seed(1, lambda seed: world_of(seed, CALM))


class Ordered:
    """A workload that checks that one client's commands and scripts execute in the order sent.

    No other client uses its keys, so it knows the exact reply that each command must get.
    """

    def __init__(self, world: World, number: int) -> None:
        self.random = world.random
        self.keys = [b"{%b}of %d" % (key, number) for key in keys_of_all_shards(3)]
        self.values = dict.fromkeys(self.keys, 0)
        self.expected: list[bytes] = []
        self.heard_all = 0

    def choose(self) -> Call:
        chance = self.random
        # Mostly of one shard, as with hash tags.
        first, second = chance.choices(self.keys, weights=(8, 1, 1), k=2)
        text = "return redis.call('INCR', KEYS[1]) -- " + str(chance.randrange(3))
        undeclared = "return redis.call('INCR', ARGV[1]) -- " + str(chance.randrange(200))
        calls: list[tuple[Call, bytes]] = [
            (("EVAL", text, 1, first), first),
            (("EVAL", text, 1, first), first),
            (("EVAL", undeclared, 1, first, second), second),
            (("INCR", first), first),
            (("GET", first), b""),
            (("MGET", first, second), b""),
            (("PING",), b""),
            (("NOSUCH",), b""),
        ]
        call, changed = chance.choice(calls)
        if changed:
            self.values[changed] += 1
            expected = b":%d\r\n" % self.values[changed]
        elif call[0] == "PING":
            expected = b"+PONG\r\n"
        elif call[0] == "NOSUCH":
            expected = b"-ERR unknown command 'NOSUCH', with args beginning with: \r\n"
        else:
            found = [self.values[key] for key in call[1:] if isinstance(key, bytes)]
            bulks = [b"$%d\r\n%d\r\n" % (len(str(n)), n) if n else b"$-1\r\n" for n in found]
            expected = (b"*2\r\n" if call[0] == "MGET" else b"") + b"".join(bulks)
        self.expected.append(expected)
        return call

    def heard(self, call: Call, reply: bytes) -> None:
        assert reply == self.expected.pop(0), call
        self.heard_all += 1


def pipelining(world: World, clients: Sequence[Ordered]) -> list[Sharer]:
    """Return a connection to a random worker for each workload in `clients`.

    Each connection sends its workload's commands in pipelines of up to 20.
    """
    sharers = [
        Sharer(world, world.random.choice(world.workers), number, client.choose, client.heard)
        for number, client in enumerate(clients, 1)
    ]
    for sharer in sharers:
        sharer.pipeline_max = 20
    return sharers


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize("narrow", [False, True])
def test_a_pipeline_has_its_order_whatever_its_scripts_need(workers: int, narrow: bool) -> None:
    """A pipeline keeps its order even if one of its scripts turns out to need other shards.

    The shard hands that script back to the worker, along with the commands that follow it.
    """
    options = replace(NARROW, worker_deaths=0, hang_ups=0) if narrow else CALM

    def run(seed: int) -> None:
        world = calm_world(seed, replace(options, workers=workers))
        clients = [Ordered(world, number) for number in range(6)]
        sharers = pipelining(world, clients)
        trouble(world, options, sharers)
        live(world, sharers)
        assert sum(client.heard_all for client in clients) == 6 * 40

    each_seed(8, run)


class Alternating(Ordered):
    """A workload of scripts that increment keys which no other client uses.

    Most scripts touch a single random key, so consecutive scripts often run on different shards.
    """

    def choose(self) -> Call:
        chance = self.random
        first, second = chance.sample(self.keys, 2)
        both = "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])"
        unfit = "redis.call('MOVE', 'none' .. KEYS[1], 1) return redis.call('INCR', KEYS[1])"
        undeclared = "return redis.call('INCR', ARGV[1]) -- " + str(chance.randrange(9))
        kind = chance.choices(("one", "both", "unfit", "undeclared"), weights=(20, 3, 1, 1))[0]
        self.values[first] += 1
        self.expected.append(b":%d\r\n" % self.values[first])
        if kind == "one":
            return "EVAL", "return redis.call('INCR', KEYS[1])", 1, first
        if kind == "both":
            self.values[second] += 1
            return "EVAL", both, 2, first, second
        if kind == "unfit":
            return "EVAL", unfit, 1, first
        return "EVAL", undeclared, 1, second, first


@pytest.mark.parametrize("workers", [1, 2])
def test_scripts_for_one_shard_after_another_keep_their_order(workers: int) -> None:
    """A client's pipelined scripts run in order, although they go to different shards.

    The worker may batch single-shard and cross-shard scripts into one transaction. A few of the
    scripts cannot be batched, and run separately.
    """
    totals = Counter()

    def run(seed: int) -> None:
        world = calm_world(seed, replace(CALM, workers=workers))
        clients = [Alternating(world, number) for number in range(6)]
        sharers = pipelining(world, clients)
        live(world, sharers)
        assert sum(client.heard_all for client in clients) == 6 * 40
        totals.update(stats(world))

    each_seed(8, run)
    assert totals["batched"] > 20
