"""Lets a shard fsync the AOF of another shard that is busy, stopped or dead.

After a power failure, recovery keeps a write only if all earlier writes on the other shards reached
the disk too. So if one shard stopped fsyncing, every shard could lose the writes made since then.
To prevent that, each shard publishes a deadline for its next fsync. If it misses the deadline,
another shard fsyncs its file.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from actors.ipc.aof_board import AofBoard
from persistence.aof import manifest as manifests
from persistence.files.disk import Disk

INTERVAL_MS: Final = 1000
GRACE_MS: Final = 250
"""How late a shard's own fsync may be before a peer performs it."""
NEVER_MS: Final = (1 << 63) - 1


class PeerSync:
    """Fsyncs the AOF of any other shard that has missed its own fsync deadline."""

    def __init__(
        self,
        board: AofBoard,
        index: int,
        disk: Disk,
        directory_of: Callable[[int], Path],
        name: str,
    ) -> None:
        self._board = board  # all shards' AOF positions and fsync deadlines, in shared memory
        self._index = index  # this shard's number
        self._disk = disk
        self._directory_of = directory_of  # returns a shard's AOF directory
        self._name = name  # appendfilename
        self._in_flight: set[int] = set()

    def postpone_own(self, now: float) -> None:
        """Set the deadline for this shard's next AOF fsync to INTERVAL_MS after `now`.

        Other shards fsync this shard's AOF themselves if it misses the deadline.
        """
        self._board.set_sync_due(self._index, int(now * 1000) + INTERVAL_MS)

    def sync_overdue(self, shards: int, now: float) -> None:
        due_ms = int(now * 1000) - GRACE_MS
        for shard in self._board.overdue(shards, due_ms):
            if shard != self._index and shard not in self._in_flight:
                self._board.set_sync_due(shard, due_ms + INTERVAL_MS)  # so no other shard does it
                self._in_flight.add(shard)
                self._start(shard, partial(self._in_flight.discard, shard))

    async def sync_all(self, shards: int) -> None:
        """Fsync every other shard's AOF that has unsynced writes, even if it is not overdue.

        `shards` is the number of shards.
        """
        for shard in self._board.overdue(shards, NEVER_MS):
            if shard != self._index:
                done = asyncio.Event()
                self._start(shard, done.set)
                await done.wait()

    def _start(self, shard: int, on_done: Callable[[], object]) -> None:
        """Start an fsync of another shard's AOF, and call `on_done` when it succeeds or fails.

        After a failure, that AOF still counts as unsynced. Reporting the error is left to the shard
        that owns it.
        """
        sequence, directory = self._board.published(shard), self._directory_of(shard)

        def synced(problem: int) -> None:
            if not problem:
                self._board.set_synced_by_peer(shard, sequence)
            on_done()

        try:
            # A rewrite lists the next incr file before the shard switches to it.
            parts = manifests.read(directory, self._name).increments
            paths = (directory / part.name for part in reversed(parts))
            descriptor = os.open(next(path for path in paths if path.stat().st_size), os.O_RDONLY)
        except OSError, manifests.ManifestError, StopIteration:
            on_done()
        else:
            self._disk.close_file(descriptor, synced)  # fsyncs first
