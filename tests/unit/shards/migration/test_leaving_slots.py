"""Tests blocking commands, WATCH and CLIENT TRACKING on keys that move to another shard."""

from __future__ import annotations

import pytest
from tests.probes.methods import take_invalidations, track

from persistence.migration.parcel import pack
from protocol.slots import SLOTS
from shards.execution.call.serving import with_time_left
from tests.support.envelopes import RUN_LOCKS, RUN_RELEASE, RUN_TRANSACTION
from tests.support.invalidations import entries
from tests.support.resp_client import encode
from tests.support.rig import TABLE
from tests.support.shard import Shard, run
from tests.support.slots import slot


def mask(*keys: bytes) -> bytes:
    """Return a mask with one byte per slot, set for the slots of these keys."""
    found = bytearray(SLOTS)
    for key in keys:
        found[slot(key)] = 1
    return bytes(found)


@pytest.mark.parametrize(
    ("command", "left"),
    [
        ("BLPOP a b 0", "BLPOP a b 1.500"),
        ("BLMOVE a b LEFT LEFT 7", "BLMOVE a b LEFT LEFT 1.500"),
        ("BLMPOP 7 1 a LEFT", "BLMPOP 1.500 1 a LEFT"),
        ("XREAD COUNT 1 BLOCK 0 STREAMS BLOCK 1-1", "XREAD COUNT 1 BLOCK 1500 STREAMS BLOCK 1-1"),
        (
            "XREADGROUP GROUP block streams NOACK BLOCK 0 STREAMS a >",
            "XREADGROUP GROUP block streams NOACK BLOCK 1500 STREAMS a >",
        ),
    ],
)
def test_a_command_goes_on_with_the_time_that_is_left(command: str, left: str) -> None:
    declared = TABLE.table[command.split(maxsplit=1)[0]]
    assert with_time_left(declared, command.encode().split(), 1500) == left.encode().split()


def test_waiters_leave_in_their_order_with_what_they_wait_for() -> None:
    shard = Shard()
    for client, key in enumerate((b"gone", b"stays", b"gone")):
        shard.send(run([["BLPOP", key, 0]], client=client))
        shard.parts()
    shard.executor.serving.leave_slots(mask(b"gone"), lambda slot, session: b"")
    shard.executor.serve_waiters()
    parts = shard.parts()
    first, second = (int(part.data.split()[-1]) for part in parts)
    assert first < second
    assert [(part.client, part.elsewhere, part.data) for part in parts] == [
        (client, True, encode("BLPOP", "gone", "0.000", since_ns))
        for client, since_ns in ((0, first), (2, second))
    ]


@pytest.mark.parametrize(
    "command", ["BLMOVE stays {} LEFT LEFT 0.000", "BRPOPLPUSH stays {} 0.000"]
)
def test_who_would_push_there_leaves_too(command: str) -> None:
    shard = Shard()
    for client, target in enumerate((b"gone", b"stays")):
        shard.send(run([command.format(target.decode()).encode().split()], client=client))
        shard.parts()
    shard.executor.serving.leave_slots(mask(b"gone"))
    shard.executor.serve_waiters()
    (part,) = shard.parts()
    assert (part.client, part.elsewhere) == (0, True)
    assert part.data == encode(*command.format("gone").split(), part.data.split()[-1])


def test_a_watched_key_counts_as_changed() -> None:
    watches = Shard().executor.watches
    watches.watch(1, 0, b"gone")
    watches.watch(2, 0, b"stays")
    watches.leave_slots(mask(b"gone"))
    assert (watches.unchanged(1), watches.unchanged(2)) == (False, True)
    watches.check()


def test_who_has_read_a_key_is_told() -> None:
    tracking = Shard().executor.tracking
    keys = [b"k%d" % number for number in range(5000)]
    track(tracking, 1, 0, keys)
    leaving = mask(*keys[::2])
    tracking.leave_slots(leaving)
    left = {*keys} - {key for key in keys if leaving[slot(key)]}
    assert tracking.tracked().keys() == left
    assert {entry[3] for entry in entries(take_invalidations(tracking, 0))} == {*keys} - left
    tracking.check()


def test_a_copy_that_has_come_already_outlives_a_loan_of_its_key() -> None:
    shard = Shard()
    shard.call("SET", "lent", "new")
    parcel = pack(shard.context, b"lent")
    shard.call("SET", "lent", "copy")
    runner = shard.executor.runner
    runner.set_slots(bytes(number != slot(b"lent") for number in range(SLOTS)))
    transaction = (1 << 40 | 7, 5, 0)
    for command, flags in (
        (["SHARDIS.LOCK", "try", "alone"], RUN_TRANSACTION | RUN_LOCKS),
        (["SHARDIS.BORROW", "lent", parcel], RUN_TRANSACTION),
        (["SHARDIS.WITH", "0", "GET", "lent"], RUN_TRANSACTION),
        (["SHARDIS.RELEASE"], RUN_TRANSACTION | RUN_RELEASE),
    ):
        shard.send(run([command], flags=flags, transaction=transaction))
        (part,) = shard.parts()
        assert "WITH" not in command[0] or b"new" in part.data
    runner.set_slots(None)
    assert shard.call("GET", "lent") == b"$4\r\ncopy\r\n"
