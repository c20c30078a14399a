"""MONITOR lines are sorted by time, and their buffer stays within its limit."""

from __future__ import annotations

import re
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocol.table import NativeTable
from router.table import full_table
from sessions.stats.feed import Feed, merge, text

HEADER = struct.Struct("=qI")
TABLE = NativeTable(full_table())
ECHO = TABLE.table["ECHO"].id


@pytest.fixture
def feed() -> Feed:
    return Feed(TABLE)


def line(time_ns: int, data: bytes) -> bytes:
    return HEADER.pack(time_ns, len(data)) + data


def times(lines: bytes) -> list[int]:
    found = []
    while lines:
        time_ns, length = HEADER.unpack_from(lines)
        found.append(time_ns)
        lines = lines[HEADER.size + length :]
    return found


@given(st.lists(st.lists(st.integers(0, 50)), max_size=5), st.integers(0, 50))
def test_lines_are_merged_by_their_time(sources: list[list[int]], until_ns: int) -> None:
    blobs = [b"".join(line(time, b"+%d" % time) for time in sorted(one)) for one in sources]
    early, late = merge(blobs, until_ns)
    everything = sorted(time for one in sources for time in one)
    assert times(early) == [time for time in everything if time <= until_ns]
    assert times(late) == [time for time in everything if time > until_ns]
    assert text(late, 0) == b"".join(b"+%d" % time for time in everything if time > until_ns)
    assert text(early + late, until_ns) == b"".join(
        b"+%d" % time for time in everything if time >= until_ns
    )


def test_the_router_is_told_once_until_it_has_taken_all(feed: Feed) -> None:
    told: list[None] = []
    feed.on_due = lambda: told.append(None)
    for _ in range(3):
        feed.note_arguments(ECHO, b"lua", 7, [b"echo", b"x"])
        feed.settle_all()
    assert len(told) == 1
    lines, until_ns, lost = feed.take(1)
    assert until_ns == times(lines)[0]
    assert not lost
    rest, until_ns, _ = feed.take()
    assert len(times(rest)) == 2
    assert until_ns == 0
    assert re.fullmatch(rb'\+\d+\.\d{6} \[7 lua\] "echo" "x"\r\n', text(lines, 0))
    feed.note_arguments(ECHO, b"lua", 7, [b"echo", b"x"])
    feed.settle_all()
    assert len(told) == 2


def test_lines_that_nobody_takes_are_lost_and_that_is_told(feed: Feed) -> None:
    feed.bytes_max = 1000
    for _ in range(100):
        feed.note_arguments(ECHO, b"x", 0, [b"echo", b"x" * 100])
        feed.settle_all()
    assert feed.take() == (b"", 0, True)
    feed.note_arguments(ECHO, b"x", 0, [b"echo"])
    feed.settle_all()
    lines, _, lost = feed.take()
    assert len(times(lines)) == 1
    assert not lost
