"""Count the results of the cluster and Sentinel suites by `test` declaration.

A declaration in a loop or in shared setup code runs many times. It passes only if every run does.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from scripts.redis_suite.inventory import Definition, definitions

FILE_START = re.compile(r"^Testing (?:unit: |unit/cluster/)(\S+?)(?:\.tcl)?$", re.MULTILINE)
TIMESTAMP = re.compile(r"\d\d:\d\d:\d\d> ")
VERDICT = re.compile(r"OK$|FAILED", re.MULTILINE)
UNIT_RESULT = re.compile(r"^\[(ok|err)\]: (.*)", re.MULTILINE)
NAME_END = r"(?:: | \(\d+ ms\)| in tests/|$)"
CLEAN_END = re.compile(r"GOOD! No errors|All tests passed without errors")


@dataclass(slots=True)
class Declared:
    definition: Definition
    runs: list[bool] = field(default_factory=list)

    @property
    def passed(self) -> bool:
        return bool(self.runs) and all(self.runs)


class Tally:
    def __init__(self, files: list[Path], includes: list[Path]) -> None:
        self.has_failures = False
        self._tests = {file.stem: _declared(file) for file in files}
        self._tests["includes"] = [test for file in includes for test in _declared(file)]

    def read(self, output: str) -> None:
        """Parse the output of one run of the suite's Tcl runner, and record its results."""
        self.has_failures |= not CLEAN_END.search(output)
        _, *parts = FILE_START.split(output)
        for name, section in zip(parts[::2], parts[1::2], strict=True):
            tests = self._tests[name] + self._tests["includes"]
            for text, passed in _results(section):
                named = [one for one in tests if re.match(one.definition.pattern + NAME_END, text)]
                if named:  # declarations that share a name run in source order
                    min(named, key=lambda test: len(test.runs)).runs.append(passed)

    def report(self, title: str) -> Iterator[str]:
        for name, tests in self._tests.items():
            if tests:
                yield _summary(name, tests)
            for test in tests:
                if not test.passed:
                    yield f"  {'failed' if test.runs else 'not run'}: {test.definition.name}"
        total = _summary(title, [test for tests in self._tests.values() for test in tests])
        yield total + "; the suite reported errors or did not finish" * self.has_failures


def _declared(file: Path) -> list[Declared]:
    return [Declared(one) for one in definitions(file.stem, file.read_text())]


def _results(section: str) -> Iterator[tuple[str, bool]]:
    """Yield (text, whether it passed) for each test run in `section`, one test file's output.

    The text is the test's name, possibly followed by more output.
    """
    for verdict, text in UNIT_RESULT.findall(section):
        yield text, verdict == "ok"
    running = []  # tests can be nested
    for text in TIMESTAMP.split(section)[1:]:
        running.append(text)
        for verdict in VERDICT.findall(text)[: len(running)]:
            yield running.pop(), verdict == "OK"
    for text in running:
        yield text, False


def _summary(title: str, tests: list[Declared]) -> str:
    return f"{title}: {sum(test.passed for test in tests)} of {len(tests)} passed"
