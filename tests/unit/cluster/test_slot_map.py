"""The slot map file is read back as written, and accepted only if it lists each slot once."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.slot_map import first_slots, ranges_of
from persistence.files import durable, layout, slot_files


def test_without_a_map_each_shard_has_an_equal_share(tmp_path: Path) -> None:
    assert first_slots(tmp_path, 3) == [(0, 5460, 0), (5461, 10921, 1), (10922, 16383, 2)]


def test_what_was_written_is_read_back_for_the_same_number_of_shards(tmp_path: Path) -> None:
    slots = [(0, 9, 1), (10, 16000, 0), (16001, 16383, 1)]
    durable.replace_file(
        tmp_path / slot_files.SLOT_MAP, slot_files.slot_map(layout.ranges_of(slots, 3))
    )
    assert first_slots(tmp_path, 3) == slots
    assert first_slots(tmp_path, 2) == [(0, 8191, 0), (8192, 16383, 1)]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("shard 0 0-16383\nshard 1 5-5\n", "5-5 twice"),
        ("shard 0 0-99\nshard 1 101-16383\n", "does not assign slot 100"),
        ("shard 0 0-99\nshard 1 x\n", "has an invalid line"),
    ],
)
def test_a_map_that_does_not_name_each_slot_once_is_refused(
    tmp_path: Path, text: str, problem: str
) -> None:
    (tmp_path / slot_files.SLOT_MAP).write_text(text)
    with pytest.raises(layout.LayoutError, match=problem):
        first_slots(tmp_path, 2)


def test_ranges_are_as_few_as_possible() -> None:
    assert ranges_of([1, 1, 0, 1]) == [(0, 1, 1), (2, 2, 0), (3, 3, 1)]
    for ranges in ((), ((0, 16383),), ((0, 5), (7, 7), (16000, 16383))):
        assert layout.ranges_in(layout.slots_mask(ranges)) == ranges
    assert layout.ranges_in(None) == ((0, 16383),)
