"""Slots migrate while clients write, and processes may crash between any two messages."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from actors.ipc.messages import ToChild
from protocol.slots import mask_of
from router.control.topology import retry, slot_pauses
from router.control.topology.slot_migration import copier, cutover, mover
from sessions.core.dispatcher import WRITES_HELD
from shards.migration import moving
from shards.migration.moving import Leaving
from tests.sim.queues import push_and_wait
from tests.sim.router import Control, MovingWorld
from tests.sim.sharers import Call, Sharer, each_seed, keys_of_all_shards, live, trouble
from tests.sim.world import Options, SimShard, SimWorker, seeds
from tests.support.slots import slot
from tests.support.soak import scaled

pytestmark = pytest.mark.long

CALM = Options(deaths=0, hang_ups=0)
KEYS = keys_of_all_shards(9)


@pytest.mark.parametrize("deaths", [0, 3])
def test_every_client_gets_what_the_model_says(deaths: int, tmp_path: Path) -> None:
    for seed in seeds(scaled(6, 20)):
        world = MovingWorld(seed, Options(deaths=deaths), tmp_path)
        world.run()
        assert all(job.state == "done" for job in world.jobs), seed


def test_what_always_changes_moves_while_nobody_may_write(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(cutover, "PAUSE_BYTES_MAX", -1)  # always pause writes first
    for seed in seeds(scaled(4, 10)):
        world = MovingWorld(seed, CALM, tmp_path)
        world.run()
        assert all(job.state == "done" for job in world.jobs), seed


class Watched(MovingWorld):
    """A MovingWorld that records all of the router's control messages in `asked`."""

    def __init__(self, seed: int, directory: Path, moves: int = 1) -> None:
        self.asked: list[ToChild] = []
        super().__init__(seed, CALM, directory, moves)

    def control(self, process: SimShard | SimWorker) -> Control:
        control = super().control(process)
        control.sent = self.asked.append
        return control

    def of(self, *operations: str) -> list[ToChild]:
        return [message for message in self.asked if message["op"] in operations]


