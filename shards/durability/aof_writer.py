"""Appends to one shard's AOF, applies the fsync policy, and handles disk errors.

It also releases the replies that are waiting for an fsync.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from actors.ipc.aof_board import AofBoard
from actors.ipc.aof_records import AofRecord
from persistence.aof.annotations import UNDATED, Position
from persistence.aof.log import Log
from persistence.aof.logged_link import LoggedLink
from protocol.errors import MISCONF_AOF
from shards.durability.aof_files import AofFiles
from shards.durability.log_history import LogHistory
from shards.durability.peer_sync import PeerSync
from shards.execution.call.runner import Runner

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

SYNC_SECONDS: Final = 1.0
"""The fsync interval for appendfsync everysec."""
DELAYED_SECONDS: Final = 2.0
"""An fsync that takes longer is counted as delayed, and logged."""
ERROR_LOG_SECONDS: Final = 30.0
"""The minimum interval between log messages about a failing disk."""
EXIT_FAILED: Final = 1

logger = logging.getLogger("shardis")


class AofWriter:
    def __init__(
        self,
        runner: Runner,
        values: ConfigValues,
        files: AofFiles,
        on_released: Callable[[int], object],
        *,
        index: int,
        record: AofRecord,
        board: AofBoard,
    ) -> None:
        self._runner, self._values, self._files, self._record = runner, values, files, record
        # Called with a worker link's number to schedule a poll of that link. It must not poll
        # immediately, because replies are released while others are being sent, and at the snapshot
        # point of a rewrite.
        self._on_released = on_released
        self.log = Log(runner.keyspace, files.disk)
        self.log.publish_size(record.size)
        self.log.on_synced = self._synced
        self.log.on_room = self._space_changed
        self.log.on_problem = self._write_ended
        self.log.on_sync_problem = self._sync_failed
        self.history = LogHistory(self.log, board, index)
        self._peers = PeerSync(board, index, files.disk, files.directory_of, files.manifest.name)
        self.links: dict[int, LoggedLink] = {}
        self.on = False  # changes are being logged
        self.write_error = 0  # errno of the last write, or 0
        self.sync_error = 0  # errno of the last fsync, or 0
        self.space_error = 0  # errno while the disk is full, or 0; reserved space may remain
        self.delayed = 0
        self.is_saving: Callable[[], bool] = lambda: False  # a snapshot is being written
        self.on_durable: Callable[[int], object] = lambda position: None
        # Called with the reason to refuse clients' writes, or "" to allow them again.
        self.on_error: Callable[[str], object] = lambda reason: None
        # Called when written data may be missing from the files. Only a rewrite repairs that.
        self.on_lost: Callable[[], object] = lambda: None
        self._sync_waiter: asyncio.Future[bool] | None = None
        self._error_logged_at = -ERROR_LOG_SECONDS
        self._synced_at = self._delay_logged_at = 0.0
        self._durable_at = 0.0  # everything logged before this time is on disk
        self._next_durable = 0, 0.0  # (position, time): the next value of `_durable_at`

    def switch(self, descriptor: int, size: int) -> None:
        """Direct further AOF writes to `descriptor`, which is the manifest's last incr file.

        `size` is the file's current size in bytes.
        """
        # Record no file during the switch, which still writes to the previous one.
        self._record.begin_file(0)
        self.log.switch(descriptor, size)
        self._runner.context.settings.aof_file = object()
        self._runner.context.settings.reserve_aof = self._reserve
        self._record.begin_file(self._files.manifest.increments[-1].sequence, size)

    def _reserve(self, size: int) -> bytes:
        """Reserve `size` bytes of disk space for a large write.

        Return b"" on success, or the text of a MISCONF error on failure.
        """
        problem = self.write_error or self.space_error or self.log.reserve(size)
        return MISCONF_AOF + os.strerror(problem).encode() if problem else b""

    def configure(self, changes: ConfigValues) -> None:
        if "appendfsync" in changes:
            if self.on:
                # Under `always`, other shards learn of our writes only after this fsync.
                self.log.settle_output()
            self.log.always = changes["appendfsync"] == "always"
            if self.log.always:
                self.log.start_sync()
        if "aof-timestamp-enabled" in changes:
            before, self.log.timestamps = self.log.timestamps, changes["aof-timestamp-enabled"]
            if self.on and before != self.log.timestamps:
                self.note_timestamps()

    def note_timestamps(self) -> None:
        """Log that timestamps begin or end here, so that a restore does not trust an older one."""
        self.log.flush()  # a restore may truncate the file here, so end the last write
        self.log.annotate(b"#TS:%d" % time.time())
        if not self.log.timestamps:
            self.log.annotate(b"#TS:%d" % UNDATED)

    def flush(self) -> bool:
        """Write the buffered data to the AOF. Return False if that fails or the AOF is off.

        If the slot map has changed, that is noted in the AOF now, instead of with the next write.
        """
        self.log.record_slot_map()
        return self.on and self.log.flush()

    def finish(self) -> None:
        """Write and fsync all buffered AOF data, before the shard exits or stops logging."""
        if self.on and not self.log.sync_now():
            logger.warning("Fail to fsync the AOF file on shutdown")
            if self._values["appendonly"]:  # otherwise the AOF is obsolete
                self.on_lost()

    def stop(self) -> None:
        """Stop logging, for `appendonly no`. The existing files are kept."""
        if self.on:
            self.finish()
            self.log.close()
            settings = self._runner.context.settings
            settings.aof_file = settings.reserve_aof = None
            self.history.generation = None
            self._record.begin_file(0)
            self.on = self._files.has_base = self._record.has_gap = False
            self.write_error = self.space_error = self.sync_error = 0
            self.report_error()

    # Fsync

    def cron(self) -> None:
        """Write the buffered AOF data, and start an fsync if due. Runs `hz` times a second."""
        now = time.monotonic()
        if self.log.synced >= self._next_durable[0]:
            self._durable_at = self._next_durable[1] or now
            self._next_durable = self.log.logged, now
        self.log.flush()
        is_postponed = self._values["no-appendfsync-on-rewrite"] and self.is_saving()
        if is_postponed or self.log.syncing_seconds:
            self._peers.postpone_own(now)
        if self._values["appendfsync"] != "no" and not is_postponed:
            self._peers.sync_overdue(self.history.shards, now)
        if self.log.syncing_seconds:
            if (
                self.log.syncing_seconds >= DELAYED_SECONDS
                and now - self._delay_logged_at > DELAYED_SECONDS
            ):
                self._delay_logged_at = now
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

    async def sync(self) -> bool:
        """Wait until everything logged so far is on disk.

        Return False if that fails or the AOF is off.
        """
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
        """Fsync this shard's AOF, then fsync every other shard's AOF that has unsynced writes.

        This process fsyncs the other shards' files itself.
        """
        await self.sync()
        await self._peers.sync_all(self.history.shards)

    async def drain(self) -> Position | None:
        """Write and fsync everything logged so far, as is required before a rewrite.

        Return the position up to which the AOF is on disk, or None if the AOF is off. A failed
        write raises OSError, but a failed fsync does not.
        """
        await self.sync()
        # Writes left in the buffer would end up in both the rewrite's base and the next incr file.
        if self.on and not self.log.flush():
            raise OSError(self.write_error, os.strerror(self.write_error))
        return self.history.durable_position if self.on else None

    def _synced(self) -> None:
        self.on_durable(self.log.synced)
        if self.sync_error:
            self.sync_error = 0
            self.report_error()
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

    def unsynced_ms(self) -> int:
        """Return an upper bound on the age of the oldest change awaiting fsync, or 0 if none."""
        asked = self.on and self._values["appendfsync"] != "no"
        if not asked or self.log.synced >= self.log.logged:
            return 0
        return int((time.monotonic() - self._durable_at) * 1000)

    # Disk errors

    @property
    def error(self) -> int:
        return self.write_error or self.space_error or self.sync_error

    def report_error(self) -> None:
        """Call `on_error` with the current disk error's message, or with "" if there is none.

        Reporting "" lets clients write again. It also clears an error that this shard reported
        before it restarted.
        """
        self._runner.set_disk_full(bool(self.space_error))
        self.on_error(os.strerror(self.error) if self.error else "")

    def _log_error(self, problem: int) -> None:
        now = time.monotonic()
        if now - self._error_logged_at > ERROR_LOG_SECONDS:
            self._error_logged_at = now
            logger.warning("Error writing to the AOF file: %s", os.strerror(problem))

    def _space_changed(self, problem: int) -> None:
        """Record that the disk is full (`problem` is the errno), or has space again (it is 0)."""
        if problem:
            self._log_error(problem)
        else:
            logger.info("Disk space is available for the AOF again.")
        if self.space_error != problem:
            self.space_error = problem
            self.report_error()

    def _write_ended(self, problem: int) -> None:
        """Record that an AOF write has failed, or that writes work again.

        `problem` is the errno, or 0 if writes work again. A failure under `appendfsync always`
        exits the process.
        """
        if problem == 0:
            logger.info("AOF write error looks solved, shardis can write again.")
            self.write_error, self._record.has_gap = 0, False
            self.report_error()
            return
        if not self.log.always:  # clients still get replies for the unwritten changes
            self._record.has_gap = True
        self._log_error(problem)
        if self.write_error != problem:
            self.write_error = problem
            self.report_error()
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
        self.report_error()
        self._end_sync(False)
