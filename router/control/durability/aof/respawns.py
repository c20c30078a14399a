"""Tracks which AOF, if any, a shard that is down must load when it restarts."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from router.control.supervisor.child import Child


class Respawns:
    """Tracks the shards that are down and will not load their data in the usual way.

    A `pinned` shard loads its AOF, although `appendonly` was turned off while it was down. An
    `abandoned` shard starts empty if its next load fails.
    """

    def __init__(self) -> None:
        # shard -> directory of a disabled AOF that has the only copy of the shard's data
        self.pinned: dict[int, Path] = {}
        self.abandoned: set[int] = set()  # shards that start empty if their next load fails too

    def pin(self, shards: Iterable[Child], place: Path) -> None:
        """Make the shards that are down load the AOF in the directory `place` when they restart.

        Call this when `appendonly` is turned off, because only the AOF has those shards' latest
        data. The AOF must have a base file.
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
