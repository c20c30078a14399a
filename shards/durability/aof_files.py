"""Manages one shard's AOF files: their directory, their manifest, and the disk I/O thread."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from persistence.aof import manifest as manifests
from persistence.aof.log_layout import log_directory, owner_of
from persistence.aof.manifest import Manifest
from persistence.files.disk import Disk, make_directory
from persistence.files.durable import link_or_copy
from protocol.slots import active_groups
from shards.durability.log_loading import read_manifest

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

logger = logging.getLogger("shardis")


class AofFiles:
    def __init__(self, values: ConfigValues, root: Path, index: int, shards: int) -> None:
        self._values, self._index, self._shards = values, index, shards
        self.root = root  # the shards' common directory
        self.disk = Disk()
        self.manifest = Manifest(str(values["appendfilename"]))
        self.has_base = False  # the files also hold the data from before logging began
        self.base_size = 0
        self.older_size = 0  # the total size of the files before the current incr file

    @property
    def directory(self) -> Path:
        """The directory of this shard's AOF files."""
        return self.directory_in(self.root)

    def directory_in(self, root: Path) -> Path:
        return log_directory(root, str(self._values["appenddirname"]), self._index, self._shards)

    def directory_of(self, shard: int) -> Path:
        return log_directory(self.root, str(self._values["appenddirname"]), shard, self._shards)

    def log_of(self, shard: int) -> tuple[Path, Manifest]:
        directory = self.directory_of(shard)
        return directory, read_manifest(directory, self.manifest.name)

    def make_directory(self, root: Path) -> Path:
        """Create this shard's AOF directory under `root`. Raises OSError."""
        directory = self.directory_in(root)
        make_directory(directory.parent)
        make_directory(directory)
        return directory

    @property
    def owner(self) -> str:
        """This shard's name in its manifest, such as "shard 1 of 3". Empty if unsharded."""
        return owner_of(self._index, self._shards, active_groups())

    async def link(self, target: Path, shards: int) -> None:
        """Hard-link this shard's finished AOF files into the directory `target`. O(files)

        That is every file but the incr file that is being written. They get their own manifest, and
        are laid out as on a server with `shards` shards. Across file systems, they are copied
        instead. Raises OSError.
        """
        manifest = self.manifest.copy()
        manifest.increments.pop()
        manifest.history.clear()
        manifest.owner = owner_of(self._index, shards, active_groups())
        log = log_directory(target, self.directory.name, self._index, shards)
        log.mkdir(parents=True)
        for part in manifest.parts:
            await asyncio.to_thread(link_or_copy, self.directory / part.name, log / part.name)
        path = manifests.path_of(log, manifest.name)
        await self.run(partial(self.disk.replace, path, manifests.encoded(manifest)))

    async def write_manifest(self, manifest: Manifest) -> None:
        path = manifests.path_of(self.directory, manifest.name)
        await self.run(partial(self.disk.replace, path, manifests.encoded(manifest)))
        self.manifest = manifest

    async def run(self, job: Callable[[Callable[[int], object]], object]) -> None:
        """Run a job on the disk thread, and wait for it. Raises OSError.

        `job` is a `Disk` method with all arguments bound except its completion callback.
        """
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        job(done.set_result)
        problem = await done
        if problem:
            logger.warning("Failed to update the AOF files: %s", os.strerror(problem))
            raise OSError(problem, os.strerror(problem))
