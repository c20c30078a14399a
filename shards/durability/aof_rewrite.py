"""Performs one shard's part of an AOF rewrite.

The router process coordinates the rewrite, by having all shards take these steps:

1. `prepare` creates the next incr file.
2. `cut` switches logging to that file, at the moment when the snapshot is taken.
3. `begin_base` returns a temporary path, to which the caller writes the snapshot.
4. `finish_base` writes a pending manifest that has the snapshot as its base file.
5. `commit_base` installs that manifest. If any shard has failed, `discard_base` cleans up instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import math
import mmap
import os
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from persistence.aof import manifest as manifests
from persistence.aof.annotations import Generation
from persistence.aof.commands import commands_of
from persistence.aof.log import preallocate, release_preallocated
from persistence.aof.log_layout import next_of
from persistence.aof.manifest import Manifest
from persistence.files.disk import create_file
from persistence.files.renaming import Rename
from shards.durability.aof_files import AofFiles
from shards.durability.aof_writer import AofWriter
from shards.execution.call.runner import Runner
from shards.lane.pace import Pace

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

PREPARED_SECONDS_MAX: Final = 30.0
"""How long a prepared incr file keeps its reserved disk space.

If the shard has not switched to the file by then, the rewrite has failed in another shard.
"""
UNFINISHED: Final = "temp-rewriteaof-bg-"
"""The name prefix of a base file until it is committed."""
COMMANDS: Final = ".commands"
"""The suffix of a temporary base file that holds commands instead of RDB data."""

logger = logging.getLogger("shardis")


class AofRewrite:
    def __init__(
        self, runner: Runner, values: ConfigValues, files: AofFiles, writer: AofWriter
    ) -> None:
        self._runner, self._values, self._files, self._writer = runner, values, files, writer
        self._next_root = files.root  # the AOF root directory after the rewrite
        self._next: tuple[int, Manifest] | None = None  # the prepared next incr file
        self._prepared_at = math.inf  # when it was prepared, while it has space reserved
        self._base = files.directory  # the base file being written
        self._rewritten = 0  # the first incr file that this base does not cover
        self._finished: Manifest | None = None  # the manifest to commit with this base
        self._finishing = asyncio.Lock()  # guards creating and deleting the base and its manifest

    @property
    def _moves(self) -> bool:
        return self._next_root != self._files.root

    def follow_rename(self, rename: Rename) -> None:
        self._files.root, self._next_root = rename(self._files.root), rename(self._next_root)
        self._base = rename(self._base)

    async def prepare(self, log: bool, root: Path) -> None:
        """Begin a rewrite. If the AOF is enabled (`log`), create the next incr file.

        `root` is the directory under which all shards put their new AOF files. It may differ from
        the current one, as after CONFIG SET dir. Raises OSError.
        """
        files = self._files
        if self._next is not None:  # left by a rewrite that was aborted before its snapshot point
            release_preallocated(self._next[0])
            os.close(self._next[0])
            self._next = None
        # A shard that restarted before it wrote its first base may have missed this setting.
        self._values["appendonly"] = log
        self._next_root = root
        if not files.has_base:
            files.root = root
        if not self._writer.on:
            files.manifest = manifests.read(files.directory, files.manifest.name)
        if not log:
            return
        directory = files.make_directory(root)
        manifest = files.manifest.copy()
        manifest.owner = files.owner
        if self._moves:
            manifest.follow(manifests.read(directory, manifest.name))
        part = manifest.add_increment()
        (files.directory / part.name).unlink(missing_ok=True)  # left by a failed attempt
        if self._moves:  # no manifest write will fsync that directory now
            await files.run(partial(files.disk.replace, directory / part.name, b""))
            # The old directory needs the file too: it is in use until the new base is committed.
            (files.directory / part.name).symlink_to(directory / part.name)
        descriptor = create_file(directory / part.name)
        logger.info("Creating AOF incr file %s on background rewrite", part.name)
        try:
            self._preallocate(descriptor)
            if files.has_base:  # otherwise the existing files are unrelated to the new AOF
                await files.write_manifest(manifest)
        except BaseException:
            release_preallocated(descriptor)
            os.close(descriptor)
            raise
        self._next, self._prepared_at = (descriptor, manifest), time.monotonic()

    def _preallocate(self, descriptor: int) -> None:
        """Reserve disk space in the new incr file for the writes that will follow.

        Raises OSError on failure, unless clients' writes are already being refused with MISCONF.
        """
        if problem := preallocate(descriptor):
            release_preallocated(descriptor)
            # While writes are refused, a rewrite may be the only way to free space.
            if not (self._runner.context.scripts.refused_writes or b"").startswith(b"MISCONF"):
                logger.warning(
                    "Cannot reserve space for the next incr file: %s", os.strerror(problem)
                )
                raise OSError(problem, os.strerror(problem))

    def release_unused_space(self) -> None:
        if self._next is not None and time.monotonic() - self._prepared_at > PREPARED_SECONDS_MAX:
            self._prepared_at = math.inf
            release_preallocated(self._next[0])

    def cut(self, generation: Generation | None, second: int) -> None:
        """Switch logging to the incr file that `prepare` created, if any.

        Call this at the moment of the rewrite's snapshot, with the same arguments on every shard.
        `generation` is the header that lets recovery align the shards' new files, or None if there
        is only one shard. `second` is the file's first timestamp, a Unix time later than everything
        logged so far.
        """
        if self._next is None:
            return
        self._files.older_size += self._writer.log.file_size
        descriptor, self._files.manifest = self._next
        self._next = None
        self._writer.switch(descriptor, 0)
        self._writer.log.attach()
        self._writer.on = True
        self._writer.log.stamp(second)
        self._writer.history.begin(generation)
        self._writer.log.flush()

    def begin_base(self) -> Path:
        """Return the temporary path to write the new AOF base file to.

        Call this after `cut` has switched logging to the new incr file.
        """
        directory = self._files.make_directory(self._next_root)
        self._rewritten = self._files.manifest.increment_sequence + (not self._writer.on)
        self._base = directory / f"{UNFINISHED}{os.getpid()}.aof"
        return self._base

    async def finish_base(self) -> None:
        """Write a pending manifest in which the new base file replaces all earlier files.

        The manifest takes effect in `commit_base`. Raises OSError.
        """
        files, writer = self._files, self._writer
        async with self._finishing:
            is_rdb = bool(self._values["aof-use-rdb-preamble"])
            if not is_rdb:
                await self._write_commands()
            # Without its header, the new incr file would not identify the base's point in time.
            if writer.on and not writer.history.is_durable and not await writer.sync():
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            manifest = files.manifest.copy()
            manifest.owner = files.owner
            part = manifest.new_base(is_rdb)
            manifest.retire_increments(self._rewritten)
            directory = files.directory_in(self._next_root)
            if self._moves:  # any files in the new directory are from earlier AOFs or failed moves
                manifest.retire(manifests.read(directory, manifest.name))
                history = manifest.history
                manifest.history = [old for old in history if (directory / old.name).exists()]
            await files.run(partial(files.disk.rename, self._base, directory / part.name))
            path = next_of(manifests.path_of(directory, manifest.name))
            await files.run(partial(files.disk.replace, path, manifests.encoded(manifest)))
            self._finished = manifest

    async def discard_base(self) -> None:
        """Delete the new AOF base file and its manifest, after the rewrite failed in any shard."""
        async with self._finishing:
            left = [self._base, self._base.with_suffix(COMMANDS)]
            manifest, self._finished = self._finished, None
            if manifest is not None and manifest.base is not None:
                directory = self._files.directory_in(self._next_root)
                path = next_of(manifests.path_of(directory, manifest.name))
                left += [path, directory / manifest.base.name]
            for path in left:
                if path.is_file():
                    with contextlib.suppress(OSError):
                        await self._files.run(partial(self._files.disk.unlink, path))

    def delete_unfinished(self) -> None:
        """Delete the temporary base files that a killed process has left."""
        for path in self._files.directory.glob(f"{UNFINISHED}*"):
            with contextlib.suppress(OSError):
                path.unlink()

    async def commit_base(self) -> None:
        """Switch to the rewritten AOF, and delete the files that it replaces.

        This installs the pending manifest that `finish_base` wrote. Raises OSError.
        """
        files = self._files
        manifest, self._finished = self._finished, None
        assert manifest is not None, "another process has finished it"
        assert manifest.base is not None
        if self._moves:  # the router has already installed the manifest
            files.root = self._next_root
        else:
            path = manifests.path_of(files.directory, manifest.name)
            try:
                await files.run(partial(files.disk.rename, next_of(path), path))
            except FileNotFoundError:  # the router installs it if the AOF was just disabled
                if manifests.read(files.directory, manifest.name).base != manifest.base:
                    raise
        files.manifest = manifest
        files.has_base = self._writer.on
        files.base_size = files.older_size = (files.directory / manifest.base.name).stat().st_size
        if self._values["aof-disable-auto-gc"]:
            return
        for old in manifest.history:
            logger.info("Removing the history file %s in the background", old.name)
            with contextlib.suppress(FileNotFoundError):
                await files.run(partial(files.disk.unlink, files.directory / old.name))
        manifest = files.manifest.copy()
        manifest.history.clear()
        await files.write_manifest(manifest)

    async def _write_commands(self) -> None:
        """Replace the RDB base file with the equivalent commands. O(keys)"""
        path = self._base.with_suffix(COMMANDS)
        descriptor = create_file(path)
        outcomes: list[int] = []
        try:
            await self._append_commands(descriptor, outcomes.append)
        finally:  # the close is queued after all appends
            await self._files.run(partial(self._files.disk.close_file, descriptor))
        if any(outcomes):
            raise OSError(max(outcomes), os.strerror(max(outcomes)))
        await self._files.run(partial(self._files.disk.rename, path, self._base))

    async def _append_commands(self, descriptor: int, done: Callable[[int], object]) -> None:
        files = self._files
        if self._values["aof-timestamp-enabled"]:
            files.disk.append(descriptor, b"#TS:%d\r\n" % int(time.time()), done)
        with self._base.open("rb") as file:
            data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        pieces = commands_of(data, int(self._values["databases"]))

        def step() -> bool:
            if files.disk.is_full or (piece := next(pieces, None)) is None:
                return False
            files.disk.append(descriptor, piece, done)
            return True

        for piece in pieces:  # the first one, and the next whenever the disk queue is full
            await files.run(partial(files.disk.append, descriptor, piece))
            await Pace().finish(step)
