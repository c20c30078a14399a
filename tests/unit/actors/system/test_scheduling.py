"""The scheduling policy, and the CPU lists of the cpulist directives."""

from unittest.mock import Mock

import pytest

from actors.system.scheduling import apply_scheduling, parse_cpulist


@pytest.mark.parametrize(
    ("text", "processors"),
    [("", set()), ("3", {3}), ("0,2,4-6", {0, 2, 4, 5, 6}), ("0-7:3", {0, 3, 6})],
)
def test_a_list_names_its_processors(text: str, processors: set[int]) -> None:
    assert parse_cpulist(text) == processors


@pytest.mark.parametrize("text", ["x", "3-1", "-1", "1-2:0", "1,,2"])
def test_a_bad_list_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r".+"):
        parse_cpulist(text)


def test_a_refused_policy_is_logged_and_the_cpus_are_still_set(monkeypatch, caplog):
    monkeypatch.setattr("os.sched_setscheduler", Mock(side_effect=PermissionError(1, "denied")))
    monkeypatch.setattr("os.sched_setaffinity", pin := Mock())
    apply_scheduling(True, "3")
    pin.assert_called_once_with(0, {3})
    assert "without SCHED_BATCH" in caplog.text
