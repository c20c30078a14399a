"""Whose slots were which at an earlier moment: persistence/files/layout.go_back."""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from persistence.files import layout
from protocol.slots import SLOTS

LAST = SLOTS - 1
NOW = (((100, 199),), ((0, 99), (200, LAST)))


@contextmanager
def files_limited_to(size: int) -> Iterator[None]:
    """Writes fail as on a full disk: what fits is written."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Shard 0 had slots 0 to 199 until 10; 50 to 99 came back, and left again at 20."""
    layout.replace_file(tmp_path / layout.SLOT_MAP, layout.slot_map(NOW))
    layout.note_moved(tmp_path, 10, [(0, 99, 0)])
    layout.note_moved(tmp_path, 15, [(50, 99, 1)])
    layout.note_moved(tmp_path, 20, [(50, 99, 0)])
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
    layout.go_back(directory, second)
    assert layout.read_slot_map(directory) == slots
    layout.go_back(directory, second)
    assert layout.read_slot_map(directory) == slots


def test_nobody_goes_back_to_a_shard_that_has_gone(directory: Path) -> None:
    layout.note_moved(directory, 30, [(7, 7, 2)])
    with pytest.raises(layout.LayoutError, match="shard 2, which has gone"):
        layout.go_back(directory, 29)
    layout.go_back(directory, 30)


def test_a_line_that_a_power_failure_has_cut_is_forgotten(directory: Path) -> None:
    with (directory / layout.MOVED_SLOTS).open("a") as file:
        file.write("30 0 5-")
    layout.go_back(directory, 14)
    assert layout.read_slot_map(directory) == NOW
    layout.note_moved(directory, 40, [(7, 7, 1)])
    assert (directory / layout.MOVED_SLOTS).read_text() == "10 0 0-99\n40 1 7-7\n"


def test_a_damaged_line_is_named(directory: Path) -> None:
    path = directory / layout.MOVED_SLOTS
    for broken in ("x 0 5-6\n", "30\n", "30 0 6-5\n", "30 0 5-16384\n", f"30 {'9' * 5000} 5-6\n"):
        path.write_text(broken)
        for use in (layout.go_back, layout.forget_moved):
            with pytest.raises(layout.LayoutError, match=r"shards.moved is broken"):
                use(directory, 20)


def test_what_logs_do_not_reach_is_forgotten(directory: Path) -> None:
    layout.forget_moved(directory, 15)
    assert (directory / layout.MOVED_SLOTS).read_text() == "15 1 50-99\n20 0 50-99\n"
    layout.forget_moved(directory, 21)
    layout.forget_moved(directory, 21)
    assert not (directory / layout.MOVED_SLOTS).exists()


def test_a_line_that_did_not_fit_is_left_out(directory: Path) -> None:
    """The next one was appended to the half of it, and nobody could go back any more."""
    path = directory / layout.MOVED_SLOTS
    before = path.read_text()
    with files_limited_to(len(before) + 5), pytest.raises(OSError, match="File too large"):
        layout.note_moved(directory, 30, [(300, 399, 1)])
    assert path.read_text() == before + "30 1 "
    layout.go_back(directory, 20)
    assert layout.read_slot_map(directory) == NOW
    layout.note_moved(directory, 40, [(200, 299, 0)])
    assert path.read_text() == before + "40 0 200-299\n"


def test_a_map_that_fits_only_in_part_leaves_the_old_one(directory: Path) -> None:
    """A disk that gets full takes the beginning, and says so only when it is asked for the rest."""
    path = directory / layout.SLOT_MAP
    before = path.read_text()
    with files_limited_to(4096), pytest.raises(OSError, match="File too large"):
        layout.replace_file(path, "shard 0 0-16383\n" * 1000)
    assert path.read_text() == before
