"""Names the paths that a cross-shard request can take, and counts them for INFO batching.

docs/internals/transactions.md describes each path. Batches are missing here, because the batcher
counts them as `batched_requests`.
"""

from __future__ import annotations

from array import array
from enum import IntEnum
from typing import Final


class RequestPath(IntEnum):
    """A path, whose value is its index in `PathCounters.counts`."""

    FAN_OUT = 0
    SUMMARY = 1
    LOCK_FREE_READ = 2
    ONE_PHASE = 3
    BUNDLE = 4
    TWO_PHASE = 5
    SERIES_BATCH = 6
    WAIT = 7
    DELEGATED_WAIT = 8
    PIPELINED_EXEC = 9
    PIPELINED_SCRIPT = 10
    OWN_LOCKING = 11
    LOCKED_FAN_OUT = 12
    SERIES_PLAN = 13
    STEPWISE_PLAN = 14


PATH_FIELDS: Final = tuple(f"path_{path.name.lower()}" for path in RequestPath)
"""The counters' names, both in a worker's stats and in INFO."""


class PathCounters:
    """How many of one worker's requests have taken each path."""

    def __init__(self) -> None:
        # The native coordinator increments the items directly, so never replace the array.
        self.counts: Final = array("Q", [0] * len(RequestPath))

    def count(self, path: RequestPath, requests: int = 1) -> None:
        self.counts[path] += requests

    @property
    def stats(self) -> dict[str, int]:
        return dict(zip(PATH_FIELDS, self.counts, strict=True))

    def reset_stats(self) -> None:
        for path in RequestPath:
            self.counts[path] = 0
