"""The shards' replication streams, once merged, match the order in which the writes happened."""

from __future__ import annotations

import itertools
from random import Random

import pytest

from replication.stream.merger import Merger, StreamBroken
from replication.stream.producer import Producer
from replication.stream.ring import HEADER_BYTES, Ring
from tests.differential.test_effects import split
from tests.support.resp_client import encode
from tests.support.shard import TABLE
from tests.support.soak import scaled

Logged = tuple[int, tuple[bytes, ...]]  # database, arguments
MULTI, EXEC, SELECT_0 = encode("MULTI"), encode("EXEC"), encode("SELECT", 0)
GLOBALS = [
    (b"FLUSHALL",),
    (b"flushdb", b"ASYNC"),
    (b"SwapDB", b"0", b"1"),
    (b"FUNCTION", b"FLUSH"),
    (b"FT.DROPINDEX", b"index"),
]
KEYED = [b"SET", b"FT.SUGDEL", b"function.x"]


def number_of(counter: int, participants: int) -> int:
    return counter << 12 | participants


def join(merger: Merger, size: int = 1024, **options: int) -> Producer:
    ring = Ring(bytearray(HEADER_BYTES + size))
    merger.add(ring)
    return Producer(ring, **options)


def publish(producer: Producer, stamp: int, number: int, commands: list[Logged]) -> None:
    first = selected = commands[0][0] if commands else 0
    data = b""
    for database, args in commands:
        data += encode("SELECT", database) * (database != selected) + encode(*args)
        selected = database
    producer.add(stamp, number, first, selected, MULTI + data + EXEC if commands[1:] else data)


def normal(commands: list[Logged]) -> list[Logged]:
    """Reorder `commands` so that streams that only interleave the shards differently are equal.

    Global commands such as FLUSHALL stay in place. The commands between them are sorted by key,
    which in these tests identifies their shard.
    """
    groups = itertools.groupby(commands, lambda one: one[1] in GLOBALS)
    return [
        command
        for is_global, group in groups
        for command in (group if is_global else sorted(group, key=lambda one: one[1][1]))
    ]


class Model:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.merger = Merger(TABLE)
        self.producers = [self.new_producer() for _ in range(self.random.randint(1, 5))]
        self.now = 0
        self.expected: list[tuple[int, list[Logged]]] = []
        self.open: list[tuple[int, int, list[Logged], list[Logged]]] = []
        self.seen: list[list[Logged]] = []
        self.selected = -1

    def new_producer(self) -> Producer:
        return join(self.merger, self.random.choice([16, 128, 4096]))

    def commands(self, shard: int) -> list[Logged]:
        random = self.random
        values = [b"", MULTI, SELECT_0, b"FLUSHALL", random.randbytes(random.randrange(300))]
        return [
            (
                random.choice([0, 0, 1, 12]),
                (random.choice(KEYED), b"%d" % shard, random.choice(values)),
            )
            for _ in range(random.choice([0, 1, 1, 3]))
        ]

    def begin(self) -> None:
        count = len(self.producers)
        shards = self.random.sample(range(count), self.random.choice([1, count, min(2, count)]))
        parts: dict[int, list[Logged]] = {shard: [] for shard in shards}
        whole: list[Logged] = []
        for index in range(self.random.choice([1, 1, 3])):
            shared = [(self.random.randrange(2), self.random.choice(GLOBALS))] if index else []
            whole += shared
            for shard, part in parts.items():
                own = self.commands(shard)
                part += shared + own
                whole += own
        is_plain = len(shards) == 1 and self.random.random() < 0.8
        number = 0 if is_plain else number_of(self.now, len(shards))
        self.open += [(shard, number, part, whole) for shard, part in parts.items()]

    def commit_part(self) -> None:
        if self.open:
            shard, number, part, whole = self.open.pop(self.random.randrange(len(self.open)))
            publish(self.producers[shard], self.now, number, part)
            if part and whole:
                self.expected.append((self.now, normal(whole)))
                whole.clear()

    def restart(self) -> None:
        shard = self.random.randrange(len(self.producers))
        if self.producers[shard].flush():
            self.producers[shard].close()
            self.producers[shard] = self.new_producer()

    def reselect(self) -> None:
        self.merger.reselect()
        self.selected = -1

    def merge(self) -> None:
        unit: list[Logged] | None = None
        for args in split(self.merger.merge(self.now - self.random.choice([0, 0, 5]))):
            if args == [b"MULTI"]:
                assert unit is None
                unit = []
            elif args == [b"EXEC"]:
                assert unit is not None
                assert len(unit) > 1
                self.seen.append(normal(unit))
                unit = None
            elif args[0] == b"SELECT":
                assert self.selected != int(args[1])
                self.selected = int(args[1])
            elif unit is None:
                self.seen.append([(self.selected, tuple(args))])
            else:
                unit.append((self.selected, tuple(args)))
        assert unit is None
        assert self.seen == [unit for _, unit in self.expected[: len(self.seen)]]
        assert all(stamp > self.merger.merged for stamp, _ in self.expected[len(self.seen) :])
        self.merger.check()
        for producer in self.producers:
            producer.check()
            if self.random.random() < 0.7:
                producer.flush()


