"""Tracks CLUSTER MIGRATESLOTS migrations, for reporting in Valkey 9's format.

Each migration runs as an ordinary slot move job (move_job.py). This module keeps the extra details
that Valkey reports about recent migrations.
"""

from __future__ import annotations

import os
import time
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.slot_map import slots_in
from router.control.topology.retry import MoveError
from router.control.topology.slot_migration.move_job import Job
from router.control.topology.slot_migration.mover import SlotMover

KEPT: Final = 100
"""The number of migrations kept for listing. Unfinished ones are never dropped."""
STATES: Final = {
    "waiting": b"waiting-to-snapshot",
    "moving": b"snapshotting",
    "done": b"success",
}
"""Valkey's names for job states. The other states have the same name in both."""

Ranges = Sequence[tuple[int, int]]


@dataclass(frozen=True, slots=True)
class Migration:
    """A CLUSTER MIGRATESLOTS migration between two nodes.

    `job` is the background job that moves the slots.
    """

    name: bytes
    source: bytes  # node IDs, which unlike indexes survive a resize
    target: bytes
    ranges: Ranges
    job: Job
    created: float  # Unix time

    @property
    def state(self) -> bytes:
        """The migration's state, as Valkey names it."""
        return STATES.get(self.job.state, self.job.state.encode())

    @property
    def updated(self) -> float:
        """The Unix time of the last state change."""
        since = self.job.ended or self.job.started
        return time.time() - time.monotonic() + since if since else self.created


class Migrations:
    """Starts, lists and cancels the CLUSTER MIGRATESLOTS migrations of all nodes."""

    def __init__(self, moves: SlotMover) -> None:
        self._moves = moves
        self._all: list[Migration] = []

    def begin(self, wanted: Iterable[tuple[bytes, Ranges, bytes, int]]) -> None:
        """Start migrations, each given as (source ID, ranges, target ID, target shard).

        Raises MoveError, in which case none of them starts.
        """
        found: list[Migration] = []
        try:
            for source, ranges, target, shard in wanted:
                slots = slots_in(ranges)
                job = self._moves.begin(slots, shard, is_forced=len(slots) == 1)
                name = os.urandom(20).hex().encode()
                found.insert(0, Migration(name, source, target, ranges, job, time.time()))
        except MoveError:
            for one in found:
                self._moves.cancel(one.job.id)
            raise
        self._all[:0] = found
        for old in [one for one in self._all[KEPT:] if not one.job.is_under_way]:
            self._all.remove(old)

    def of(self, nodes: Container[bytes]) -> list[Migration]:
        """Return the migrations from or to any of the node IDs in `nodes`, newest first."""
        return [one for one in self._all if one.source in nodes or one.target in nodes]

    def cancel(self, sources: Container[bytes]) -> bool:
        """Cancel the active migrations from the node IDs in `sources`. Return False if none."""
        found = [one for one in self._all if one.source in sources and one.job.is_under_way]
        for one in found:
            self._moves.cancel(one.job.id)
        return bool(found)
