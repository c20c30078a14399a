"""Detects connections spread unevenly over the I/O workers, for `doctor` and the dashboard."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from shardctl.common.status import Process, Status, process_name

RATIO_MIN: Final = 2
DIFFERENCE_MIN: Final = 10
"""A smaller difference in connections is normal, whatever the ratio."""
ADVICE: Final = (
    "Connections stay with their worker, and new ones go to the worker with the fewest. If one "
    "worker is short of CPU time, make clients reconnect, for example with "
    "'shardctl clients --kill'."
)


@dataclass(frozen=True, slots=True)
class WorkerSkew:
    """An imbalance in client connections: the worker with the most, and the one with the fewest."""

    most: Process
    fewest: Process

    @property
    def ratio(self) -> float:
        return float(self.most["connections"] / max(self.fewest["connections"], 1))

    def describe(self) -> str:
        return (
            f"Connections are uneven: {process_name(self.most)} has {self.most['connections']} "
            f"connections, and {process_name(self.fewest)} has {self.fewest['connections']}"
        )


def find(status: Status) -> WorkerSkew | None:
    """Return the workers with the most and fewest connections, or None if the spread is small.

    Draining and unresponsive workers are ignored.
    """
    workers = [one for one in status.workers if one["state"] == "up"]
    workers.sort(key=lambda one: one["connections"])
    if not workers or workers[-1]["connections"] - workers[0]["connections"] < DIFFERENCE_MIN:
        return None
    skew = WorkerSkew(workers[-1], workers[0])
    return skew if skew.ratio >= RATIO_MIN else None
