"""Keeps what the replicator holds for replicas and backups within the free memory.

It holds the stream of a copy that lags or syncs, the part of a snapshot that a receiver has yet to
read, and writes that wait behind a slow shard. When memory is short, the first two move to disk,
and then the backlog itself. If that does not suffice, actors/ipc/pressure decides what is dropped.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple, Protocol

from actors.ipc.pressure import PRESSURE, Holder, Level
from replication.history import History
from replication.primary.connection import Replica
from replication.primary.full_sync import NO_MEMORY, FullSync
from replication.spill import Spill, SpillDisk
from replication.stream.source import Stream

TAIL_BYTES: Final = 4 << 20
"""The newest part of the stream stays in memory, so a replica that keeps up needs no disk."""
SPARE_BYTES: Final = 1 << 20
MERGER_STALL_SECONDS: Final = 10.0
"""Dropping the merger's writes costs every replica a full sync, so a slow shard gets longer."""
NO_DISK: Final = "too little disk space is left for its output"


class Owner(Protocol):
    """What `CopyMemory` needs of `Replicas`."""

    history: History
    all: tuple[Replica, ...]
    confirmed_offset: Callable[[], int | None]

    @property
    def syncs(self) -> list[FullSync]: ...
    @property
    def backlog_size(self) -> int: ...
    def trim(self) -> None: ...
    def drop_for(self, shortage: str, replica: Replica) -> None: ...


class Holding(NamedTuple):
    """Memory that `drop` frees, at least if it is repeated for copies that share it."""

    size: int
    drop: Callable[[], None]


