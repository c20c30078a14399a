"""Moves that clients have asked for by CLUSTER MIGRATESLOTS, as Valkey 9 shows them.

Each one is a job of router/control/topology/moves. What is told of it besides is here, for as long
as it is one of the last ones.
"""

from __future__ import annotations

import os
import time
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from cluster.slot_map import slots_in
from router.control.topology.retry import MoveError

if TYPE_CHECKING:
    from router.control.topology.job import Job
    from router.control.topology.moves import Moves

KEPT: Final = 100
"""Finished ones that are still shown, less those that are not finished."""
STATES: Final = {
    "waiting": b"waiting-to-snapshot",
    "moving": b"snapshotting",
    "done": b"success",
}
"""Of a job, in Valkey's words; the others are the same."""

Ranges = Sequence[tuple[int, int]]


@dataclass(frozen=True, slots=True)
class Migration:
    """Ranges of slots on their way from one node to another; `job` says how far it is."""

    name: bytes
    source: bytes  # ids of nodes, which stay theirs when others go
    target: bytes
    ranges: Ranges
    job: Job
    created: float  # as time.time

    @property
    def state(self) -> bytes:
        """What it does, or how it has ended."""
        return STATES.get(self.job.state, self.job.state.encode())

    @property
    def updated(self) -> float:
        """When its state has changed last, as time.time."""
        since = self.job.ended or self.job.started
        return time.time() - time.monotonic() + since if since else self.created


class Migrations:
    """Those of all nodes, the last one first."""

    def __init__(self, moves: Moves) -> None:
        self._moves = moves
        self._all: list[Migration] = []

    def begin(self, wanted: Iterable[tuple[bytes, Ranges, bytes, int]]) -> None:
        """Move slots of a node: its id, their ranges, and the id and number of who gets them.

        Raises MoveError: then none of them moves.
        """
        found: list[Migration] = []
        try:
            for source, ranges, target, shard in wanted:
                job = self._moves.begin(slots_in(ranges), shard)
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
        """Those from one of these nodes, or to one."""
        return [one for one in self._all if one.source in nodes or one.target in nodes]

    def cancel(self, sources: Container[bytes]) -> bool:
        """Leave all slots where they are that these nodes give away; False: there are none."""
        found = [one for one in self._all if one.source in sources and one.job.is_under_way]
        for one in found:
            self._moves.cancel(one.job.id)
        return bool(found)
