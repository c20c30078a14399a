"""Which AOF a shard that is down has to load."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from router.control.supervisor.child import Child


class Respawns:
    """Entries are by shard index, and last until that shard is ready again."""

    def __init__(self) -> None:
        self.pinned: dict[int, Path] = {}  # the AOF has the only copy, though it is off by now
        self.abandoned: set[int] = set()  # these start empty if they fail to load once more

    def pin(self, shards: Iterable[Child], place: Path) -> None:
        """Call when a complete AOF in `place` is switched off."""
        for shard in shards:
            if shard.joined and not shard.ready:
                self.pinned.setdefault(shard.index, place)

    def abandon(self, shards: Iterable[Child]) -> bool:
        """Give up the data of the shards that cannot load it. Return whether there are any."""
        failing = {shard.index for shard in shards if shard.unloadable and not shard.ready}
        self.abandoned |= failing
        return bool(failing)

    def shard_ready(self, index: int) -> None:
        self.pinned.pop(index, None)
        self.abandoned.discard(index)
