"""The slot map of a running server, and how a change to it is committed.

`Ownership.assign` is how a slot gets another owner when redis-cli has moved its keys one by one
(router/control/topology/open_slots).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from cluster.slot_map import Slots, owners_of, ranges_of
from persistence.aof.annotations import map_checksum
from persistence.files import durable, layout, slot_files
from protocol.slots import SLOTS
from router.config import Config
from router.control.durability.log_place import LogPlace
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.holds import HELD_SECONDS_MAX, Holds
from router.control.topology.retry import (
    Again,
    MoveError,
    ask,
    in_time,
    insist,
)
from sessions.core.dispatcher import SHARD_AWAY

SYNC_SECONDS_MAX: Final = 2.0
"""For logs that were synced just before to be synced again, while commands wait."""

_log = logging.getLogger("shardis")


class Ownership:
    """Which shard owns each slot. Changes are made one at a time."""

    def __init__(
        self, config: Config, supervisor: Supervisor, place: LogPlace, holds: Holds
    ) -> None:
        self._config = config
        self._supervisor = supervisor
        self._place = place
        self._holds = holds
        self.is_open: Callable[[int], bool] = lambda slot: False  # set by OpenSlots
        self.on_owners: Callable[[], Awaitable[None]] | None = None  # called after each change
        self.lock = asyncio.Lock()  # held to change the map, or to keep it from changing
        self.map_is_kept = False

    @property
    def owners(self) -> list[int]:
        """The shard of each slot."""
        return owners_of(self._supervisor.plan.slots)

    async def keep_map(self) -> None:
        """Have the present map on the disk: from now on logs may have keys of others' slots.

        Raises MoveError.
        """
        async with self.lock:
            change = self.change_of((), 0)
            await change.prepare()
            await change.commit()
            self.map_is_kept = bool(self._config["appendonly"])

    async def assign(
        self, slots: list[int], shard: int, require: Callable[[], Awaitable[None]]
    ) -> None:
        """From now on these slots belong to that shard, which has their keys.

        `require` raises what speaks against that, while nobody uses them. Returns when all
        processes know. Raises MoveError: then nothing has changed.
        """
        await self._change(partial(self._try_to_assign, slots, shard, require))

    async def undisturbed(self, slots: list[int], action: Callable[[], Awaitable[None]]) -> None:
        """Do something while no client uses these slots. Raises MoveError: it was not done."""

        async def attempt() -> None:
            await self.sync_logs()  # so that little is left for later
            try:
                await self._holds.hold(slots)
                await action()
            finally:
                await self._holds.release()

        await self._change(attempt)

    async def resize(
        self,
        count: int,
        prepare: Callable[[], Awaitable[None]],
        tell: Callable[[], Awaitable[None]],
    ) -> None:
        """From now on there are so many shards: what is more or less has no slots.

        Nothing that concerns several shards runs while `prepare` does what comes before that, and
        `tell` lets all processes know. `prepare` may be called again. Raises MoveError.
        """
        await self._change(partial(self._try_to_resize, count, prepare, tell))

    @contextlib.asynccontextmanager
    async def shard_held(self, shard: Child) -> AsyncIterator[None]:
        """Commands that may need this shard wait meanwhile, and nothing is open there.

        Raises MoveError if something takes too long.
        """
        mask = bytes(SHARD_AWAY * (owner == shard.index) for owner in self.owners)
        async with self.lock:
            try:
                await insist(partial(self._holds.drain_shard, shard, mask))
                yield
                await self._holds.requeue([])
            finally:
                await self._holds.release()

    async def sync_logs(self) -> None:
        """Have all that is logged on the disk, if there are logs. Raises MoveError, Again, Lost.

        Who decides where the keys of an open slot are does it first, while the slot is held: no
        transaction is under way then. Otherwise a power failure might take back the last ones that
        moved keys, after the decision was written.
        """
        if self._config["appendonly"]:
            async with in_time(self._holds.timeout(SYNC_SECONDS_MAX)):
                await self.sync(self._supervisor.shards)

    async def sync(self, shards: Sequence[Child]) -> None:
        """All write before any fsyncs, so the fsyncs also cover what those writes depend on."""
        for step in ("flush-log", "sync-log"):
            if not all(await asyncio.gather(*(ask(shard, {"op": step}) for shard in shards))):
                raise Again("the AOF is not ready or can't be synced")

    def change_of(self, slots: Iterable[int], shard: int, count: int = 0) -> Change:
        logged = bool(self._config["appendonly"])
        return Change(self._place.path, self._supervisor, slots, shard, count, logged=logged)

    async def apply(self, change: Change) -> None:
        """Make it so. Each process hears of it before it is told to go on."""
        await change.commit()
        self._supervisor.broadcast_topology()
        await asyncio.sleep(0)  # it is sent at the end of this turn of the loop
        if self.on_owners is not None:
            await self.on_owners()

    async def _change(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Try a change of the map again and again. Raises MoveError."""

        async def attempt_alone() -> None:
            async with self.lock:
                await attempt()

        await insist(attempt_alone)

    async def _try_to_assign(
        self, slots: list[int], shard: int, require: Callable[[], Awaitable[None]]
    ) -> None:
        await self.sync_logs()  # so that little is left for later
        change = self.change_of(slots, shard)
        await change.prepare()
        try:
            await self._holds.hold(slots)
            async with in_time(HELD_SECONDS_MAX):
                await require()
            with change.proposed():
                await self.sync_logs()
                await self.apply(change)
            await self._supervisor.informed(self._supervisor.shards)
            await self._holds.requeue(self._supervisor.shards)
        finally:
            await self._holds.release()
        await change.finish()

    async def _try_to_resize(
        self,
        count: int,
        prepare: Callable[[], Awaitable[None]],
        tell: Callable[[], Awaitable[None]],
    ) -> None:
        if any(owner >= count for owner in self.owners):
            raise MoveError(f"more than {count} shards own slots")
        # None will be opened while a shard is to go, but one may have been just before.
        if count < len(self._supervisor.shards) and any(map(self.is_open, range(SLOTS))):
            raise Again("a slot is being migrated manually")
        change = self.change_of((), 0, count)
        await change.prepare()
        try:
            await self._holds.hold(())
            await prepare()
            await change.commit()
            await tell()
        finally:
            await self._holds.release()
        await change.finish()


