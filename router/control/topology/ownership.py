"""Tracks which shard owns each slot in a running server, and commits changes to that map.

The map changes in three cases:

- The server has moved whole slots to another shard (slot_migration/cutover.py).
- redis-cli has migrated a slot's keys one by one (shard_ports/open_slots.py).
- A shard is added or removed (resizing/resizer.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from cluster.slot_map import Slots, owners_of, ranges_of
from persistence.aof.annotations import map_checksum
from persistence.files import durable, layout, slot_files
from persistence.files.mode_file import remember_mode
from protocol.slots import SLOTS
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.location import AofLocation
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import Again, MoveError, ask, in_time, insist
from router.control.topology.slot_pauses import HELD_SECONDS_MAX, PauseBudget, SlotPauses
from sessions.core.dispatcher import SHARD_AWAY

SYNC_SECONDS_MAX: Final = 2.0
"""The timeout for the second, short fsync of the AOFs, while commands are paused."""

Step = Callable[[], Awaitable[None]]


@dataclass(eq=False, repr=False)
class Ownership:
    """Tracks which shard owns each slot, and commits changes to that map one at a time."""

    _config: Config
    _supervisor: Supervisor
    _scheduler: Scheduler
    _place: AofLocation
    _holds: SlotPauses
    _on_owners: Step | None  # called after each change

    def __post_init__(self) -> None:
        self.is_open: Callable[[int], bool] = lambda slot: False  # set by OpenSlots
        self.map_is_kept = False

    @property
    def owners(self) -> list[int]:
        """The index of the shard that owns each slot, as a list indexed by slot."""
        return owners_of(self._supervisor.plan.slots)

    async def keep_map(self) -> None:
        """Write the current slot map to disk before slots move. Raises MoveError.

        During a migration, a shard's AOF can hold keys of slots that the shard does not own.
        Recovery needs the map to recognize those keys.
        """
        async with self._scheduler.run(Operation.CHANGE_SLOTS):
            change = self.change_of((), 0)
            await change.prepare()
            await change.commit()
            self.map_is_kept = bool(self._config["appendonly"])

    async def assign(self, slots: list[int], shard: int, require: Step) -> None:
        """Make `shard` the owner of `slots`, and notify all processes. No keys are moved.

        `require()` is a last check, which runs while commands on these slots are paused. It can
        raise to abort the change. Raises MoveError, in which case nothing has changed.
        """

        async def attempt() -> None:
            await self.sync_logs()  # so that the fsync in the pause is short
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

        await self._change(attempt)

    async def while_paused(self, slots: list[int], action: Callable[[], Awaitable[None]]) -> None:
        """Run `action` while the commands on `slots` are paused.

        After a temporary failure (Again or Lost), resume the commands and try again. Raises
        MoveError if all attempts fail.
        """

        async def attempt() -> None:
            await self.sync_logs()  # so that the fsync in the pause is short
            try:
                await self._holds.hold(slots)
                await action()
            finally:
                await self._holds.release()

        await self._change(attempt)

    async def resize(
        self,
        count: int,
        prepare: Callable[[], Awaitable[Step]],
        tell: Step,
        budget: PauseBudget | None = None,
    ) -> None:
        """Change the shard count in the slot map. The shards added or removed must own no slots.

        The caller supplies its part of the change as callbacks, which run in this order:

        1. `prepare()` does the slow work while clients keep running. It returns a second callback.
        2. That callback runs once cross-shard commands are paused. The new map is then committed.
        3. `tell()` notifies all processes. The paused commands then resume.

        `budget`, if given, limits how long the pause waits for commands in flight. After a
        temporary failure, all steps are retried. Raises MoveError.
        """

        async def attempt() -> None:
            if any(owner >= count for owner in self.owners):
                raise MoveError(f"more than {count} shards own slots")
            # A manual migration cannot start during a removal, but may have started just before.
            if count < len(self._supervisor.shards) and any(map(self.is_open, range(SLOTS))):
                raise Again("a slot is being migrated manually")
            change = self.change_of((), 0, count)
            await change.prepare()
            switch = await prepare()
            try:
                with self._holds.budgeted(budget):
                    await self._holds.hold(())
                await switch()
                await change.commit()
                await tell()
            finally:
                await self._holds.release()
            await change.finish()

        await self._change(attempt)

    @contextlib.asynccontextmanager
    async def shard_held(self, shard: Child) -> AsyncIterator[None]:
        """Pause all commands that may need `shard` for the duration of the `with` block.

        Commands in flight finish first. Raises MoveError if that times out.
        """
        mask = bytes(SHARD_AWAY * (owner == shard.index) for owner in self.owners)
        async with self._scheduler.run(Operation.PAUSE_SHARD):
            try:
                await insist(partial(self._holds.drain_shard, shard, mask))
                yield
                await self._holds.requeue([])
            finally:
                await self._holds.release()

    async def sync_logs(self) -> None:
        """Fsync all shards' AOFs, if enabled, with a short timeout. Raises MoveError, Again, Lost.

        Call this while a migrated slot is paused, before committing its new owner. Otherwise a
        power failure could keep the change of owner, but undo the move of the last keys.
        """
        if self._config["appendonly"]:
            async with in_time(self._holds.timeout(SYNC_SECONDS_MAX)):
                await self.sync(self._supervisor.shards)

    async def sync(self, shards: Sequence[Child]) -> None:
        """Flush and fsync the AOFs of `shards`. Raises Again (retry later) if that fails."""
        # Flush all AOFs before the first fsync, because a write on one shard may depend on a write
        # on another, and both must become durable.
        for step in ("flush-log", "sync-log"):
            if not all(await asyncio.gather(*(ask(shard, {"op": step}) for shard in shards))):
                raise Again("the AOF is not ready or can't be synced")

    def change_of(self, slots: Iterable[int], shard: int, count: int = 0) -> Change:
        logged = bool(self._config["appendonly"])
        return Change(self._place.path, self._supervisor, slots, shard, count, logged=logged)

    async def apply(self, change: Change) -> None:
        """Commit a slot map change, and send the new map to all processes.

        Every process gets the map before any later message, such as the one that resumes clients.
        """
        await change.commit()
        self._supervisor.broadcast_topology()
        await asyncio.sleep(0)  # the topology is sent at the end of this event loop iteration
        if self._on_owners is not None:
            await self._on_owners()

    async def _change(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Call `attempt`, which changes the slot map, while holding the lock on that map.

        Retry it after a temporary failure. Raises MoveError.
        """

        async def attempt_alone() -> None:
            async with self._scheduler.run(Operation.CHANGE_SLOTS):
                await attempt()

        await insist(attempt_alone)


