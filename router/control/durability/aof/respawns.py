"""Tracks which AOF, if any, a shard that is down must load when it restarts."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from router.control.supervisor.child import Child


class Respawns:
    """Records exceptions to how shards that are down will load their data when they restart.

    A shard may have to load an AOF that has since been turned off (`pin`), or may be allowed to
    start empty (`abandon`). Its entries are removed once it is ready again.
    """

    def __init__(self) -> None:
        # shard -> directory of a disabled AOF that has the only copy of the shard's data
        self.pinned: dict[int, Path] = {}
        self.abandoned: set[int] = set()  # shards that start empty if their next load fails too

    def pin(self, shards: Iterable[Child], place: Path) -> None:
        """Make the shards that are down load the AOF in the directory `place` when they restart.

        Call this when `appendonly` is turned off, unless the AOF has no base file yet. The AOF then
        holds the latest data of those shards.
        """
        for shard in shards:
            if shard.joined and not shard.ready:
                self.pinned.setdefault(shard.index, place)

    def abandon(self, shards: Iterable[Child]) -> bool:
        """Let those of `shards` that cannot load their data start empty.

        Return whether there were any.
        """
        failing = {shard.index for shard in shards if shard.unloadable and not shard.ready}
        self.abandoned |= failing
        return bool(failing)

    def shard_ready(self, index: int) -> None:
        self.pinned.pop(index, None)
        self.abandoned.discard(index)
