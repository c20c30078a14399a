"""Holds back the `redis.log` output of a run that may be discarded."""

from __future__ import annotations

import logging
import time
from typing import Final

LINES_MAX: Final = 4096
SECONDS_MAX: Final = 1.0

logger = logging.getLogger("shardis")


class HeldLog:
    """The buffered `redis.log` lines of one run. Create it when the first line is logged."""

    def __init__(self) -> None:
        self.lines: list[tuple[int, str, str]] = []  # arguments of Logger.log
        self._due = time.monotonic() + SECONDS_MAX

    def is_due(self) -> bool:
        """Whether to write the lines even though their script is still running."""
        return len(self.lines) > LINES_MAX or time.monotonic() > self._due

    def write(self) -> None:
        for line in self.lines:
            logger.log(*line)
