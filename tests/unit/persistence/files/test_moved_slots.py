"""Reconstructing past slot ownership: roll_back_map in persistence/files/slot_files.py."""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from sys import maxsize

import pytest

from persistence.aof.backup import covered_periods
from persistence.files import durable, layout, slot_files
from protocol.slots import SLOTS

LAST = SLOTS - 1
NOW = (((100, 199),), ((0, 99), (200, LAST)))


@contextmanager
def files_limited_to(size: int) -> Iterator[None]:
    """Limit files to `size` bytes. As on a full disk, a write stores what fits and then fails."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return a data directory with a history of slot moves.

    Slots 0-99 left shard 0 at second 10. Slots 50-99 came back at 15, and left again at 20.
    """
    durable.replace_file(tmp_path / slot_files.SLOT_MAP, slot_files.slot_map(NOW))
    slot_files.record_moves(tmp_path, 10, [(0, 99, 0)])
    slot_files.record_moves(tmp_path, 15, [(50, 99, 1)])
    slot_files.record_moves(tmp_path, 20, [(50, 99, 0)])
    return tmp_path


@pytest.mark.parametrize(
    ("second", "slots"),
    [
        (20, NOW),
        (19, (((50, 199),), ((0, 49), (200, LAST)))),
        (14, NOW),
        (9, (((0, 199),), ((200, LAST),))),
    ],
)
def test_the_map_is_that_of_the_end_of_the_second(
    directory: Path, second: int, slots: tuple[layout.Ranges, ...]
) -> None:
    slot_files.roll_back_map(directory, second)
    assert slot_files.read_slot_map(directory) == slots
    slot_files.roll_back_map(directory, second)
    assert slot_files.read_slot_map(directory) == slots


def test_nobody_goes_back_to_a_shard_that_has_gone(directory: Path) -> None:
    slot_files.record_moves(directory, 30, [(7, 7, 2)])
    with pytest.raises(layout.LayoutError, match="shard 2, which has been removed"):
        slot_files.roll_back_map(directory, 29)
    slot_files.roll_back_map(directory, 30)


def test_the_history_tells_how_many_shards_each_second_needs(directory: Path) -> None:
    slot_files.record_moves(directory, 30, [(7, 7, 1)])
    slot_files.record_moves(directory, 40, [(8, 8, 3)])
    slot_files.record_moves(directory, 40, [(8, 8, 1)])
    counts = slot_files.shard_counts(directory)
    assert list(counts) == sorted(counts)
    assert (counts[30], counts[40]) == (4, 2)


@pytest.mark.parametrize(
    ("counts", "begun", "expected"),
    [
        ({}, [5], []),
        ({0: 1, 10: 2}, [5, 9], [(5, maxsize)]),
        ({0: 1, 10: 2, 20: 1}, [5], [(5, 10), (20, maxsize)]),
        ({0: 1, 10: 2, 20: 1}, [15], [(20, maxsize)]),  # rewritten while there were two shards
        ({0: 1, 10: 2, 20: 1, 30: 2}, [5, 29], [(5, 10), (20, maxsize)]),
        ({0: 2, 10: 3, 20: 2}, [5, 6], [(6, 10), (20, maxsize)]),
    ],
)
def test_a_backup_covers_the_times_of_the_shards_that_it_has(counts, begun, expected) -> None:
    assert covered_periods(counts, begun) == [range(*one) for one in expected]


def test_a_line_that_a_power_failure_has_cut_is_forgotten(directory: Path) -> None:
    with (directory / slot_files.MOVED_SLOTS).open("a") as file:
        file.write("30 0 5-")
    slot_files.roll_back_map(directory, 14)
    assert slot_files.read_slot_map(directory) == NOW
    slot_files.record_moves(directory, 40, [(7, 7, 1)])
    assert (directory / slot_files.MOVED_SLOTS).read_text() == "10 0 0-99\n40 1 7-7\n"


def test_a_damaged_line_is_named(directory: Path) -> None:
    path = directory / slot_files.MOVED_SLOTS
    for broken in ("x 0 5-6\n", "30\n", "30 0 6-5\n", "30 0 5-16384\n", f"30 {'9' * 5000} 5-6\n"):
        path.write_text(broken)
        for use in (slot_files.roll_back_map, slot_files.trim_history):
            with pytest.raises(layout.LayoutError, match=r"shards.moved has an invalid line"):
                use(directory, 20)


def test_what_logs_do_not_reach_is_forgotten(directory: Path) -> None:
    slot_files.trim_history(directory, 15)
    assert (directory / slot_files.MOVED_SLOTS).read_text() == "15 1 50-99\n20 0 50-99\n"
    slot_files.trim_history(directory, 21)
    slot_files.trim_history(directory, 21)
    assert not (directory / slot_files.MOVED_SLOTS).exists()


def test_a_line_that_did_not_fit_is_left_out(directory: Path) -> None:
    """A failed write leaves a partial line at the end of the history of slot moves.

    Regression: the next line was appended to it, which broke every later rollback of the slot map.
    """
    path = directory / slot_files.MOVED_SLOTS
    before = path.read_text()
    with files_limited_to(len(before) + 5), pytest.raises(OSError, match="File too large"):
        slot_files.record_moves(directory, 30, [(300, 399, 1)])
    assert path.read_text() == before + "30 1 "
    slot_files.roll_back_map(directory, 20)
    assert slot_files.read_slot_map(directory) == NOW
    slot_files.record_moves(directory, 40, [(200, 299, 0)])
    assert path.read_text() == before + "40 0 200-299\n"


def test_a_map_that_fits_only_in_part_leaves_the_old_one(directory: Path) -> None:
    """If a new slot map file cannot be written completely, the old file is kept.

    On a nearly full disk, a write succeeds in part, and only the next write reports the error.
    """
    path = directory / slot_files.SLOT_MAP
    before = path.read_text()
    with files_limited_to(4096), pytest.raises(OSError, match="File too large"):
        durable.replace_file(path, "shard 0 0-16383\n" * 1000)
    assert path.read_text() == before
