"""Tests that clients notice nothing when the key groups of a busy server change.

A key group is a rule that keeps keys with a common prefix in one slot. The main test moves all
slots to one shard, changes the rules, and then moves half of the slots to another shard.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from actors.ipc import messages
from actors.ipc.messages import ToChild
from persistence.files.group_file import read_groups
from protocol.regrouping import change_groups, end_relinking
from protocol.settings.key_groups import NO_GROUPS, KeyGroups, Rule
from protocol.slots import SLOTS, active_groups, key_slot
from router.config import Config
from router.control.durability.aof.location import AofLocation
from router.control.maintenance.scheduler import Resource, Scheduler
from router.control.topology.key_groups.regrouping import RegroupError, Regrouping
from shards.process import regrouping as shard_side
from tests.sim.router import MovingWorld, SimSupervisor
from tests.sim.sharers import Call, Sharer, each_seed, live
from tests.sim.world import Options, SimShard
from tests.support.key_groups import random_groups
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0)
NAMES = [pattern % (n % 3, n) for pattern in (b"q:%d:%d", b"user_%d_%d") for n in range(8)]
FIXED = {name + b":fixed" for name in NAMES}
TAGGED = KeyGroups.of([Rule(b"q", tag=b"a")])


class SingleSteps(shard_side.Pace):
    """Lets simulated clients run after every step."""

    pause_seconds = 0.0004

    def run(self, step: Callable[[], object]) -> bool:
        return bool(step())


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(shard_side, "STEP_US", 0)
    monkeypatch.setattr("router.control.topology.key_groups.regrouping.POLL_SECONDS", 0)
    monkeypatch.setattr(shard_side, "Pace", SingleSteps)
    yield
    change_groups(NO_GROUPS, 0)


async def store_nothing(groups: KeyGroups) -> None:
    pass


async def until(condition: Callable[[], object]) -> None:
    while True:
        await asyncio.sleep(0.0001)
        if condition():
            return


class RegroupingWorld(MovingWorld):
    """A simulated server that can move slots, and change the rules that map keys to slots.

    Move all slots to shard 0 before changing the rules.
    """

    def __init__(self, seed: int, directory: Path) -> None:
        change_groups(NO_GROUPS, 0)
        super().__init__(seed, CALM, directory, moves=0)
        self.supervisor: Any = SimSupervisor(self)
        self.supervisor.is_loading = False
        # Only a single-shard server may change the rules, so hide the other shards from that code.
        del self.supervisor.shards[1:]
        self.config = Config()
        self.config.values["dir"] = str(directory)
        self.scheduler = Scheduler()
        place = AofLocation(self.config)
        self.regrouping = Regrouping(
            self.config, self.supervisor, self.scheduler, place, asyncio.Event()
        )

    def equip(self, shard: SimShard) -> None:
        super().equip(shard)
        moving = self.moving[shard]
        regrouping = shard_side.Regrouping(shard.executor, store_nothing)

        def answer(message: ToChild) -> Any:
            is_ours = messages.is_a(message, messages.Regrouping)
            return (regrouping if is_ours else moving).answer(message)

        self.moving[shard] = SimpleNamespace(answer=answer, own=moving.own)

    def play(self, script: Any, sharers: list[Sharer]) -> None:
        task = self.loop.create_task(script)
        self.wake(self.loop)
        live(self, sharers)
        task.result()

    async def move(self, slots: range, shard: int) -> None:
        job = self.moves.begin(slots, shard)
        await until(lambda: not job.is_under_way)
        assert job.state == "done"


class Workload:
    """Clients that run INCRs, long MULTI blocks, blocking pops and scans, and check the replies."""

    def __init__(self, world: RegroupingWorld) -> None:
        self.world = world
        self.counts: Counter[bytes] = Counter()
        self.scans = 0
        self.sharers = [
            self.connect(number, calls())
            for number, calls in enumerate((self.count, self.transact, self.pop, self.scan) * 2)
        ]

    def connect(self, number: int, calls: Any) -> Sharer:
        upcoming = [next(calls)]

        def heard(call: Call, reply: bytes) -> None:
            assert not reply.startswith(b"-"), (call, reply)
            upcoming.append(calls.send(parse(reply).value))

        world = self.world
        sharer = Sharer(world, world.workers[number % 2], number + 1, upcoming.pop, heard)
        sharer.quota, sharer.pipeline_max = 10**6, 1
        return sharer

    def count(self) -> Any:
        while True:
            key = self.world.random.choice(NAMES)
            least = self.counts[key] + 1
            value = yield "INCR", key
            assert int(value) >= least
            self.counts[key] += 1

    def transact(self) -> Any:
        while True:
            keys = self.world.random.choices(NAMES, k=self.world.random.randrange(1, 60))
            yield ("MULTI",)
            for key in keys:
                yield "INCR", key
            replies = yield ("EXEC",)
            assert all(int(reply.value) > 0 for reply in replies)
            self.counts.update(keys)

    def pop(self) -> Any:
        while True:
            yield "BLPOP", b"q:1:list", b"user_1_list", "0.003"

    def scan(self) -> Any:
        while True:
            cursor, seen = None, set()
            while cursor != b"0":
                page = yield "SCAN", cursor or 0, "COUNT", 2
                cursor = page[0].value
                seen.update(key.value for key in page[1].value)
            assert seen >= FIXED
            self.scans += 1


def test_clients_notice_nothing_and_a_later_split_places_every_key(tmp_path: Path) -> None:
    def run(seed: int) -> None:
        world = RegroupingWorld(seed, tmp_path)
        for key in FIXED:
            world.shards[world.owners[key_slot(key)]].run(["SET", key, 1])
        load = Workload(world)
        woken: list[bytes] = []
        waiter = Sharer(
            world,
            world.workers[0],
            99,
            lambda: ("BLPOP", "q:2:late", 0),
            lambda _, r: woken.append(r),
        )
        waiter.quota = 1

        async def script() -> None:
            for _ in range(2):
                await world.move(range(SLOTS), 0)
                for _ in range(2):
                    await world.regrouping.begin(random_groups(world.random), store_nothing)
                await world.move(range(seed % 2, SLOTS, 2), 1)
            await until(lambda: load.scans >= 2)
            for sharer in load.sharers:
                sharer.quota = 0
            push = Sharer(
                world, world.workers[1], 98, lambda: ("RPUSH", "q:2:late", 1), lambda *_: None
            )
            push.quota = 1

        world.play(script(), [*load.sharers, waiter])
        assert woken == [b"*2\r\n$8\r\nq:2:late\r\n$1\r\n1\r\n"]
        found = {}
        for shard in world.shards:
            shard.keyspace.check()
            for key in list(shard.keyspace.keys(0)):
                assert world.owners[key_slot(key)] == shard.index
                found[key] = int(shard.keyspace.read_string(0, key))
        assert found == {**load.counts, **dict.fromkeys(FIXED, 1)}

    each_seed(4, run)


def test_a_shard_that_dies_while_it_relinks_ends_the_change(tmp_path: Path) -> None:
    world = RegroupingWorld(1, tmp_path)

    async def script() -> None:
        await world.move(range(SLOTS), 0)
        for key in FIXED:
            world.shards[0].run(["SET", key, 1])
        task = world.regrouping.begin(TAGGED, store_nothing)
        await until(lambda: world.config["key-group"])
        while world.shards[0].alive:
            world.kill_shard()
        end_relinking()  # in a real shard, this global state would die with the process
        await task
        assert not world.scheduler.in_use(Resource.NEW_SHARDS)

    world.play(script(), [])
    assert active_groups() == TAGGED


def test_what_is_refused(tmp_path: Path) -> None:
    world = RegroupingWorld(1, tmp_path)
    regrouping, learned = world.regrouping, NO_GROUPS.with_learned(TAGGED.rules)

    async def refused(groups: KeyGroups, reason: str) -> None:
        with pytest.raises(RegroupError, match=reason):
            await regrouping.regroup(groups)

    async def script() -> None:
        await refused(TAGGED, "operator's key groups")
        world.supervisor.shards *= 2
        await refused(learned, "one shard")
        del world.supervisor.shards[1:]
        task = regrouping.begin(learned)
        await refused(learned, "already being changed")
        await task
        assert regrouping.may_learn
        world.config.derived["key-group"] = "none"
        assert not regrouping.may_learn
        await refused(NO_GROUPS, "operator's key groups")

    world.play(script(), [])
    assert active_groups() == TAGGED
    assert read_groups(tmp_path).learned == {*TAGGED.rules}


@pytest.mark.parametrize("homes", [(0, 0), (0, 1)], ids=["in a shard", "in the worker"])
def test_a_move_that_stays_blocked_is_fenced_under_the_new_rules(homes, tmp_path: Path) -> None:
    world = RegroupingWorld(1, tmp_path)
    source, target = (
        next(key for n in range(99) if world.owners[key_slot(key := stem % n)] == home)
        for stem, home in zip((b"q%d", b"t%d"), homes, strict=True)
    )
    replies: list[bytes] = []
    fences = world.workers[0].host.blocked.fences

    def send(number: int, *call: Any) -> Sharer:
        sharer = Sharer(
            world, world.workers[0], number, lambda: call, lambda _, r: replies.append(r)
        )
        sharer.quota = 1
        return sharer

    async def script() -> None:
        await until(lambda: fences.has_move_between([source, target]))
        await world.move(range(SLOTS), 0)
        await world.regrouping.begin(TAGGED, store_nothing)
        assert fences.has_move_between([source, target])
        send(2, "RPUSH", source, "x")

    world.play(script(), [send(1, "BLMOVE", source, target, "LEFT", "LEFT", 0)])
    assert sorted(replies) == [b"$1\r\nx\r\n", b":1\r\n"]
    assert not fences.has_move_between([source, target])
    fences.check()
