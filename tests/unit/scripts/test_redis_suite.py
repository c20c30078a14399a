"""The Redis suite runner accounts for every test and leaves no process behind."""

from __future__ import annotations

import os
import re
from pathlib import Path
from threading import Event

import pytest

from scripts.redis_suite import known
from scripts.redis_suite.inventory import definitions, skip_patterns
from scripts.redis_suite.results import parse
from scripts.redis_suite.runner import execute, with_dead_primary, with_rerun
from tests.support.polling import is_readable

TESTS = definitions(
    "unit/sample",
    """
start_server {tags {"sample"}} {
    foreach size {small large} {
        test "loops ($size)" { r ping } {PONG}
    }
    test {fails} { r ping } {}
    test {connects} {
        get_nonloopback_client
    }
    start_server {tags {"slow other"}} {
        test {in a skipped block} { r ping }
    }
    test {tagged} { r ping } {PONG} {slow}
    test {hangs} { r blpop list 0 }
    test {comes last} { r ping }
}
""",
)
LOG = """\
[ok]: loops (small) (1 ms)
[ok]: loops (large) (12 ms)
[err]: fails in tests/unit/sample.tcl
Expected nothing
[skip]: connects
[ignore]: Tag: slow denied
[ignore]: tagged: Tag: slow denied
[TIMEOUT]: clients state report follows.
sock1 => (IN PROGRESS) hangs
*** [err]: fails in tests/unit/sample.tcl
"""


def test_every_test_is_counted_once() -> None:
    result = parse(LOG, TESTS)
    assert (result.passed, sorted(result.failed)) == (2, ["fails", "hangs"])
    assert result.errors == {"fails": "Expected nothing"}
    assert result.skipped == {known.OTHER_ADDRESS: 1, known.SKIPPED_TAGS["slow"]: 2}
    assert (result.not_reached, result.note) == (1, "Timed out")


def test_a_known_failure_that_is_not_run_counts_as_failed() -> None:
    name = "Client output buffer hard limit is enforced"
    assert parse(f"[skip]: {name}\n[1/1 done]: unit/multi\n", []).failed == [name]


def test_a_test_whose_server_did_not_start_has_not_passed() -> None:
    log = """\
[ok]: earlier (1 ms)
[err]: Can't start the Redis server
ERROR:
### Starting server for test earlier in tests/unit/sample.tcl
### Starting server for test refused in tests/unit/sample.tcl

[ok]: refused (5000 ms)
[ok]: later (1 ms)
"""
    result = parse(log, [])
    assert (result.passed, result.failed) == (2, ["refused"])


def test_a_rerun_records_its_own_commit_and_needs_the_same_settings() -> None:
    same = {"suite": "7.4.0", "tools": "8.8.0", "settings": {}, "reruns": {}}
    earlier = same | {"machine": "old", "units": {"a": [], "b": []}}
    rerun = same | {"machine": "new", "units": {"b": []}}
    assert with_rerun(earlier, rerun) == earlier | {"reruns": {"b": "new"}}
    with pytest.raises(SystemExit, match="settings"):
        with_rerun(earlier, rerun | {"settings": {"shards": 3}})


def test_a_variable_name_does_not_skip_the_whole_unit() -> None:
    wildcard = definitions("unit/sample", 'test "$name" { get_nonloopback_client }')
    skipped = re.compile("|".join(skip_patterns(TESTS + wildcard)))
    names = [test.name for test in TESTS if skipped.search(test.name)]
    assert names == ["connects", "in a skipped block"]


def test_a_unit_that_hangs_times_out(tmp_path: Path) -> None:
    execute(["sleep", "600"], tmp_path, tmp_path / "log", 0, Event())
    assert parse((tmp_path / "log").read_text(), []).note == "Timed out"


def test_processes_left_by_a_unit_are_killed(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with open(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        execute(["sh", "-c", "exec >pipe; sleep 600 &"], tmp_path, tmp_path / "log", 60, Event())
        assert is_readable(pipe, 60), "the background process still holds the pipe"


def test_only_literal_addresses_of_primaries_are_replaced() -> None:
    kept = b"r replicaof no one; r slaveof $host $port; "
    assert with_dead_primary(kept + b"r SLAVEOF nowhere 0", 7) == kept + b"r SLAVEOF 127.0.0.1 7"
