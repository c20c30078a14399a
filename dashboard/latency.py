"""Computes the single latency figure that the dashboard shows for the whole server.

It is the larger of two values:

- The recent p99 of the slowest command. One p99 over all commands would hide a slow command behind
  a frequent fast one.
- The time that commands wait in a shard's queue. The p99 of a single-shard command leaves this out,
  so the I/O workers measure it by timing round trips to the shards.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from dashboard.stats import Histogram, InfoSample, grown, parse_histogram, percentile

SECTION: Final = "commandlatency"
FIELD: Final = "latency_histogram_usec_"
INTERVAL_SECONDS: Final = 1.5
"""The minimum interval between fetches of SECTION, which makes the server merge all histograms."""


class CommandLatency:
    """Computes the dashboard's overall latency: the highest recent p99 of any command.

    It keeps the per-command latency histograms of the last `window_seconds`.
    """

    def __init__(self, window_seconds: float) -> None:
        self._window_seconds = window_seconds
        self._samples: deque[tuple[float, dict[str, Histogram]]] = deque()
        self._queue_wait: int | None = None

    def is_due(self, now: float) -> bool:
        return len(self._samples) < 2 or abs(now - self._samples[-1][0]) >= INTERVAL_SECONDS

    def clear(self) -> None:
        self._samples.clear()
        self._queue_wait = None

    def add(self, look: InfoSample) -> None:
        """Record the latency histograms from an INFO sample that has the commandlatency section."""
        # The per-shard histograms would not do, because they miss the time that a cross-shard
        # command waits for locks and for other shards.
        histograms = {
            name.removeprefix(FIELD): parse_histogram(text)
            for name, text in look.info.items()
            if name.startswith(FIELD)
        }
        self._queue_wait = int(look.info.get("queue_wait_usec", 0)) or None
        samples = self._samples
        samples.append((look.at, histograms))
        while len(samples) > 2 and abs(look.at - samples[0][0]) > self._window_seconds:
            samples.popleft()

    def totals(self) -> dict[str, Any]:
        """Return {"latency": the highest p99 in microseconds, "slowest_command": its command}.

        If the wait in a shard's queue is longer than every p99, that wait is the latency, and the
        command is None. Both are None if there is no data.
        """
        latency: float | None = self._queue_wait
        slowest = None
        for name, histogram in self._samples[-1][1].items() if self._samples else ():
            p99 = percentile(grown(histogram, self._samples[0][1].get(name, {})), 99)
            if p99 is not None and (latency is None or p99 > latency):
                latency, slowest = p99, name
        return {"latency": latency, "slowest_command": slowest}
