"""Shares the server's status in memory, so that workers can answer INFO, ROLE and CONFIG GET.

router/worker/polls builds those replies.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from actors.ipc.aof_board import AofBoard
from actors.ipc.aof_records import AofRecords
from actors.ipc.bulletin import Bulletin
from actors.ipc.live_counts import LiveCounts
from actors.ipc.vitals import shared_words


@dataclass(frozen=True, slots=True)
class StatusBoard:
    """The server status in shared memory, from which workers answer INFO, ROLE and CONFIG GET.

    Shards and workers write their own counters, shards also their AOF state, and the router the
    rest. Create it before the first fork.
    """

    # The router refreshes its fields before it sends any control message, so the recipient never
    # sees a status that is older than the message.
    aof_records: AofRecords = field(default_factory=AofRecords)
    aof_board: AofBoard = field(default_factory=AofBoard)
    counts: LiveCounts = field(default_factory=LiveCounts)
    config: Bulletin = field(default_factory=Bulletin)
    """The value of each config directive, as CONFIG GET shows it."""
    role: Bulletin = field(default_factory=Bulletin)
    """The replication role, as a RoleState (replication/report)."""
    replica_count: memoryview = field(default_factory=lambda: shared_words(1))
    """The number of connected replicas, including those that are still syncing."""
    changed_at: memoryview = field(default_factory=lambda: shared_words(1))
    """When the status last changed, in monotonic ns. INFO data cached before then is outdated."""
    peak_memory: memoryview = field(default_factory=lambda: shared_words(1))
    """The highest used_memory that the router or a worker has seen."""

    def note_memory(self, used: int) -> int:
        """Record a reading of used_memory, and return the peak. A concurrent one may be lost."""
        if used > self.peak_memory[0]:
            self.peak_memory[0] = used
        return max(self.peak_memory[0], used)
