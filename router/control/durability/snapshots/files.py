"""Tracks where the snapshot files are stored, and replaces them when a save completes."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from pathlib import Path

from actors.system.disk_queue import DATA_DISK
from persistence.files import layout, merged_copy, snapshot_set
from persistence.files.mode_file import remember_mode
from persistence.files.rdb_header import Position
from persistence.files.renaming import Rename
from protocol.slots import active_groups
from router.common.log import logger
from router.config import Config
from router.control.durability import startup
from router.control.durability.errors import SaveError
from router.control.durability.pinned_directory import run_pinned
from router.control.durability.snapshots import restoring
from router.control.durability.snapshots.copy_keeper import CopyKeeper
from router.control.durability.snapshots.merge_job import delete_files
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor


def file_failure(text: str) -> SaveError:
    """Log a problem with the snapshot files, and return the error to raise."""
    logger.warning("Error moving temp DB file on the final destination: %s", text)
    return SaveError(text)


class SnapshotFiles:
    """Tracks the files of the last committed snapshot and of the save in progress."""

    def __init__(self, config: Config, supervisor: Supervisor) -> None:
        self._config = config
        self._supervisor = supervisor
        self._finishing_restore = asyncio.Lock()
        self.copy = CopyKeeper(config, supervisor)
        self.is_restoring = False  # an operator's file is loaded instead of the shards' files
        self.is_transient = False  # the snapshot only carries the data through an upgrade
        self.unfinished: list[Path] = []  # the last save's files, until committed
        self.target = Path(), ""  # `dir` and `dbfilename` when the last save began
        # The last committed snapshot's `dir` and `dbfilename`, which CONFIG SET may have changed.
        self.saved_in = self.target
        self.loaded_position: Position | None = None  # from the snapshot loaded at startup

    def settle(self, logs: Path, *, logged: bool) -> None:
        """At startup, finish any file operations that the previous run left incomplete.

        `logs` is the AOF's directory. `logged` is True if this start loads the AOF rather than a
        snapshot. Raises LayoutError, OSError.
        """
        self.saved_in = self.place()
        startup.settle(self._config, logs, logged=logged)
        if not logged:
            self.is_restoring = restoring.begin_restore(*self.saved_in)
            self.loaded_position = startup.saved_position(*self.saved_in)

    async def loaded(self, *, skipped: bool = False) -> None:
        """Tidy up the snapshot files once the shards have loaded their data.

        `skipped` means that the snapshot on disk was not loaded, and must be left as it is.
        """
        if not skipped:
            self.copy.found(*self.saved_in)
        # If the shards loaded an operator's backup, move their old RDB files aside.
        with contextlib.suppress(SaveError):  # the next save tries again
            await self._finish_restore()
        await self.copy.tick(may_merge=False)  # check whether dir/dbfilename needs a new merge

    def discard_transient(self) -> None:
        """Delete an upgrade's snapshot if nothing would replace it before a restart loads it."""
        was_transient, self.is_transient = self.is_transient, False
        if was_transient and not (self._config["save"] or self._config["appendonly"]):
            self.copy.forget()
            DATA_DISK.post(snapshot_set.commit_plain, *self.saved_in)
            DATA_DISK.post(delete_files, [Path(*self.saved_in)])

    async def _finish_restore(self) -> None:
        async with self._finishing_restore:
            if self.is_restoring:
                try:
                    await DATA_DISK.run(restoring.finish_restore, *self.saved_in)
                except OSError as error:
                    logger.warning("Cannot move the previous snapshot aside: %s", error)
                    raise SaveError(str(error)) from None
                self.is_restoring = False

    def place(self) -> tuple[Path, str]:
        """Return the configured snapshot directory and file name."""
        return Path(self._config["dir"]), str(self._config["dbfilename"])

    def follow_rename(self, rename: Rename) -> None:
        self.saved_in = rename(self.saved_in[0]), self.saved_in[1]
        self.target = rename(self.target[0]), self.target[1]
        self.unfinished[:] = map(rename, self.unfinished)
        self.copy.follow_rename(rename)

    def folder_of(self, shard: Child) -> Path:
        """Return the directory in which a shard writes its snapshots."""
        shards = len(self._supervisor.shards)
        return layout.shard_directory(Path(self._config["dir"]), shard.index, shards)

    def _path(self, shard: Child, number: int, pid: int) -> Path:
        shards = len(self._supervisor.shards)
        name = f"temp-{pid or shard.pid}.rdb" if shards == 1 else layout.unfinished(number)
        return layout.shard_directory(self.target[0], shard.index, shards) / name

    async def prepare(self, pid: int) -> int:
        """Choose the temporary file paths for a new save, and return the save's sequence number.

        `pid` only names a single-shard server's file: temp-<pid>.rdb, as in Redis. Pass 0 to use
        the shard's PID. Raises SaveError.
        """
        await self._finish_restore()
        self.is_transient = False
        self.target = directory, _ = self.place()
        try:
            manifest = await DATA_DISK.run(layout.read_manifest, directory)
        except (OSError, layout.LayoutError) as error:
            raise file_failure(str(error)) from None
        number = manifest.saving + 1 if manifest is not None else 1
        self.unfinished = [self._path(shard, number, pid) for shard in self._supervisor.shards]
        return number

    def forget_unfinished(self) -> None:
        """Delete the files of an unfinished save, before an immediate exit."""
        self.copy.cancel()
        DATA_DISK.post(delete_files, self.unfinished)  # queued behind any commit in flight

    async def commit(self, number: int, slots: tuple[layout.Ranges, ...]) -> None:
        """Install the files that the shards wrote for save `number` as the current snapshot.

        `slots` lists each shard's slot ranges. Raises SaveError.
        """
        try:
            await run_pinned(
                self.target[0], partial(self._commit, self.unfinished[0].name, number, slots)
            )
        except OSError as error:
            raise file_failure(error.strerror or str(error)) from None
        self._supervisor.plan.locate_files()
        logger.info("DB saved on disk")
        self.saved_in = self.target

    async def adopt(self, path: Path) -> None:
        """Install `path`, an fsynced RDB file from a full sync, as the current snapshot.

        The caller must hold Resource.DATASET.
        """
        directory, name = path.parent, self._config["dbfilename"]
        self.is_transient = False
        self.copy.forget()
        try:
            await DATA_DISK.run(snapshot_set.replace_with_plain, path, directory / name)
        except OSError as error:
            logger.warning("Cannot keep the RDB file of the full sync: %s", error)
        else:
            self.saved_in = directory, name

    def _commit(
        self, temporary: str, number: int, slots: tuple[layout.Ranges, ...], directory: Path
    ) -> None:
        """Make the RDB files that were just written to `directory` the current snapshot.

        With one shard, rename the file `temporary` to dbfilename. With several, write a manifest
        that records the save's sequence `number` and each shard's `slots`.
        """
        # This runs on the disk thread, but the state that it reads cannot change during a save.
        _, name = self.target
        shards = len(self._supervisor.shards)
        if shards == 1:
            snapshot_set.replace_with_plain(directory / temporary, directory / name)
            return
        remember_mode(directory)
        before = layout.read_manifest(directory)
        others = merged_copy.lines_for_commit(directory, name, before, number)
        manifest = layout.Manifest(slots, number, others, active_groups())
        snapshot_set.commit(directory, name, manifest)
