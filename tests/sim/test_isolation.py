"""Tests that no client sees a cross-shard command half applied, even when processes crash.

Writers set all keys to the same value, or delete them all, in one command. Readers read all keys in
one command, and must never see two different values. They must also find either all keys or none,
unless a shard has crashed and lost its keys.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from protocol.slots import key_slot
from tests.sim.sharers import (
    Call,
    Sharer,
    calm_world,
    each_seed,
    keys_of_all_shards,
    live,
    trouble,
)
from tests.sim.test_transactions import DEADLY, MORTAL, NARROW, STOPPING
from tests.sim.world import SHARDS, Options, SimShard, World, seeds
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0)
ONE_WORKER = replace(CALM, workers=1)
KEYS = 6
STEPWISE = ("CLIENT", "NO-EVICT", "OFF")  # a block with this runs step by step
LARGE = 40_000  # bytes per value; two of them exceed PART_BYTES_MAX
PART_BYTES_MAX = 1 << 16  # larger subtransactions take the slow path and the bulk link


class Torn(AssertionError):
    """A client has seen a command half applied."""


class Row:
    """A workload that writes or deletes all its keys at once, and checks that no read sees a mix.

    The keys are spread over all shards. With `large`, some of the values are padded to 40 KB.
    """

    def __init__(self, world: World, large: bool = False) -> None:
        self.world = world
        self.keys = keys_of_all_shards(KEYS)
        self.large = large
        self.number = 0
        self.looked = 0

    def choose(self) -> Call:
        chance = self.world.random
        self.number += 1
        value = str(self.number)
        if self.large and chance.random() < 0.3:
            value = value.ljust(LARGE, "x")
        whole = (word for key in self.shuffled() for word in (key, value))
        writes: list[Call] = [("MSET", *whole)] * 5
        writes += [("DEL", *self.shuffled()), ("UNLINK", *self.shuffled())]
        reads: list[Call] = [("MGET", *self.shuffled())] * 4
        reads += [("EXISTS", *self.shuffled()), ("TOUCH", *self.shuffled()), ("GET", self.keys[0])]
        return chance.choice(chance.choice((writes, reads, reads)))

    def shuffled(self) -> list[bytes]:
        return self.world.random.sample(self.keys, KEYS)

    def heard(self, call: Call, reply: bytes) -> None:
        if reply.startswith(b"-LOADING") and self.world.deaths:
            return
        if call[0] in ("MULTI", "EXEC") or reply == b"+QUEUED\r\n":
            self.heard_transaction(call, reply)
            return
        assert not reply.startswith(b"-"), (call, reply)
        if call[0] == "MSET":
            assert reply == b"+OK\r\n"
        elif call[0] in ("MGET", "KEYS"):
            self.looked += 1
            self.check([item.value for item in parse(reply).value])
        elif call[0] != "GET":
            count = int(reply[1:-2])
            self.looked += 1
            if count not in (0, KEYS) and not self.world.deaths:
                raise Torn(f"{call[0]} finds {count} of {KEYS} keys")

    def heard_transaction(self, call: Call, reply: bytes) -> None:
        """Check the reply to a command of a MULTI block. Subclasses that send MULTI override this.

        The base class never sends MULTI, so its version raises AssertionError.
        """
        raise AssertionError(call)

    def check(self, values: list[bytes | None]) -> None:
        if len({*values} - {None}) > 1 or (None in values and any(values) and self.intact()):
            raise Torn(f"{[value and value[:9] for value in values]}")

    def intact(self) -> bool:
        return not self.world.deaths


class Whole(Row):
    """A `Row` workload that also sends DBSIZE, KEYS, FLUSHDB and FLUSHALL.

    `Row` writes or deletes all its keys at once, so DBSIZE and KEYS must find all of them or none.
    """

    def choose(self) -> Call:
        chance = self.world.random
        if chance.random() < 0.5:
            return super().choose()
        calls: list[Call] = [("DBSIZE",), ("KEYS", "*"), ("FLUSHDB",), ("FLUSHALL",)]
        return chance.choice(calls)

    def heard(self, call: Call, reply: bytes) -> None:
        if call[0] == "KEYS":
            self.looked += 1
            found = len(parse(reply).value)
            if found not in (0, KEYS) and self.intact():
                raise Torn(f"KEYS finds {found}")
        elif call[0] not in ("FLUSHDB", "FLUSHALL"):
            super().heard(call, reply)


class Queues(Row):
    """A workload of MULTI blocks that write or delete all of its keys at once, or read them all.

    Most blocks use one single-key command per key, so only the transaction makes them atomic.
    """

    first = 0  # index of the first reply in EXEC's array that is checked

    def chain(self) -> list[Call]:
        """Return the commands of one random request: either an MGET or a whole MULTI block."""
        chance = self.world.random
        self.number += 1
        if chance.random() < 0.2:
            return [("MGET", *self.shuffled())]
        kinds: list[list[Call]] = [
            [("SET", key, self.number) for key in self.shuffled()],
            [("SETEX", key, 1000, self.number) for key in self.shuffled()],
            [("GET", key) for key in self.keys],
            [("GET", key) for key in self.keys],
            [("DEL", key) for key in self.shuffled()],
            [("MGET", *self.keys), ("INCR", b"n" + self.keys[0]), ("MGET", *self.keys)],
        ]
        calls: list[Call] = chance.choice(kinds)
        return [("MULTI",), *calls, ("EXEC", len(calls), str(calls[0][0]))]

    def heard_transaction(self, call: Call, reply: bytes) -> None:
        if call[0] != "EXEC":
            assert reply in (b"+OK\r\n", b"+QUEUED\r\n")
            return
        if reply.startswith(b"-EXECABORT") and self.world.deaths:
            return
        found = parse(reply).value[self.first :]
        assert len(found) == call[1]
        if call[2] == "GET":
            self.looked += 1
            self.check([item.value for item in found])
        elif call[2] == "DEL" and self.intact():
            assert sum(int(item.value) for item in found) in (0, KEYS)
        elif call[2] == "MGET" and self.intact():
            assert found[0].value == found[2].value


class Steps(Queues):
    """The `Queues` workload, with MULTI blocks that the server must run one command at a time.

    An extra command in each block forces this. Without it, the server would split the block into
    one part per shard.
    """

    first = 1

    def chain(self) -> list[Call]:
        calls = super().chain()
        return calls if calls[0][0] != "MULTI" else [calls[0], STEPWISE, *calls[1:]]


class Counted(Queues):
    """A workload that creates or deletes all of its keys in one atomic step.

    DBSIZE, KEYS and SCAN take no locks, but must still see either all of the keys or none.
    """

    def chain(self):
        chance, keys = self.world.random, self.shuffled()
        each = "for _, key in ipairs(ARGV) do redis.call('%s', key%s) end"
        write = chance.choice(
            [
                ("MSET", *(word for key in keys for word in (key, 1))),
                ("DEL", *keys),
                ("EVAL", each % ("SET", ", 1"), 1, keys[0], *keys),  # the other keys are undeclared
                ("EVAL", each % ("DEL", ""), 1, keys[0], *keys),
            ]
        )
        read = chance.choice([("DBSIZE",), ("KEYS", "*"), ("SCAN", 0, "COUNT", 100)])
        steps = chance.choice([[("SET", key, 1) for key in keys], [("DEL", key) for key in keys]])
        block = [("SELECT", 1), *steps, ("PING",), read, ("SELECT", 0), *steps[:2], *steps, read]
        exec_ = [("MULTI",), *block, ("EXEC", block)]
        return chance.choice([[write], [write], [read], [read], [read], exec_])

    def heard(self, call, reply):
        if reply.startswith((b"-LOADING", b"-EXECABORT")) and self.world.deaths:
            return
        assert not reply.startswith(b"-"), (call, reply)
        found = parse(reply).value
        if call[0] == "EXEC":
            expected = KEYS if call[1][1][0] == "SET" else 0
            for one, result in zip(call[1], found, strict=True):
                assert self.count(one, result.value) in (None, expected)
        elif reply != b"+QUEUED\r\n" and (count := self.count(call, found)) is not None:
            self.looked += 1
            if count not in (0, KEYS) and self.intact():
                raise Torn(f"{call[0]} finds {count} of {KEYS} keys")

    def count(self, call, found):
        if call[0] == "DBSIZE":
            return int(found)
        return len(found[1].value) if call[0] == "SCAN" else len(found) if "*" in call else None


class Sorted(Row):
    """A workload that writes all its keys together, and sometimes reads them with SORT ... GET.

    The server learns which keys such a SORT needs only while executing it.
    """

    def __init__(self, world, batches):
        super().__init__(world)
        shard = world.shards[world.owners[key_slot(b"names")]]
        shard.run(["RPUSH", b"names", *self.keys])
        for worker in world.workers:
            worker.host.batcher.is_enabled = batches

    def choose(self):
        chance = self.world.random
        if chance.random() < 0.6:
            return super().choose()
        return (chance.choice(("SORT", "SORT_RO")), b"names", "BY", "nosort", "GET", "*")

    def heard(self, call, reply):
        super().heard(("MGET",) if call[0].startswith("SORT") else call, reply)


class Queuer(Sharer):
    """A client that sends pipelines of one to three complete MULTI ... EXEC blocks.

    The blocks come from the workload in `self.queues`.
    """

    queues: Queues

    def pipeline(self) -> list[Call]:
        chains = [self.queues.chain() for _ in range(self.world.random.randint(1, 3))]
        return [call for chain in chains for call in chain]

    def encode(self, call: Call) -> bytes:
        return super().encode(call[:1] if call[0] == "EXEC" else call)


class Swapped(Row):
    """A workload that keeps swapping a full database with an empty one.

    Readers must see either all keys or none.
    """

    def __init__(self, world: World, large: bool = False) -> None:
        super().__init__(world)
        self.filled = False

    def choose(self) -> Call:
        if not self.filled:
            self.filled = True
            return ("MSET", *(word for key in self.keys for word in (key, "1")))
        calls: list[Call] = [("SWAPDB", 0, 1), ("MGET", *self.shuffled()), ("DBSIZE",)]
        return self.world.random.choice(calls)

    def heard(self, call: Call, reply: bytes) -> None:
        if call[0] != "SWAPDB":
            super().heard(call, reply)


def run(seed: int, options: Options, kind: Callable[..., Row] = Row, **how: Any) -> Row:
    world = calm_world(seed, options)
    row = kind(world, **how)
    sharer = Queuer if isinstance(row, Queues) else Sharer
    sharers = [
        sharer(world, world.random.choice(world.workers), number, row.choose, row.heard)
        for number in range(1, 9)
    ]
    for one in sharers:
        if isinstance(one, Queuer) and isinstance(row, Queues):
            one.queues = row
            one.quota = 200
    trouble(world, options, sharers)
    live(world, sharers)
    values: list[bytes | None] = []
    for key in row.keys:
        shard = world.shards[key_slot(key) * SHARDS // 16384]
        values.append(parse(shard.run(["GET", key])).value)
    row.check(values)
    return row


@pytest.mark.parametrize("kind", [Row, Whole, Swapped, Queues, Counted])
@pytest.mark.parametrize(
    ("options", "count"),
    [
        pytest.param(CALM, 15, id="calm"),
        pytest.param(ONE_WORKER, 15, id="one worker"),
        pytest.param(DEADLY, 20, id="deadly"),
        pytest.param(replace(DEADLY, workers=1), 20, id="deadly one worker"),
        pytest.param(NARROW, 15, id="narrow"),
        pytest.param(STOPPING, 15, id="stopping"),
        pytest.param(replace(STOPPING, workers=1), 15, id="stopping one worker"),
        pytest.param(MORTAL, 20, id="mortal"),
        pytest.param(replace(MORTAL, workers=1), 20, id="mortal one worker"),
    ],
)
def test_nobody_sees_half_a_command(options: Options, count: int, kind: type[Row]) -> None:
    looked = 0

    def look(seed: int) -> None:
        nonlocal looked
        looked += run(seed, options, kind).looked

    each_seed(count, look)
    assert looked > count


@pytest.mark.parametrize("batches", [True, False], ids=["in a batch", "step by step"])
@pytest.mark.parametrize("options", [CALM, STOPPING, MORTAL], ids=["calm", "stopping", "mortal"])
def test_nor_does_a_sort_with_patterns(options, batches):
    each_seed(15, lambda seed: run(seed, options, Sorted, batches=batches))


class ForgetfulWorld(World):
    """A simulated server with a deliberate bug: it does not finish a dead worker's writes.

    Normally, recovery completes the cross-shard writes that the worker had logged before it died.
    """

    def adopt(self, shard: SimShard, sent: list[tuple[int, int, bytes]]) -> None:
        pass


def test_without_the_journal_of_a_dead_worker_halves_stay(monkeypatch: Any) -> None:
    """Negative control: the checker finds half-applied writes if crash recovery is broken.

    A worker may die after sending a cross-shard write to only some of the shards. Recovery normally
    sends it to the others, but this test disables that step.
    """
    monkeypatch.setattr("tests.sim.sharers.World", ForgetfulWorld)
    torn = 0
    for seed in seeds(20):
        try:
            run(seed, replace(DEADLY, workers=1, logged=False))
        except Torn:
            torn += 1
    assert torn > 3


@pytest.mark.parametrize("options", [CALM, ONE_WORKER, replace(MORTAL, bulk_bytes_max=100_000)])
def test_nor_of_one_with_large_values(options: Options) -> None:
    for seed in seeds(10):
        run(seed, replace(options, part_bytes_max=PART_BYTES_MAX), large=True)


class Ladder:
    """One client writes 1, 2, 3, ... to the keys round-robin, while others MGET all the keys.

    The writer waits for each reply, so every MGET must return consecutive numbers, in some order.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.keys = keys_of_all_shards(KEYS)
        self.step = 0
        self.looked = 0

    def climb(self) -> Call:
        self.step += 1
        return ("SET", self.keys[self.step % KEYS], self.step)

    def choose(self) -> Call:
        busy = self.world.random.random() < 0.3
        return ("INCR", b"n" + self.keys[0]) if busy else ("MGET", *self.keys)

    def heard(self, call: Call, reply: bytes) -> None:
        if call[0] == "MGET":
            self.looked += 1
            steps = [int(item.value or 0) for item in parse(reply).value]
            newest = max(steps)
            expected = {step for step in range(newest, newest - KEYS, -1) if step > 0}
            if {*steps} - {0} != expected:
                raise Torn(f"{steps}")