@pytest.mark.parametrize("why", ["memory", "no answer"])
def test_few_slots_move_at_once_unless_a_shard_is_known_to_be_small(
    why: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    if why == "memory":
        monkeypatch.setattr(mover, "SMALL_SHARD_BYTES", 0)
    else:
        monkeypatch.setattr("shards.migration.moving.count_keys", lambda *_: None)
    world = Watched(1, tmp_path, moves=2)
    world.run()
    assert all(job.state == "done" for job in world.jobs)
    batches = [len(message["slots"]) for message in world.of("slots-leave")]
    assert max(batches) == mover.SLOTS_AT_ONCE


def test_writes_wait_on_while_something_takes_too_long(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Writes to migrating slots stay paused if the change of owner times out and is retried.

    Regression: writes resumed during the retry, and changed keys that had just been copied.
    """
    copy_rest = copier.Copier.copy_rest
    monkeypatch.setattr(cutover, "PAUSE_BYTES_MAX", -1)
    monkeypatch.setattr(Leaving, "left_slots", lambda leaving: leaving.slots[:1])
    for seed in seeds(5):
        late = iter(range(3))

        async def copy_rest_and_wait(*args: Any, late: Iterator[int] = late) -> None:
            await copy_rest(*args)
            if next(late, None) is not None:
                raise retry.Again("a command takes too long")

        monkeypatch.setattr(copier.Copier, "copy_rest", copy_rest_and_wait)
        world = Watched(seed, tmp_path)
        world.run()
        assert [job.state for job in world.jobs] == ["done"]
        left = world.of("slots-leave")
        if not left:  # the target already owned all the slots
            continue
        held = [message["slots"] for message in world.of("hold-slots")][:: len(world.workers)]
        writes, everything = mask_of(left[0]["slots"][:1], WRITES_HELD), mask_of(left[0]["slots"])
        per_batch = [writes, everything, writes] * 3 + [writes, everything, None]
        assert held[: len(per_batch)] == per_batch


class Busy(MovingWorld):
    """A simulated slot migration in which two of the router's messages arrive 3 seconds late.

    `operation` is the type of message to delay, such as "heartbeat". The delays happen while the
    migration has paused commands on its slots.
    """

    def __init__(self, seed: int, directory: Path, operation: str) -> None:
        self.operation = operation
        self.times = 2
        self.held_us: int | None = None
        self.pauses_us: list[int] = []  # the length of each pause
        super().__init__(seed, CALM, directory, moves=1)

    def control(self, process: SimShard | SimWorker) -> Control:
        control = super().control(process)
        control.sent = partial(self.watch, control)
        return control

    def watch(self, control: Control, message: ToChild) -> None:
        if message["op"] == "hold-slots":
            if message["slots"] is not None:
                self.held_us = self.clock.now_us
            elif self.held_us is not None:
                self.pauses_us.append(self.clock.now_us - self.held_us)
                self.held_us = None
        elif message["op"] == self.operation and self.held_us is not None and self.times:
            self.times -= 1
            control.arrived_us = self.clock.now_us + 3_000_000


@pytest.mark.parametrize("operation", ["heartbeat", "slots-read", "slots-put"])
def test_nobody_waits_for_a_busy_shard(operation: str, tmp_path: Path) -> None:
    """A migration keeps its pause short even if a shard is slow to answer.

    The pause holds up EXECs, scripts and commands on the migrating slots. Regression: it lasted for
    as long as the shard was busy.
    """
    for seed in seeds(5):
        world = Busy(seed, tmp_path, operation)
        world.run()
        assert [job.state for job in world.jobs] == ["done"]
        if world.pauses_us:  # empty if the target already owned all the slots
            assert world.times == 0
            assert max(world.pauses_us) < 2 * slot_pauses.HELD_SECONDS_MAX * 1e6


class Unasked(Busy):
    """A simulation in which processes stall during an optional slot migration.

    An optional migration fails rather than delay clients. The server starts such migrations by
    itself, for example to co-locate keys that are used together (`auto-unite`).
    """

    def some_slots(self) -> list[int]:
        return [slot(key) for key in KEYS]

    def begin_move(self) -> None:
        super().begin_move()
        self.jobs[-1].is_optional = True


@pytest.mark.parametrize("operation", ["heartbeat", "slots-read", "slots-put", "handover"])
def test_an_optional_move_gives_up_before_100_ms(operation: str, tmp_path: Path) -> None:
    for seed in seeds(2):
        world = Unasked(seed, tmp_path, operation)
        world.times = 100
        world.run()
        assert [job.state for job in world.jobs] == ["failed"]
        assert 0 < len(world.pauses_us) <= mover.OPTIONAL_FLIPS_MAX
        assert max(world.pauses_us) < 100_000


MANY = keys_of_all_shards(150)


class Crowded(MovingWorld):
    """A simulation of slot migrations in which every migrating slot has at least one key."""

    def __init__(self, seed: int, directory: Path) -> None:
        super().__init__(seed, Options(deaths=0, hang_ups=0, clients=0), directory, moves=4)
        for key in MANY:
            self.shards[self.owners[slot(key)]].keyspace.set_string(0, key, b"x")

    def some_slots(self) -> list[int]:
        return sorted({slot(key) for key in self.random.sample(MANY, 60)})


class Flusher(Sharer):
    """A client that fills all shards with keys, and empties them with FLUSHALL in a MULTI block."""

    def pipeline(self) -> list[Call]:
        if self.world.random.random() < 0.5:
            return [("SET", key, "x") for key in MANY]
        return [("MULTI",), ("FLUSHALL",), ("GET", KEYS[0]), ("GET", KEYS[1]), ("EXEC",)]


def test_keys_that_have_gone_are_deleted_though_a_flushall_is_undone(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A shard deletes the keys that have migrated away, even if a FLUSHALL is rolled back.

    Regression: the shard found its database empty after the FLUSHALL, and stopped deleting. The
    rollback then brought the keys back.
    """
    monkeypatch.setattr(moving, "STEP_SECONDS", 0)
    monkeypatch.setattr("shards.lane.pace.SLICE_SECONDS_MAX", 0)
    monkeypatch.setattr(moving, "KEYS_AT_ONCE", 1)
    options = Options(worker_deaths=4, deaths=0, stops=0)

    def run(seed: int) -> None:
        world = Crowded(seed, tmp_path)
        clients = [
            Flusher(world, worker, number, lambda: (), lambda *_: None)
            for number, worker in enumerate(world.workers, 1)
        ]
        for client in clients:
            client.quota = 1000
        trouble(world, options, clients)
        live(world, clients)
        for shard in world.shards:
            foreign = (at for at, owner in enumerate(world.owners) if owner != shard.index)
            assert not [at for at in foreign if shard.keyspace.slot_databases(at)]

    each_seed(3, run)


def test_who_waits_is_served_wherever_his_keys_are_by_now(tmp_path: Path) -> None:
    options = Options(clients=0, deaths=0, hang_ups=0)
    each_seed(10, lambda seed: push_and_wait(MovingWorld(seed, options, tmp_path), options))


def test_each_increment_happens_once_whichever_worker_dies(tmp_path: Path) -> None:
    options = Options(worker_deaths=4, deaths=0, stops=2)

    def run(seed: int) -> None:
        world = MovingWorld(seed, Options(deaths=0, hang_ups=0, clients=0), tmp_path)
        counted: dict[bytes, set[bytes]] = {key: set() for key in KEYS}

        def heard(call: Call, reply: bytes) -> None:
            for key, part in zip(call[1:], [reply], strict=False):
                assert isinstance(key, bytes)
                assert part.startswith(b":"), (call, reply)
                assert part not in counted[key], "the same twice"
                counted[key].add(part)

        sharers = [
            Sharer(
                world,
                world.workers[number % 2],
                number + 1,
                lambda: ("INCR", world.random.choice(KEYS)),
                heard,
            )
            for number in range(6)
        ]
        trouble(world, options, sharers)
        live(world, sharers)
        unknown = Counter(call[1] for sharer in sharers for call in sharer.unknown)
        for key, replies in counted.items():
            (owner,) = (one for one in world.shards if one.keyspace.type(0, key) is not None)
            found = int(owner.run(["GET", key]).split(b"\r\n")[1])
            assert len(replies) <= found <= len(replies) + unknown[key]
        assert all(job.state == "done" for job in world.jobs)

    each_seed(15, run)


class TinyWorld(MovingWorld):
    """A MovingWorld with size limits so low that even short lists count as large values.

    A migration therefore copies them piece by piece, while clients keep changing them.
    """

    def equip(self, shard: SimShard) -> None:
        shard.keyspace.tune(inline_bytes_max=64)
        shard.keyspace.set_limits({"list-max-listpack-size": 2})
        super().equip(shard)


def test_each_element_is_in_one_list_whichever_worker_dies(tmp_path: Path) -> None:
    options = Options(worker_deaths=3, deaths=0, stops=2)

    def run(seed: int) -> None:
        world = TinyWorld(seed, Options(deaths=0, hang_ups=0, clients=0), tmp_path)
        pushed: set[bytes] = set()
        count = iter(range(1, 1 << 30))

        def call() -> Call:
            key = world.random.choice(KEYS)
            if world.random.random() < 0.6:
                return "RPUSH", key, b"element %d" % next(count)
            ends = [world.random.choice((b"LEFT", b"RIGHT")) for _ in range(2)]
            return "LMOVE", key, world.random.choice(KEYS), *ends

        def heard(call: Call, reply: bytes) -> None:
            assert reply[:1] in (b":", b"$"), (call, reply)
            if call[0] == "RPUSH":
                assert isinstance(call[2], bytes)
                pushed.add(call[2])

        sharers = [
            Sharer(world, world.workers[number % 2], number + 1, call, heard) for number in range(6)
        ]
        trouble(world, options, sharers)
        live(world, sharers)
        unknown = {call[2] for sharer in sharers for call in sharer.unknown if call[0] == "RPUSH"}
        found: list[bytes] = []
        for key in KEYS:
            owners = [one for one in world.shards if one.keyspace.type(0, key) is not None]
            assert len(owners) <= 1
            for owner in owners:
                found += owner.run(["LRANGE", key, 0, -1]).split(b"\r\n")[2::2]
        assert len(found) == len({*found})
        assert pushed <= {*found} <= pushed | unknown
        assert all(job.state == "done" for job in world.jobs)

    each_seed(15, run)
