"""The split into suites is current, and CI runs every part."""

from __future__ import annotations

import fnmatch
import itertools
import re

from tests.meta.sources import ROOT
from tests.support.suites import EXTENDED


def is_stale(pattern):
    files, _, tests = pattern.partition("::")
    text = "".join(path.read_text() for path in (ROOT / "tests").glob(files))
    return not fnmatch.filter(re.findall(r"^(?:def |class )?([tT]est\w+)", text, re.M), tests)


def test_every_pattern_matches_a_test():
    assert list(filter(is_stale, EXTENDED)) == []


def test_ci_runs_each_test_that_is_not_slow_in_exactly_one_suite():
    makefile = (ROOT / "Makefile").read_text()
    suites = re.findall(r"^(test[\w-]*): MARKERS = (.*)", makefile, re.M)
    staged = re.findall(r"^stage make ([\w-]+)", (ROOT / ".ci/run").read_text(), re.M)
    for extended, distributed in itertools.product([False, True], repeat=2):
        markers = {"slow": False, "extended": extended, "distributed": distributed}
        assert sum(eval(expression, markers) for name, expression in suites if name in staged) == 1
