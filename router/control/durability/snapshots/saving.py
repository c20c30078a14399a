"""Saves a snapshot of all shards: on request, after FLUSHALL and at shutdown.

1. All shards pause, so that they save the same point in time. The code calls that point the "cut".
2. Each shard starts its snapshot and resumes. It writes its own RDB file in the background.
3. Once all files are written, they replace the previous snapshot together.
4. The files are also merged into one RDB file, dir/dbfilename, for backups (copy_keeper.py).

The shard's side is in shards/durability/saving.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from actors.ipc.messages import Save
from actors.system.disk_queue import DATA_DISK
from persistence.files import layout
from persistence.files.rdb_header import Position
from persistence.files.save_stamp import new_save_id
from router.common.log import logger
from router.config import Config
from router.control.clients.refusals import NOT_SAVED, Refusals
from router.control.durability.barrier import HOLD_SECONDS_MAX, Barrier
from router.control.durability.errors import NotNow, SaveError
from router.control.durability.requesters import Requesters
from router.control.durability.snapshots.files import SnapshotFiles
from router.control.durability.snapshots.merge_job import delete_files
from router.control.durability.snapshots.unsaved import UnsavedChanges
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.supervisor.tasks import Tasks

RETRY_SECONDS: Final = 5
"""Save points wait this long after a save fails or cannot start."""


async def _nothing() -> None:
    pass


@dataclass(eq=False, repr=False)
class Saver:
    """Coordinates snapshots across the shards, and tracks their status for INFO."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _refusals: Refusals
    barrier: Barrier
    # Returns the replication position to store in a snapshot. Called with the shards paused.
    _position: Callable[[], Awaitable[Position | None]] = _nothing

    def __post_init__(self) -> None:
        # shard -> (epoch, change counter) at the last snapshot point
        self._cuts: dict[int, tuple[int, int]] = {}
        self._slots: tuple[layout.Ranges, ...] = ()  # each shard's slots at that point
        self._tasks = Tasks()
        self.files = SnapshotFiles(self._config, self._supervisor)
        self.unsaved = UnsavedChanges(self._supervisor)
        self._last_save, self.saved_at = time.time(), time.monotonic()
        # The Unix time of the last snapshot point, and of the last one that was saved. Before the
        # first save, the files hold the data with which the server started.
        self._cut_time = self.snapshot_time = self._last_save
        self._failed = False  # the last background save failed
        self._refuses = False  # a save failed on disk, so writes may be refused
        self.next_try = 0.0  # monotonic time until which save points wait
        self.last_seconds = -1
        self.started: float | None = None  # start of the background save; monotonic
        self.scheduled = False
        self.is_promised = False
        """A BGSAVE is queued. INFO shows it as running, or a backup would copy the old file."""
        self.requesters = Requesters()
        self._flushes = 0  # FLUSHALL notifications, one per shard
        # `_flushes` at the snapshot points of the last started save and the last successful one
        self._flushes_cut = self._flushes_saved = 0
        self.saves = 0
        self.has_saved = False  # while False, `last_save` is the server's start time
        self.copied_bytes = 0  # copy-on-write bytes of the last save
        self.is_flushed_for_sync = False
        self._given_up = False  # the background save was aborted

    @property
    def last_save(self) -> float:
        """The Unix time that LASTSAVE reports.

        It advances only once dir/dbfilename holds the new snapshot, so that a backup can copy it.
        """
        return self._last_save if self.files.copy.held_at is None else self.files.copy.held_at

    @property
    def failed(self) -> bool:
        return self._failed or bool(self.files.copy.error)

    async def begin(self) -> None:
        """Start the save point timer, and stop replying with LOADING. Call this after the load."""
        self._last_save, self.saved_at = time.time(), time.monotonic()
        self._scheduler.is_ending = False  # reset after a rolled-back upgrade
        await self._refusals.tell()

    # Saving

    @property
    def in_background(self) -> bool:
        return self.started is not None

    @property
    def is_due(self) -> bool:
        """Whether a save is pending, because one was scheduled or a FLUSHALL is not saved yet."""
        return self.scheduled or self._flushes_saved < self._flushes

    def require_intact(self) -> None:
        """Raise SaveError if the dataset is marked as damaged, because a shard has lost data.

        This keeps an incomplete dataset from being saved or sent to replicas.
        """
        if self._refusals.restrictions.saving:
            raise NotNow("the dataset is damaged")

    async def save(self, *, keep: bool = False) -> str:
        """Save the dataset, and wait until it is on disk. Raises SaveError.

        Return "", or an error message if the shards' RDB files were saved but could not be merged
        into dir/dbfilename. With `keep`, writes stay paused until `barrier.release` is called.
        """
        async with self._scheduler.run(Operation.SAVE):
            return await self._save(keep=keep)

    async def _save(self, *, keep: bool = False) -> str:
        """Save the dataset like `save`, for a caller that holds the Resource.DATASET lock."""
        number = await self._cut(keep=keep, pid=os.getpid())
        self.saves += 1
        try:
            not_merged = await self._finish(number)
        except BaseException:
            self.barrier.release()
            raise
        self._failed = self._refuses = False
        await self.apply()
        return not_merged

    async def save_exclusively(self) -> None:
        """Save with both reads and writes paused, and leave them paused until `barrier.release`.

        The caller must hold Resource.DATASET.
        """
        await self._finish(await self._cut(keep=True, alone=True))

    async def save_final(self, stop_others: Callable[[], Awaitable[None]]) -> None:
        """Take the last snapshot before a shutdown or upgrade, and leave writes paused.

        `stop_others` runs first, to stop other maintenance work. On SaveError, the server keeps
        running.
        """
        self._scheduler.is_ending = True
        try:
            self.abandon()
            await stop_others()
            # A half-loaded dataset must not replace the files.
            if not self._supervisor.is_loading and not self.is_flushed_for_sync:
                await self.save(keep=True)
        except BaseException:
            self._scheduler.is_ending = False
            raise

    def abandon(self) -> None:
        """Abort a background save, without counting it as a failure."""
        if self.in_background:
            logger.warning("There is a child saving an .rdb. Killing it!")
            self._given_up = True
            self.files.copy.cancel()
            self.barrier.release(abandon=True)

    async def save_in_background(self) -> None:
        """Start a background save, and return once all shards have begun their snapshots.

        Raises SaveError.
        """
        await self._scheduler.begin(Operation.SAVE)
        await self.begin_background()

    async def covers(self, index: int) -> bool:
        """Return whether the running snapshot includes every write so far on shard `index`."""
        shard = self._supervisor.shards[index]
        (changes,) = await self._supervisor.ask([shard], {"op": "changes"}, HOLD_SECONDS_MAX)
        return self._cuts.get(index) == (shard.epoch, changes)

    async def begin_background(self) -> None:
        """Start a background save. The caller must have begun Operation.SAVE in the scheduler."""
        scheduled, self.scheduled = self.scheduled, False
        try:
            number = await self._cut(keep=False)
        except BaseException as error:
            self._scheduler.end(Operation.SAVE)
            self.requesters.clear()
            self.scheduled |= scheduled  # stay scheduled, as save points may never trigger
            if isinstance(error, SaveError):
                await self._note_failure(error)
            raise
        finally:
            self.is_promised = False
        logger.info("Background saving started by pid %d", self._supervisor.shards[0].pid)
        self.saves += 1
        self.run_in_background(Operation.SAVE, self._end_background(number, scheduled))

    def run_in_background(self, operation: Operation, work: Awaitable[None]) -> None:
        """Run `work` in a task, and report it as a background save while it runs.

        The caller must have begun `operation` in the scheduler. The task ends it.
        """

        async def run() -> None:
            try:
                await work
            finally:
                self.started = None
                self.requesters.clear()
                self._scheduler.end(operation)

        self._given_up = False
        self.started = time.monotonic()
        self._tasks.spawn(run())

    async def _end_background(self, number: int, scheduled: bool) -> None:
        began = time.monotonic()
        try:
            not_merged = await self._finish(number)
        except SaveError as error:
            if self._given_up:
                logger.warning("Background saving terminated by signal %d", signal.SIGUSR1)
            else:
                logger.warning("Background saving error")
                self._failed = True
                self.scheduled |= scheduled
                await self._note_failure(error)
        else:
            if not_merged:
                logger.warning("Background saving ended without a merged copy: %s", not_merged)
            else:
                logger.info("Background saving terminated with success")
            self.last_seconds = int(time.monotonic() - began)
            self._failed = self._refuses = False
            await self.apply()

    async def _note_failure(self, error: SaveError) -> None:
        """Record that a save failed, and delay the next automatic one.

        Unless the error is transient (NotNow), stop-writes-on-bgsave-error then refuses writes
        until a save succeeds.
        """
        self.next_try = time.monotonic() + RETRY_SECONDS
        if not isinstance(error, NotNow):
            self._failed = self._refuses = True
            await self.apply()

    async def apply(self) -> None:
        """Refuse writes if the last save failed on disk, and otherwise allow them.

        Writes are refused only if `stop-writes-on-bgsave-error` is on and `save` points are
        configured.
        """
        stops = (
            self._refuses and self._config["stop-writes-on-bgsave-error"] and self._config["save"]
        )
        await self._refusals.refuse_writes("rdb", NOT_SAVED if stops else b"")

    async def reconfigure(self) -> None:
        """Apply the snapshot settings after a CONFIG SET.

        These settings control whether the shards' RDB files are also merged into dir/dbfilename,
        and whether writes are refused after a failed save.
        """
        await self.files.copy.tick(may_merge=False)
        await self.apply()

    def flushed(self, shard: Child, changes: int) -> None:
        """Handle a FLUSHALL on `shard`: abort any background save of the old data.

        If save points are configured, a new save becomes due. `changes` is the shard's total count
        of changes, including the flush.
        """
        self.abandon()
        if self._config["save"]:
            self.unsaved.reset_shard(shard, changes)  # the empty snapshot will cover these changes
            self._flushes += 1

    async def save_flushed(self, *, patiently: bool) -> None:
        """Save the empty dataset after FLUSHALL, if save points are set and the AOF is off.

        This keeps a restart from bringing the deleted keys back. If another operation has locked
        the dataset, wait for it if `patiently`, and otherwise leave the save for later. Pass False
        if a shard is asking, because it may be blocking all clients until this returns.
        """
        # The AOF already records the FLUSHALL, so with it on, a later background save is enough.
        if not self._config["save"] or self._config["appendonly"]:
            return
        if patiently:
            # A round trip ensures that the shards' flush notifications have arrived.
            shards = self._supervisor.shards
            await self._supervisor.ask(shards, {"op": "heartbeat"}, HOLD_SECONDS_MAX)
        else:
            if self.in_background and self._given_up:
                await asyncio.wait(self._tasks)
            # A save of the empty dataset may already be running. If so, wait for it.
            is_begun = self._flushes_saved < self._flushes_cut == self._flushes
            is_begun |= Operation.SAVE_FLUSHED in self._scheduler.running
            if self._scheduler.in_use(Resource.DATASET) and not is_begun:
                return
        # Finish even if the requester dies, or the half-done save would block the next one.
        await self._supervisor.to_its_end(self._save_empty(self._flushes))

    async def _save_empty(self, flushes: int) -> None:
        async with self._scheduler.run(Operation.SAVE_FLUSHED):
            if self._flushes_saved < flushes and not self._scheduler.is_ending:
                with contextlib.suppress(SaveError):  # SavePoints retries it
                    await self._save()

    async def _cut(
        self,
        *,
        keep: bool,
        alone: bool = False,
        pid: int = 0,  # a single shard writes to temp-<pid>.rdb; 0 means its own PID
    ) -> int:
        """Start all shards' snapshots at one point in time, and return the save's sequence number.

        Writes are paused meanwhile, and also reads if `alone`. With `keep`, they stay paused
        afterwards. Raises SaveError.
        """
        shards = self._supervisor.shards
        self._supervisor.plan.locate_files()
        self._flushes_cut = self._flushes
        number = await self.files.prepare(pid)
        try:
            await self.barrier.hold(alone)
            self.require_intact()
            epochs = self.barrier.epochs
            position, directory = await self._position(), str(self.files.target[0])
            save = Save(op="save", path="", keep=keep, position=position)
            save |= {"id": new_save_id(), "shards": len(shards), "directory": directory}
            if self.barrier.epochs != epochs:
                raise NotNow("a shard restarted during the operation")
            cuts = await asyncio.gather(
                *(
                    self.barrier.ask(shard, {**save, "path": str(path), "index": shard.index})
                    for shard, path in zip(shards, self.files.unfinished, strict=True)
                )
            )
        except BaseException:
            self.barrier.release(abandon=True)
            raise
        finally:
            await self.barrier.pause(False)
        self._cuts = {
            shard.index: (shard.epoch, cut["changes"])
            for shard, cut in zip(shards, cuts, strict=True)
        }
        self._cut_time = time.time()
        self._slots = tuple(tuple((a, b) for a, b in cut["slots"]) for cut in cuts)
        return number

    async def _finish(self, number: int) -> str:
        """Wait for the files of save `number`, commit them, and merge them into dir/dbfilename.

        Return the reason why the merge failed, or "". Raises SaveError.
        """
        self.files.copy.follow(*self.files.target, self.files.unfinished)
        try:
            await self._finish_files(number)
            not_merged = ""
            if len(self.files.unfinished) > 1:
                not_merged = await self.files.copy.publish(*self.files.target, self.last_save)
            else:
                self.files.copy.forget()
        finally:
            self.files.copy.cancel()
        self._last_save = time.time()
        return not_merged

    async def _finish_files(self, number: int) -> None:
        """Wait until the shards have written save `number`, then make it the current snapshot.

        Raises SaveError.
        """
        shards, cuts, paths = self._supervisor.shards, self._cuts, self.files.unfinished
        outcomes = await asyncio.gather(
            *(self.barrier.ask(shard, {"op": "saved"}) for shard in shards), return_exceptions=True
        )
        errors = [
            outcome if isinstance(outcome, BaseException) else SaveError(outcome["error"])
            for outcome in outcomes
            if isinstance(outcome, BaseException) or outcome["error"]
        ]
        if self._supervisor.is_reloading:  # the files must not change between two shards' loads
            errors.append(NotNow("a shard restarted during the operation"))
        self._supervisor.plan.locate_files()
        if errors:
            await DATA_DISK.run(delete_files, paths)
            raise min(errors, key=lambda error: isinstance(error, NotNow))
        await self.files.commit(number, self._slots)
        self.unsaved.reset(cuts)
        self.has_saved, self.snapshot_time = True, self._cut_time
        self._flushes_saved = self._flushes_cut
        self.saved_at = time.monotonic()
        self.copied_bytes = sum(outcome["copied"] for outcome in outcomes)  # type: ignore[index]
