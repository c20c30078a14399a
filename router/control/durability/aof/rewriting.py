"""Runs AOF rewrites: for BGREWRITEAOF, when the AOF has grown, and on enabling `appendonly`.

Each shard has its own AOF: a base file, incr files and a manifest, as in Redis. The shards rewrite
their AOFs together, in these steps:

    prepare     each shard creates its next incr file, and adds it to its manifest
    cut         all shards pause and fsync their AOFs. Each switches to its new incr file, starts
                writing a base file of its current data, and resumes
    saved       the base files are on disk
    finish      each shard writes a manifest in which the new base replaces the files it covers
    commit      that manifest replaces the old one

A crash at any step is safe. Until the commit, the old files and the new incr file hold every write.
It is also safe if only some shards have committed, because the fsync at the cut made every earlier
transaction durable on all its shards.

The AOF is *incomplete* just after `appendonly` is enabled, and after a failed fsync. Only a rewrite
can fix that, so rewrites are retried until one succeeds. WAITAOF waits meanwhile.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from actors.ipc.control import ControlFailure
from actors.ipc.messages import AofRenamed, LinkAof, SyncAof, ToChild
from actors.system.container import free_memory_bytes
from actors.system.disk_queue import DATA_DISK
from actors.system.ticks import next_tick
from persistence.aof import log_layout
from persistence.aof import manifest as manifests
from persistence.directory import Names, validate
from persistence.files.disk import make_directory
from persistence.files.durable import replace_file
from persistence.files.group_file import remember_groups
from persistence.files.layout import LayoutError, ranges_of
from persistence.files.mode_file import remember_mode
from persistence.files.renaming import Rename
from persistence.files.save_stamp import new_save_id
from persistence.files.slot_files import (
    MOVED_SLOTS,
    SLOT_MAP,
    copy_slot_map,
    slot_map,
    trim_history,
)
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.location import AofLocation
from router.control.durability.aof.recovery import Recovery
from router.control.durability.aof.respawns import Respawns
from router.control.durability.errors import SaveError
from router.control.durability.requesters import Requesters
from router.control.durability.snapshots.saving import Saver
from router.control.maintenance.scheduler import Operation, Resource, Scheduler
from router.control.supervisor.supervisor import Supervisor
from router.control.supervisor.tasks import Tasks

LOOK_SECONDS: Final = 1.0
"""Interval between checks of the AOF's growth."""
LOADS: Final = frozenset({Operation.LOAD_SYNC, Operation.RELOAD, Operation.RELOAD_SHARD})
"""The AOF's growth is not checked during these operations, because shards may be slow to reply."""
FAILURES_IN_A_ROW: Final = 3
"""After this many consecutive failures, automatic rewrites back off."""
DELAY_MINUTES_MAX: Final = 60
START_SECONDS_MAX: Final = 30.0
"""How long to wait for a scheduled rewrite to start. Once started, it may take any time."""
MOVED_SHARE_MIN: Final = 1 / 16
MOVED_BYTES_MIN: Final = 16 << 20
"""Slot moves cause a rewrite only once this much of the data has moved."""
POLL_SECONDS: Final = 0.05
MOVED_FREE_SHARE: Final = 1 / 2
"""The share of the free memory that a restart may need for keys that have moved."""
BACKUPS: Final = "backups"
"""The subdirectory of `dir` that holds AOF backups."""
UNFINISHED: Final = "temp-"
"""Name prefix of a backup that is still to be copied elsewhere, and then deleted."""
NOT_NESTED: Final = (
    "Cannot keep the AOF files of all shards inside %s: %s. A backup of that directory alone will "
    "be incomplete; use 'shardctl backup'"
)


class EndedAof(NamedTuple):
    """An AOF that was turned off at run time."""

    path: Path
    time: float
    shards: int  # their number then
    slots: list[tuple[int, int, int]]  # the slot map then