@pytest.mark.parametrize("seed", range(scaled(10, 500)))
def test_the_stream_is_always_a_prefix_of_the_history(seed: int) -> None:
    model = Model(seed)
    steps = [model.begin, model.commit_part, model.merge, model.restart, model.reselect]
    for step in model.random.choices(steps, [3, 8, 6, 1, 1], k=300):
        model.now += 1
        step()
    while model.open or len(model.seen) < len(model.expected):
        model.now += 1
        assert model.now < 20_000
        model.commit_part()
        model.merge()


def test_a_part_does_not_overtake_a_record_with_the_same_stamp() -> None:
    merger = Merger(TABLE)
    first, second = join(merger), join(merger)
    first.add(1, number_of(1, 2), 0, 0, encode("INCR", "a"))
    second.add(1, 0, 0, 0, encode("DEL", "b"))
    second.add(1, number_of(1, 2), 0, 0, encode("INCR", "b"))
    assert merger.merge(1).startswith(SELECT_0 + encode("DEL", "b") + MULTI)


def test_an_empty_part_without_its_peers_blocks_nothing() -> None:
    merger = Merger(TABLE)
    producer = join(merger)
    producer.add(1, number_of(1, 2), 0, 0, b"")
    producer.add(2, 0, 0, 0, encode("DEL", "a"))
    assert merger.merge(2) == SELECT_0 + encode("DEL", "a")


def test_one_record_may_exceed_every_limit() -> None:
    merger = Merger(TABLE, 200)
    producer = join(merger, 64, spill_bytes_max=200)
    commands = [encode("SET", "a", "x" * 5000), encode("DEL", "b")]
    for stamp, command in enumerate(commands, 1):
        producer.add(stamp, 0, 0, 0, command)
    stream = b""
    while merger.merged < 3:
        stream += merger.merge(3)
        producer.flush()
    assert stream == SELECT_0 + b"".join(commands)


def test_a_shard_discards_its_records_beyond_the_spill_limit() -> None:
    merger = Merger(TABLE)
    producer = join(merger, 64, spill_bytes_max=200)
    for stamp in range(1, 20):
        producer.add(stamp, 0, 0, 0, encode("DEL", "a"))
        producer.check()
    assert producer.flush()
    producer.close()
    with pytest.raises(StreamBroken, match="behind a shard"):
        merger.merge(20)


def test_the_queue_behind_an_incomplete_transaction_is_limited() -> None:
    merger = Merger(TABLE, 200)
    producer = join(merger)
    producer.add(1, number_of(1, 2), 0, 0, encode("DEL", "a"))
    assert (merger.merge(1), merger.blocked_on) == (b"", number_of(1, 2))
    for stamp in range(2, 10):
        producer.add(stamp, 0, 0, 0, encode("DEL", "b"))
    with pytest.raises(StreamBroken, match="queued"):
        merger.merge(10)
