"""What becomes of logs whose transactions are incomplete, against a plain definition."""

from __future__ import annotations

import random

import pytest

from persistence.aof.recovery import Report, Verdict, blank, verdicts


def test_a_part_that_another_shard_lacks_goes_alone() -> None:
    reports = [Report(1, True, [(1, 2), (2, 2), (3, 2)]), Report(1, True, [(1, 2), (3, 2)])]
    assert verdicts(reports) == [Verdict(drop=[1]), Verdict()]


def test_a_cut_takes_what_came_after_it_everywhere() -> None:
    """The second log lacks 2, so the first is cut before it; that takes 3, and the third's end."""
    reports = [
        Report(1, False, [(1, 2), (2, 2), (3, 2)]),
        Report(1, False, [(1, 2)]),
        Report(1, False, [(3, 2), (4, 1)]),
    ]
    assert verdicts(reports) == [Verdict(cut=1), Verdict(), Verdict(cut=0)]


def test_a_shard_that_has_not_begun_the_newest_run_has_nothing_to_say() -> None:
    reports = [
        Report(2, True, [(1, 2)]),
        Report(1, True, [(1, 2), (5, 2)]),
        Report(2, True, [(1, 2)]),
    ]
    assert verdicts(reports) == [Verdict(), Verdict(), Verdict()]


@pytest.mark.parametrize("seed", range(200))
def test_what_is_left_is_whole_and_the_most_that_can_be(seed: int) -> None:
    """Logs of some shards lose their ends; what is left of them has no half transaction."""
    source = random.Random(seed)
    logs: list[list[tuple[int, int]]] = [[] for _ in range(3)]
    for id in range(30):
        shards = source.sample(range(3), source.choice([2, 2, 3]))
        for shard in shards:
            logs[shard].append((id, len(shards)))
    lost = [log[: len(log) - source.randrange(8)] for log in logs]
    result = verdicts([Report(1, False, log) for log in lost])
    left = [log[: verdict.cut] for log, verdict in zip(lost, result, strict=True)]

    def is_whole(parts: list[list[tuple[int, int]]]) -> bool:
        present = [{id for id, _ in log} for log in parts]
        return all(sum(id in one for one in present) == count for log in parts for id, count in log)

    assert is_whole(left)
    # Nothing longer is whole: any one log with one part more breaks it.
    ends = [len(log) for log in left]
    for first in range(ends[0], len(lost[0]) + 1):
        for second in range(ends[1], len(lost[1]) + 1):
            for third in range(ends[2], len(lost[2]) + 1):
                if [first, second, third] != ends:
                    longer = [lost[0][:first], lost[1][:second], lost[2][:third]]
                    assert not is_whole(longer)


@pytest.mark.parametrize("length", [0, 3, 4, 999, 1000, 1001, 1002, 1003, 1004, 5000, 5001])
def test_blank_lines_are_annotations(length: int) -> None:
    data = blank(length)
    assert len(data) == length
    for line in data.splitlines(keepends=True):
        assert line.startswith(b"#")
        assert line.endswith(b"\r\n")
        assert len(line) < 1024
