"""Tests that a snapshot saves the data as it was at its start, despite later writes.

A snapshot is written in small steps. The tests run commands between those steps, then load the
snapshot and compare it with the original data.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from shutil import rmtree
from tempfile import mkdtemp
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.probes.disk_trace import trace_disk, untrace_disk

from persistence.snapshot.snapshot import Snapshot
from persistence.snapshot.snapshot_file import SnapshotFile
from protocol.commands import F, Place
from protocol.replies import elements
from shards.execution.undo.undo import Undo
from tests.differential.grammar import Draw, is_unfit
from tests.differential.machine import FAMILIES, WEIGHTS
from tests.support.envelopes import RUN_MULTI
from tests.support.shard import TABLE, Shard, run
from tests.support.snapshots import digest, load, save

pytestmark = pytest.mark.long

TINY = 16  # tables with at least this many buckets are resized incrementally
LARGE_SOON = {  # so that small collections already use the large encodings
    "hash-max-listpack-entries": 2,
    "set-max-listpack-entries": 2,
    "set-max-intset-entries": 2,
    "zset-max-listpack-entries": 2,
    "list-max-listpack-size": 3,
}


def is_for_a_shard(args: tuple[bytes, ...]) -> bool:
    """Return whether `args` is a non-blocking command of valid arity that a shard executes."""
    number = TABLE.lookup(list(args)) if args and not is_unfit(args) else -1
    if number < 0:
        return False
    command = TABLE.table.by_id[number]
    return (
        command.place is Place.SHARD
        and F.BLOCKING not in command.flags
        and bool(command.handler)
        and (len(args) == command.arity or len(args) >= -command.arity > 0)
    )


def random_commands(draw: Draw, count: int) -> Iterator[tuple[bytes, ...]]:
    """Yield `count` random commands, of all families, that a shard can run by itself."""
    done = 0
    while done < count:
        for args in draw.choices(FAMILIES, WEIGHTS)[0].draw(draw):
            if is_for_a_shard(tuple(args)):
                yield tuple(args)
                done += 1


def write_something(shard: Shard, draw: Draw, count: int) -> None:
    """Run `count` random commands of all families, in two databases."""
    for args in random_commands(draw, count):
        shard.send(run([args], flags=RUN_MULTI, database=draw.randrange(2)))
        shard.parts()


def fill(shard: Shard, draw: Draw) -> None:
    """Add random strings, most of them in a single slot, and give some of them a TTL."""
    for number in range(draw.randrange(300)):
        key = b"{one}%d" % number if draw.chance(0.7) else b"many%d" % number
        shard.call("SET", key, number, database=draw.randrange(2))
        if draw.chance(0.1):
            shard.call("PEXPIRE", key, 10 + draw.randrange(10**6), database=0)


def without_minus_zero(shard: Shard) -> None:
    """Replace all scores of -0 with 0.

    As in Redis, a listpack stores -0 as 0, so such a score could change when the snapshot is
    loaded.
    """
    for database in range(2):
        for key in bulks(shard.call("KEYS", "*", database=database)):
            if shard.call("TYPE", key, database=database) != b"+zset\r\n":
                continue
            found = bulks(shard.call("ZRANGE", key, 0, -1, "WITHSCORES", database=database))
            for member, score in zip(found[::2], found[1::2], strict=True):
                if score == b"-0":
                    shard.call("ZREM", key, member, database=database)
                    shard.call("ZADD", key, 0, member, database=database)


def bulks(reply: bytes) -> list[bytes]:
    return [element.partition(b"\r\n")[2][:-2] for element in elements(reply) or []]


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 2**32), pauses=st.lists(st.integers(0, 12), min_size=1, max_size=12))
def test_a_snapshot_is_the_keyspace_at_its_cut(seed: int, pauses: list[int]) -> None:
    draw = Draw(seed)
    shard = Shard()
    # Tiny hash tables get resized while the snapshot iterates over them.
    shard.keyspace.tune(4, TINY, 1)
    shard.keyspace.set_limits(draw.choice([{}, LARGE_SOON]))
    fill(shard, draw)
    write_something(shard, draw, 60)
    without_minus_zero(shard)
    wanted = digest(shard)
    now_ms = shard.now_ms
    pieces: list[bytes] = []
    path = Path(mkdtemp()) / "dump.rdb"
    file = SnapshotFile(path, checked=True, flushes=False) if draw.chance(0.5) else None
    if file is not None:
        file.gentle = draw.chance(0.5)
    snapshot = Snapshot(
        shard.keyspace,
        file or pieces.append,
        pending_bytes_max=draw.choice([1, 3000, 1 << 20]),
        frozen_bytes_min=draw.choice([1, 1, 1 << 20]),
    )
    expected = snapshot.keys
    for pause in pauses:
        write_something(shard, draw, pause)
        if draw.chance(0.2):
            fill(shard, draw)
        if draw.chance(0.1):
            shard.now_ms += 10**5  # some expire
        if draw.chance(0.1):
            shard.call(draw.choice(["FLUSHDB", "FLUSHALL"]))
        if snapshot.step(1):
            break
    assert snapshot.step(0)
    shard.keyspace.check()
    if file is not None:
        file.close()
        file.raise_if_failed()
        assert file.waiting == 0
        assert file.written == path.stat().st_size
        pieces.append(path.read_bytes())
    rmtree(path.parent)
    loaded = load(b"".join(pieces), preamble=True)
    loaded.now_ms = now_ms
    assert digest(loaded) == wanted
    assert snapshot.written == expected
    assert save(shard.keyspace) != b""


@pytest.mark.parametrize(
    "change",
    [
        ["SET", "long", "short"],
        ["SET", "long", "z" * 300_000],
        ["APPEND", "long", "more"],
        ["SETRANGE", "long", 200_000, "other"],
        ["DEL", "long"],
        ["EXPIRE", "long", 1000],
    ],
    ids=lambda change: change[0],
)
@pytest.mark.parametrize("steps", [0, 1, 3])
def test_a_long_string_is_written_in_pieces_as_it_was(change: list[str], steps: int) -> None:
    shard = Shard()
    shard.call("SET", "long", Random(1).randbytes(300_000))
    for number in range(10):
        shard.call("SET", f"long{number}", bytes([number]) * 200_000)
    wanted = digest(shard)
    pieces: list[bytes] = []
    snapshot = Snapshot(
        shard.keyspace, pieces.append, frozen_bytes_min=1000, pending_bytes_max=500_000
    )
    for _ in range(steps):
        assert not snapshot.step(1)
    shard.call(*change)
    for number in range(10):  # together they exceed pending_bytes_max
        shard.call("DEL", f"long{number}")
    assert snapshot.pending_bytes < 1_000_000
    assert snapshot.step(0)
    shard.keyspace.check()
    assert digest(load(b"".join(pieces), preamble=True)) == wanted


def test_replaced_collections_count_as_the_snapshots_memory() -> None:
    shard = Shard()
    for key in range(5):
        shard.call("RPUSH", key, *[bytes(1000)] * 1000)
    snapshot = Snapshot(shard.keyspace, len)
    for key in range(5):
        shard.call("SET", key, "small")
        snapshot.check()
    assert 5_000_000 < snapshot.pending_bytes < 7_000_000
    while not snapshot.step(1):
        snapshot.check()
    assert snapshot.pending_bytes == 0


@pytest.mark.parametrize("seed", range(20))
def test_a_long_string_may_change_anywhere_while_it_is_written(seed: int) -> None:
    """A snapshot saves a long string as it was when the snapshot began.

    Two snapshots run at once, while random commands change, copy or delete the string.
    """
    draw = Random(seed)
    shard = Shard()
    length = 1_000_000
    shard.call("SETRANGE", "long", length - 1, "end")
    shard.call("SETRANGE", "long", 0, draw.randbytes(length))
    changes: list[Callable[[], list[Any]]] = [
        lambda: [
            "SETRANGE",
            draw.choice(["long", "other"]),
            draw.randrange(length),
            draw.randbytes(draw.randrange(99_999)),
        ],
        lambda: ["SETBIT", draw.choice(["long", "other"]), draw.randrange(8 * length), 1],
        lambda: ["APPEND", "long", draw.randbytes(draw.randrange(50_000))],
        lambda: ["BITFIELD", "long", "SET", "u64", draw.randrange(8 * length), draw.randrange(99)],
        lambda: draw.choice(
            [["COPY", "long", "other"], ["RENAME", "long", "long"], ["DEL", "long"]]
        ),
    ]
    taken: list[tuple[Snapshot, list[bytes], bytes]] = []
    for _ in range(2):
        pieces: list[bytes] = []
        wanted = digest(shard)
        taken.append(
            (Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1000), pieces, wanted)
        )
        for _ in range(draw.randrange(1, 12)):
            shard.call(*draw.choices(changes, [4, 4, 4, 4, 1])[0]())
            draw.choice(taken)[0].step(1)
    for snapshot, pieces, wanted in taken:
        assert snapshot.step(0)
        assert digest(load(b"".join(pieces), preamble=True)) == wanted
    shard.keyspace.check()


def test_a_string_of_two_keys_is_written_as_it_was_though_both_change() -> None:
    shard = Shard()
    shard.call("SETRANGE", "long", 999_999, "end")
    shard.call("COPY", "long", "other")
    wanted = digest(shard)
    pieces: list[bytes] = []
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1000)
    shard.call("SETBIT", "long", 5, 1)
    shard.call("SETBIT", "other", 6, 1)
    assert snapshot.step(0)
    assert digest(load(b"".join(pieces), preamble=True)) == wanted


@pytest.mark.parametrize(
    "change",
    [
        ["APPEND", "long", "more"],
        ["SETBIT", "long", 9_999_999, 1],
        ["SETRANGE", "long", 65_530, "other"],
    ],
    ids=lambda change: change[0],
)
def test_a_change_of_a_long_string_copies_what_it_changes(change: list[Any]) -> None:
    shard = Shard()
    shard.call("SETRANGE", "long", 10_000_000, "end")
    snapshot = Snapshot(shard.keyspace, lambda data: None)
    assert not snapshot.step(1)
    before = shard.keyspace.used_memory
    shard.call(*change)
    assert 0 < snapshot.copied_bytes <= 2 * 32768
    assert shard.keyspace.used_memory < before + (2 << 20)  # room to grow
    snapshot.close()


@pytest.mark.parametrize("kind", ["hash", "zset", "list"])
def test_a_change_of_a_large_collection_does_not_wait_for_the_rest(kind: str) -> None:
    """A write to a large collection during a snapshot does not wait for all of it to be saved.

    Regression: once the snapshot's copy-on-write data outgrew `pending_bytes_max`, the next write
    had to save the rest of the collection.
    """
    shard, draw = Shard(), Random(1)
    count = 15_000
    for first in range(0, count, 1000):
        numbers = range(first, first + 1000)
        if kind == "hash":
            shard.call("HSET", "big", *(word for i in numbers for word in (i, "x" * 100)))
        elif kind == "zset":
            shard.call("ZADD", "big", *(word for i in numbers for word in (i, f"{i:0100}")))
        else:
            shard.call("RPUSH", "big", *(f"{i:0100}" for i in numbers))
    changes: dict[str, Callable[[int], list[Any]]] = {
        "hash": lambda i: ["HSET", "big", i, "y" * 100],
        "zset": lambda i: ["ZADD", "big", -i, f"{i:0100}"],
        "list": lambda i: ["LSET", "big", i, "y" * 100],
    }
    wanted = digest(shard)
    pieces: list[bytes] = []
    snapshot = Snapshot(shard.keyspace, pieces.append, pending_bytes_max=100_000, compress=False)
    at_once = 0
    while not snapshot.step(1):
        for _ in range(20):
            before = sum(map(len, pieces))
            shard.call(*changes[kind](draw.randrange(count)))
            at_once = max(at_once, sum(map(len, pieces)) - before)
    assert at_once < 700_000 < sum(map(len, pieces)) / 2
    assert snapshot.copied_bytes > 100_000, "more than may wait"
    assert digest(load(b"".join(pieces), preamble=True)) == wanted


@pytest.mark.parametrize("is_undone", [False, True])
@pytest.mark.parametrize("steps", [0, 2, 6])
def test_a_database_that_is_emptied_is_written_later(steps: int, is_undone: bool) -> None:
    """FLUSHALL does not wait for a snapshot in progress, which still gets all the old keys.

    With `is_undone`, the FLUSHALL is rolled back before the snapshot ends.
    """
    shard = Shard()
    for database in range(3):
        for number in range(1000):
            shard.call("SET", number, f"{number:0500}", database=database)
        shard.call("RPUSH", "big", *range(3000), database=database)
    wanted, memory = digest(shard), shard.keyspace.used_memory
    pieces: list[bytes] = []
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1000)
    for _ in range(steps):
        assert not snapshot.step(1)
    shard.call("RPUSH", "big", "one more", database=2)
    shard.call("RPOP", "big", database=2)
    before = len(pieces), snapshot.written
    undo = Undo(shard.keyspace)
    if is_undone:
        undo.begin()
    shard.call("FLUSHALL")
    shard.call("SET", 1, "new")
    shard.call("FLUSHDB", database=0)
    if is_undone:
        undo.end()
        undo.put_back()
    # Regression: FLUSHALL ASYNC blocked for seconds while it saved the remaining keys.
    assert (len(pieces), snapshot.written) == before
    if is_undone:
        assert digest(shard) == wanted
        shard.call("SET", 2, "changed", database=1)
    assert snapshot.step(0)
    assert digest(load(b"".join(pieces), preamble=True)) == wanted
    shard.keyspace.check()
    shard.call("FLUSHALL")
    assert shard.keyspace.used_memory < memory / 10


def test_two_snapshots_at_a_time_each_have_their_own_cut() -> None:
    shard = Shard()
    draw = Draw(7)
    fill(shard, draw)
    first_pieces: list[bytes] = []
    second_pieces: list[bytes] = []
    first_digest = digest(shard)
    first = Snapshot(shard.keyspace, first_pieces.append)
    write_something(shard, draw, 100)
    second_digest = digest(shard)
    second = Snapshot(shard.keyspace, second_pieces.append)
    write_something(shard, draw, 100)
    assert first.step(0)
    write_something(shard, draw, 100)
    assert second.step(0)
    assert digest(load(b"".join(first_pieces), preamble=True)) == first_digest
    assert digest(load(b"".join(second_pieces), preamble=True)) == second_digest


def test_what_is_closed_listens_no_more_and_gives_its_memory_back() -> None:
    shard = Shard()
    fill(shard, Draw(3))
    before = shard.keyspace.used_memory
    snapshot = Snapshot(shard.keyspace, lambda data: None)
    shard.call("SET", "many1", "x")
    snapshot.close()
    snapshot.close()
    shard.call("DEL", "many1")
    with pytest.raises(ValueError, match="closed"):
        snapshot.step(0)
    assert shard.keyspace.used_memory <= before


def test_an_error_of_whoever_writes_comes_out_of_the_next_step() -> None:
    def refuse(data: bytes) -> None:
        raise OSError(28, "No space left on device")

    shard = Shard()
    for number in range(100):
        shard.call("SET", number, "x" * 100)
    snapshot = Snapshot(shard.keyspace, refuse, pending_bytes_max=1000)
    for number in range(100):
        assert shard.call("SET", number, Random(number).random()) == b"+OK\r\n"
    with pytest.raises(OSError, match="No space"):
        snapshot.step(0)


@pytest.mark.parametrize("call", ["write", "sync"])
def test_a_problem_with_the_file_ends_the_snapshot(tmp_path: Path, call: str) -> None:
    shard = Shard()
    for number in range(2000):
        shard.call("SET", number, Random(number).randbytes(500))
    (tmp_path / "trace").mkdir()
    trace_disk(tmp_path / "trace")
    try:
        (tmp_path / "trace" / "faults").write_text(f"{call} {errno.ENOSPC} dump\n")
        file = SnapshotFile(tmp_path / "dump.rdb", checked=True, flushes=False)
        snapshot = Snapshot(shard.keyspace, file)
        assert snapshot.step(0)  # the writer thread has not reported the error yet
        file.close()
        with pytest.raises(OSError, match="No space"):
            file.raise_if_failed()
        with pytest.raises(OSError, match="No space"):
            snapshot.step(0)
        assert file.in_sync == (call == "sync")
    finally:
        untrace_disk()
    snapshot.close()
    file.close()


def test_a_file_that_is_given_up_waits_for_nothing(tmp_path: Path) -> None:
    shard = Shard()
    for number in range(2000):
        shard.call("SET", number, Random(number).randbytes(2000))
    file = SnapshotFile(tmp_path / "dump.rdb", checked=True, flushes=True)
    snapshot = Snapshot(shard.keyspace, file)
    snapshot.step(1000)
    file.give_up()
    file.close()
    with pytest.raises(OSError, match="canceled"):
        file.raise_if_failed()
    assert snapshot.keys == 2000
    assert file.written <= (tmp_path / "dump.rdb").stat().st_size
