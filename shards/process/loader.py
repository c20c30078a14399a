"""Loads a shard's keys and function libraries at startup, from its AOF or a snapshot."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actors.ipc.boot import Boot
from actors.system.disk_queue import DATA_DISK
from persistence.aof.manifest import ManifestError
from persistence.directory import Names, require_released_map, validate
from persistence.files import durable, layout, slot_files, snapshot_set
from persistence.rdb.loading import LoadError, Loading, check_blessed
from replication.stream.endpoint import stream_path
from shards.durability.appendonly import AppendOnly
from shards.durability.saving import Saving
from shards.execution.call.runner import Runner
from shards.execution.scripts.scripts import ShardScripts
from shards.migration.moving import Moving
from shards.modules.definitions import current_definitions, restore_definitions, without_hints
from shards.process.indexing import Indexing
from shards.process.load_room import LoadRoom
from shards.process.router_client import RouterClient

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LOAD_FAILED = 65  # EX_DATAERR
EXPIRE_EFFORT = 10
PUBLISH_SECONDS = 0.1
"""How often a loading shard publishes its memory use."""
FAREWELL_SECONDS = 0.01
"""The time allowed for the last message to be sent before exiting."""

logger = logging.getLogger("shardis")


class Loader:
    """Loads a shard's AOF or snapshot at startup, while the shard keeps answering the router."""

    def __init__(
        self,
        boot: Boot,
        runner: Runner,
        scripts: ShardScripts,
        values: ConfigValues,
        appendonly: AppendOnly,
        saving: Saving,
        moving: Moving,
        router: RouterClient,
        slots_of: Callable[[int], bytes | None],
    ) -> None:
        self.boot = boot
        self.runner = runner
        self.scripts = scripts
        self.values = values
        self.appendonly, self.files = appendonly, appendonly.files
        self.saving = saving
        self.moving = moving
        self.router = router
        self.slots_of = slots_of
        self.keyspace = self.runner.keyspace
        # The directory and file name of the last snapshot.
        self.saved_in: tuple[str, str] = self.values.pop("saved-in")
        self.is_restored: bool = self.values.pop("restored", False)  # load an operator's file
        # Only the first load waits for search indexes: a restarted shard must not delay the others.
        self._is_first_load = boot.epoch == 1
        # Decided at the fork: CONFIG SET appendonly does not change where the data is.
        pinned = self.values.pop("pinned-logs", {}).get(boot.index)
        self.from_aof = bool(pinned or self.values["appendonly"])
        if pinned:
            appendonly.files.root = Path(pinned)
        self.loading: Loading | AppendOnly | None = None  # set while the load is in progress
        self._final_progress: dict[str, Any] | None = None
        # Starts the replication stream, so that replicas also delete the keys that a load evicts.
        self.start_recording: Callable[[], object] = lambda: None

    async def load(self, indexing: Indexing) -> None:
        """Load the persisted data, then have `indexing` build the search indexes from it.

        Exits the process if loading fails.
        """
        publishing = asyncio.create_task(self._publish_memory())
        await self._load()
        self.runner.memory_limit.end_replay()
        await indexing.load(lambda: self._is_first_load and self.values["search-wait-on-load"])
        if progress := self.progress():
            self._final_progress = progress | {"is_done": True}
        self.loading = None
        publishing.cancel()
        if self.boot.epoch > 1 and not self.from_aof:
            await self._fetch_libraries()
            await self.moving.forget_others(self.router.ask)

    def progress(self) -> dict[str, Any] | None:
        """Return the load progress for INFO, or None if nothing has been loaded.

        The final values remain after the load, because INFO sums them over all shards.
        """
        return self._final_progress if self.loading is None else self.loading.progress()

    def expire_loaded(self) -> None:
        """Delete the expired keys that were loaded from a snapshot, and send DELs to replicas.

        This applies only when a restarted server continues its previous replication stream. Its
        replicas can then resume without a full sync, so they still have those keys.
        """
        resumes = self.boot.epoch == 1 and stream_path(self.boot.directory).exists()
        if resumes and not self.values["appendonly"]:
            self.runner.refresh_time()
            while count := self.keyspace.active_expire(0, EXPIRE_EFFORT):
                self.saving.loaded -= count
                self.saving.expired += count

    async def join(self) -> bool:
        """Prepare this new shard to join a running server, before the other shards learn of it.

        Copy their function libraries and search index definitions, and start an AOF if `appendonly`
        is on. Return False if the AOF cannot be created.
        """
        await self._fetch_libraries()
        if self.values["appendonly"]:
            try:
                self.appendonly.begin()
            except LoadError:  # already logged
                return False
        return True

    async def has_definitions(self) -> bool:
        """Whether this shard has the same function libraries and search indexes as the others.

        The router checks this for a new shard, because a library or index may have changed while
        the shard was joining.
        """
        definitions = await self.router.ask({"op": "libraries"})
        own = current_definitions(self.runner.context)
        return definitions is None or without_hints(definitions) == own

    async def _publish_memory(self) -> None:
        """Publish memory use during the load, so that other shards count it towards maxmemory."""
        while True:
            self.runner.memory_limit.publish()
            if self.appendonly.census is not None:
                self.appendonly.census.publish()
            await asyncio.sleep(PUBLISH_SECONDS)

    async def _load(self) -> None:
        """Load the AOF or the latest snapshot. Exits the process on failure."""
        self.appendonly.rewrite.delete_unfinished()
        try:
            if self.boot.epoch > 1 and not self.boot.snapshot:  # otherwise the router validated
                self._validate()
            await self._within_memory(self._load_log() if self.from_aof else self._load_saved())
        except (LoadError, layout.LayoutError, OSError) as error:
            if not isinstance(error, LoadError):  # a LoadError has already been logged
                logger.warning("%s", error)
            if self.boot.epoch > 1 and not self.boot.snapshot:
                logger.warning(
                    "Shard %d stays down until its files are repaired. To restart it without its "
                    "keys, run 'shardctl accept-loss'",
                    self.boot.index,
                )
            if not self.from_aof:
                directory, name = self.saved_in
                advice = snapshot_set.fallback_advice(Path(directory), name)
                if advice and not self.boot.snapshot:
                    logger.warning("%s", advice)
                logger.warning("Fatal error loading the DB, check server logs. Exiting.")
            self.router.notify({"op": "loading"})
            await asyncio.sleep(FAREWELL_SECONDS)
            os._exit(LOAD_FAILED)

    async def _within_memory(self, load: Coroutine[Any, Any, None]) -> None:
        """Run `load`, and keep it within the memory limit. Raises LoadError if it does not fit."""
        if not (self.values["memory-protection"] and (self._is_first_load or self.from_aof)):
            await load
            return
        room = LoadRoom(
            self.boot,
            self.runner,
            self.values,
            from_aof=self.from_aof,
            # A restarted shard loads what fitted before, and a shortage then is likely to pass.
            may_fail=self._is_first_load,
            before_eviction=self.start_recording,
        )
        tasks = asyncio.create_task(room.run(load)), asyncio.create_task(room.watch())
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        for task in done:
            task.result()
        room.report()

    def _validate(self) -> None:
        """Check that the AOF or snapshot files to load form one complete, consistent set.

        Raises LayoutError, OSError.
        """
        names = Names(self.saved_in[1], self.values["appenddirname"], self.values["appendfilename"])
        root = self.files.root if self.from_aof else Path(self.saved_in[0])
        with contextlib.suppress(ManifestError):  # loading reports it, in Redis's words
            for warning in validate(root, names, aof=self.from_aof, own=self.files.directory):
                logger.warning("%s", warning)

    async def _fetch_libraries(self) -> None:
        """Copy the function libraries and search index definitions from the other shards.

        Theirs may be newer than those in this shard's snapshot.
        """
        definitions = await self.router.ask({"op": "libraries"})
        own = current_definitions(self.runner.context, with_hints=True)
        if definitions is not None and definitions != own:
            restore_definitions(self.runner.context, definitions, b"FLUSH")

    async def _load_log(self) -> None:
        started = time.monotonic()
        self.loading = self.appendonly
        self.runner.memory_limit.begin_replay()
        self.router.notify({"op": "loading"})
        if await self.appendonly.load():
            seconds = time.monotonic() - started
            logger.info("DB loaded from append only file: %.3f seconds", seconds)
        self._drop_foreign_keys()
        lacks_map = self.boot.epoch == 1 and self._lacks_slot_map()
        # Change the files only after all shards have loaded theirs.
        if lacks_map or self.appendonly.recovered.is_released:
            await self.router.ask({"op": "together", "step": "loaded"})
        if lacks_map:
            if self.boot.index == 0:
                await self._store_slot_map()
            await self.router.ask({"op": "together", "step": "mapped"})
        manifest = self.files.manifest
        self.appendonly.open()
        if manifest.owner and not manifest.dataset:
            # The AOF is from an older release. Only the new header shows that it belongs with the
            # slot maps that this version writes, so make the header durable.
            await self.appendonly.writer.sync()

    def _lacks_slot_map(self) -> bool:
        shards = len(self.boot.topology.shards)
        return shards > 1 and len(slot_files.read_slot_map(self.files.root) or ()) != shards

    async def _store_slot_map(self) -> None:
        """Write a file in the AOF directory that records which shard owns each slot."""
        # It is written even if no slot has ever moved, so that every backup contains one.
        # Otherwise, unpacking a backup over the directory could leave a newer map in place.
        topology, path = self.boot.topology, self.files.root / slot_files.SLOT_MAP
        text = slot_files.slot_map(layout.ranges_of(topology.slots, len(topology.shards)))
        with contextlib.suppress(OSError):  # the first slot move retries
            await DATA_DISK.run(durable.replace_file, path, text)

    def _drop_foreign_keys(self) -> None:
        """Delete the loaded keys whose slots have migrated to other shards.

        Raises LoadError instead if there are such keys and the slot map file is missing.
        """
        directory = self.files.root
        count = sum(
            self.keyspace.slot_size(database, slot)
            for slot, is_kept in enumerate(self.moving.kept or ())
            if not is_kept
            for database in self.keyspace.slot_databases(slot)
        )
        if count and slot_files.read_slot_map(directory) is None:
            logger.warning(
                "The AOF contains keys in slots owned by other shards, and the slot map %s is "
                "missing. Restore that file and restart the server",
                directory / slot_files.SLOT_MAP,
            )
            raise LoadError("the slot map is missing")
        if count and self.appendonly.recovered.is_released:
            require_released_map(directory, self.files.directory, self.files.manifest)
        if count:
            logger.warning(
                "Dropping %d keys from the AOF in %s: their slots have moved to other shards, "
                "according to %s",
                *(count, self.files.directory, directory / slot_files.SLOT_MAP),
            )
        self.moving.forget_foreign()

    async def _load_saved(self) -> None:
        started = time.monotonic()
        directory, name = Path(self.saved_in[0]), self.saved_in[1]
        handed_over = self.boot.snapshot
        slots = [*layout.ranges_of(self.boot.topology.slots, len(self.boot.topology.shards))]
        wanted = self.slots_of(self.boot.index)
        if self.boot.epoch > 1:  # on first start, a migrating slot's owner loads all of its keys
            wanted = self.moving.kept
            slots[self.boot.index] = layout.ranges_in(wanted)
        sources = (
            [snapshot_set.Source(Path(handed_over), whole=True)]
            if handed_over
            else snapshot_set.sources(
                directory, name, slots, self.boot.index, restored=self.is_restored
            )
        )
        if not sources:
            return
        loading = self.loading = Loading(
            self.keyspace,
            sources,
            wanted,
            checked=bool(self.values["rdbchecksum"]),
            relaxed=self.values["rdb-version-check"] == "relaxed",
            # Replicas still have the expired keys, so these must expire here with a DEL.
            preamble=stream_path(self.boot.directory).exists(),
            on_libraries=self.saving.on_libraries,
            check=partial(check_blessed, values=self.values),
        )
        self.router.notify({"op": "loading"})
        await self.saving.load(loading)
        logger.info("DB loaded from disk: %.3f seconds", time.monotonic() - started)