class Change:
    """One change of the map from slots to shards. Call `prepare`, `commit` and `finish`, in order.

    Only `commit` needs clients to be paused, so the slow disk work is in the other two steps.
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
        """Build a new slot map in which `shard` owns `slots`, without applying it yet.

        `count` is the new shard count, or 0 to keep the current one. `directory` holds the slot map
        file, and `logged` says whether the AOF is on.
        """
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
        # The ranges of the slots that change owner, each with its old owner.
        self._moved = [slots for slots in ranges_of(before) if slots[2] >= 0]

    def _text(self, slots: Slots) -> str:
        began = self._plan.shards if self._logged and self._plan.shards != self._shards else 0
        return slot_files.slot_map(layout.ranges_of(slots, self._shards), began)

    async def prepare(self) -> None:
        """If the AOF is on, write the new slot map to a temporary file for `commit` to install.

        Raises MoveError.
        """
        if self._logged:
            try:
                await DATA_DISK.run(remember_mode, self._path.parent)
                text = self._text(self.slots)
                self._beside = await DATA_DISK.run(durable.write_beside, self._path, text)
            except OSError as error:
                raise self._failure(error) from None

    @contextlib.contextmanager
    def proposed(self) -> Iterator[None]:
        """Announce the new slot map to the shards, and retract it if the `with` block raises.

        Inside the block, fsync the AOFs and then call `commit`. Each AOF then records that it
        matches both the old and the new map, so a restart accepts it whether or not the commit
        happened.
        """
        board = self._plan.aof_board
        board.propose_slot_map(map_checksum(self.slots))
        try:
            yield
        except BaseException as error:
            # If `commit` is cancelled, its disk job still installs the new map.
            if not (self._is_installing and isinstance(error, asyncio.CancelledError)):
                board.set_slot_map(map_checksum(self._plan.slots))
            raise

    async def commit(self) -> None:
        """Make the new slot map take effect. On MoveError, the old map stays in effect."""
        # With the AOF on, the map tells recovery which shard's AOF has each slot. So it must be
        # durable before any process uses it.
        if self._beside is not None:
            self._is_installing = True
            await DATA_DISK.run(self._install, self._beside, self._plan.slots)
        self._plan.slots = self.slots
        if self._moved:
            self._plan.aof_board.set_slot_map(map_checksum(self.slots))

    def _install(self, beside: Path, before: Slots) -> None:
        try:
            # Record the old owners first. That is harmless if the change then fails.
            if self._moved:
                slot_files.record_moves(self._path.parent, int(time.time()), self._moved)
            durable.put_in_place(beside, self._path)
        except OSError as error:
            with contextlib.suppress(OSError):  # the rename may have succeeded
                durable.replace_file(self._path, self._text(before))
            raise self._failure(error) from None

    async def finish(self) -> None:
        """Do the disk writes that `commit` postponed to keep the clients' pause short.

        For example, with the AOF off, the slot map file is written only now. Call this once clients
        have resumed. Errors are only logged.
        """
        try:
            if self._beside is None:
                await DATA_DISK.run(remember_mode, self._path.parent)
                await DATA_DISK.run(durable.replace_file, self._path, self._text(self.slots))
            elif self._moved:
                await DATA_DISK.run(slot_files.sync_moved, self._path.parent)
        except OSError as error:
            logger.warning("%s", self._failure(error))

    def _failure(self, error: OSError) -> MoveError:
        return MoveError(f"{self._path} can't be written: {error.strerror}")
