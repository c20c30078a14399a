"""Loads one shard's AOF at startup, and logs writes to it while the shard serves clients.

`AppendOnly.load` replays the files, and `AppendOnly.open` then starts logging. From then on, no
reply may be sent until the AOF is as durable as `appendfsync` requires. `AppendOnly.wrap` enforces
that for connections to worker processes. Code that replies directly to a client must call
`AppendOnly.log.settle_output` first.

The AOF's location depends on the shard count at server startup (persistence/aof/log_layout):

    one shard        dir/appendonlydir/          the same files and paths as redis-server
    several shards   dir/shard-N/appendonlydir/  each directory is a valid AOF
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actors.ipc.aof_board import AofBoard
from actors.ipc.aof_records import AofRecord
from actors.ipc.mailbox import Link
from actors.ipc.messages import Recovering
from persistence.aof import manifest as manifests
from persistence.aof.annotations import has_header, may_have_timestamps
from persistence.aof.log_layout import groups_of, groups_of_logs, owner_of, shards_of_logs
from persistence.aof.logged_link import LoggedLink
from persistence.aof.manifest import Manifest
from persistence.files.disk import open_for_append, replace_file
from persistence.files.layout import LayoutError
from persistence.rdb.loading import LoadError
from persistence.snapshot.snapshot import Snapshot
from protocol.settings.key_groups import KeyGroups
from protocol.slots import active_groups
from shards.durability.aof_files import AofFiles
from shards.durability.aof_origin import TAKEN_OVER
from shards.durability.aof_rewrite import AofRewrite
from shards.durability.aof_writer import EXIT_FAILED, AofWriter
from shards.durability.log_loading import LogLoading, read_manifest, take_over_old_file
from shards.durability.log_recovery import LogRecovery, Recovered
from shards.durability.resharding import Resharding
from shards.execution.call.runner import Runner
from shards.keyspace.census import Census

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

logger = logging.getLogger("shardis")


class AppendOnly:
    """Manages one shard's AOF. `values` is the live configuration."""

    def __init__(
        self,
        runner: Runner,
        values: ConfigValues,
        directory: Path,
        on_released: Callable[[int], object],
        *,
        index: int = 0,
        shards: int = 1,
        ask: Callable[[Recovering], Awaitable[Any]] | None = None,
        record: AofRecord | None = None,
        board: AofBoard | None = None,
    ) -> None:
        self._runner, self._values, self._index, self._shards = runner, values, index, shards
        self.ask = ask  # queries the router about other shards' AOFs; None with one shard
        self._board, record = board or AofBoard(), record or AofRecord()
        self.files = files = AofFiles(values, directory, index, shards)
        self.writer = AofWriter(
            runner, values, files, on_released, index=index, record=record, board=self._board
        )
        self.rewrite = AofRewrite(runner, values, files, self.writer)
        self.log, self.links = self.writer.log, self.writer.links
        self.census: Census | None = None  # publishes key counts before replies are sent
        self.cut: Callable[..., Snapshot]  # creates a snapshot: see `Saving.cut`
        # Returns a shard's slots as a mask with one byte per slot, or None for all slots.
        self.slots_of: Callable[[int], bytes | None] = lambda shard: None
        # Receives the function libraries and search index definitions of a base file.
        self.on_libraries: Callable[[list[bytes]], object] = lambda codes: None
        self.recovered = Recovered()
        self._loading: LogLoading | Resharding | None = None  # the load in progress

    def wrap(self, link: Link) -> LoggedLink:
        """Wrap the connection to a worker, so that replies wait until the AOF has their writes."""
        return LoggedLink(link, self.log, self.census)

    async def record_groups(self, groups: KeyGroups) -> None:
        """Save new `groups`, the rules that map key prefixes to slots, in the AOF manifest.

        Raises OSError.
        """
        files = self.files
        manifest = files.manifest.copy()
        # This matters even to a server that has shrunk to one shard. It keeps the multi-shard
        # layout, and if shards are added again, all manifests must list the same key groups.
        manifest.owner = owner_of(self._index, self._shards, groups)
        if self.writer.on and files.has_base and manifest != files.manifest:
            try:
                await files.write_manifest(manifest)
            except OSError:
                with contextlib.suppress(OSError):  # the rename may have succeeded
                    await files.write_manifest(files.manifest)
                raise

    async def load(self, *, is_reload: bool = False) -> bool:
        """Replay the AOF, and return whether there was one. Raises LoadError.

        With several shards, crash recovery first makes their AOFs consistent, unless `is_reload`.
        """
        files = self.files
        await self._reshard()
        files.manifest = read_manifest(files.directory, files.manifest.name)
        groups = active_groups() if self.ask is not None else groups_of(files.manifest)
        # A single shard owns every key under any key groups, so it accepts those in the manifest.
        owner = owner_of(self._index, self._shards, groups)
        if files.manifest.parts and files.manifest.owner != owner:
            logger.warning(
                "The AOF files in %s belong to %s",
                files.directory,
                files.manifest.owner or "an unsharded server",
            )
            raise LoadError("the AOF belongs to another shard")
        files.manifest = take_over_old_file(files.directory.parent, files.directory, files.manifest)
        if self.ask is not None and not is_reload:
            allow_torn = bool(self._values["aof-load-truncated"])
            recovery = LogRecovery(files.root, self._index, self._board, files.log_of, allow_torn)
            self.recovered = await recovery.run(self.ask)
        if not files.manifest.parts:
            return False
        loading = self._loading = LogLoading(
            self._runner, self._values, files.directory, files.manifest, self.on_libraries
        )
        await loading.load()
        files.base_size = loading.sizes[0] if files.manifest.base else 0
        files.older_size = sum(loading.sizes[:-1] if files.manifest.increments else loading.sizes)
        return True

    async def _reshard(self) -> None:
        """Convert the shards' AOFs if they were written with a different placement of keys.

        That is the case after a change to the shard count or to the `key-group` rules. Raises
        LoadError.
        """
        files = self.files
        read = partial(read_manifest, name=files.manifest.name)
        try:
            before = shards_of_logs(files.root, files.directory.name, self._shards, read)
            groups = groups_of_logs(files.root, files.directory.name, before, read)
        except LayoutError as error:
            logger.warning("%s", error)
            raise LoadError(str(error)) from None
        fits = before == 1 or self.ask is None or groups == active_groups()
        if not before or (before == self._shards and fits):
            return
        self._loading = Resharding(
            self._runner,
            self._values,
            files.root,
            (self._index, self._shards, before),
            old_groups=groups,
            ask=self.ask,
            cut=self.cut,
            slots_of=self.slots_of,
            on_libraries=self.on_libraries,
        )
        await self._loading.run()

    async def reload(self) -> None:
        """Delete all keys and replay the AOF. If that fails, exit the process."""
        self.log.flush()
        self.log.detach()
        for database in range(int(self._values["databases"])):
            self._runner.keyspace.flush(database)
        try:
            await self.load(is_reload=True)
        except LoadError as error:
            logger.warning("Failed to reload the AOF: %s. Exiting...", error)
            os._exit(EXIT_FAILED)
        if self.writer.on:
            self.log.attach()

    def begin(self) -> None:
        """Start a fresh AOF for a newly added shard, deleting any old files. Raises LoadError."""
        self.writer.stop()
        shutil.rmtree(self.files.directory, ignore_errors=True)
        self.files.manifest = Manifest(self.files.manifest.name)
        self.open(is_rdb=True)  # an RDB base includes the functions

    def open(self, *, is_rdb: bool = False) -> None:
        """Start logging changes to the AOF, creating its files if necessary. Raises LoadError.

        With `is_rdb`, a newly created base file is in RDB format whatever the configuration says.
        """
        files = self.files
        self.writer.configure(self._values)
        try:
            files.make_directory(files.root)
            manifest = files.manifest.copy()
            manifest.owner = files.owner
            if not manifest.parts:
                is_rdb = bool(
                    is_rdb
                    or self._values["aof-use-rdb-preamble"]
                    or self._runner.keyspace.total_size
                )
                base = manifest.new_base(is_rdb)
                replace_file(files.directory / base.name, self._first_base() if is_rdb else b"")
                logger.info("Creating AOF base file %s on server start", base.name)
            if manifest.increments:
                part = manifest.increments[-1]
                logger.info("Opening AOF incr file %s on server start", part.name)
            else:
                part = manifest.add_increment()
                logger.info("Creating AOF incr file %s on server start", part.name)
            descriptor = open_for_append(files.directory / part.name)
            incr_files = [files.directory / one.name for one in manifest.increments]
            was_sharded = self.recovered.generation is None and any(map(has_header, incr_files))
            was_dated = any(map(may_have_timestamps, incr_files))
            if manifest != files.manifest:  # skip needless writes, which fail on a full disk
                manifests.write(files.directory, manifest)
        except OSError as error:
            logger.warning(
                "Can't open or create append-only dir %s: %s", files.directory, error.strerror
            )
            raise LoadError(str(error)) from None
        files.manifest = manifest
        self.writer.switch(descriptor, os.fstat(descriptor).st_size)
        if isinstance(self._loading, LogLoading) and self._loading.is_from_redis:
            self.log.annotate(TAKEN_OVER)
        self.writer.history.begin(self.recovered.generation, was_sharded=was_sharded)
        self.log.attach()
        self.writer.on = files.has_base = True
        self.writer.history.redo(self._runner, self.recovered)
        if was_dated:  # the setting may differ from the last run's
            self.writer.note_timestamps()
        self.log.flush()
        if self.recovered.is_shortened:
            self.writer.on_lost()
        if not self._values["appendonly"]:
            self.writer.stop()  # the AOF was disabled during the load

    def _first_base(self) -> bytes:
        """Return the shard's current data in RDB format, as the base file of a new AOF."""
        pieces: list[bytes] = []
        self.cut(pieces.append, is_base=True).step(0)
        return b"".join(pieces)

    def apply(self, changes: ConfigValues) -> None:
        """Reconfigure the AOF after a CONFIG SET. `changes` maps directives to new values.

        The caller must already have stored the new values in the shard's configuration.
        """
        self.writer.configure(changes)
        if changes.get("appendonly") is False:
            self.writer.stop()

    def cron(self) -> None:
        if self.writer.on:
            self.rewrite.release_unused_space()
            self.writer.cron()

    def sizes(self) -> tuple[int, int]:
        """Return the total size of the AOF, and the size of its base file."""
        return self.files.older_size + self.log.file_size, self.files.base_size

    def progress(self) -> dict[str, Any] | None:
        """Return the loading progress for INFO, or None if not loading."""
        return self._loading.progress() if self._loading is not None else None

    def stats(self) -> dict[str, Any]:
        """Return the AOF stats for INFO."""
        log = self.log
        return {
            "enabled": self.writer.on,
            "write_error": self.writer.error,
            "current_size": self.files.older_size + log.file_size,
            "file_size": log.file_size,
            "base_size": self.files.base_size,
            "buffer": log.buffered,
            "syncing": int(log.syncing_seconds > 0),
            "delayed": self.writer.delayed,
            "unsynced_ms": self.writer.unsynced_ms(),
        }
