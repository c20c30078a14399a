"""Fail a test if a server logs a Python traceback during it.

The test could otherwise pass, because the server restarts crashed processes and carries on after
most unexpected exceptions. Code that starts a server must pass its log file to `watch`.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path
from typing import BinaryIO

import pytest

MARK = b"Traceback (most recent call last)"
BYTES_BEFORE, BYTES_AFTER = 300, 4000

_logs: dict[tuple[int, int], tuple[Path, BinaryIO]] = {}


def watch(path: Path) -> None:
    """Have `collect` search this log for tracebacks from now on.

    The file is kept open, so it can still be read after the test deletes it.
    """
    status = path.stat()
    if (identity := (status.st_dev, status.st_ino)) not in _logs:
        _logs[identity] = path, path.open("rb")


def collect() -> list[str]:
    """Return the first new traceback in each watched log, and stop watching deleted logs."""
    found = []
    for identity, (path, log) in list(_logs.items()):
        status = os.fstat(log.fileno())
        if status.st_size < log.tell():  # truncated for a new server
            log.seek(0)
        before, mark, after = log.read().partition(MARK)
        if mark:
            excerpt = before[-BYTES_BEFORE:] + mark + after[:BYTES_AFTER]
            found.append(f"{path}:\n{excerpt.decode(errors='replace')}")
        if status.st_nlink == 0:
            _logs.pop(identity)[1].close()
    return found


class Tracebacks:
    """A pytest plugin that fails a test if a server logged a traceback.

    It checks after teardown, so it also catches tracebacks during a server's shutdown.
    """

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None]:
        try:
            yield
        finally:
            found = collect()
        if found and not item.get_closest_marker("logs_traceback"):
            pytest.fail("a server logged a traceback\n" + "\n\n".join(found), pytrace=False)

    def pytest_unconfigure(self) -> None:
        while _logs:
            _logs.popitem()[1][1].close()
