"""Merges the shards' snapshot files into one ordinary RDB file, dir/dbfilename, for backups.

Each shard saves its own RDB file, and those files are the real snapshot. The merged file is only a
copy, made with each save unless `rdb-merged-copy` is off. So a failed merge loses no data. It is
retried, and LASTSAVE does not advance until it succeeds.

An operator may also put a backup at dir/dbfilename. persistence/files/merged_copy tells such a file
from the server's own copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import shutil
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from actors.system.footprint import snapshot_disk_bytes
from persistence.files import merged_copy, superseded
from persistence.files.layout import LayoutError, Manifest, read_manifest
from persistence.files.merged_copy import Standing
from persistence.files.rdb_header import created
from persistence.files.renaming import Rename
from persistence.rdb.merging import MergeError
from router.common.log import logger
from router.config import Config
from router.control.durability.pinned_directory import run_pinned
from router.control.durability.snapshots.merge_job import (
    INLINE_BYTES_MAX,
    POLL_SECONDS,
    MergeJob,
    describe,
    total_bytes,
)
from router.control.supervisor.supervisor import Supervisor

DIRECTIVE: Final = "rdb-merged-copy"
RETRY_SECONDS: Final = 5
RETRY_SECONDS_MAX: Final = 300
INTERRUPTED: Final = "interrupted"


class CopyKeeper:
    """Maintains dir/dbfilename, the single RDB file merged from the shards' snapshot files.

    At most one merge runs at a time, either as part of a save or as a retry.
    """

    def __init__(self, config: Config, supervisor: Supervisor) -> None:
        self._config = config
        self._supervisor = supervisor
        # The last snapshot's directory and file name. None if it is known to be a single file.
        self._place: tuple[Path, str] | None = None
        self._is_on: bool | None = None  # the last applied value of `rdb-merged-copy`
        self._ticking = asyncio.Lock()  # makes CONFIG SET wait for a periodic `tick` in progress
        self._is_due = False
        self._job: MergeJob | None = None
        self._task: asyncio.Task[None] | None = None
        self._next_try = 0.0
        self._delay = RETRY_SECONDS
        self.error = ""
        self.held_at: float | None = None  # what LASTSAVE reports while the copy is outdated

    def found(self, directory: Path, name: str) -> None:
        """Record the directory and file name of the snapshot that was found at startup.

        Later calls of `tick` check directory/name, the single RDB file merged from the shards'
        files, and bring it up to date.
        """
        self.forget()
        self._place = directory, name
        self._is_on = None

    def follow_rename(self, rename: Rename) -> None:
        if self._place is not None:
            self._place = rename(self._place[0]), self._place[1]
        if self._job is not None:
            self._job.path = rename(self._job.path)

    def forget(self) -> None:
        """Cancel any merge of the shards' snapshot files into one RDB file, and do not retry it.

        Used when those files no longer need merging, as when the new snapshot is a single file.
        """
        self.cancel()
        self._place = None
        self._settled()

    def cancel(self) -> None:
        """Cancel any running merge of the shards' RDB files into dir/dbfilename.

        A later `tick` starts another merge if that file is still outdated.
        """
        if self._task is not None:
            self._task.cancel()
        if self._job is not None:
            self._job.discard()
        self._task = self._job = None

    def follow(self, directory: Path, name: str, paths: Sequence[Path]) -> None:
        """Start merging the shards' RDB files (`paths`) while they are still being written.

        The caller must then call `publish`, which installs the result as directory/name, or
        `cancel`.
        """
        self.cancel()
        if len(paths) > 1 and self._config[DIRECTIVE]:
            self._task = asyncio.create_task(self._start_early(directory, name, paths))

    async def _start_early(self, directory: Path, name: str, paths: Sequence[Path]) -> None:
        job = MergeJob(directory)
        try:
            while await DATA_DISK.run(total_bytes, paths) <= INLINE_BYTES_MAX:  # noqa: ASYNC110
                await asyncio.sleep(POLL_SECONDS * 2)
            memory = self._supervisor.plan.page.total("plain_memory")
            usage = await DATA_DISK.run(shutil.disk_usage, directory)
            # The shards' files are still growing, so their size is estimated from the memory.
            if usage.free >= memory + snapshot_disk_bytes(memory):
                replaced = [directory / name, *(path.with_name(name) for path in paths)]
                await job.start(self._supervisor.plan, paths, growing=True, replaced=replaced)
                self._job = job
        except OSError:  # `publish` tries again, and reports it
            pass
        finally:
            if self._job is not job:
                job.discard()

    async def publish(self, directory: Path, name: str, last_save: float) -> str:
        """After a save, merge the shards' RDB files into directory/name. Return an error, or "".

        Until a merge succeeds, LASTSAVE keeps reporting `last_save`, the time of the previous save.
        With `rdb-merged-copy no`, this removes any earlier merged file instead.
        """
        if self._task is not None:
            self._task.cancel()
        self._place = directory, name
        self._is_on = self._config[DIRECTIVE]
        if not self._is_on:
            await self._remove(directory, name)
            return ""
        self._is_due, self.held_at = True, last_save
        self._task = asyncio.create_task(self._merge(directory, name, is_retry=False))
        await asyncio.wait([self._task])
        return (self.error or INTERRUPTED) if self._is_due else ""

    async def tick(self, *, may_merge: bool) -> None:
        """Keep dir/dbfilename, the merged copy of the shards' RDB files, up to date.

        Call this periodically, and after CONFIG SET. It applies a change of `rdb-merged-copy`, or
        else starts a pending merge if `may_merge`.
        """
        has_waited = self._ticking.locked()  # a save may have begun meanwhile
        async with self._ticking:
            await self._tick(may_merge=may_merge and not has_waited)

    async def _tick(self, *, may_merge: bool) -> None:
        if self._place is None:
            return
        if self._is_on != self._config[DIRECTIVE]:
            self._is_on = self._config[DIRECTIVE]
            if self._is_on:
                await self._check(*self._place)
            else:
                await self._remove(*self._place)
            return  # a save may have begun meanwhile
        is_idle = self._task is None or self._task.done()
        if may_merge and self._is_due and is_idle and time.monotonic() >= self._next_try:
            self._task = asyncio.create_task(self._merge(*self._place, is_retry=True))

    async def _check(self, directory: Path, name: str) -> None:
        with contextlib.suppress(OSError, LayoutError):  # loading and saving report these
            is_due, copied_at = await DATA_DISK.run(_inspect_copy, directory, name)
            if self._is_on and self._place == (directory, name):
                self._is_due, self.held_at = is_due, copied_at or self.held_at

    def _settled(self) -> None:
        self._is_due, self.error, self.held_at = False, "", None
        self._next_try, self._delay = 0.0, RETRY_SECONDS

    async def _merge(self, directory: Path, name: str, *, is_retry: bool) -> None:
        """Merge the shards' RDB files into directory/name.

        `is_retry` means that the merge is not part of a save. Unlike a save, a retry never
        overwrites a file that an operator has put there.
        """
        find = _snapshot_to_copy if is_retry else lambda directory, _: read_manifest(directory)

        def install(manifest: Manifest, merged: str, pinned: Path) -> None:
            if find(pinned, name) == manifest:
                merged_copy.install(pinned, name, manifest, pinned / merged)
                logger.info("Merged the shards' snapshots into %s", directory / name)

        try:
            if manifest := await DATA_DISK.run(find, directory, name):
                if self._job is None:
                    count = len(manifest.shards)
                    paths = [directory / f"shard-{index}" / name for index in range(count)]
                    await DATA_DISK.run(_require_space, directory / name, paths)
                    self._job = MergeJob(directory)
                    await self._job.start(self._supervisor.plan, paths, growing=False)
                await self._job.wait()
                self._supervisor.plan.locate_files()
                directory = self._job.path.parent  # it may have been renamed meanwhile
                await run_pinned(directory, partial(install, manifest, self._job.path.name))
        except (LayoutError, MergeError, OSError) as error:
            self._failed(directory / name, describe(error))
        else:
            self._settled()
        if self._job is not None:
            self._job.discard()
            self._job = None
            await DATA_DISK.drain()

    def _failed(self, path: Path, reason: str) -> None:
        logger.warning(
            "Cannot update %s: %s. The snapshot is safe in the shard directories, but that file "
            "is not a current backup. Retrying in %d seconds; '%s no' turns the file off",
            *(path, reason, self._delay, DIRECTIVE),
        )
        self.error = reason
        self._next_try = time.monotonic() + self._delay
        self._delay = min(2 * self._delay, RETRY_SECONDS_MAX)

    async def _remove(self, directory: Path, name: str) -> None:
        self.cancel()
        self._settled()
        path = directory / name
        try:
            await DATA_DISK.run(_remove_copy, directory, name)
        except (OSError, LayoutError) as error:
            logger.warning("Cannot remove the obsolete %s: %s", path, error)
            self.error = str(error)


def _inspect_copy(directory: Path, name: str) -> tuple[bool, float | None]:
    """Check whether directory/name, the merged copy of the shards' RDB files, needs a new merge.

    Return (needs a merge, creation time). The time is None unless the file is a copy of an older
    snapshot. Raises LayoutError, OSError.
    """
    if (manifest := _snapshot_to_copy(directory, name)) is None:
        return False, None
    standing = merged_copy.standing(directory, name, manifest)
    copied_at = created(directory / name) if standing is Standing.OLDER else None
    return standing is not Standing.CURRENT, copied_at


def _remove_copy(directory: Path, name: str) -> None:
    """Delete directory/name, the merged copy of the shards' RDB files.

    If this server may not have written the file, move it aside instead. If a restart would load the
    file, such as a restored backup, leave it in place.
    """
    path = directory / name
    if (manifest := _snapshot_to_copy(directory, name)) is None:
        return
    standing = merged_copy.standing(directory, name, manifest)
    if standing in (Standing.CURRENT, Standing.OLDER):
        merged_copy.remove(directory, name, manifest)
        logger.info("Removed %s because %s is off", path, DIRECTIVE)
    elif standing is not Standing.ABSENT:
        kept = superseded.set_aside_plain(directory, name)
        logger.warning("Moved %s to %s because the snapshot is newer", path, kept)
    merged_copy.record_present(directory, name, manifest)


def _snapshot_to_copy(directory: Path, name: str) -> Manifest | None:
    """Return the manifest of the shards' RDB files, if they may be merged into directory/name.

    Return None if those files are missing, or if the merge would overwrite a file that a restart
    would load, such as a restored backup. Raises LayoutError, OSError.
    """
    manifest = read_manifest(directory)
    if manifest is None or not merged_copy.has_shard_files(directory, name, manifest):
        return None
    is_restored = merged_copy.standing(directory, name, manifest) is Standing.RESTORED
    return None if is_restored else manifest


def _require_space(target: Path, sources: Sequence[Path]) -> None:
    """Raise OSError if merging `sources` into `target` would leave too little disk space.

    The AOF and the next snapshot need room too.
    """
    size = total_bytes(sources)
    freed = target.stat().st_size if target.is_file() else 0
    needed = snapshot_disk_bytes(size, freed)
    if (free := shutil.disk_usage(target.parent).free) < needed:
        raise OSError(errno.ENOSPC, f"not enough disk space ({free} bytes free, {needed} needed)")
