"""Parse the log of one Redis test file into passed, failed, skipped and unreached tests."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from scripts.redis_suite import known
from scripts.redis_suite.inventory import Definition

EVENT = re.compile(r"^\[(ok|err|skip|ignore|exception)\]: (.*)((?:\n[^\[\n].*){,2})", re.MULTILINE)
HUNG = re.compile(r"^sock\w+ => \(IN PROGRESS\) (.*)$", re.MULTILINE)
SUFFIX = re.compile(
    r" \(\d+ ms\)$| in tests/\S+\.tcl$|(?:^|: )(?:Tag: (\S+) denied|large memory flag.*)$"
)
START_ERROR = re.compile(r"^\[err\]: Can't start the Redis server.*(?:\n(?!\[).*)*", re.MULTILINE)
STARTED_FOR = re.compile(r"^### Starting server for test (.*) in tests/", re.MULTILINE)
NO_SERVER = "The server did not start."
FINISHED = re.compile(r"^\[\d+/\d+ done\]", re.MULTILINE)


@dataclass(slots=True)
class Result:
    """The results of one unit (a Tcl file of the Redis test suite)."""

    passed: int = 0
    failed: list[str] = field(default_factory=list)
    errors: dict[str, str] = field(default_factory=dict)  # by test name
    skipped: Counter[str] = field(default_factory=Counter)  # by reason
    not_reached: int = 0
    note: str = ""


def parse(log: str, tests: Sequence[Definition]) -> Result:
    """Count the passed, failed and skipped tests in the log of one Redis test file.

    `tests` lists all tests in the file, so that those missing from the log are counted too.
    """
    result = Result(failed=HUNG.findall(log))
    reported = set(result.failed)
    # If a server does not start, the suite skips the code that needs it, and reports success.
    unstarted = {
        name for error in START_ERROR.findall(log) for name in STARTED_FOR.findall(error)[-1:]
    }
    for status, text, error in EVENT.findall(log):
        suffix, name = SUFFIX.search(text), SUFFIX.sub("", text)
        reported.add(name)
        if status == "ok" and name in unstarted:
            result.failed.append(name)
            result.errors[name] = NO_SERVER
        elif status == "ok":
            result.passed += 1
        elif status == "exception" or (status == "err" and not suffix):
            result.note = "Error outside a test"
        elif status == "err" or (status == "skip" and known.lookup(known.DISRUPTIVE, name)):
            result.failed.append(name)
            result.errors[name] = " ".join(error.split())
        elif status == "skip":
            reasons = (test.skip for test in tests if re.fullmatch(test.pattern, name))
            result.skipped[next(filter(None, reasons), "Other")] += 1
        elif name and suffix:  # no name means a skipped block, whose tests are counted below
            result.skipped[known.SKIPPED_TAGS[suffix[1] or "large-memory"]] += 1
    for test in tests:
        if any(re.fullmatch(test.pattern, name) for name in reported):
            continue
        if test.skip:
            result.skipped[test.skip] += 1
        else:
            result.not_reached += 1
    if log and not FINISHED.search(log):
        result.note = "Timed out" if "[TIMEOUT]" in log or "unit timed out" in log else "Aborted"
    return result
