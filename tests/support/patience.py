"""Polling with a time limit. SHARDIS_PATIENCE multiplies every limit, for slow or busy machines."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from typing import Any

SCALE = float(os.environ.get("SHARDIS_PATIENCE", "1"))
LIMIT_SECONDS = 60.0
# What a client sees while a process starts or restarts: no connection, or a partial reply.
UNREACHABLE = (OSError, EOFError, ValueError)


def attempts(
    seconds: float = LIMIT_SECONDS,
    what: object = None,
    pause_seconds: float | None = None,
    progress: Callable[[], int] = lambda: 0,
) -> Iterator[None]:
    """Drive a polling loop: yield once per attempt, and raise AssertionError after `seconds`.

    The caller breaks out of the loop on success. `what` is a description for the error message, or
    a function that returns one. The time limit restarts whenever `progress()` increases.
    """
    started, furthest = time.monotonic(), 0
    while True:
        yield
        with contextlib.suppress(*UNREACHABLE):
            if (reached := progress()) > furthest:
                started, furthest = time.monotonic(), reached
        waited = time.monotonic() - started
        if waited >= seconds * SCALE:
            detail = what() if callable(what) else what
            raise AssertionError(f"gave up after {waited:.1f} s" + (f": {detail}" if what else ""))
        # Back off: an INFO every few milliseconds takes much of a core from the awaited work.
        backoff = min(0.002 + waited / 10, max(0.05, waited / 40), 1)
        time.sleep(backoff if pause_seconds is None else pause_seconds)


def until(
    condition: Callable[[], Any],
    seconds: float = LIMIT_SECONDS,
    what: object = None,
    ignoring: tuple[type[BaseException], ...] = UNREACHABLE,
    progress: Callable[[], int] = lambda: 0,
) -> Any:
    """Poll `condition` and return its first true result, or fail after `seconds`.

    An exception in `ignoring` counts as false. `what` goes into the failure message. The time limit
    restarts whenever the result of `progress` increases.
    """
    for _ in attempts(seconds, what, progress=progress):
        with contextlib.suppress(*ignoring):
            if result := condition():
                return result
