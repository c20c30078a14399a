"""Samples the keys of cross-shard requests that cannot be split into independent parts.

The samples feed INFO crosskeys and auto-unite, which co-locates keys that are used together.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from protocol.table import NativeTable
from router.worker.batching.prefixes import PrefixCounts

KEYS_MAX: Final = 24
DENSE: Final = 7
SPARSE: Final = 127
"""Requests per sample. Both are primes, so that every step of a repeating sequence is sampled."""
DENSE_SAMPLES_MAX: Final = 96
"""After this many samples in one second, switch from DENSE to SPARSE to bound the CPU cost."""
TRACKED_MAX: Final = 1024
REPORTED_MAX: Final = 32
KEY_BYTES_MAX: Final = 256
"""Longer key names are truncated."""


class Sampler:
    """Estimates which keys are used most by cross-shard requests, from samples, in bounded memory.

    The keys of each sampled request are also passed to the callback `report`.
    """

    def __init__(
        self, table: NativeTable, report: Callable[[list[bytes]], None], clock: Callable[[], float]
    ) -> None:
        self.report = report
        self.prefixes = PrefixCounts(clock)
        self.interval = DENSE
        self._table = table
        self._clock = clock
        self._second = 0
        self._samples = 0  # samples taken in that second
        self._counts: Counter[bytes] = Counter()  # samples per key
        self._requests: Counter[bytes] = Counter()  # the requests that those samples represent

    def note(self, commands: Iterable[list[bytes]]) -> None:
        """Count the keys of one sampled request, which consists of `commands`.

        Call this for one in every `self.interval` requests. Each call may change that interval.
        """
        keys = list(islice(self._keys_of(commands), KEYS_MAX))
        self.report(keys)
        self.prefixes.note(keys, self.interval)
        for key in {key[:KEY_BYTES_MAX] for key in keys}:
            self._counts[key] += 1
            self._requests[key] += self.interval
        if len(self._counts) > TRACKED_MAX:
            for key, _ in self._counts.most_common()[TRACKED_MAX // 2 :]:
                del self._counts[key], self._requests[key]
        second, self._second = self._second, int(self._clock())
        self._samples = self._samples + 1 if second == self._second else 0
        self.interval = DENSE if self._samples < DENSE_SAMPLES_MAX else SPARSE

    def _keys_of(self, commands: Iterable[list[bytes]]) -> Iterator[bytes]:
        for args in commands:
            for at in self._table.keys(self._table.lookup(args), args) or ():
                yield args[at]

    def top(self) -> list[tuple[bytes, int]]:
        """Return the most often sampled keys, each with its estimated number of requests.

        Keys that were sampled only once are left out.
        """
        counts = self._counts.most_common(REPORTED_MAX)
        return [(key, self._requests[key]) for key, count in counts if count > 1]

    def clear(self) -> None:
        self._counts.clear()
        self._requests.clear()
        self.prefixes.clear()
