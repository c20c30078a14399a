"""Buffers the `redis.log` output of a script run that may be rolled back and repeated."""

from __future__ import annotations

import logging
import time
from typing import Final

LINES_MAX: Final = 4096
SECONDS_MAX: Final = 1.0

logger = logging.getLogger("shardis")


class HeldLog:
    """The buffered `redis.log` lines of one script run.

    Do not create this object until the first line is logged, because `is_due` measures the lines'
    age from the object's creation.
    """

    def __init__(self) -> None:
        self.lines: list[tuple[int, str, str]] = []  # arguments of Logger.log
        self._due = time.monotonic() + SECONDS_MAX

    def is_due(self) -> bool:
        """Whether the buffered log lines are too many or too old to wait for the script's end."""
        return len(self.lines) > LINES_MAX or time.monotonic() > self._due

    def write(self) -> None:
        for line in self.lines:
            logger.log(*line)
