"""Keeps an hour of stats for the charts: totals per 10 seconds, and slot stats per minute."""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, Final

STEP_SECONDS: Final = 10
POINTS_MAX: Final = 360
MEANS: Final = (
    *("ops", "memory", "memory_free", "clients", "cpu", "received", "sent", "errors"),
    *("keys", "evicted", "expired"),
)
"""Stats for which a chart point holds the mean of its samples."""
HIGHEST: Final = ("p99", "latency")
"""Stats for which a chart point holds the maximum of its samples."""

MINUTES_MAX: Final = 60
MINUTES_APART: Final = 3
"""Minutes between slot samples while no page is open.

A sample fills up to this many rows of the chart: its own minute and the unsampled ones before it.
"""
SLOTS_TOGETHER: Final = 32
"""Slots per column of the page's slot history chart."""

Point = dict[str, float | None]


class History:
    """The last hour of server-wide stats, as one point per ten seconds, oldest first.

    The last point is still collecting samples.
    """

    def __init__(self) -> None:
        self._points: deque[Point] = deque(maxlen=POINTS_MAX)
        self._restarts: deque[int] = deque(maxlen=POINTS_MAX)
        self._looks = 0  # samples in the last point

    def add(self, at: float, totals: Mapping[str, Any], restarts: int) -> Point:
        """Merge a sample into the chart point for Unix time `at`, and return a copy of the point.

        `totals` holds the sample's server-wide stats. `restarts` is the total number of shard and
        worker restarts so far.
        """
        time = at // STEP_SECONDS * STEP_SECONDS
        if not self._points or self._points[-1]["time"] != time:
            self._points.append(
                {"time": time, **dict.fromkeys(MEANS, 0.0), **dict.fromkeys(HIGHEST)}
            )
            self._restarts.append(restarts)
            self._looks = 0
        point = self._points[-1]
        self._looks += 1
        for name in MEANS:
            mean = point[name] or 0.0
            point[name] = mean + ((totals.get(name) or 0) - mean) / self._looks
        for name in HIGHEST:
            if totals.get(name) is not None:
                point[name] = max(point[name] or 0.0, totals[name])
        return dict(point)

    @property
    def restarts(self) -> int:
        """The number of shard and worker restarts in the last hour."""
        return max(self._restarts[-1] - self._restarts[0], 0) if self._restarts else 0

    def columns(self) -> dict[str, list[float | None]]:
        """Return all points as one list per stat, for the initial page load."""
        return {
            name: [point[name] for point in self._points] for name in ("time", *MEANS, *HIGHEST)
        }


class Minute:
    """One minute of slot stats, summed over groups of adjacent slots and averaged over samples."""

    def __init__(self, time: float) -> None:
        self.time = time
        self.columns: list[array[float]] = []
        self._looks = 0

    def add(self, columns: Sequence[Sequence[float]]) -> None:
        """Add a sample to the averages. O(slots)

        `columns` holds three sequences, indexed by slot: keys, bytes and ops per second.
        """
        found = [
            [
                sum(column[first : first + SLOTS_TOGETHER])
                for first in range(0, len(column), SLOTS_TOGETHER)
            ]
            for column in columns
        ]
        self._looks += 1
        before = self.columns or found
        self.columns = [
            array("f", (old + (new - old) / self._looks for old, new in zip(*pair, strict=True)))
            for pair in zip(before, found, strict=True)
        ]


class SlotHistory:
    """Slot stats for each sampled minute, oldest first."""

    def __init__(self) -> None:
        self._minutes: deque[Minute] = deque(maxlen=MINUTES_MAX)

    def add(self, at: float, columns: Sequence[Sequence[float]]) -> None:
        """Record a sample taken at the Unix time `at`. O(slots)

        `columns` holds three sequences, indexed by slot: keys, bytes and ops per second.
        """
        time = at // 60 * 60
        if not self._minutes or self._minutes[-1].time != time:
            self._minutes.append(Minute(time))
        self._minutes[-1].add(columns)

    def rows(self, at: float, measure: int) -> bytes:
        """Return one slot stat for the hour before Unix time `at`, as rows of 32-bit floats.

        `measure` selects keys (0), bytes (1) or ops per second (2). Each minute with data has one
        row: its age in minutes, then the sum for each group of SLOTS_TOGETHER adjacent slots.
        """
        now = int(at // 60)
        found = []
        next_one = int(self._minutes[0].time // 60) if self._minutes else 0
        for minute in self._minutes:
            last = int(minute.time // 60)
            for number in range(max(next_one, last - MINUTES_APART + 1), last + 1):
                if now - number < MINUTES_MAX:
                    found.append(array("f", [now - number, *minute.columns[measure]]))
            next_one = last + 1
        return b"".join(row.tobytes() for row in found)
