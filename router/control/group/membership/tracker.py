"""Stores this server's IDs, election promise and replication position on disk.

The member ID identifies the server in its sentinel group. The position says how recent its data is
(see position.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from persistence.aof.annotations import boot_id
from persistence.aof.backup import files_of_logs
from persistence.files import durable
from persistence.files.layout import MEMBER_FILE
from replication.election.ballot import NONE
from replication.status import Status
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.group.membership.decision import named_primary, position_in
from router.control.group.membership.position import PENDING, Position, Record, Sizes, monitors_of
from router.control.group.membership.queries import Queries
from router.control.replication.role import Replication

TICK_SECONDS: Final = 0.2
CHECKPOINT_SECONDS: Final = 1.0
URGENT_TICKS_MAX: Final = 25
"""After the replication ID changes, try to store it at each of this many ticks, then every 1 s."""
SETTLING_CHECKPOINTS: Final = 3
"""How many more times the position is updated after the last write.

A replica needs these updates to learn the last position that its primary has stored.
"""


@dataclass(eq=False, repr=False)
class Tracker:
    """Keeps this server's replication position on disk, and reports it in INFO.

    Create the Tracker before startup changes the AOF. `on_change` is called whenever the Tracker's
    INFO fields may have changed.
    """

    _config: Config
    _replication: Replication
    _rewriter: Rewriter
    _queries: Queries
    _on_change: Callable[[], None]

    def __post_init__(self) -> None:
        self._stored = self._read(self._monitors)
        self._record = self._stored or Record()
        # Whoever changes one of these two must call `save`.
        self.group, self.promised = self._record.group, self._record.promised
        self._id = self._record.id  # differs from the record's until `disown` has been stored
        self._writing = asyncio.Lock()
        self._files_at_start = self._sizes(self._rewriter.place.path)
        self._position: Position | None = None
        self._is_open = False
        self._checkpoints_due = 0
        self._next_checkpoint = 0.0
        self._ticks_behind = 0
        self._error = ""
        self._boot = boot_id().decode()
        self._storing: asyncio.Task[None] | None = None
        # Returns the election's epoch while this server is the elected primary, otherwise None.
        self.elected_epoch: Callable[[], int | None] = lambda: None

    @property
    def epoch(self) -> int:
        """The highest epoch that this server has stored on disk, or 0 if none.

        Each new replication ID in a sentinel group gets a higher epoch.
        """
        return max(self._record.epochs.values(), default=0)

    @property
    def replids(self) -> list[str]:
        """The latest replication IDs that this server's data has had in its group."""
        return list(self._record.epochs)

    @property
    def _monitors(self) -> tuple[str, ...]:
        return tuple(monitors_of(self._config))

    @property
    def led(self) -> int:
        return self._record.led

    @property
    def has_all_acknowledged_writes(self) -> bool:
        """Whether the AOF has every write that this server acknowledged when it was last primary.

        That holds if each write was fsynced, or if the machine has not rebooted since.
        """
        is_same_boot = self._boot != "unknown" and self._boot == self._record.boot
        return bool(self._config["appendonly"] and (self._record.fsynced or is_same_boot))

    @property
    def position(self) -> Position | None:
        return None if self._replication.damaged else self._position

    @property
    def fields(self) -> list[tuple[str, str]]:
        shown = str(self.position or "none") if self._is_open else PENDING
        return [("member_id", self._record.id), ("member_position", shown)]

    async def open(self) -> None:
        """At startup, work out the replication position of the loaded data, and save it to disk."""
        if self._is_open:
            return
        record, loaded = self._record, self._replication.loaded_at
        if self._rewriter.place.is_loaded:
            has_keys = self._replication.primary is None or not self._replication.is_blank
            end = 0 if loaded is None else loaded.offset
            self._position = record.of_aof(self._files_at_start, end, has_keys=has_keys)
        elif loaded is not None:
            self._position = record.of_snapshot(loaded.replid, loaded.offset)
        logger.info("Member %s starts at position: %s", record.id, self._position or "none")
        self._is_open = True
        self._on_change()
        await self._store(record, self._position, await self._current_sizes())

    async def run(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            await self._tick()

    async def _tick(self) -> None:
        replication, known = self._replication, self._position
        if not self._is_live:
            return
        is_same_history = known is not None and known.replid == replication.replicator.status.replid
        self._ticks_behind = 0 if is_same_history else self._ticks_behind + 1
        is_urgent = 0 < self._ticks_behind <= URGENT_TICKS_MAX
        if not is_urgent and time.monotonic() < self._next_checkpoint:
            return
        self._next_checkpoint = time.monotonic() + CHECKPOINT_SECONDS
        role, status = replication.primary, await replication.status(drain=False)
        files = await self._current_sizes()
        if files != self._record.files or not is_same_history or not self._rewriter.is_on:
            self._checkpoints_due = SETTLING_CHECKPOINTS
        if not self._checkpoints_due or role != replication.primary or not self._is_live:
            return
        self._checkpoints_due -= 1
        position = await (self._as_primary(status) if role is None else self._as_replica(status))
        if role != replication.primary or known is not self._position:
            return
        if position != known or (is_same_history and files != self._record.files):
            has_led = role is None and position is not known
            await self._store(self._record_with(position, has_led=has_led), position, files)

    def store_promotion(self) -> asyncio.Task[None]:
        """After winning an election, start writing the new epoch and current offset to disk.

        Return the task that writes them. This does not wait for the next periodic checkpoint.
        """

        async def store() -> None:
            status = await self._replication.status(drain=False)
            files = await self._current_sizes()
            if (epoch := self.elected_epoch()) is not None:
                position = Position(epoch, status.offset, status.offset, status.replid)
                await self._store(self._record_with(position, has_led=True), position, files)

        self._storing = asyncio.ensure_future(store())
        return self._storing

    def _record_with(self, position: Position | None, *, has_led: bool) -> Record:
        if position is None:
            return self._record
        record = self._record.with_epoch(position.replid, position.epoch)
        if not has_led:
            return record
        config = self._config
        if not config["appendonly"]:
            return replace(record, led=position.epoch, boot="", fsynced=False)
        fsyncs = config["appendfsync"] == "always" and not config["no-appendfsync-on-rewrite"]
        return replace(record, led=position.epoch, boot=self._boot, fsynced=fsyncs)

    @property
    def _is_live(self) -> bool:
        """Whether the current replication offset reliably describes the dataset and its AOF.

        It does not during a full sync, after a data loss, or while the AOF is incomplete, for
        example.
        """
        replication = self._replication
        if replication.damaged or not self._rewriter.is_whole.is_set():
            return False
        if replication.primary is None:
            return replication.is_settled
        status, known = replication.replicator.status, self._position
        has_history = status.has_backlog and known is not None and known.replid == status.replid
        return replication.is_link_up or (has_history and status.link.state != "sync")

    async def _as_primary(self, status: Status) -> Position | None:
        # An elected primary of min-sync-replicas uses its election's epoch, not `next_epoch`.
        epoch = self.elected_epoch() or self._record.epochs.get(status.replid)
        if epoch is None:
            # Data with a higher epoch counts as newer. So only the real primary may start an epoch,
            # or stale data could outrank its writes.
            if not await self.is_legitimate(status):
                return self._position
            epoch = self._record.next_epoch(time.time())
        return Position(epoch, status.offset, status.offset, status.replid)

    async def is_legitimate(self, status: Status) -> bool:
        """Whether the sentinels name this server as the primary.

        If no majority of them answers, return whether min-replicas-to-write is met instead.
        """
        queries = self._queries
        named = named_primary(list((await queries.views()).values()), len(queries.sentinels))
        if named is None:
            return status.good_replicas >= int(self._config["min-replicas-to-write"])
        return bool(await queries.is_own(named))

    async def _as_replica(self, status: Status) -> Position | None:
        known, primary = self._position, self._replication.primary
        is_same_history = known is not None and known.replid == status.replid
        if is_same_history and not self._rewriter.is_on:
            return self._record.of_snapshot(status.replid, status.offset)
        info = None
        if primary is not None and self._replication.is_link_up:
            info = await self._queries.info(primary)
        if info is not None and "member_id" not in info:
            return None  # the primary is Redis, or has no sentinel-group
        theirs = None if info is None else position_in(info)
        for source in (theirs, known):
            if source is not None and source.replid == status.replid:
                confirmed = min(source.confirmed, status.offset)
                return replace(source, offset=status.offset, confirmed=confirmed)
        return known

    async def _store(self, record: Record, position: Position | None, files: Sizes) -> None:
        """Write `record` to disk with the replication `position`, then show that position in INFO.

        `files` has the AOF's file sizes at that position. If the write fails, log the error and do
        not show the new position.
        """
        # Store the position only if the AOF has every write. After a failed fsync, it may not.
        has_aof = self._rewriter.is_on and self._rewriter.is_whole.is_set()
        record = replace(record, checkpoint=position if has_aof else None, files=files)
        async with self._writing:
            known = self._position
            if await self._write(record):
                self._position = position
                self._on_change()
            elif known and (position is None or position.replid != known.replid):
                await self._forget()  # the old position would make the data look older than it is

    async def save(self) -> bool:
        """Write `group` and `promised` to disk. Return False if an outdated promise is left there.

        If the write fails, delete the file, so that the next start asks the sentinels instead.
        """
        async with self._writing:
            if self._stored is not None and await self._write(self._stored):
                return True
            is_outdated = self._stored is None or self._stored.promised not in (NONE, self.promised)
            return not is_outdated or await self._forget()

    async def disown(self, primary_id: str | None) -> None:
        """Take a new member ID if this replica has `primary_id`, that of its primary.

        Its volume is then a copy, so what that says about having led is true of another server.
        """
        if primary_id == self._id:
            logger.info("This member has a copy of its primary's volume, and takes a new ID")
            self._id = Record().id
            await self.save()
            self._on_change()

    async def _write(self, record: Record) -> bool:
        if record.id != self._id:
            record = replace(record, id=self._id, led=0, boot="", fsynced=False)
        record = replace(record, monitors=self._monitors, group=self.group, promised=self.promised)
        path = self._path
        try:
            if record != self._stored:
                await DATA_DISK.run(durable.replace_file, path, record.encode())
        except OSError as error:
            if str(error) != self._error:
                logger.warning("Cannot store this member's position in %s: %s", path, error)
            self._error = str(error)
            return False
        self._record = self._stored = record
        self._error = ""
        return True

    async def _forget(self) -> bool:
        """Forget this server's replication position. Return whether its file could be deleted."""
        self._position = self._stored = None
        self._on_change()
        with contextlib.suppress(OSError):
            await DATA_DISK.run(self._path.unlink, True)  # unlike a write, works on a full disk
            await DATA_DISK.run(durable.sync_directory, self._path.parent)
            return True
        return False

    @property
    def _path(self) -> Path:
        return Path(self._config["dir"]) / MEMBER_FILE

    def _read(self, monitors: tuple[str, ...]) -> Record | None:
        try:
            record = Record.decode(self._path.read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            logger.warning("Ignoring %s: %s", self._path, error)
            return None
        if set(monitors).isdisjoint(record.monitors):  # its epochs say nothing about this group
            logger.warning("Ignoring %s: it belongs to another group", self._path)
            return None
        return record

    async def _current_sizes(self) -> Sizes:
        if self._rewriter.is_on:
            with contextlib.suppress(OSError):
                return await DATA_DISK.run(self._sizes, self._rewriter.place.path)
        return {}

    def _sizes(self, directory: Path) -> Sizes:
        names, sizes = (self._config["appenddirname"], self._config["appendfilename"]), {}
        with contextlib.suppress(OSError):
            for path in files_of_logs(directory, *names):
                with contextlib.suppress(FileNotFoundError):  # a rewrite has just removed it
                    sizes[str(path.relative_to(directory))] = path.stat().st_size
        return sizes
