"""A client-side cache that uses CLIENT TRACKING holds no stale value once the server is idle.

Clients read and write keys on all shards, and cache each value that they read until it is
invalidated. The danger is that an invalidation overtakes the reply with the old value. That value
would then stay in the cache forever.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from tests.sim.sharers import Call, Sharer, keys_of_all_shards, live
from tests.sim.test_transactions import MORTAL, NARROW, STOPPING
from tests.sim.world import Options, SimWorker, World, seeds
from tests.support.resp_client import ReplySplitter, parse
from tests.support.slots import slot
from tests.support.soak import scaled

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0)
ONE_WORKER = replace(CALM, workers=1)
DYING = replace(CALM, deaths=2)
KEYS = 9
LARGE = 70_000  # bytes of a value that goes by the bulk link
MODES: tuple[Call, ...] = (
    ("CLIENT", "TRACKING", "ON"),
    ("CLIENT", "TRACKING", "ON", "BCAST"),
    ("CLIENT", "TRACKING", "ON", "OPTOUT"),
)


class Cacher(Sharer):
    """A client with a cache of what it has read."""

    hears = True

    def __init__(self, world: World, worker: SimWorker, number: int, keys: list[bytes]) -> None:
        super().__init__(world, worker, number, self.choose_one, self.note_reply)
        self.keys = keys
        self.mode = world.random.choice(MODES)
        self.written = 0
        self.begin()

    def begin(self) -> None:
        """Reset the cache for a new connection, which gets no invalidations for earlier reads."""
        self.session.resp = 3
        self.splitter = ReplySplitter()
        self.cache: dict[bytes, bytes | None] = {}
        self.tracks = False
        self.queued: list[Call] = []

    def reconnect(self) -> None:
        super().reconnect()
        # IDs are never reused, and the server may still be cleaning up the old one.
        self.session.id += KEYS
        self.begin()

    def pipeline(self) -> list[Call]:
        if not self.tracks:
            self.tracks = True
            return [self.mode]
        calls = super().pipeline()
        if self.world.random.random() < 0.2:
            calls += [("MULTI",), *(self.choose_one() for _ in range(3)), ("EXEC",)]
        return calls

    def choose_one(self) -> Call:
        chance = self.world.random
        if chance.random() < 0.25:
            self.written += 1
            value = b"%d of %d" % (self.written, self.session.id)
            if chance.random() < 0.2:
                value = value.ljust(LARGE)
            if chance.random() < 0.3:
                return "MSET", *(
                    word for key in chance.sample(self.keys, 3) for word in (key, value)
                )
            return "SET", chance.choice(self.keys), value
        if chance.random() < 0.5:
            return "MGET", *chance.sample(self.keys, 3)
        return "GET", chance.choice(self.keys)

    def flush_session(self, session: Any) -> None:
        self.splitter.feed(session.take_output())  # a large reply can arrive in pieces
        while (reply := self.splitter.take()) is not None:
            if reply.startswith(b">"):
                what, keys, *_ = parse(reply).value
                if self.hears and what.value == b"invalidate":
                    self.forget(keys.value)
            else:
                self.heard(self.waiting.pop(0), reply)
        if not self.waiting:
            self.world.clock.after(self.world.random.randrange(200), self.go)

    def forget(self, keys: Any) -> None:
        if not keys:  # null invalidates all keys
            self.cache.clear()
            return
        for key in keys:
            self.cache.pop(key.value, None)

    def note_reply(self, call: Call, reply: bytes) -> None:
        if reply == b"+QUEUED\r\n":
            self.queued.append(call)
        elif call[0] == "EXEC":
            queued, self.queued = self.queued, []
            if not reply.startswith(b"-"):
                for one, item in zip(queued, parse(reply).value, strict=True):
                    self.keep(one, item.value)
        elif not reply.startswith(b"-"):
            self.keep(call, parse(reply).value)

    def keep(self, call: Call, value: Any) -> None:
        if call[0] == "GET":
            self.cache[bytes(call[1])] = value or None  # type: ignore[arg-type]
        elif call[0] == "MGET":
            for key, item in zip(call[1:], value, strict=True):
                self.cache[bytes(key)] = item.value or None  # type: ignore[arg-type]


class Deaf(Cacher):
    hears = False


class Locking(Cacher):
    """A caching client that sometimes enables CLIENT TRACKING in an EXEC that locks all shards.

    Other clients that enable tracking meanwhile must wait for those locks.
    """

    def pipeline(self) -> list[Call]:
        calls = super().pipeline()
        if calls == [self.mode] and self.world.random.random() < 0.5:
            return [("MULTI",), ("FLUSHDB",), self.mode, ("EXEC",)]
        return calls


def stale(seed: int, options: Options, cacher: type[Cacher] = Cacher) -> list[str]:
    """Run a simulation, and return a description of each cache entry that is stale at the end."""
    # World only hangs up the clients that it creates.
    world = World(seed, replace(options, hang_ups=0))
    keys = keys_of_all_shards(KEYS)
    cachers = [
        cacher(world, world.workers[number % len(world.workers)], number + 1, keys)
        for number in range(5)
    ]
    for _ in range(options.hang_ups):
        world.at_random(lambda: world.random.choice(cachers).hang_up())
    live(world, cachers)
    found = []
    for one in cachers:
        for key, value in one.cache.items():
            shard = world.shards[world.owners[slot(key)]]
            true = shard.keyspace.read_string(0, key)
            if value != true:
                found.append(
                    f"{one.session.id}, {one.mode}: {key!r} is {true!r:.20}, not {value!r:.20}"
                )
    for shard in world.shards:
        shard.executor.tracking.check()
    return found


@pytest.mark.parametrize(
    ("options", "count"),
    [(CALM, 12), (ONE_WORKER, 60), (NARROW, 5), (STOPPING, 5), (DYING, 8), (MORTAL, 8)],
    ids=["calm", "one worker", "narrow", "stopping", "dying shards", "dying workers"],
)
def test_a_cache_is_true_when_all_is_quiet(options: Options, count: int) -> None:
    for seed in seeds(scaled(min(count, max(3, count // 4)), count)):
        assert not stale(seed, options), f"seed {seed}"


@pytest.mark.parametrize("options", [CALM, ONE_WORKER], ids=["calm", "one worker"])
def test_so_is_one_that_begins_with_everything_locked(options: Options) -> None:
    for seed in seeds(10):
        assert not stale(seed, options, Locking), f"seed {seed}"


def test_who_does_not_listen_keeps_what_is_not_true() -> None:
    assert any(stale(seed, CALM, Deaf) for seed in seeds(3))