class CopyMemory:
    """Spills, reports and drops the output of `replicas`."""

    def __init__(self, replicas: Owner, stream: Stream, disk: SpillDisk) -> None:
        self._replicas = replicas
        self._history = replicas.history
        self._stream = stream
        self._disk = disk
        self._spill: Spill | None = None
        self._spill_goal = 0  # the offset before which the stream is moving to disk
        self._reported = 0
        self._merging_at = time.monotonic()  # when the merger last had no queue, or made progress
        self._emitted_bytes = -1

    @property
    def spilled_bytes(self) -> int:
        backlog = self._history.backlog
        return 0 if backlog is None else backlog.memory_start - backlog.start

    def read_spilled(self, offset: int) -> asyncio.Future[bytes]:
        assert self._spill is not None
        assert self._spill.backlog is self._history.backlog
        return self._spill.read(offset)

    def every_second(self) -> None:
        if self._history.backlog is not None:
            self._history.backlog.free_spares(SPARE_BYTES)

    def tick(self) -> None:
        """Call this several times a second."""
        if self._spill is not None:
            if self._spill.is_crowded:
                self._give_up_files(self._spill, self._cursors())
            self._spill.measure()
        for sync in self._replicas.syncs:
            if sync.spill.is_crowded:
                self._give_up_files(sync.spill, sync.cursors)
            sync.spill.measure()
        self.relieve()

    def relieve(self) -> None:
        """Apply the remedies for the current level. Call this after every STEP_BYTES of growth."""
        spill, until = self._current_spill(), self._disposable_end()
        holdings = list(self._holdings(spill, until))
        held = sum(whole.size for whole, _ in holdings)
        if held or self._reported:
            PRESSURE.report(Holder.COPIES, held, sum(stalled.size for _, stalled in holdings))
            self._reported = held
        for sync in self._replicas.syncs:
            sync.relieve()
        if spill is not None:
            self._spill_stream(spill, until)
        if held and (drop := PRESSURE.claim_drop(Holder.COPIES)):
            max((pair[drop.is_stalled] for pair in holdings), key=lambda one: one.size).drop()
            self._replicas.trim()
            if self._history.backlog is not None:
                self._history.backlog.free_spares(0)
            PRESSURE.report(Holder.COPIES, 0)  # until the next call has counted again

    def _spill_stream(self, spill: Spill, until: int) -> None:
        """Move the stream to disk, and finish that even if the shortage ends meanwhile.

        Stopping at once would leave the server on the brink, with no room for a large write.
        """
        if level := PRESSURE.poll():
            spill.backlog.free_spares(SPARE_BYTES)
            goal = self._unneeded_end(until) if level >= Level.HOLD_BACK else until
            self._spill_goal = max(self._spill_goal, goal)
        spill.write_until(self._spill_goal)

    def _unneeded_end(self, until: int) -> int:
        """Extend `_disposable_end` by the part of the backlog that only a reconnection needs."""
        now, seconds, cursors = time.monotonic(), PRESSURE.stall_seconds, self._cursors().items()
        needed = [at for one, at in cursors if at >= until and not one.is_stalled(now, seconds)]
        if (confirmed := self._replicas.confirmed_offset()) is not None:
            needed.append(confirmed)
        return min([self._history.offset - TAIL_BYTES, *needed])

    def _current_spill(self) -> Spill | None:
        backlog = self._history.backlog
        if self._spill is not None and self._spill.backlog is not backlog:
            self._spill.close()
            self._spill = None
        if self._spill is not None:
            self._spill.trim()
        elif backlog is not None:
            self._spill, self._spill_goal = Spill(backlog, self._disk, self.relieve), 0
        return self._spill

    def _disposable_end(self) -> int:
        """Return the offset from which no copy is to blame for the stream's memory.

        That covers repl-backlog-size, and the writes for which clients await a synchronous replica.
        """
        end = self._history.offset - max(self._replicas.backlog_size, TAIL_BYTES)
        confirmed = self._replicas.confirmed_offset()
        return end if confirmed is None else min(end, confirmed)

    def _cursors(self) -> dict[Replica, int]:
        return {one: one.cursor for one in self._replicas.all if one.cursor is not None}

    def _holdings(self, spill: Spill | None, until: int) -> Iterator[tuple[Holding, Holding]]:
        """Yield each buffer's disposable memory, and the part that only stalled copies need."""
        if spill is not None and spill.backlog.memory_start < until:
            yield self._shares(self._cursors(), spill.backlog.memory_start, until)
        for sync in self._replicas.syncs:
            backlog = sync.spill.backlog
            yield self._shares(sync.cursors, backlog.memory_start, backlog.end)
        queued, now = self._stream.queued_bytes, time.monotonic()
        if queued < TAIL_BYTES or self._stream.emitted_bytes != self._emitted_bytes:
            self._merging_at, self._emitted_bytes = now, self._stream.emitted_bytes
        if queued >= TAIL_BYTES:
            is_stalled = now - self._merging_at > MERGER_STALL_SECONDS
            yield (
                Holding(queued, self._stream.shed),
                Holding(queued * is_stalled, self._stream.shed),
            )

    def _shares(
        self, cursors: Mapping[Replica, int], start: int, end: int
    ) -> tuple[Holding, Holding]:
        """Return the holdings of a buffer whose bytes from `start` to `end` could be freed."""
        now, seconds = time.monotonic(), PRESSURE.stall_seconds
        start = max(start, lowest := min(cursors.values(), default=end))
        moving = (at for one, at in cursors.items() if not one.is_stalled(now, seconds))
        needed = min([end, *moving])
        slowest = [one for one, at in cursors.items() if at == lowest][:1]
        stalled = [one for one, at in cursors.items() if at < needed]
        return (
            Holding(max(end - start, 0), partial(self._drop, slowest, NO_MEMORY)),
            Holding(max(needed - start, 0), partial(self._drop, stalled, NO_MEMORY)),
        )

    def _give_up_files(self, spill: Spill, cursors: Mapping[Replica, int]) -> None:
        end = spill.backlog.memory_start
        self._drop([one for one, at in cursors.items() if at < end], NO_DISK)
        spill.backlog.trim(end)
        spill.trim()

    def _drop(self, replicas: Iterable[Replica], reason: str) -> None:
        for replica in replicas:
            self._replicas.drop_for(reason, replica)
