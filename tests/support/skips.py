"""Report why tests were skipped. With --fail-on-skip, as in CI, a missing tool fails the run."""

from __future__ import annotations

from collections import Counter

import pytest

EXPECTED = {  # reasons that installing a tool cannot remove
    "a shard has no unix socket",
    "already covered over TCP",
    "needs root",
    "no permission to create network namespaces",
    "one CPU never had a second shard",
    "release builds count no blocks",
    "sanitizers take their own time and memory",
    "SHARDIS_SCREENSHOTS is not set",
    "this machine has no address but loopback ones",
}


class Skips:
    """A pytest plugin that counts skips by reason."""

    def __init__(self, *, fail: bool) -> None:
        self.fail = fail
        self.reasons: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.skipped and isinstance(report.longrepr, tuple):  # an xfail has a traceback
            reason = report.longrepr[2].removeprefix("Skipped: ")
            self.reasons[reason] += 1

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self.fail and self.reasons.keys() - EXPECTED:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for reason, count in self.reasons.most_common():
            label = "FAILED (--fail-on-skip)" if self.fail and reason not in EXPECTED else "SKIPPED"
            terminalreporter.write_line(f"{label} [{count}] {reason}", yellow=True)
