"""Tracks which AOF, if any, a shard that is down must load when it restarts."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from router.control.supervisor.child import Child


class Respawns:
    """Tracks the shards that are down and must not load their data in the usual way on restart.

    Such a shard either must load its AOF although `appendonly` has since been turned off (`pin`),
    or may start empty if loading fails (`abandon`). A shard is forgotten once it is ready again.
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
        """Allow any of `shards` that is failing to load its data to start empty instead.

        Such a shard starts empty if its next load fails too. Return whether any shard was failing.
        """
        failing = {shard.index for shard in shards if shard.unloadable and not shard.ready}
        self.abandoned |= failing
        return bool(failing)

    def shard_ready(self, index: int) -> None:
        self.pinned.pop(index, None)
        self.abandoned.discard(index)
