"""Tests the replication position (election epoch and offset) that a server stores on disk.

When a Sentinel group starts, its servers compare these positions to find the newest data.
"""

from dataclasses import replace

import pytest

from router.control.group.membership.decision import View, is_successor, obstacle
from router.control.group.membership.position import HISTORIES_MAX, Position, Record

BASE, INCR = "aof/a.aof.2.base.rdb", "aof/a.aof.2.incr.aof"
STORED = Position(7, 1000, 900, "id")
RECORD = Record("member", {"id": 7}, STORED, {BASE: 90, INCR: 500, "aof/a.aof.manifest": 80})
VIEWS = [View("sentinel", 0, ("named", 1), "", 50_000, {}, 0)]


def at(epoch, offset, confirmed=None):
    return Position(epoch, offset, offset if confirmed is None else confirmed, "id")


def member(position, keys=True, **fields):
    return {
        **{"role": "slave", "slave_priority": "0", "loading": "0", "sentinel_state": "syncing"},
        **{"member_position": str(position or "none"), **fields},
        **({"db0": "keys=1"} if keys else {}),
    }


def named(position, keys=True):
    return member(position, keys, sentinel_state="asking")


FILES = {
    "unchanged": ({BASE: 90, INCR: 500}, False, STORED),
    "grown": ({BASE: 90, INCR: 600}, False, STORED),
    "rewritten": ({"aof/a.aof.3.base.rdb": 1, "aof/a.aof.3.incr.aof": 0}, False, STORED),
    "tail lost": ({BASE: 90, INCR: 300}, True, at(7, 800)),
    "truncated to nothing": ({BASE: 90, INCR: 0}, False, None),
    "deleted": ({}, False, None),
    "another base": ({BASE: 91, INCR: 500}, True, None),
    "an earlier generation": (
        {"aof/a.aof.1.base.rdb": 90, "aof/a.aof.1.incr.aof": 900},
        True,
        None,
    ),
}


@pytest.mark.parametrize("case", FILES)
def test_a_position_holds_only_for_the_files_that_it_was_stored_with(case):
    files, has_keys, expected = FILES[case]
    assert RECORD.of_aof(files, 0, has_keys=has_keys) == expected


def test_an_aof_from_before_the_epoch_is_behind_its_first_byte():
    """An AOF that lost writes from before the last election counts as older than any data since."""
    # The stored position is offset 0 of election epoch 7, and the AOF has since lost 200 bytes.
    # Subtracting them from the offset cannot work, because offsets restart at 0 after a crash.
    record = replace(RECORD, checkpoint=at(7, 0))
    assert at(7, 0).is_ahead_of(record.of_aof({BASE: 90, INCR: 300}, 0, has_keys=True))


def test_a_snapshot_and_a_clean_shutdown_have_exact_offsets():
    assert RECORD.of_aof(RECORD.files, 1200, has_keys=True) == at(7, 1200, 900)
    assert RECORD.of_aof({BASE: 90, INCR: 300}, 1200, has_keys=True) == at(7, 800)  # rolled back
    assert RECORD.of_snapshot("id", 30) == at(7, 30)
    assert RECORD.of_snapshot("foreign", 30) is None


def test_epochs_grow_whatever_the_clock_says():
    record = RECORD
    for number in range(2 * HISTORIES_MAX):
        record = record.with_epoch(str(number), record.next_epoch(0))
    assert list(record.epochs.values()) == list(range(8 + HISTORIES_MAX, 8 + 2 * HISTORIES_MAX))
    assert Record().next_epoch(5000.5) == 5000


@pytest.mark.parametrize(
    "data", [b"", b"\xff", b"[]", RECORD.encode().replace("90", '"x"').encode()]
)
def test_a_corrupt_record_is_refused(data):
    assert Record.decode(RECORD.encode().encode()) == RECORD
    with pytest.raises(ValueError):  # noqa: PT011
        Record.decode(data)


UNPLACED = {name: value for name, value in member(None).items() if name != "member_position"}
STARTS = {  # (named primary's position, it has keys, another member's INFO, the primary resumes)
    "emptied later": (at(7, 20), False, member(at(7, 10)), True),
    "emptied in a later epoch": (at(8, 0), False, member(at(7, 10)), True),
    "replica stored last": (at(7, 10), True, member(at(7, 20, confirmed=10)), True),
    "first start": (None, False, member(None, keys=False), True),
    "seeded": (None, True, member(None, keys=False), True),
    "empty beside a damaged replica": (at(7, 20), False, member(None, damaged="1"), True),
    "rolled back": (at(7, 10), True, member(at(7, 20, confirmed=11)), False),
    "earlier epoch": (at(6, 99), True, member(at(7, 1), keys=False), False),
    "lost volume": (None, False, member(at(7, 10), keys=False), False),
    "restored from a backup": (None, True, member(at(7, 10)), False),
    "beside a server without a position": (at(7, 20), False, UNPLACED, False),
    "beside a loading replica": (at(7, 20), True, member("pending"), False),
    "lost volume and no answer": (None, False, None, False),
    "no answer": (at(7, 20), True, None, False),
}


@pytest.mark.parametrize("case", STARTS)
def test_the_named_server_resumes_unless_another_may_be_newer(case):
    position, has_data, other, resumes = STARTS[case]
    held = {"has_data": has_data, "position": position}
    reason = obstacle(VIEWS, {("other", 1): other}, **held, needs_replica=True)
    assert (reason == "") == resumes


@pytest.mark.parametrize(
    ("answers", "needs_replica"),
    [([None, member(at(7, 20))], True), ([], True), ([None, None], False)],
    ids=["one of two answers", "no other members", "writable alone"],
)
def test_the_named_server_does_not_wait_for_every_member(answers, needs_replica):
    others = {("other", port): info for port, info in enumerate(answers)}
    held = {"has_data": True, "position": at(7, 20)}
    assert not obstacle(VIEWS, others, **held, needs_replica=needs_replica)


LOST, BLANK = named(None, keys=False), member(None, keys=False)
SUCCESSIONS = {  # (replica's position, named primary's INFO, third's INFO, the replica takes over)
    "newest": (at(7, 20), LOST, member(at(7, 19)), True),
    "named rolled back": (at(7, 20), named(at(7, 19)), BLANK, True),
    "the only one with data": (None, LOST, BLANK, True),
    "older": (at(7, 20), LOST, member(at(8, 0), keys=False), False),
    "named intact": (at(7, 20, confirmed=19), named(at(7, 19)), BLANK, False),
    "named restored": (at(7, 20), named(None), BLANK, False),
    "third missing": (at(7, 20), LOST, None, False),
    "third loading": (at(7, 20), LOST, member("pending", keys=False), False),
    "third without a position": (at(7, 20), LOST, UNPLACED, False),
    "neither has a position": (None, LOST, member(None), False),
}


@pytest.mark.parametrize("case", SUCCESSIONS)
def test_a_replica_stands_in_only_if_it_is_known_to_be_the_newest(case):
    position, primary, third, expected = SUCCESSIONS[case]
    assert is_successor(primary, [third], has_data=True, position=position) == expected
