"""Converts the AOFs at startup when their keys now belong on different shards.

That happens after a change to the shard count, or to the key groups (rules that map key prefixes to
slots). An old AOF cannot simply be divided command by command, because one command may use keys
that now belong on different shards. So it is loaded whole, and its data is divided:

1. Shard 0 resolves the transactions that a crash left unfinished (persistence/aof/recovery).
2. Each shard loads some of the old AOFs, one at a time. It saves each as one RDB file per new
   shard.
3. Each shard merges the RDB files meant for it into the base file of its new AOF.
4. All the new AOFs are committed at once (persistence/aof/log_layout).

Each shard then loads its new AOF as at any start. No client is served until then.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actors.ipc.messages import Recovering
from persistence.aof.log_layout import BEING_MADE, commit, log_directory, owner_of
from persistence.aof.manifest import Manifest, write
from persistence.aof.parts import LogError
from persistence.aof.recovery import recover, stored_slot_map
from persistence.aof.scanned import ScannedLog
from persistence.directory import require_released_map
from persistence.files.disk import create_file, sync_now, write_now
from persistence.files.layout import LayoutError, slots_mask
from persistence.files.slot_files import read_slot_map
from persistence.rdb.loading import LoadError
from persistence.rdb.merging import MergeError, merge
from persistence.snapshot.snapshot import Snapshot
from protocol.settings.key_groups import KeyGroups
from protocol.slots import SLOTS, active_groups, keys_outside
from shards.durability.log_loading import LogLoading, read_manifest, take_over_old_file
from shards.execution.batch.replay import run_part
from shards.execution.call.runner import Runner
from shards.keyspace.keyspace import Keyspace
from shards.memory.heap import trim_memory
from shards.migration.moving import ALL_SLOTS
from shards.modules.definitions import restore_definitions

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

STEP_US = 20_000
"""How long a shard writes an RDB file between checks for messages from the router."""

logger = logging.getLogger("shardis")


def drop_foreign_keys(keyspace: Keyspace, databases: int, groups: KeyGroups, own: bytes) -> int:
    """Delete the keys that slot migrations have left behind, and return their number.

    A key is kept only if `own[slot]` is nonzero for its slot. Slots are computed with the key
    prefix rules in `groups`, which need not be the active ones.
    """
    count, regrouped = 0, groups != active_groups()
    for database in range(databases):
        for slot in range(SLOTS) if keyspace.size(database) else ():
            if (regrouped or not own[slot]) and (size := keyspace.slot_size(database, slot)):
                for key in keys_outside(keyspace.slot_keys(database, slot, size), groups, own):
                    keyspace.clear(database, key)
                    count += 1
    return count


class Resharding:
    """Does one shard's part of converting the AOFs when keys now belong on different shards.

    `numbers` is (this shard's index, new shard count, old shard count). `old_groups` has the
    `key-group` rules with which the old AOFs were written.
    """

    def __init__(
        self,
        runner: Runner,
        values: ConfigValues,
        directory: Path,
        numbers: tuple[int, int, int],
        *,
        old_groups: KeyGroups,
        ask: Callable[[Recovering], Awaitable[Any]] | None,
        cut: Callable[..., Snapshot],
        slots_of: Callable[[int], bytes | None],
        on_libraries: Callable[[list[bytes]], object],
    ) -> None:
        self._runner = runner
        self._values = values
        self._directory = directory
        self._index, self._shards, self._before = numbers
        self._old_groups = old_groups
        self._ask = ask  # sends a request to the router; None if there is only one shard
        self._cut = cut  # takes a snapshot of the loaded data
        self._slots_of = slots_of  # returns the mask of the slots that a given shard will own
        self._on_libraries = on_libraries
        self._name = str(values["appendfilename"])
        self._folder = str(values["appenddirname"])
        self._loading: LogLoading | None = None

    async def run(self) -> None:
        """Do this shard's part of redistributing the AOFs' keys among the shards at startup.

        Return once all shards' new AOFs are in place. Raises LoadError.
        """
        if self._before == self._shards:
            logger.info("Key groups changed: resharding the AOF")
        else:
            logger.info(
                "Shard count changed from %d to %d: resharding the AOF", self._before, self._shards
            )
        own_slots = self._runner.context.own_slots
        self._runner.set_slots(None)  # an old AOF may have keys of any slot
        try:
            await self._together("looked at")
            if self._index == 0:
                await asyncio.to_thread(self._settle)
            await self._together("settled")
            for old in range(self._index, self._before, self._shards):
                await self._split(old)
            await self._together("split")
            await asyncio.to_thread(self._join)
            await self._together("joined")
            if self._index == 0:
                shutil.rmtree(self._pieces)
                commit(self._directory)
            await self._together("moved")
        except (OSError, LayoutError, LogError, MergeError) as error:
            logger.warning("Failed to reshard the AOF: %s", error)
            raise LoadError(str(error)) from None
        finally:
            self._runner.set_slots(own_slots)

    def progress(self) -> dict[str, Any] | None:
        """Return the loading progress for INFO, or None if not loading."""
        return self._loading.progress() if self._loading is not None else None

    async def _together(self, step: str) -> None:
        """Wait until all shards have reached the resharding step named `step`."""
        if self._ask is not None:
            await self._ask({"op": "together", "step": step})

    @property
    def _pieces(self) -> Path:
        return self._directory / BEING_MADE / "pieces"

    def _old(self, shard: int) -> tuple[Path, Manifest]:
        """Return the directory and manifest of the AOF that `shard` had before resharding."""
        directory = log_directory(self._directory, self._folder, shard, self._before)
        return directory, read_manifest(directory, self._name)

    def _settle(self) -> None:
        """Prepare to convert the existing AOFs to the new shard layout.

        Resolve their in-doubt transactions, and create an empty directory for the intermediate
        files.
        """
        if self._before == 1:
            directory, manifest = self._old(0)
            take_over_old_file(self._directory, directory, manifest)
        else:
            recover(
                self._directory,
                [self._old(shard) for shard in range(self._before)],
                stored_slot_map(self._directory, self._before),
                allow_torn=bool(self._values["aof-load-truncated"]),
            )
        shutil.rmtree(self._directory / BEING_MADE, ignore_errors=True)
        self._pieces.mkdir(parents=True)

    async def _split(self, old: int) -> None:
        """Load the AOF of old shard `old`, and split its keys into one RDB file per new shard."""
        loading = self._loading = LogLoading(
            self._runner, self._values, *self._old(old), self._on_libraries, is_strict=True
        )
        try:
            await loading.load()
        except LoadError:
            logger.warning(
                "Failed to reshard the AOF, which stays in place. If commands failed, start with "
                "--shards %d and the previous key groups, check the data and run BGREWRITEAOF",
                self._before,
            )
            raise
        if self._before > 1:
            log = await asyncio.to_thread(ScannedLog, *self._old(old), self._before)
            for debt in map(log.read_debt, log.unpaid(log.end)):
                run_part(self._runner, debt.commands, debt.number, debt.database, debt.time_ms)
            if dropped := self._drop_foreign(old):
                if not log.position.is_sequenced:
                    require_released_map(self._directory, *self._old(old))
                logger.warning(
                    "Dropping %d keys from the AOF in %s: their slots have moved to other shards",
                    dropped,
                    log.directory,
                )
        for shard in range(self._shards):
            slots = self._slots_of(shard) or ALL_SLOTS
            await self._write(self._pieces / f"{old}-{shard}.rdb", slots)
        for database in range(int(self._values["databases"])):
            self._runner.keyspace.flush(database)
        # Drop the functions and search indexes too. The next AOF creates them again.
        restore_definitions(self._runner.context, [], b"FLUSH")
        trim_memory()  # other shards are about to load these keys

    def _drop_foreign(self, old: int) -> int:
        slots = read_slot_map(self._directory)
        if slots is None or len(slots) != self._before:
            return 0
        databases, own = int(self._values["databases"]), slots_mask(slots[old])
        return drop_foreign_keys(self._runner.keyspace, databases, self._old_groups, own)

    async def _write(self, path: Path, slots: bytes) -> None:
        descriptor = create_file(path)
        try:
            snapshot = self._cut(partial(write_now, descriptor), is_base=True, slots=slots)
            try:
                while not snapshot.step(STEP_US):  # noqa: ASYNC110 - the control link has its turn
                    await asyncio.sleep(0)
            finally:
                snapshot.close()
            await asyncio.to_thread(sync_now, descriptor)
        finally:
            os.close(descriptor)

    def _join(self) -> None:
        """Create this shard's new AOF, by merging the RDB files that `_split` wrote for it."""
        made = self._directory / BEING_MADE / "new"
        directory = log_directory(made, self._folder, self._index, self._shards)
        directory.mkdir(parents=True, exist_ok=True)
        manifest = Manifest(self._name, owner=owner_of(self._index, self._shards, active_groups()))
        base = manifest.new_base(is_rdb=True)
        pieces = [self._pieces / f"{old}-{self._index}.rdb" for old in range(self._before)]
        with contextlib.ExitStack() as files:
            merge(
                (files.enter_context(piece.open("rb")) for piece in pieces), directory / base.name
            )
        write(directory, manifest)
