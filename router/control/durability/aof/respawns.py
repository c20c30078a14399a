"""Tracks which AOF, if any, a shard that is down must load when it restarts."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from router.control.supervisor.child import Child


class Respawns:
    """Tracks the shards that are down and need special handling when they reload their data.

    There are two cases. A `pinned` shard must load its AOF, even though `appendonly` was turned off
    while the shard was down. An `abandoned` shard starts empty if loading fails again. Both marks
    are cleared once the shard is ready.
    """

    def __init__(self) -> None:
        # shard -> directory of a disabled AOF that has the only copy of the shard's data
        self.pinned: dict[int, Path] = {}
        self.abandoned: set[int] = set()  # shards that start empty if their next load fails too

    def pin(self, shards: Iterable[Child], place: Path) -> None:
        """Make the shards that are down load the AOF in the directory `place` when they restart.

        Call this when `appendonly` is turned off, because the AOF still has the latest data of
        those shards. Do not call it if the AOF has no base file yet.
        """
        for shard in shards:
            if shard.joined and not shard.ready:
                self.pinned.setdefault(shard.index, place)

    def abandon(self, shards: Iterable[Child]) -> bool:
        """Make shards that are failing to load their data start empty if the next load fails.

        Only the failing ones among `shards` are affected. Return whether there were any.
        """
        failing = {shard.index for shard in shards if shard.unloadable and not shard.ready}
        self.abandoned |= failing
        return bool(failing)

    def shard_ready(self, index: int) -> None:
        self.pinned.pop(index, None)
        self.abandoned.discard(index)
