"""Remembers around which busy slots the last resize has placed the others."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from actors.system.disk_queue import DATA_DISK
from persistence.files.busy_file import BUSY_FILE, read_busy, write_busy
from router.common.log import logger
from router.config import Config
from router.shape.busy_slots import Busy, Unit


@dataclass(eq=False, repr=False)
class LoadPlacement:
    _config: Config
    busy: Busy = ()  # empty if the slots are spread evenly, or were placed by hand

    async def restore(self, shards: int) -> None:
        units = await DATA_DISK.run(read_busy, Path(self._config["dir"]), shards)
        self.busy = self.busy or tuple(Unit(*unit) for unit in units)

    async def change(self, shards: int, busy: Busy) -> None:
        """Begin another placement. A restart forgets it until `complete` is called."""
        earlier, self.busy = self.busy, busy
        if earlier:
            await self._store(shards, ())

    async def complete(self, shards: int) -> None:
        if self.busy:
            await self._store(shards, self.busy)

    async def _store(self, shards: int, busy: Busy) -> None:
        try:
            await DATA_DISK.run(write_busy, Path(self._config["dir"]), shards, busy)
        except OSError as error:
            logger.warning("Cannot store %s: %s", BUSY_FILE, error.strerror)
