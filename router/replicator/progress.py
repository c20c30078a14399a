"""Detects replication stalls: input is pending, but the offset is not advancing."""

from __future__ import annotations

import time
from collections.abc import Iterator

from replication.status import SILENT_REPLICA, STALL_SECONDS_MIN, Stall, Status
from replication.stream.source import Stream


class Progress:
    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._is_draining = False
        self._waiting: dict[tuple[str, int], float] = {}  # (reason, offset) -> time first seen

    def check(self, status: Status) -> None:
        """Track how long each stage of replication has had pending input without advancing.

        The stages are reading the shards' writes, applying the primary's stream, and getting each
        replica's acknowledgement. Call this about once a second.
        """
        if not self._is_draining:
            self._is_draining = True
            self._stream.after_drain(self._drained)
        now = time.monotonic()
        self._waiting = {key: self._waiting.get(key, now) for key in self._pending(status)}

    def longest_stall(self, status: Status) -> Stall | None:
        """Return how long replication has been stalled and why, or None if it is making progress.

        A stall means that data has been waiting for at least STALL_SECONDS_MIN while the offset
        stood still. Of several stalls, the longest is returned, but local ones outrank those of
        replicas.
        """
        now = time.monotonic()
        stalls = (
            Stall(int(now - self._waiting.get(key, now)), key[0]) for key in self._pending(status)
        )
        return max(
            (one for one in stalls if one.seconds >= STALL_SECONDS_MIN),
            key=lambda one: (not one.reason.endswith(SILENT_REPLICA), one),
            default=None,
        )

    def _drained(self) -> None:
        self._is_draining = False

    def _pending(self, status: Status) -> Iterator[tuple[str, int]]:
        """Yield a (stall message, offset) pair for each place where replication data is waiting.

        If the same pair keeps appearing, that place is making no progress.
        """
        if self._is_draining:
            yield "the shards' writes are not reaching the stream", status.offset
        if status.link.state == "connected" and status.link.read_offset > status.offset:
            yield "the primary's stream is not being applied", status.offset
        for one in status.replicas:
            is_loading = one.offset == 0 and one.lag_seconds < STALL_SECONDS_MIN
            is_behind = one.acknowledges and one.offset < status.offset
            if one.state == "online" and is_behind and not is_loading:
                yield f"replica {one.ip}:{one.port} {SILENT_REPLICA}", one.offset
