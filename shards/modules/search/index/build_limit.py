"""Decides when an index build must stop, before it fills maxmemory or the container."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from actors.system import container

if TYPE_CHECKING:
    from shards.lane.context import Context

HEADROOM_SHARE: Final = 0.02
"""A new build leaves this share of maxmemory free, so that writes succeed throughout."""
TRIVIAL_SHARE: Final = 0.005
TRIVIAL_BYTES_MAX: Final = 1 << 20
"""Builds that together are below both sizes are never stopped, as that would free little."""
READING_BYTES: Final = 2 << 20
"""The growth of a shard's indexes between two readings of the container's free memory."""


class BuildLimit:
    def __init__(self, ctx: Context) -> None:
        self._limit = ctx.runner.memory_limit
        self._read_at = 0  # the size of the indexes when the container last had room

    def is_trivial(self, size: int) -> bool:
        share: float = self._limit.maximum * TRIVIAL_SHARE
        return size < min(share or TRIVIAL_BYTES_MAX, TRIVIAL_BYTES_MAX)

    def is_exceeded(self, *, is_rebuild: bool) -> bool:
        """Whether memory is too short for a build to continue.

        Only a first build is subject to maxmemory, and only once eviction cannot make room.
        """
        limit = self._limit
        needed = limit.maximum * HEADROOM_SHARE
        if not is_rebuild and needed and max(limit.room(), limit.room_after_eviction()) < needed:
            return True
        if abs(limit.search_bytes - self._read_at) >= READING_BYTES:
            if container.spare_memory() < 0:
                return True
            self._read_at = limit.search_bytes
        return False