@dataclass(eq=False, repr=False)
class Rewriter:
    """Coordinates AOF rewrites across the shards, and tracks their status for INFO."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _saver: Saver
    _recovery: Recovery
    place: AofLocation

    def __post_init__(self) -> None:
        self.barrier = self._saver.barrier
        self._target = Path()  # the directory of the rewrite in flight
        self._tasks = Tasks()
        self.scheduled = False
        self.started: float | None = None  # monotonic; None if no rewrite is running
        self.requesters = Requesters()
        self.respawns = Respawns()
        self.last_seconds = -1
        self.failed = False
        self.rewrites = 0
        self.failures = 0  # consecutive failures
        self.copied_bytes = 0
        # False from enabling the AOF until a rewrite succeeds or the AOF is disabled. A shard that
        # dies meanwhile loads its last snapshot.
        self.has_base = True
        self.is_whole = asyncio.Event()  # set unless the AOF lacks a base or an fsync failed
        self.is_whole.set()
        self.is_starting = False  # startup has yet to write the AOF, so no client has been served
        self._has_stale_aof = False  # an old AOF may still need its own copy of the slot map
        self._switched = 0  # incremented to invalidate a running rewrite
        self._ended: EndedAof | None = None
        self._wait_until = 0.0
        self.moved_bytes: Counter[int] = Counter()  # by the shard whose AOF still has those keys

    def settle(self) -> bool:
        """Prepare the AOF at startup, and return whether to load it.

        If the AOF is enabled but will not be loaded, `write_first` must create it.
        """
        for left in (self.place.base / BACKUPS).glob(f"{UNFINISHED}*"):  # abandoned backups
            shutil.rmtree(left, ignore_errors=True)
        if self.is_on and not self.place.is_loaded:
            self._require_new_base()
            self.is_starting = True
        if self.place.awaits_snapshot:
            self.respawns.pin(self._supervisor.shards, self.place.path)
        return self.place.is_loaded

    async def write_first(self) -> None:
        """Create the AOF from the snapshot that startup has loaded, if necessary.

        Call this before serving clients, whose writes a crash would lose. Raises SaveError.
        """
        if not self.is_starting:
            return
        await self.start()
        await asyncio.wait(self._tasks)
        if not self.has_base:
            raise SaveError("the rewrite failed")
        self.is_starting = False

    async def finish_restore(self) -> None:
        """If startup has loaded a restored AOF, make its data the server's own. Raises SaveError.

        Call this before serving clients, or the next start could replace their snapshot with it.
        """
        if self.place.awaits_snapshot:
            await self._saver.save()
        if self.place.is_restored:
            await _on_disk(self.place.unmark_restored)

    def follow_rename(self, rename: Rename) -> None:
        self._target = rename(self._target)
        self.place.follow_rename(rename)
        for index, path in self.respawns.pinned.items():
            self.respawns.pinned[index] = rename(path)

    def prepare_reload(self) -> bool:
        """Make sure that all shards will load the same kind of file, as they restart together.

        Return False if only a new start can load the newest data, because it has another shape.
        """
        self.respawns.pinned.clear()
        if not self.has_base:
            self._require_new_base()  # the first rewrite must not end between two shards' starts
        if not (ended := self._ended) or not self._is_newest(ended):
            return True
        shards = self._supervisor.joined_shards
        self.respawns.pinned |= {shard.index: ended.path for shard in shards}
        return (len(shards), list(self._supervisor.plan.slots)) == (ended.shards, ended.slots)

    def _is_newest(self, ended: EndedAof) -> bool:
        """Whether an AOF that was turned off is what a restart would load."""
        plan, folder = self._supervisor.plan, self._config["appenddirname"]
        is_replaced = (self.is_on and self.has_base) or self._saver.snapshot_time > ended.time
        if is_replaced or not self.place.is_on_at_start:
            return False
        try:
            for index in range(ended.shards):
                directory = log_layout.log_directory(ended.path, folder, index, plan.shards)
                if not manifests.read(directory, self._config["appendfilename"]).base:
                    return False  # someone has deleted it
        except OSError, manifests.ManifestError:
            return False
        return True

    def begin_serving(self) -> None:
        """End AOF recovery, once the data has been loaded.

        If a failed rewrite left AOF files in two directories, schedule another to reunite them.
        """
        self._recovery.begin_serving()
        self._schedule_if_split()

    @property
    def is_on(self) -> bool:
        """Whether `appendonly` is set. The first rewrite may still be pending."""
        return bool(self._config["appendonly"])

    def has_all_writes(self) -> bool:
        return self.is_on and self.is_whole.is_set()

    @property
    def in_background(self) -> bool:
        return self.started is not None

    async def start(self) -> None:
        """Start a background rewrite, and return once all shards have switched to new incr files.

        Raises SaveError.
        """
        await self._scheduler.begin(Operation.REWRITE)
        await self._begin()

    async def _begin(self) -> None:
        """Start a background rewrite. The caller must hold the locks of Operation.REWRITE.

        `_end` releases them when the rewrite finishes or fails.
        """
        self.scheduled = False
        self.started = time.monotonic()
        self.rewrites += 1
        switched, second = self._switched, int(time.time())
        self._supervisor.plan.locate_files()
        try:
            # After a resize to one shard, the AOF still has the layout of the count at startup.
            if max(len(self._supervisor.shards), self._supervisor.plan.shards) > 1:
                await self.nest(is_required=False)
            # After CONFIG SET dir, the new files go to the new directory. The old AOFs stay in use,
            # and link to the new incr files, until `_move` switches over.
            directory = self._target = self.place.home if self.has_base else self.place.path
            if not self.has_base or directory != self.place.path:
                await self._mark_pending(directory)
            elif not self.is_on:
                # Finish the previous commit, which a shard's death may have interrupted. Otherwise
                # its marker file would also commit this rewrite's files.
                await _on_disk(log_layout.install_first_rewrite, directory)
            self._require_unswitched(switched)
            epochs = await self._cut(self._target, base=True)
        except BaseException:
            self.barrier.release(abandon=True)
            self._end(None)
            raise
        logger.info("Background append only file rewriting started")
        self._tasks.spawn(self._finish(switched, second, epochs))

    async def _cut(self, directory: Path, *, base: bool) -> list[int]:
        """Switch all shards to new AOF incr files in `directory`, at one point in time.

        With `base`, they also start writing new base files. Return each shard's restart count.
        Raises SaveError.
        """
        return await (await self._prepare_cut(directory, base=base))()

    async def _prepare_cut(
        self, directory: Path, *, base: bool
    ) -> Callable[[], Awaitable[list[int]]]:
        """Create new AOF incr files in `directory`, and return a function that switches to them.

        That function pauses all shards for the switch, and returns each shard's restart count. With
        `base`, it also makes the shards start writing new base files.
        """
        epochs, switched = self.barrier.epochs, self._switched
        log, target = self._config["appendonly"], str(directory)
        await self.barrier.ask_all({"op": "rewrite-prepare", "log": log, "directory": target})
        await self.barrier.ask_all({"op": "sync-log"})  # shortens the fsync during the pause

        def cut(positions: list[Sequence[int] | None]) -> ToChild:
            self._require_unswitched(switched)
            # Start the new generation only now, after the steps that may fail. Otherwise a shard
            # that restarts after such a failure would be the only one in the new generation, and
            # its subtransactions would have no counterparts in the other shards' AOFs.
            return {
                "op": "rewrite-cut",
                "generation": self._recovery.next_generation(positions),
                "second": int(time.time()),
                "base": base,
                "save": new_save_id(),
            }

        async def switch() -> list[int]:
            # Fsync first: later writes must never be on disk without the earlier ones. Even a
            # read-only transaction writes to several AOFs, and must not straddle the switch, so
            # reads are paused too.
            alone = len(self._supervisor.shards) > 1
            await self.barrier.ask_while_paused(
                {"op": "settle-log"}, cut, alone=alone, epochs=epochs
            )
            return epochs

        return switch

    def _require_unswitched(self, switched: int) -> None:
        if switched != self._switched:
            raise SaveError("appendonly was changed during the rewrite")

    async def nest(self, *, is_required: bool) -> None:
        """Move the AOF to appenddirname/shards, so that a backup of appenddirname gets all shards.

        Call this before adding a shard, while holding the Resource.DATASET lock. A failure raises
        SaveError if `is_required`, and is otherwise only logged.
        """
        if not self.place.awaits_nesting:
            return
        async with self._scheduler.run(Operation.MOVE_AOF):
            before = self.place.path
            try:
                # A loading shard would not find its files. If a shard dies after this check, its
                # restart waits for the disk job below.
                if not all(shard.ready for shard in self._supervisor.shards):
                    raise SaveError("a shard is restarting")
                await _on_disk(self.place.nest)
            except SaveError as error:
                if is_required:
                    raise
                logger.warning(NOT_NESTED, self._config["appenddirname"], error)
            finally:
                message = AofRenamed(op="log-renamed", old=str(before), new=str(self.place.path))
                self._supervisor.notify(self._supervisor.shards, message)

    async def prepare_generation(self) -> Callable[[], Awaitable[None]]:
        """Create each shard's next AOF incr file, and return a function that switches to them.

        That function briefly pauses clients, so that all shards switch at the same point. Hold the
        Resource.DATASET lock for both calls. Both can raise SaveError, and do nothing if the AOF is
        off.
        """
        switch = await self._prepare_cut(self.place.path, base=False) if self.is_on else None

        async def begin() -> None:
            if switch is not None:
                await switch()
                # The new files' headers must reach the disk before the slot map changes.
                await self.barrier.ask_all({"op": "sync-log"})
            elif self.is_on:
                raise SaveError("appendonly was changed meanwhile")

        return begin

    @contextlib.asynccontextmanager
    async def when_complete(self, operation: Operation) -> AsyncIterator[None]:
        """Wait until the AOF is complete or off, then hold `operation`'s locks for the block.

        The AOF is incomplete just after it is enabled and after a failed fsync, until a rewrite
        succeeds. Raises SaveError if that rewrite fails or does not start.
        """
        while True:
            async with self._scheduler.run(operation):
                if self.is_whole.is_set():
                    yield
                    return
                if self.failed:
                    raise SaveError("the AOF is incomplete, and the last rewrite failed")
            try:
                await asyncio.wait_for(self.is_whole.wait(), START_SECONDS_MAX)
            except TimeoutError:
                if not (self.in_background or self.failed):
                    raise SaveError("the AOF is incomplete, and no rewrite started") from None

    async def back_up(self) -> Path:
        """Back up the current AOFs into a new directory, and return its path. Raises SaveError."""
        async with self.when_complete(Operation.BACK_UP), self._scheduler.run(Operation.LINK_AOF):
            if not self.is_on:
                raise SaveError("AOF is disabled")
            directory = _new_backup(self.place.base)
            await self._cut(self.place.path, base=False)
            try:
                await self._link_logs(directory)
            except BaseException:
                # The failed backup's hard links would keep old AOF files on disk.
                await DATA_DISK.run(shutil.rmtree, directory, ignore_errors=True)
                raise
        logger.info("Created an AOF backup in %s", directory)
        return directory

    async def _link_logs(self, directory: Path) -> None:
        """Hard-link all shards' AOF files into `directory`. Raises SaveError, OSError."""
        shards = len(self._supervisor.shards)
        message: LinkAof = {"op": "link-log", "target": str(directory), "shards": shards}
        await self.barrier.ask_all(message, to_the_end=True)
        slots = ranges_of(self._supervisor.plan.slots, shards)

        def write() -> None:
            replace_file(directory / SLOT_MAP, slot_map(slots))
            remember_groups(directory)
            remember_mode(directory)
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(self.place.path / MOVED_SLOTS, directory)

        await DATA_DISK.run(write)

    async def _finish(
        self,
        switched: int,  # `self._switched` when the rewrite began, to detect a cancellation
        second: int,  # the Unix time when it began
        epochs: Sequence[int],  # each shard's restart count when it began
    ) -> None:
        """Wait for the shards' new AOF base files, commit them, and record the rewrite's result."""
        began = self.started or time.monotonic()
        moved_bytes = self.moved_bytes.copy()
        counts = False  # whether some shards may have committed the new base
        try:
            outcomes = await self.barrier.ask_all({"op": "saved"})
            self._supervisor.plan.locate_files()
            errors = [outcome["error"] for outcome in outcomes if outcome["error"]]
            if errors:
                raise SaveError(errors[0])
            self.copied_bytes = sum(outcome["copied"] for outcome in outcomes)
            await self.barrier.ask_all({"op": "rewrite-finish"})
            counts = True
            if not self.has_base:
                await self._commit_first(switched)
            elif self._target != self.place.path:
                await self._move(self._target, switched, epochs)
            elif not self.is_on:
                await self._commit_detached()
            await self.barrier.ask_all({"op": "rewrite-commit"})
        except SaveError as error:
            if not counts:
                await self._give_up()
            if switched != self._switched:
                logger.warning("Background AOF rewrite terminated by signal %d", signal.SIGUSR1)
                self._end(0.0)
                return
            if self._supervisor.stopping:
                logger.info("Background AOF rewrite cancelled, because the server is stopping")
            else:
                logger.warning("Background AOF rewrite terminated with error: %s", error)
            self._end(None)
            return
        try:
            await DATA_DISK.run(trim_history, self.place.path, second)
        except OSError:
            pass  # the next rewrite retries it
        except LayoutError as error:
            logger.warning(
                "%s. Backups cannot be restored to a time before this slot migration", error
            )
        logger.info("Background AOF rewrite finished successfully")
        self.moved_bytes -= moved_bytes
        if switched == self._switched:
            self.has_base = True
            self.is_whole.set()
            with contextlib.suppress(OSError, LayoutError):  # the next start retries it
                await DATA_DISK.run(log_layout.install_first_rewrite, self.place.path)
                if self.is_on:
                    await DATA_DISK.run(self.place.outrank_snapshot)
        self._end(time.monotonic() - began)

    async def _commit_detached(self) -> None:
        """Commit a rewrite that ran with `appendonly no`. Raises SaveError.

        The commit is atomic across all shards' new base files and the slot-to-shard map.
        """
        plan, shards = self._supervisor.plan, len(self._supervisor.shards)
        directory = self.place.path
        began = plan.shards if shards != plan.shards else 0
        # Use the live slot map, because after CONFIG SET dir its file is in the old directory.
        slots = slot_map(ranges_of(plan.slots, shards), began) if began or shards > 1 else ""
        async with self._scheduler.run(Operation.COMMIT_AOF):
            await _on_disk(log_layout.commit_detached, directory, self._manifests(directory), slots)

    async def _give_up(self) -> None:
        """Abort the rewrite, and wait until its files are deleted.

        The wait matters if the disk is full, because deleting the files frees space.
        """
        self.barrier.release(abandon=True)
        with contextlib.suppress(SaveError):
            await self.barrier.ask_all({"op": "rewrite-forget"}, to_the_end=True)

    async def _commit_first(self, switched: int) -> None:
        """Commit the first rewrite after enabling `appendonly`, which makes older AOFs obsolete.

        Raises SaveError on failure, or if the rewrite was cancelled. `switched` is the cancellation
        counter (`self._switched`) from when the rewrite began.
        """
        async with self._scheduler.run(Operation.COMMIT_AOF):
            self._require_unswitched(switched)
            await _on_disk(log_layout.commit_first_rewrite, self.place.path)

    async def _move(self, directory: Path, switched: int, epochs: Sequence[int]) -> None:
        """Switch to the AOF that a rewrite has written to a new `directory`, after CONFIG SET dir.

        The old files are not deleted. Raises SaveError on failure, or if the rewrite was cancelled
        or a shard has restarted.
        """

        def move() -> None:
            log_layout.commit_first_rewrite(directory)
            log_layout.install_first_rewrite(directory)
            copy_slot_map(self.place.path, directory)
            remember_mode(directory)
            self.place.move(directory)

        async with self._scheduler.run(Operation.MOVE_AOF):
            self._require_unswitched(switched)
            if epochs != self.barrier.epochs:  # a restarted shard still writes to the old files
                raise SaveError("a shard restarted during the operation")
            await _on_disk(move)

    def _end(self, seconds: float | None) -> None:
        self.started = None
        self.requesters.clear()
        self.failed = seconds is None
        self.failures = 0 if seconds is not None else self.failures + 1
        if seconds is not None:
            self.last_seconds = int(seconds)
        if self.failures >= FAILURES_IN_A_ROW:
            minutes = min(2 ** (self.failures - FAILURES_IN_A_ROW), DELAY_MINUTES_MAX)
            self._wait_until = time.monotonic() + minutes * 60
            logger.warning(
                "Background AOF rewrite has repeatedly failed and triggered the limit, will retry "
                "in %d minutes",
                minutes,
            )
        self.scheduled = self.scheduled or not self.is_whole.is_set()
        if not seconds:
            self._schedule_if_split()
        self._scheduler.end(Operation.REWRITE)

    def _schedule_if_split(self) -> None:
        """Schedule another rewrite if an AOF's files are split between two directories.

        That happens when a rewrite fails while it is moving the AOF after CONFIG SET dir.
        """
        if not (self.is_on and self.has_base):
            return
        name = str(self._config["appendfilename"])
        with contextlib.suppress(OSError, manifests.ManifestError):  # the shard reports these
            for log in self._logs(self.place.path):
                for path in log_layout.strays(log, manifests.read(log, name)):
                    self.scheduled = True
                    logger.warning(
                        "A rewrite failed to move the AOF in %s, which still depends on %s. Keep "
                        "that file until the scheduled retry succeeds",
                        log,
                        path,
                    )

    def _logs(self, directory: Path) -> list[Path]:
        """Return each shard's AOF directory under `directory`."""
        folder, count = str(self._config["appenddirname"]), self._supervisor.plan.shards
        return [
            log_layout.log_directory(directory, folder, shard.index, count)
            for shard in self._supervisor.shards
        ]

    def _manifests(self, directory: Path) -> list[Path]:
        name = str(self._config["appendfilename"])
        return [manifests.path_of(log, name) for log in self._logs(directory)]

    def _require_new_base(self) -> None:
        self._switched += 1
        self.has_base = False
        self._has_stale_aof = True
        self.is_whole.clear()

    def switched(self, on: bool) -> None:
        """Prepare for `appendonly` being turned on or off. Call this just before the change.

        Turning it on marks the AOF as incomplete until a rewrite has finished. Turning it off
        aborts any running or scheduled rewrite.
        """
        if on:
            self._require_new_base()
            return
        self._switched += 1
        if self.has_base:
            shards, slots = len(self._supervisor.joined_shards), list(self._supervisor.plan.slots)
            self._ended = EndedAof(self.place.path, time.time(), shards, slots)
            self.respawns.pin(self._supervisor.shards, self.place.path)
        self.place.leave(is_whole=self.has_base)
        self.has_base = True
        self.is_whole.set()
        self.scheduled = False
        if self.in_background:
            logger.info("Killing running AOF rewrite child: %d", self._supervisor.shards[0].pid)
            self.barrier.release(abandon=True)

    def abandon(self) -> None:
        """Abort a running AOF rewrite at shutdown.

        The rewrite is left running if the current AOF is missing writes, as just after `appendonly`
        is turned on.
        """
        if self._tasks and self.is_whole.is_set():
            logger.warning("There is a child rewriting the AOF. Killing it!")
            self._switched += 1
            self.barrier.release(abandon=True)

    def fsync_failed(self) -> None:
        """Schedule a rewrite after a failed fsync, as earlier writes may be lost."""
        if self._config["appendonly"]:
            self._switched += 1  # a running rewrite may predate the failure
            self.is_whole.clear()
            self.scheduled = True

    async def _mark_pending(self, directory: Path) -> None:
        """Write a marker that tells the next startup that the AOF in `directory` is unfinished.

        Raises SaveError.
        """

        def note(paths: list[Path], has_stale_aof: bool) -> None:
            if directory.name == log_layout.NESTED:
                make_directory(directory.parent)
                make_directory(directory)
            log_layout.install_first_rewrite(directory)  # in case a shard died during a commit
            # If this rewrite fails, a restart may load the old AOF after slots have moved.
            if has_stale_aof:
                self.place.keep_logged_map(directory)
            remember_groups(directory)
            log_layout.mark_first_rewrite(directory, paths)
            if self.is_starting:
                self.place.unmark_snapshot()
            if directory == self.place.path:
                log_layout.remove_pointer(directory)

        try:
            async with self._scheduler.run(Operation.COMMIT_AOF):
                await DATA_DISK.run(note, self._manifests(directory), self._has_stale_aof)
                self._has_stale_aof = False
        except OSError as error:
            logger.warning("Cannot initialize the AOF: %s", error.strerror)
            raise SaveError(str(error)) from None

    async def require_loadable(self) -> None:
        """Raise SaveError if the AOF files fail validation.

        Call this before a planned restart of shards that will reload the AOF.
        """
        names = Names.of(self._config.values)
        try:
            for log in self._logs(self.place.path):
                await DATA_DISK.run(validate, self.place.path, names, aof=True, own=log)
        except (OSError, LayoutError, manifests.ManifestError) as error:
            raise SaveError(f"{error}. Run BGREWRITEAOF to recreate the AOF") from None

    async def is_complete(self, seconds_max: float) -> bool:
        """Fsync the AOFs. Return whether they are loadable and have all acknowledged writes.

        Wait up to `seconds_max` for the fsyncs. A timeout does not make the result False.
        """
        message: SyncAof = {"op": "settle-log"}
        links = [shard.link for shard in self._supervisor.shards if shard.link is not None]
        requests = [link.start_request(message) for link in links]
        if requests:
            await asyncio.wait(requests, timeout=seconds_max)
        problems = [request.exception() for request in requests if request.done()]
        for request in requests:
            request.cancel()
        # A slow shard is not a failure: it has already written its acknowledged commands to its
        # AOF, and will fsync them when it exits.
        failed = any(isinstance(problem, ControlFailure) for problem in problems)
        if not self.is_whole.is_set():
            self.failures = 0  # shutdown is waiting, so skip the backoff
        return not failed and self.is_whole.is_set()

    async def begin_log(self, in_exec: bool) -> None:
        """Start the rewrite that creates the AOF after `appendonly` is turned on. Raises SaveError.

        Inside EXEC (`in_exec`), or during another operation such as a save, only schedule it.
        Writes are not logged until the rewrite has started.
        """
        # Inside EXEC, the rewrite would wait for the EXEC's own locks.
        if in_exec or self._scheduler.in_use(Resource.DATASET):
            await self._mark_pending(self.place.path)
            self.scheduled = True
            logger.info(
                "AOF was enabled %s. An AOF background was scheduled to start when possible.",
                "during a transaction"
                if in_exec
                else "but there is already another background operation",
            )
            return
        await self.start()

    async def reload(self) -> None:
        """Run DEBUG LOADAOF: flush the dataset, and load it from the AOF. Raises SaveError."""
        async with self._scheduler.run(Operation.RELOAD):
            await self.barrier.ask_while_paused({"op": "reload-log"}, alone=True)
        logger.info("Append Only File loaded by DEBUG LOADAOF")

    async def run(self) -> None:
        """Start scheduled and automatic rewrites, for the lifetime of the server."""
        while True:
            await next_tick(LOOK_SECONDS)
            await self.barrier.client_pause.after_block()  # an EXEC may schedule a rewrite
            # A scheduled rewrite queues behind a save, or back-to-back saves would starve it.
            if self.in_background or (self._saver.in_background and not self.scheduled):
                continue
            if not (self._config["appendonly"] or self.scheduled):
                continue
            if not all(shard.ready for shard in self._supervisor.shards):
                continue
            waits = self.failures and time.monotonic() < self._wait_until
            before = self._switched, self.rewrites
            if (self.scheduled and not waits) or self._outgrows_memory() or await self._has_grown():
                await self._begin_unless_outdated(before)

    async def _begin_unless_outdated(self, before: tuple[int, int]) -> None:
        await self._scheduler.begin(Operation.REWRITE)  # waits for a slot migration's batch
        is_ready = all(shard.ready for shard in self._supervisor.shards)
        is_outdated = before != (self._switched, self.rewrites)
        if self._scheduler.is_ending or not is_ready or is_outdated:
            self._scheduler.end(Operation.REWRITE)
            return
        with contextlib.suppress(SaveError):
            await self._begin()

    async def count_moved(self, shard: int, size: int) -> None:
        """Note that `size` bytes of keys have left `shard`, and start a rewrite if necessary."""
        self.moved_bytes[shard] += size
        if not self.in_background and self._outgrows_memory():
            await self._begin_unless_outdated((self._switched, self.rewrites))

    async def drop_moved(self, is_wanted: Callable[[], bool]) -> None:
        """Rewrite the AOF if many keys have moved, and wait for that while `is_wanted()`."""
        while self._is_automatic and not self.failures and is_wanted():
            staying = (one.index for one in self._supervisor.shards if not one.leaving)
            if sum(self.moved_bytes[one] for one in staying) <= max(self._few, MOVED_BYTES_MIN):
                return
            self.scheduled |= not self.in_background
            await asyncio.sleep(POLL_SECONDS)

    def stale_after(self, size: int) -> int:
        """Return the bytes that a restart would load twice, once `size` more have moved."""
        if not self.is_on or (self._is_automatic and not self.failures):
            return 0
        most = self._supervisor.plan.page.total("used_memory") * (len(self._supervisor.shards) - 1)
        return min(self.moved_bytes.total() + size, max(most, size))

    @property
    def _is_automatic(self) -> bool:
        return self.is_on and bool(self._config["auto-aof-rewrite-percentage"])

    @property
    def _few(self) -> float:
        return self._supervisor.plan.page.total("used_memory") * MOVED_SHARE_MIN

    def _outgrows_memory(self) -> bool:
        """Whether a restart could soon run out of memory, as it loads moved keys on both shards."""
        if not ((moved := self.moved_bytes.total()) and self._is_automatic):
            return False
        is_due = moved > max(self._few, free_memory_bytes() * MOVED_FREE_SHARE)
        if not is_due or time.monotonic() < self._wait_until:
            return False
        logger.info("Starting automatic rewriting of AOF to drop the keys that have moved")
        return True

    async def _has_grown(self) -> bool:
        percentage = int(self._config["auto-aof-rewrite-percentage"])
        if not percentage or time.monotonic() < self._wait_until:
            return False
        if self._scheduler.running & LOADS:
            return False
        answers = await self._supervisor.ask(
            self._supervisor.shards, {"op": "log-sizes"}, LOOK_SECONDS
        )
        if not all(answers):
            return False
        size, base = (sum(answer[at] for answer in answers) for at in range(2))
        growth = size * 100 // max(base, 1) - 100
        if size <= int(self._config["auto-aof-rewrite-min-size"]) or growth < percentage:
            return False
        logger.info("Starting automatic rewriting of AOF on %d%% growth", growth)
        return True


async def _on_disk[**P](job: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> None:
    """Run a blocking file operation off the event loop. An OSError becomes a SaveError."""
    try:
        await DATA_DISK.run(job, *args, **kwargs)
    except OSError as error:
        raise SaveError(str(error)) from None


def _new_backup(directory: Path) -> Path:
    """Return an unused path for a backup directory."""
    stamp = time.strftime("%Y%m%dT%H%M%S")
    return Path(os.path.abspath(directory), BACKUPS, f"{UNFINISHED}{stamp}-{time.monotonic_ns()}")
