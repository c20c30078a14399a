"""Keeps per-shard time series for the charts in memory, at one resolution per time range.

To chart another stat, add an entry to SERIES: the page builds its charts from that table.
"""

from __future__ import annotations

import math
from array import array
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Literal


@dataclass(frozen=True, slots=True)
class Series:
    """The definition of one charted stat: its field name, title, unit and aggregation."""

    name: str  # a per-shard stat from stats.shown(), or a field of a line in INFO shards
    title: str
    unit: Literal["count", "bytes", "percent", "microseconds", "milliseconds"]
    peak: bool = False  # a point holds the maximum of its samples instead of their average
    overview: bool = False  # shown on the main page as well as in the detail view


SERIES: Final = (
    Series("ops", "Throughput (ops/s)", "count", overview=True),
    Series("p99", "Latency (p99)", "microseconds", peak=True, overview=True),
    Series("cpu", "CPU", "percent", overview=True),
    Series("memory", "Data memory", "bytes", overview=True),
    Series("evicted", "Evicted keys per second", "count", overview=True),
    Series("expired", "Expired keys per second", "count", overview=True),
    Series("resident", "RSS", "bytes"),
    Series("keys", "Keys", "count"),
    Series("p50", "Latency (p50)", "microseconds"),
    Series("queued", "Command queue", "bytes", peak=True),
    Series("unsynced", "AOF fsync lag", "milliseconds", peak=True),
)
RANGES: Final = {300: 2, 3600: 10, 86400: 240}
"""Maps the length of each time range to the interval between its points, both in seconds."""
GAP_SECONDS: Final = 30
"""A chart shows a gap where no sample was taken for this long."""

Sample = Sequence[Mapping[str, Any]]
"""The stats of each shard, keyed by series name. A missing or None value means unknown."""


@dataclass(slots=True)
class Point:
    """The values of all charted series at one time.

    `values` holds every series of shard 0, then of shard 1, and so on. NaN stands for unknown.
    """

    time: int
    values: array[float] = field(default_factory=lambda: array("d"))

    def value(self, index: int) -> float | None:
        if index >= len(self.values) or math.isnan(self.values[index]):
            return None
        return round(self.values[index], 2)


class Timeline:
    """The chart points of the last `seconds` seconds, one per `step` seconds, oldest first.

    The last point is still collecting samples.
    """

    def __init__(self, seconds: int, step: int, series: Sequence[Series] = SERIES) -> None:
        self._series = series
        self._seconds = seconds
        self._step = step
        self._points: deque[Point] = deque()  # at most seconds / step + 1
        self._weights: list[float] = []  # seconds sampled so far for each value of the last point

    def add(self, at: float, seconds: float, shards: Sample) -> None:
        """Record a sample that covers the `seconds` before Unix time `at`. O(shards * series)

        `shards` has one dict of stats for each line of the chart: a shard or a replication peer.
        """
        values = self._point_at(at).values
        missing = len(shards) * len(self._series) - len(values)
        values.extend([math.nan] * missing)
        self._weights.extend([0.0] * missing)
        sampled = ((series, shard.get(series.name)) for shard in shards for series in self._series)
        for index, (series, value) in enumerate(sampled):
            if value is None:
                continue
            # Averages are weighted by time, because sampling speeds up while a page is open.
            self._weights[index] += seconds
            if math.isnan(values[index]):
                values[index] = value
            elif series.peak:
                values[index] = max(values[index], value)
            elif seconds:
                values[index] += (value - values[index]) * seconds / self._weights[index]

    def erase(self, line: int) -> None:
        """Set all recorded values of one chart line (a shard or a replication peer) to unknown."""
        width = len(self._series)
        for point in self._points:
            for index in range(line * width, min((line + 1) * width, len(point.values))):
                point.values[index] = math.nan

    def _point_at(self, at: float) -> Point:
        points, time = self._points, int(at // self._step * self._step)
        if points and points[-1].time == time:
            return points[-1]
        while points and points[-1].time >= time:  # the clock was set back
            points.pop()
        if points and time - points[-1].time > max(self._step, GAP_SECONDS):
            points.append(Point(points[-1].time + self._step))
        points.append(Point(time))
        self._weights = []
        while points[0].time < time - self._seconds:
            points.popleft()
        return points[-1]

    def export(self, since: int = 0) -> dict[str, Any]:
        """Return the chart data from the Unix time `since` on, always including the last point.

        The "values" entry is indexed as [series name][shard][point].
        """
        points = [one for one in self._points if one.time >= since or one is self._points[-1]]
        shards = max((len(point.values) for point in points), default=0) // len(self._series)
        return {
            "series": [asdict(series) for series in self._series],
            "time": [point.time for point in points],
            "values": {
                series.name: [
                    [point.value(shard * len(self._series) + index) for point in points]
                    for shard in range(shards)
                ]
                for index, series in enumerate(self._series)
            },
        }
