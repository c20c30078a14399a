"""The keys that appear most often in dependent cross-shard requests, for INFO crosskeys."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

TRACKED_MAX: Final = 1024
REPORTED_MAX: Final = 32
KEY_BYTES_MAX: Final = 256
"""Longer names are truncated."""


class FrequentKeys:
    """Approximate counts in bounded memory: when the table is full, its rarer half is dropped."""

    def __init__(self, weight: int) -> None:
        self._weight = weight  # requests per sample
        self._counts: Counter[bytes] = Counter()

    def note(self, keys: Iterable[bytes]) -> None:
        """Count the keys of one sampled request."""
        self._counts.update({key[:KEY_BYTES_MAX] for key in keys})
        if len(self._counts) > TRACKED_MAX:
            self._counts = Counter(dict(self._counts.most_common(TRACKED_MAX // 2)))

    def top(self) -> list[tuple[bytes, int]]:
        """Keys that were sampled more than once, with their estimated number of requests."""
        counts = self._counts.most_common(REPORTED_MAX)
        return [(key, count * self._weight) for key, count in counts if count > 1]

    def clear(self) -> None:
        self._counts.clear()
