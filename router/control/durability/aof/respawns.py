"""Tracks which AOF, if any, a shard that is down must load when it restarts."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from router.control.supervisor.child import Child


class Respawns:
    """Records which of the shards that are down must load a particular AOF, or may start empty.

    A shard's entries are removed once it is ready again.
    """

    def __init__(self) -> None:
        # shard -> directory of a disabled AOF that has the only copy of the shard's data
        self.pinned: dict[int, Path] = {}
        self.abandoned: set[int] = set()  # shards that start empty if their next load fails too

    def pin(self, shards: Iterable[Child], place: Path) -> None:
        """Make the shards that are down load the AOF in the directory `place` when they restart.

        Call this when a complete AOF is switched off, because it has their latest data.
        """
        for shard in shards:
            if shard.joined and not shard.ready:
                self.pinned.setdefault(shard.index, place)

    def abandon(self, shards: Iterable[Child]) -> bool:
        """Allow the shards that cannot load their data to start empty.

        Return whether `shards` includes any such shard.
        """
        failing = {shard.index for shard in shards if shard.unloadable and not shard.ready}
        self.abandoned |= failing
        return bool(failing)

    def shard_ready(self, index: int) -> None:
        self.pinned.pop(index, None)
        self.abandoned.discard(index)
