"""The assignment of tests to suites is up to date, and CI runs every suite."""

from __future__ import annotations

import fnmatch
import itertools
import re

from tests.meta.sources import ROOT
from tests.support.suites import EXTENDED, LONG, SAFETY, SAMPLES


def is_stale(pattern):
    files, _, tests = pattern.partition("::")
    tests = tests.partition("[")[0]  # without its parameters
    text = "".join(path.read_text() for path in (ROOT / "tests").glob(files))
    return not fnmatch.filter(re.findall(r"^(?:def |class )?([tT]est\w+)", text, re.M), tests)


def test_every_pattern_matches_a_test():
    assert list(filter(is_stale, EXTENDED + SAFETY + LONG + SAMPLES)) == []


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
