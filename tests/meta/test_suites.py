"""Markers assign each test to one suite, and CI runs every suite."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
import sys

import pytest

from tests.meta.sources import ROOT

MIXED = """
import pytest

pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("error")]

def test_plain(): pass

@pytest.mark.sample
def test_whole(): pass

@pytest.mark.sample(shards=3)
@pytest.mark.parametrize("shards", [1, 3])
def test_some(shards): pass
"""


def collect(folder, source, markers):
    (folder / "test_file.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.suites", "--collect-only", "-q"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        [*command, "-m", markers], cwd=folder, env=environment, capture_output=True, text=True
    )


@pytest.mark.parametrize(
    ("markers", "expected"),
    [
        ("long and not slow", ["test_plain", "test_some[1]"]),
        ("filterwarnings and not long", ["test_whole", "test_some[3]"]),
    ],
)
def test_a_sample_inherits_all_markers_but_its_files_suite(tmp_path, markers, expected):
    listed = collect(tmp_path, MIXED, markers).stdout
    assert re.findall(r"^test_file.py::(.*)", listed, re.M) == expected


@pytest.mark.parametrize(
    ("marker", "error"),
    [
        ("pytest.mark.safety", "must also be extended or distributed"),
        ("getattr(pytest.mark, 'long')", "make test-long would not collect"),
    ],
)
def test_a_marker_that_would_misplace_a_test_is_refused(tmp_path, marker, error):
    done = collect(tmp_path, f"import pytest\n@{marker}\ndef test_one(): pass\n", "")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert error in done.stderr


def test_ci_runs_each_test_that_is_not_slow_in_exactly_one_suite():
    makefile = (ROOT / "Makefile").read_text()
    suites = re.findall(r"^(test[\w-]*): MARKERS = (.*)", makefile, re.M)
    run, full = (
        re.findall(r"^stage make ([\w-]+)", (ROOT / ".ci" / script).read_text(), re.M)
        for script in ("run", "full")
    )
    for extended, distributed, safety, long in itertools.product([False, True], repeat=4):
        if safety and not (extended or distributed):
            continue  # only extended and distributed tests have the safety marker
        markers = dict(
            slow=False, extended=extended, distributed=distributed, safety=safety, long=long
        )
        (suite,) = [name for name, expression in suites if eval(expression, markers)]
        assert (run + full).count(suite) == 1
        assert (suite in run) == (safety or not (extended or distributed))
