"""One shard's AOF: loaded at startup, and written while the shard serves.

    one shard   dir/appendonlydir/          the same files and paths as redis-server
    more        dir/shard-N/appendonlydir/  each is a valid AOF

The layout depends on the shard count at server startup; see persistence/aof/log_layout.

`load` replays the files, `open` starts logging, and `apply` handles CONFIG SET. Links to workers
are wrapped (`wrap`), so that no reply is sent before the AOF is as durable as `appendfsync`
requires (persistence/aof/logged_link). A shard port calls `log.settle_output` before it writes.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import math
import mmap
import os
import shutil
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from actors.ipc.aof_board import AofBoard
from actors.ipc.aof_records import AofRecord
from actors.ipc.mailbox import Link
from persistence.aof import manifest as manifests
from persistence.aof.annotations import Generation, Position, has_header
from persistence.aof.commands import commands_of
from persistence.aof.log import Log, preallocate, release_preallocated
from persistence.aof.log_layout import (
    groups_of,
    groups_of_logs,
    log_directory,
    next_of,
    owner_of,
    shards_of_logs,
)
from persistence.aof.logged_link import LoggedLink
from persistence.aof.manifest import Manifest
from persistence.files.disk import (
    Disk,
    create_file,
    make_directory,
    open_for_append,
    replace_file,
)
from persistence.files.durable import link_or_copy
from persistence.files.layout import LayoutError
from persistence.files.renaming import Rename
from persistence.rdb.loading import LoadError
from persistence.snapshot.snapshot import Snapshot
from protocol.errors import MISCONF_AOF
from protocol.key_groups import KeyGroups
from protocol.slots import active_groups
from shards.durability.log_history import LogHistory
from shards.durability.log_loading import LogLoading, read_manifest, take_over_old_file
from shards.durability.log_recovery import LogRecovery, Recovered
from shards.durability.peer_sync import PeerSync
from shards.durability.resharding import Resharding
from shards.execution.call.runner import Runner
from shards.keyspace.census import Census
from shards.keyspace.keyspace import Keyspace

SYNC_SECONDS: Final = 1.0
"""The fsync interval for appendfsync everysec."""
DELAYED_SECONDS: Final = 2.0
"""An fsync that takes longer is counted as delayed, and logged."""
COMPLAINT_SECONDS: Final = 30.0
"""The minimum interval between log messages about a failing disk."""
PREPARED_SECONDS_MAX: Final = 30.0
"""Without a cut by then, the rewrite has failed in another shard."""
EXIT_FAILED: Final = 1
UNFINISHED: Final = "temp-rewriteaof-bg-"
"""The name prefix of a base file until it is committed."""
COMMANDS: Final = ".commands"
"""The suffix of a temporary base file that holds commands instead of RDB data."""

logger = logging.getLogger("shardis")


class AppendOnly:
    """Manages one shard's AOF. `values` is the live configuration."""

    def __init__(
        self,
        keyspace: Keyspace,
        runner: Runner,
        values: dict[str, Any],
        directory: Path,
        on_released: Callable[[int], object],
        *,
        index: int = 0,
        shards: int = 1,
        ask: Callable[[dict[str, Any]], Awaitable[Any]] | None = None,
        record: AofRecord | None = None,
        board: AofBoard | None = None,
    ) -> None:
        self._record = record or AofRecord()
        self._runner = runner
        self._values = values
        self.root = self._next_root = directory  # the shards' common directory; its move target
        self._index = index
        self._shards = shards
        # Schedules polling of the link with this number. It must not poll immediately, because
        # replies are released while others are being sent, and during the cut.
        self._on_released = on_released
        self._files: LogLoading | Resharding | None = None  # the load in progress
        self.ask = ask  # queries the router about other shards' AOFs; None if there are none
        self._board = board or AofBoard()
        self.disk = Disk()
        self.log = Log(keyspace, self.disk)
        self.log.publish_size(self._record.size)
        self.log.on_synced = self._synced
        self.log.on_room = self._room_ended
        self.log.on_problem = self._write_ended
        self.log.on_sync_problem = self._sync_failed
        self.manifest = Manifest(str(values["appendfilename"]))
        self.history = LogHistory(self.log, self._board, index)
        self._peers = PeerSync(
            self._board, index, self.disk, self._directory_of, self.manifest.name
        )
        self.census: Census | None = None  # for the links
        self.links: dict[int, LoggedLink] = {}
        self.on = False  # changes are being logged
        self.has_base = False  # the files also hold the data from before logging began
        self.cut: Callable[..., Snapshot]  # shards.durability.saving.Saving.cut
        # Returns a shard's slots as a mask with one byte per slot, or None for all slots.
        self.slots_of: Callable[[int], bytes | None] = lambda shard: None
        self.is_saving: Callable[[], bool] = lambda: False  # a snapshot is being written
        self.write_error = 0  # errno of the last write, or 0
        self.sync_error = 0  # errno of the last fsync, or 0
        self.room_error = 0  # errno while the disk is full, or 0
        self.on_durable: Callable[[int], object] = lambda position: None
        self.on_libraries: Callable[[list[bytes]], object] = lambda codes: None  # from a base file
        # Called with the reason to refuse clients' writes, or "" to allow them again.
        self.on_trouble: Callable[[str], object] = lambda reason: None
        # Called when written data may be missing from the files. Only a rewrite repairs that.
        self.on_lost: Callable[[], object] = lambda: None
        self.base_size = 0
        self.older_size = 0  # the size of the files before the current one
        self.delayed = 0
        self.recovered = Recovered()
        self._next: tuple[int, Manifest] | None = None  # the prepared next incr file
        self._prepared_at = math.inf  # when it was prepared, while it has space reserved
        self._base = self.directory  # the base file being written
        self._rewritten = 0  # the first incr file that this base does not cover
        self._finished: Manifest | None = None  # the manifest to commit with this base
        self._finishing = asyncio.Lock()  # held while these are created or deleted
        self._sync_waiter: asyncio.Future[bool] | None = None
        self._complained_at = -COMPLAINT_SECONDS
        self._synced_at = 0.0
        self._durable_at = 0.0  # everything logged before this time is on disk
        self._next_durable = 0, 0.0  # (position, time): the next value of `_durable_at`
        self._delay_told = 0.0

    @property
    def directory(self) -> Path:
        """The directory of this shard's AOF files."""
        return self._directory_in(self.root)

    def follow_rename(self, rename: Rename) -> None:
        self.root, self._next_root = rename(self.root), rename(self._next_root)
        self._base = rename(self._base)

    def _directory_in(self, root: Path) -> Path:
        return log_directory(root, str(self._values["appenddirname"]), self._index, self._shards)

    def _directory_of(self, shard: int) -> Path:
        return log_directory(self.root, str(self._values["appenddirname"]), shard, self._shards)

    def _log_of(self, shard: int) -> tuple[Path, Manifest]:
        directory = self._directory_of(shard)
        return directory, read_manifest(directory, self.manifest.name)

    def _make_directory(self, root: Path) -> Path:
        """Create this shard's AOF directory under `root`. Raises OSError."""
        directory = self._directory_in(root)
        make_directory(directory.parent)
        make_directory(directory)
        return directory

    @property
    def _moves(self) -> bool:
        return self._next_root != self.root

    # Links

    def wrap(self, link: Link) -> LoggedLink:
        """Wrap a worker's main link, so that its messages wait for the AOF."""
        return LoggedLink(link, self.log, self.census)

    def _synced(self) -> None:
        self.on_durable(self.log.synced)
        if self.sync_error:
            self.sync_error = 0
            self.tell_trouble()
        self._end_sync(True)
        self._release()

    def _release(self) -> None:
        """Send the replies that no longer have to wait for the AOF."""
        for number, link in list(self.links.items()):
            if link.release():
                self._on_released(number)

    def _end_sync(self, success: bool) -> None:
        waiter, self._sync_waiter = self._sync_waiter, None
        if waiter is not None:
            waiter.set_result(success)

    @property
    def _owner(self) -> str:
        """As in the manifest."""
        return owner_of(self._index, self._shards, active_groups())

    async def record_groups(self, groups: KeyGroups) -> None:
        """Record new key groups in the manifest of a sole shard. Raises OSError.

        After a merge the AOF is still named for several shards, and those of a later split must
        agree with it.
        """
        manifest = self.manifest.copy()
        manifest.owner = owner_of(self._index, self._shards, groups)
        if self.on and self.has_base and manifest != self.manifest:
            try:
                await self._write_manifest(manifest)
            except OSError:
                with contextlib.suppress(OSError):  # the rename may have succeeded
                    await self._write_manifest(self.manifest)
                raise

    # Loading

    async def load(self, *, is_reload: bool = False) -> bool:
        """Replay the AOF, and return whether there was one. Raises LoadError."""
        await self._follow_shards()
        self.manifest = read_manifest(self.directory, self.manifest.name)
        groups = active_groups() if self.ask is not None else groups_of(self.manifest)
        owner = owner_of(self._index, self._shards, groups)  # a sole shard has all keys under any
        if self.manifest.parts and self.manifest.owner != owner:
            logger.warning(
                "The AOF files in %s belong to %s",
                self.directory,
                self.manifest.owner or "an unsharded server",
            )
            raise LoadError("the AOF belongs to another shard")
        self.manifest = take_over_old_file(self.directory.parent, self.directory, self.manifest)
        if self.ask is not None and not is_reload:
            allow_torn = bool(self._values["aof-load-truncated"])
            recovery = LogRecovery(self.root, self._index, self._board, self._log_of, allow_torn)
            self.recovered = await recovery.run(self.ask)
        if not self.manifest.parts:
            return False
        files = self._files = LogLoading(
            self._runner, self._values, self.directory, self.manifest, self.on_libraries
        )
        await files.load()
        self.base_size = files.sizes[0] if self.manifest.base else 0
        self.older_size = sum(files.sizes) - (files.sizes[-1] if self.manifest.increments else 0)
        return True

    async def _follow_shards(self) -> None:
        """Reshard the AOFs if the shard count or the key groups have changed. Raises LoadError."""
        name = self.manifest.name
        read = partial(read_manifest, name=name)
        try:
            before = shards_of_logs(self.root, self.directory.name, self._shards, read)
            groups = groups_of_logs(self.root, self.directory.name, before, read)
        except LayoutError as error:
            logger.warning("%s", error)
            raise LoadError(str(error)) from None
        fits = before == 1 or self.ask is None or groups == active_groups()
        if not before or (before == self._shards and fits):
            return
        resharding = Resharding(
            self._runner,
            self._values,
            self.root,
            (self._index, self._shards, before),
            old_groups=groups,
            ask=self.ask,
            cut=self.cut,
            slots_of=self.slots_of,
            on_libraries=self.on_libraries,
        )
        self._files = resharding
        await resharding.run()

    async def reload(self) -> None:
        """Flush the dataset and load it again. On failure the process exits, having no data."""
        self.log.flush()
        self.log.detach()
        for database in range(int(self._values["databases"])):
            self._runner.keyspace.flush(database)
        try:
            await self.load(is_reload=True)
        except LoadError as error:
            logger.warning("Failed to reload the AOF: %s. Exiting...", error)
            os._exit(EXIT_FAILED)
        if self.on:
            self.log.attach()

    # Logging

    def begin(self) -> None:
        """Like `open`, for a new shard: any existing files are deleted. Raises LoadError."""
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)
        self.manifest = Manifest(self.manifest.name)
        self.open(is_rdb=True)  # an RDB base includes the functions

    def open(self, *, is_rdb: bool = False) -> None:
        """Start appending changes to the existing files. Raises LoadError."""
        self._follow(self._values)
        try:
            self._make_directory(self.root)
            manifest = self.manifest.copy()
            manifest.owner = self._owner
            if not manifest.parts:
                is_rdb = bool(
                    is_rdb
                    or self._values["aof-use-rdb-preamble"]
                    or self._runner.keyspace.total_size
                )
                base = manifest.new_base(is_rdb)
                replace_file(self.directory / base.name, self._first_base() if is_rdb else b"")
                logger.info("Creating AOF base file %s on server start", base.name)
            if manifest.increments:
                part = manifest.increments[-1]
                logger.info("Opening AOF incr file %s on server start", part.name)
            else:
                part = manifest.add_increment()
                logger.info("Creating AOF incr file %s on server start", part.name)
            descriptor = open_for_append(self.directory / part.name)
            incr_files = [self.directory / one.name for one in manifest.increments]
            was_sharded = self.recovered.generation is None and any(map(has_header, incr_files))
            if manifest != self.manifest:  # skip needless writes, which fail on a full disk
                manifests.write(self.directory, manifest)
        except OSError as error:
            logger.warning(
                "Can't open or create append-only dir %s: %s", self.directory, error.strerror
            )
            raise LoadError(str(error)) from None
        self.manifest = manifest
        self._switch(descriptor, os.fstat(descriptor).st_size)
        self.history.begin(self.recovered.generation, was_sharded=was_sharded)
        self.log.attach()
        self.on = self.has_base = True
        self.history.redo(self._runner, self.recovered)
        self.log.flush()
        if self.recovered.is_shortened:
            self.on_lost()
        if not self._values["appendonly"]:
            self.stop()  # the AOF was disabled during the load

    def _switch(self, descriptor: int, size: int) -> None:
        """Write to the manifest's last incr file from now on."""
        self._record.begin_file(0)  # the switch still writes to the previous one
        self.log.switch(descriptor, size)
        self._runner.context.settings.aof_file = object()
        self._runner.context.settings.reserve_aof = self._reserve
        self._record.begin_file(self.manifest.increments[-1].sequence, size)

    def _reserve(self, size: int) -> bytes:
        """Reserve disk space before a large write is executed. Returns an error if that fails."""
        problem = self.write_error or self.room_error or self.log.reserve(size)
        return MISCONF_AOF + os.strerror(problem).encode() if problem else b""

    def _first_base(self) -> bytes:
        """Serialize the current data, which is empty or was taken over, as the first base."""
        pieces: list[bytes] = []
        self.cut(pieces.append, is_base=True).step(0)
        return b"".join(pieces)

    # Rewriting: router/control/durability/aof/rewriting.py

    async def prepare(self, log: bool, root: Path) -> None:
        """Create the next incr file and add it to the manifest, if `log` is set. Raises OSError.

        With a different `root`, the AOF moves there once it has a base there. Until then, the
        existing AOF continues in that incr file too.
        """
        if self._next is not None:  # left by a rewrite that was aborted before its cut
            release_preallocated(self._next[0])
            os.close(self._next[0])
            self._next = None
        self._values["appendonly"] = log  # a shard that died before its first base has missed it
        self._next_root = root
        if not self.has_base:
            self.root = root
        if not self.on:
            self.manifest = manifests.read(self.directory, self.manifest.name)
        if not log:
            return
        directory = self._make_directory(root)
        manifest = self.manifest.copy()
        manifest.owner = self._owner
        if self._moves:
            manifest.follow(manifests.read(directory, manifest.name))
        part = manifest.add_increment()
        (self.directory / part.name).unlink(missing_ok=True)  # left by a failed attempt
        if self._moves:  # no manifest write will fsync that directory now
            await self._done(partial(self.disk.replace, directory / part.name, b""))
            (self.directory / part.name).symlink_to(directory / part.name)
        descriptor = create_file(directory / part.name)
        logger.info("Creating AOF incr file %s on background rewrite", part.name)
        try:
            self._preallocate(descriptor)
            if self.has_base:  # otherwise the existing files are unrelated to the new AOF
                await self._write_manifest(manifest)
        except BaseException:
            release_preallocated(descriptor)
            os.close(descriptor)
            raise
        self._next, self._prepared_at = (descriptor, manifest), time.monotonic()

    def _preallocate(self, descriptor: int) -> None:
        """The writes right after the cut need space in the new file. Raises OSError.

        While writes are refused there are none, and a rewrite may be the only way to free space.
        """
        if problem := preallocate(descriptor):
            release_preallocated(descriptor)
            if not (self._runner.context.scripts.refused_writes or b"").startswith(b"MISCONF"):
                logger.warning(
                    "Cannot reserve space for the next incr file: %s", os.strerror(problem)
                )
                raise OSError(problem, os.strerror(problem))

    def go_on(self, generation: Generation | None, second: int) -> None:
        """Switch to the prepared incr file at the cut, if there is one.

        `second` is later than everything logged so far, and the same for all shards.
        """
        if self._next is None:
            return
        self.older_size += self.log.file_size
        descriptor, self.manifest = self._next
        self._next = None
        self._switch(descriptor, 0)
        self.log.attach()
        self.on = True
        self.log.stamp(second)
        self.history.begin(generation)
        self.log.flush()

    async def link(self, target: Path, shards: int) -> None:
        """Link the AOF files from before the last cut into another directory. O(files)

        These files no longer change, so they are hard-linked, or copied across file systems. They
        are named for a server with `shards` shards. Raises OSError.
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
        await self._done(partial(self.disk.replace, path, manifests.encoded(manifest)))

    def begin_base(self) -> Path:
        """Return the path for the new base file. Call after the cut."""
        directory = self._make_directory(self._next_root)
        self._rewritten = self.manifest.increment_sequence + (not self.on)
        self._base = directory / f"{UNFINISHED}{os.getpid()}.aof"
        return self._base

    async def finish_base(self) -> None:
        """Write a pending manifest in which the finished base replaces all earlier files.

        Raises OSError.
        """
        async with self._finishing:
            await self._finish_base()

    async def _finish_base(self) -> None:
        is_rdb = bool(self._values["aof-use-rdb-preamble"])
        if not is_rdb:
            await self._write_commands()
        # Without its header, the new incr file would not identify the base's point in time.
        if self.on and not self.history.is_durable and not await self.sync():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        manifest = self.manifest.copy()
        manifest.owner = self._owner
        part = manifest.new_base(is_rdb)
        manifest.retire_increments(self._rewritten)
        directory = self._directory_in(self._next_root)
        if self._moves:  # files there are from earlier AOFs or failed moves
            manifest.retire(manifests.read(directory, manifest.name))
            manifest.history = [old for old in manifest.history if (directory / old.name).exists()]
        await self._done(partial(self.disk.rename, self._base, directory / part.name))
        path = next_of(manifests.path_of(directory, manifest.name))
        await self._done(partial(self.disk.replace, path, manifests.encoded(manifest)))
        self._finished = manifest

    async def forget_base(self) -> None:
        """Delete the new base and its manifest, after the rewrite has failed in any shard."""
        async with self._finishing:
            left = [self._base, self._base.with_suffix(COMMANDS)]
            manifest, self._finished = self._finished, None
            if manifest is not None and manifest.base is not None:
                directory = self._directory_in(self._next_root)
                path = next_of(manifests.path_of(directory, manifest.name))
                left += [path, directory / manifest.base.name]
            for path in left:
                if path.is_file():
                    with contextlib.suppress(OSError):
                        await self._done(partial(self.disk.unlink, path))

    def forget_unfinished(self) -> None:
        """Delete the temporary base files that a killed process has left."""
        for path in self.directory.glob(f"{UNFINISHED}*"):
            with contextlib.suppress(OSError):
                path.unlink()

    async def commit_base(self) -> None:
        """Replace the current manifest with the one from `finish_base`. Raises OSError."""
        manifest, self._finished = self._finished, None
        assert manifest is not None, "another process has finished it"
        assert manifest.base is not None
        if self._moves:  # the router has already installed it
            self.root = self._next_root
        else:
            path = manifests.path_of(self.directory, manifest.name)
            try:
                await self._done(partial(self.disk.rename, next_of(path), path))
            except FileNotFoundError:  # the router installs it if the AOF is switched off just now
                if manifests.read(self.directory, manifest.name).base != manifest.base:
                    raise
        self.manifest = manifest
        self.has_base = self.on
        self.base_size = self.older_size = (self.directory / manifest.base.name).stat().st_size
        if self._values["aof-disable-auto-gc"]:
            return
        for old in manifest.history:
            logger.info("Removing the history file %s in the background", old.name)
            with contextlib.suppress(FileNotFoundError):
                await self._done(partial(self.disk.unlink, self.directory / old.name))
        manifest = self.manifest.copy()
        manifest.history.clear()
        await self._write_manifest(manifest)

    async def _write_commands(self) -> None:
        """Replace the RDB base file with the equivalent commands. O(keys)"""
        path = self._base.with_suffix(COMMANDS)
        descriptor = create_file(path)
        outcomes: list[int] = []
        try:
            await self._append_commands(descriptor, outcomes.append)
        finally:  # the close is queued after all appends
            await self._done(partial(self.disk.close_file, descriptor))
        if any(outcomes):
            raise OSError(max(outcomes), os.strerror(max(outcomes)))
        await self._done(partial(self.disk.rename, path, self._base))

    async def _append_commands(self, descriptor: int, done: Callable[[int], object]) -> None:
        if self._values["aof-timestamp-enabled"]:
            self.disk.append(descriptor, b"#TS:%d\r\n" % int(time.time()), done)
        with self._base.open("rb") as file:
            data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        for piece in commands_of(data, int(self._values["databases"])):
            if self.disk.is_full:
                await self._done(partial(self.disk.append, descriptor, piece))
            else:
                self.disk.append(descriptor, piece, done)
                await asyncio.sleep(0)

    async def _write_manifest(self, manifest: Manifest) -> None:
        path = manifests.path_of(self.directory, manifest.name)
        await self._done(partial(self.disk.replace, path, manifests.encoded(manifest)))
        self.manifest = manifest

    async def _done(self, job: Callable[[Callable[[int], object]], object]) -> None:
        """Run a job on the disk thread, and wait for it. Raises OSError."""
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        job(done.set_result)
        problem = await done
        if problem:
            logger.warning("Failed to update the AOF files: %s", os.strerror(problem))
            raise OSError(problem, os.strerror(problem))

    def stop(self) -> None:
        """Stop logging, for `appendonly no`. The existing files are kept."""
        if self.on:
            self.finish()
            self.log.close()
            settings = self._runner.context.settings
            settings.aof_file = settings.reserve_aof = None
            self.history.generation = None
            self._record.begin_file(0)
            self.on = self.has_base = self._record.has_gap = False
            self.write_error = self.room_error = self.sync_error = 0
            self.tell_trouble()

    def sizes(self) -> tuple[int, int]:
        """Return the total size of the AOF, and the size of its base file."""
        return self.older_size + self.log.file_size, self.base_size

    def apply(self, changes: dict[str, Any]) -> None:
        """Apply a CONFIG SET. `values` already has the new values."""
        self._follow(changes)
        if changes.get("appendonly") is False:
            self.stop()

    def _follow(self, changes: dict[str, Any]) -> None:
        if "appendfsync" in changes:
            if self.on:
                self.log.settle_output()  # under `always`, this publishes what is written
            self.log.always = changes["appendfsync"] == "always"
            if self.log.always:
                self.log.start_sync()
        if "aof-timestamp-enabled" in changes:
            self.log.timestamps = bool(changes["aof-timestamp-enabled"])

    def cron(self) -> None:
        """Write data that no reply has waited for, and fsync if due. Runs ten times a second."""
        if not self.on:
            return
        now = time.monotonic()
        if self.log.synced >= self._next_durable[0]:
            self._durable_at = self._next_durable[1] or now
            self._next_durable = self.log.logged, now
        if self._next is not None and now - self._prepared_at > PREPARED_SECONDS_MAX:
            self._prepared_at = math.inf
            release_preallocated(self._next[0])
        self.history.guard_format()
        self.log.flush()
        is_postponed = self._values["no-appendfsync-on-rewrite"] and self.is_saving()
        if is_postponed or self.log.syncing_seconds:
            self._peers.postpone_own(now)
        if self._values["appendfsync"] != "no" and not is_postponed:
            self._peers.sync_overdue(self.history.shards, now)
        if self.log.syncing_seconds:
            if (
                self.log.syncing_seconds >= DELAYED_SECONDS
                and now - self._delay_told > DELAYED_SECONDS
            ):
                self._delay_told = now
                self.delayed += 1
                logger.info(
                    "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF "
                    "buffer without waiting for fsync to complete, this may slow down shardis."
                )
        elif is_postponed:
            return
        elif self._values["appendfsync"] == "everysec" and now - self._synced_at >= SYNC_SECONDS:
            self._synced_at = now
            self._peers.postpone_own(now)
            self._next_durable = self.log.logged, now
            self.log.start_sync()

    def tell_trouble(self) -> None:
        """Report the current disk error, or clear one from an earlier incarnation."""
        problem = self.write_error or self.room_error or self.sync_error
        self._runner.set_disk_full(bool(self.room_error))
        self.on_trouble(os.strerror(problem) if problem else "")

    def _complain(self, problem: int) -> None:
        now = time.monotonic()
        if now - self._complained_at > COMPLAINT_SECONDS:
            self._complained_at = now
            logger.warning("Error writing to the AOF file: %s", os.strerror(problem))

    def _room_ended(self, problem: int) -> None:
        """Handle the disk becoming full apart from the reserved space, or (0) free again."""
        if problem:
            self._complain(problem)
        else:
            logger.info("Disk space is available for the AOF again.")
        if self.room_error != problem:
            self.room_error = problem
            self.tell_trouble()

    def _write_ended(self, problem: int) -> None:
        """Handle a failed write, or (0) the first successful write after one."""
        if problem == 0:
            logger.info("AOF write error looks solved, shardis can write again.")
            self.write_error, self._record.has_gap = 0, False
            self.tell_trouble()
            return
        if not self.log.always:  # the replies go out all the same
            self._record.has_gap = True
        self._complain(problem)
        if self.write_error != problem:
            self.write_error = problem
            self.tell_trouble()
        if self.log.always:
            logger.warning(
                "Can't recover from AOF write error when the AOF fsync policy is 'always'. "
                "Exiting..."
            )
            os._exit(EXIT_FAILED)

    def _sync_failed(self, problem: int) -> None:
        if not self.on:  # the AOF was disabled meanwhile
            logger.warning("Fail to fsync the AOF file before closing it: %s", os.strerror(problem))
            self._end_sync(False)
            self._release()
            return
        if self.log.always or self.log.is_awaited:
            logger.warning(
                "Can't persist AOF for fsync error when the AOF fsync policy is 'always': %s. "
                "Exiting...",
                os.strerror(problem),
            )
            self.on_lost()  # the next process would read the page cache, not the disk
            os._exit(EXIT_FAILED)
        # The kernel may have dropped the pages that it could not write, and reports that only once.
        logger.warning("Fail to fsync the AOF file: %s", os.strerror(problem))
        self.on_lost()
        self.sync_error = problem
        self.tell_trouble()
        self._end_sync(False)

    async def sync(self) -> bool:
        """Wait until everything logged so far is on disk. Return False if that fails."""
        wanted = self.log.logged
        while self.on and self.log.synced < wanted:
            if not self.log.flush():
                return False
            self.log.start_sync()
            self._sync_waiter = self._sync_waiter or asyncio.get_running_loop().create_future()
            if not await asyncio.shield(self._sync_waiter):
                return False
        return self.on

    async def sync_with_peers(self) -> None:
        """Fsync this AOF, and then the AOFs of shards that have not fsynced their own."""
        await self.sync()
        await self._peers.sync_all(self.history.shards)

    def flush(self) -> bool:
        """Write what is logged, and the slot map's stamps. False: that is not possible."""
        self.log.record_slot_map()
        return self.on and self.log.flush()

    async def settle(self) -> Position | None:
        """Wait until everything logged so far is written, and fsynced if possible.

        Otherwise it would land in the next incr file, although the new base has it too. Return the
        durable position, or None without an AOF. Raises OSError.
        """
        await self.sync()
        if self.on and not self.log.flush():
            raise OSError(self.write_error, os.strerror(self.write_error))
        return self.history.durable_position if self.on else None

    def finish(self) -> None:
        """Write and fsync everything, before the shard exits."""
        if self.on and not self.log.sync_now():
            logger.warning("Fail to fsync the AOF file on shutdown")
            if self._values["appendonly"]:  # otherwise the AOF is obsolete
                self.on_lost()

    def progress(self) -> dict[str, Any] | None:
        """Return the loading progress for INFO, or None if not loading."""
        return self._files.progress() if self._files is not None else None

    def figures(self) -> dict[str, Any]:
        """Return the AOF stats for INFO."""
        log = self.log
        return {
            "enabled": self.on,
            "write_error": self.write_error or self.room_error or self.sync_error,
            "current_size": self.older_size + log.file_size,
            "file_size": log.file_size,
            "base_size": self.base_size,
            "buffer": log.buffered,
            "syncing": int(log.syncing_seconds > 0),
            "delayed": self.delayed,
            "unsynced_ms": self._unsynced_ms(),
        }

    def _unsynced_ms(self) -> int:
        """Return the age of the oldest change awaiting fsync, at most; 0 if none is awaited."""
        asked = self.on and self._values["appendfsync"] != "no"
        if not asked or self.log.synced >= self.log.logged:
            return 0
        return int((time.monotonic() - self._durable_at) * 1000)
