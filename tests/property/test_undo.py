"""Tests that a shard can roll back a transaction, whatever commands it contains.

The main test runs random commands in transactions, and aborts each one. Every key must then have
its old value, encoding, expiry time and LRU or LFU data again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from random import Random

import pytest

from tests.differential import machine
from tests.differential.test_effects import Recorder, is_for_a_shard
from tests.property.test_snapshots import LARGE_SOON
from tests.support.envelopes import (
    RUN_COMMIT,
    RUN_LOCKS,
    RUN_MULTI,
    RUN_RELEASE,
    RUN_TRANSACTION,
    RUN_UNDO,
    Part,
)
from tests.support.rollbacks import contents
from tests.support.shard import Shard, run

COMMANDS = 400
TRANSACTION = (1 << 40 | 7, 5, 0)

Words = Sequence[bytes]


class Rehearsal:
    """A shard with one client, whose transactions can be committed or rolled back."""

    def __init__(self) -> None:
        self.shard = Shard()
        self.recorder = Recorder()
        self.database = 0

    def send(self, commands: Sequence[Words], flags: int) -> list[Part]:
        transaction = TRANSACTION if flags & RUN_TRANSACTION else None
        self.shard.send(
            run(commands, flags=flags, database=self.database, transaction=transaction)  # type: ignore[arg-type]
        )
        parts = self.shard.parts()
        while self.shard.bulk[0].fetch() is not None:
            pass
        return parts

    def begin(self) -> None:
        """Begin a transaction that locks the whole shard."""
        lock = [b"SHARDIS.LOCK", b"try", b"alone"]
        (part,) = self.send([lock], RUN_TRANSACTION | RUN_LOCKS)
        assert part.data.startswith(b":")

    def run(self, args: Words, flags: int) -> None:
        if args[0].upper() == b"SELECT":
            self.database = int(args[1])
        else:
            self.send([args], flags | RUN_MULTI)

    def end(self, *, commit: bool) -> None:
        if commit:
            flags = RUN_TRANSACTION | RUN_COMMIT | RUN_UNDO
            (part,) = self.send([[b"SHARDIS.COMMIT"]], flags)
            assert part.data == b"+OK\r\n"
        self.send([[b"SHARDIS.RELEASE"]], RUN_TRANSACTION | RUN_RELEASE)
        assert self.shard.executor.locks.tickets == 0


def commands(seed: str, family: machine.Family) -> Iterator[Words]:
    for step in machine.steps(seed, COMMANDS, mostly=family):
        for command in step.commands:
            if command.args and is_for_a_shard(command.args):
                yield command.args


@pytest.mark.parametrize("large", [False, True], ids=["compact", "large"])
@pytest.mark.parametrize("family", machine.FAMILIES, ids=lambda family: family.name)
def test_what_is_not_committed_leaves_no_trace(family: machine.Family, large: bool) -> None:
    chance = Random(family.name)
    one = Rehearsal()
    if large:
        one.shard.keyspace.tune(inline_bytes_max=8)
        one.shard.keyspace.set_limits(LARGE_SOON)
    changed = 0
    left = 0
    for args in commands(f"undo {family.name}", family):
        if left == 0 and chance.random() < 0.1:
            before = contents(one.shard), one.database, one.shard.keyspace.changes
            one.begin()
            left = chance.randint(1, 12)
        one.run(args, RUN_TRANSACTION | RUN_UNDO if left else 0)
        if left:
            left -= 1
            if left == 0:
                changed += contents(one.shard) != before[0]
                one.end(commit=False)
                one.database = before[1]
                assert contents(one.shard) == before[0]
                assert one.shard.keyspace.changes == before[2]
                one.shard.keyspace.check()
    assert changed or family.name in ("connection", "server")


def test_what_is_committed_stays_and_is_one_record() -> None:
    one = Rehearsal()
    one.run([b"SET", b"a", b"1"], 0)
    one.shard.context.effects.attach(one.recorder)
    one.begin()
    flags = RUN_TRANSACTION | RUN_UNDO
    one.run([b"INCR", b"a"], flags)
    one.run([b"GET", b"a"], flags)
    one.database = 3
    one.run([b"RPUSH", b"b", b"x"], flags)
    assert not one.recorder.logged
    one.end(commit=True)
    (_, first), increased, pushed, (_, last) = one.recorder.take()[1]
    assert (first, last) == ((b"MULTI",), (b"EXEC",))
    assert (increased, pushed) == ((0, (b"INCR", b"a")), (3, (b"RPUSH", b"b", b"x")))
    assert contents(one.shard).keys() == {(0, b"a"), (3, b"b")}
    one.shard.keyspace.check()

    one.begin()
    one.run([b"DEL", b"b"], flags)
    one.end(commit=False)
    assert not one.recorder.take()[1]
    assert contents(one.shard).keys() == {(0, b"a"), (3, b"b")}


def test_a_database_that_was_emptied_comes_back_as_it_was() -> None:
    one = Rehearsal()
    one.run([b"MSET", b"a", b"1", b"b", b"2"], 0)
    before = contents(one.shard)
    one.begin()
    flags = RUN_TRANSACTION | RUN_UNDO
    for line in (
        b"INCR a",
        b"FLUSHALL",
        b"SET b 3",
        b"SWAPDB 0 1",
        b"SET b 4",
        b"FLUSHDB",
        b"SET c 5",
    ):
        one.run(line.split(), flags)
    one.end(commit=False)
    assert contents(one.shard) == before
    one.shard.keyspace.check()


def test_uncommitted_changes_are_not_evicted_between_commands() -> None:
    """A key that an open transaction has changed is not evicted until the transaction ends.

    Otherwise the eviction's DEL would precede the transaction in the AOF, and a rollback would find
    no value to restore.
    """
    one = Rehearsal()
    one.run([b"SADD", b"a", b"x" * 100], 0)
    one.begin()
    one.run([b"SADD", b"a", b"y"], RUN_TRANSACTION | RUN_UNDO)
    runner = one.shard.executor.runner
    runner.set_memory_limit(1, b"allkeys-random", 5, 10)
    runner.memory_limit.keep()
    assert one.shard.keyspace.size(0) == 1
    one.end(commit=True)
    runner.memory_limit.keep()
    assert one.shard.keyspace.size(0) == 0