@pytest.mark.parametrize("options", [CALM, ONE_WORKER, replace(ONE_WORKER, unread_bytes_max=200)])
def test_what_one_client_does_is_seen_in_its_order(options: Options) -> None:
    looked = 0
    for seed in seeds(20):
        world = World(seed, options)
        ladder = Ladder(world)
        climber = Sharer(world, world.workers[0], 90, ladder.climb, ladder.heard)
        climber.pipeline_max = 1
        others = [
            Sharer(world, world.random.choice(world.workers), number, ladder.choose, ladder.heard)
            for number in range(1, 6)
        ]
        live(world, [climber, *others])
        looked += ladder.looked
    assert looked > 1000


def test_without_one_order_halves_are_seen(monkeypatch: Any) -> None:
    """Negative control: if the shards ignore the global order, readers must see torn writes."""
    monkeypatch.setattr(SimShard, "join_order", lambda _: None)
    torn = 0
    for seed in seeds(10):
        try:
            run(seed, replace(CALM, logged=False, may_order_events=False))
        except Torn:
            torn += 1
    assert torn > 5


@pytest.mark.parametrize(
    "options",
    [replace(DEADLY, worker_deaths=20, span_us=100_000), MORTAL],
    ids=["deadly", "mortal"],
)
def test_nor_of_one_that_runs_step_by_step(options: Options) -> None:
    each_seed(6, lambda seed: run(seed, options, Steps))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Row, Whole, Swapped, Queues, Steps, Counted])
@pytest.mark.parametrize("first", range(0, 1000, 50))
def test_a_thousand_seeds(kind: type[Row], first: int) -> None:
    """No client sees a half-applied cross-shard command, over 1,000 simulation seeds.

    `kind` is the workload. Each case runs 50 seeds, starting at `first`, so that parallel test
    processes can share the work.
    """
    for seed in range(first, first + 50):
        for options in (DEADLY, NARROW, STOPPING, MORTAL, replace(MORTAL, workers=1)):
            try:
                run(seed, options, kind)
            except AssertionError as error:
                raise AssertionError(f"seed {seed}, {options}") from error
