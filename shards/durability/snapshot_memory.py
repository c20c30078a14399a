"""Reports the old values that a snapshot holds, and ends it if memory runs out because of them."""

from __future__ import annotations

import errno
import time
from typing import Final

from actors.ipc.pressure import PRESSURE, STALL_SECONDS, STEP_BYTES, Holder
from actors.system.footprint import SAVE_BYTES
from persistence.snapshot.snapshot import Snapshot
from persistence.snapshot.snapshot_file import SnapshotFile

REPORT_SECONDS: Final = 0.05
STALLED_SECONDS: Final = 2 * STALL_SECONDS
"""The replicator acts first, because it can drop a stalled receiver and keep the others."""
NO_MEMORY: Final = "too little memory is left for the keys that clients have changed meanwhile"


class SnapshotMemory:
    """Watches one snapshot, which needs `queue_bytes` for its own output in any case.

    A save is never ended for the SAVE_BYTES that the advised `maxmemory` leaves it.
    """

    def __init__(self, snapshot: Snapshot, file: SnapshotFile, queue_bytes: int) -> None:
        self._snapshot = snapshot
        self._file = file
        self._allowed = queue_bytes if file.is_socket else SAVE_BYTES + queue_bytes
        self._reported = self._written = 0
        self._reported_at = self._written_at = time.monotonic()

    def check(self) -> None:
        """Call this between the snapshot's steps. Raises OSError if it must end."""
        held = max(self._file.waiting + self._snapshot.pending_bytes - self._allowed, 0)
        if not held and not self._reported:
            return
        now = time.monotonic()
        if held < self._reported + STEP_BYTES and now < self._reported_at + REPORT_SECONDS:
            return
        if self._file.written != self._written or not self._reported:
            self._written, self._written_at = self._file.written, now
        self._reported, self._reported_at = held, now
        PRESSURE.report(Holder.SNAPSHOTS, held, held * (now - self._written_at > STALLED_SECONDS))
        if PRESSURE.claim_drop(Holder.SNAPSHOTS):
            raise OSError(errno.ENOMEM, NO_MEMORY)

    def close(self) -> None:
        if self._reported:
            PRESSURE.report(Holder.SNAPSHOTS, 0)
