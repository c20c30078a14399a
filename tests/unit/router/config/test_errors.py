"""Startup reports all the errors in a config file at once."""

import re
from pathlib import Path

import pytest

from router.config import Config, ConfigError
from router.config.reader import ERRORS_MAX


def report(text):
    with pytest.raises(ConfigError) as error:
        Config().load(text)
    return str(error.value)


@pytest.fixture(autouse=True)
def _in_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("maxmemroy", "maxmemory"),
        ("MAXMEMORY_POLICY", "maxmemory-policy"),
        ("shard", "shards"),
        ("inclde", "include"),
        ("requirepas", "requirepass"),
    ],
)
def test_a_misspelt_directive_gets_a_suggestion(wrong, right):
    assert report(f"{wrong} 1").endswith(f"arguments\nDid you mean '{right}'?")


@pytest.mark.parametrize("line", ["zzzzzz 1", "rename-command GET", "include"])
def test_no_suggestion_for_a_distant_or_correct_name(line):
    assert "Did you mean" not in report(line)


def test_all_bad_lines_are_reported():
    Path("inner").write_text("hz 10\nhz y\n")
    text = report('port x\nlogfile log\ninclude inner\ndir "\ninclude absent\n')
    assert re.findall(">>> '(.*)'", text) == ["port x", "hz y", 'dir "']
    assert text.count("This line is in 'inner'") == 1
    assert "can't open config file 'absent'" in text
    assert not Path("log").exists()


@pytest.mark.parametrize("count", [ERRORS_MAX, ERRORS_MAX + 1])
def test_the_report_is_limited(count):
    text = report("hz x\n" * count)
    assert text.count(">>>") == ERRORS_MAX
    assert text.endswith("not shown.") == (count > ERRORS_MAX)


def test_a_branching_include_cycle_ends():
    Path("loop").write_text("include loop\ninclude loop\n")
    assert report("include loop").count("include cycle") == 2