class Change:
    """Another map of the slots, in steps: what takes long comes before commands are held, or after.

    With a log the file must be there before anybody acts on it: each shard's log has what was its
    at the time. Without, it only says how the slots were dealt out last.
    """

    def __init__(
        self,
        directory: Path,
        supervisor: Supervisor,
        slots: Iterable[int],
        shard: int,
        count: int,
        *,
        logged: bool,
    ) -> None:
        """`count`: how many shards there will be; 0: as many as there are."""
        plan = self._plan = supervisor.plan
        self._shards = count or len(supervisor.shards)
        self._logged = logged
        self._path = directory / slot_files.SLOT_MAP
        self._beside: Path | None = None
        self._is_installing = False
        owners = owners_of(plan.slots)
        before = [-1] * SLOTS
        for slot in slots:
            before[slot], owners[slot] = owners[slot], shard
        self.slots = ranges_of(owners)
        self._moved = [slots for slots in ranges_of(before) if slots[2] >= 0]  # whose they were

    def _text(self, slots: Slots) -> str:
        began = self._plan.shards if self._logged and self._plan.shards != self._shards else 0
        return slot_files.slot_map(layout.ranges_of(slots, self._shards), began)

    async def prepare(self) -> None:
        """Raises MoveError."""
        if self._logged:
            try:
                text = self._text(self.slots)
                self._beside = await DATA_DISK.run(durable.write_beside, self._path, text)
            except OSError as error:
                raise self._failure(error) from None

    @contextlib.contextmanager
    def proposed(self) -> Iterator[None]:
        """Around the last fsync of the AOFs and the commit: the new map's checkpoint.

        Each AOF records that it fits the new map as well (persistence/aof/conflicts).
        """
        board = self._plan.aof_board
        board.propose_slot_map(map_checksum(self.slots))
        try:
            yield
        except BaseException as error:
            # A cancelled installation still reaches the disk.
            if not (self._is_installing and isinstance(error, asyncio.CancelledError)):
                board.set_slot_map(map_checksum(self._plan.slots))
            raise

    async def commit(self) -> None:
        """From here on it is so. Raises MoveError: it is not."""
        if self._beside is not None:
            self._is_installing = True
            await DATA_DISK.run(self._install, self._beside, self._plan.slots)
        self._plan.slots = self.slots
        if self._moved:
            self._plan.aof_board.set_slot_map(map_checksum(self.slots))

    def _install(self, beside: Path, before: Slots) -> None:
        try:
            # First, and it does no harm if the change fails: the slots were theirs until now.
            if self._moved:
                slot_files.note_moved(self._path.parent, int(time.time()), self._moved)
            durable.put_in_place(beside, self._path)
        except OSError as error:
            with contextlib.suppress(OSError):  # it may have its name already
                durable.replace_file(self._path, self._text(before))
            raise self._failure(error) from None

    async def finish(self) -> None:
        """Write what need not be there earlier."""
        try:
            if self._beside is None:
                await DATA_DISK.run(durable.replace_file, self._path, self._text(self.slots))
            elif self._moved:
                await DATA_DISK.run(slot_files.sync_moved, self._path.parent)
        except OSError as error:
            _log.warning("%s", self._failure(error))

    def _failure(self, error: OSError) -> MoveError:
        return MoveError(f"{self._path} can't be written: {error.strerror}")
