"""Saves and loads one shard's RDB snapshots, without forking.

The router process coordinates a save (router/control/durability/snapshots/saving):

1. It pauses all shards (`hold`). Their files will thus show the same point in time, at which each
   transaction has been applied everywhere or nowhere.
2. Each shard starts its snapshot (`save`), and resumes serving clients.
3. The shard scans and serializes its keys in short steps between commands. If a command changes a
   key that the scan has not reached, the old value is copied first.
4. A background thread compresses and writes the data (persistence/snapshot/snapshot_file).

The scan is background work (shards/lane/pace). On a busy shard, the thread runs 25% of the time.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.messages import Reload, Save, Snapshots
from persistence.aof.log_layout import root_in
from persistence.aof.recency import UNLOGGED, aof_ends
from persistence.files.layout import ranges_in
from persistence.files.rdb_header import Position, position_fields
from persistence.files.save_stamp import stamp_fields
from persistence.files.snapshot_set import Source
from persistence.rdb.definitions import libraries_in, search_fields
from persistence.rdb.loading import LoadError, Loading, check_blessed, restore_libraries
from persistence.snapshot.snapshot import Snapshot
from persistence.snapshot.snapshot_file import SnapshotFile
from protocol.knobs import knob
from protocol.settings.eviction import eviction_policy
from protocol.slots import SLOTS
from protocol.version import REDIS_VERSION
from shards.durability.snapshot_memory import SnapshotMemory
from shards.execution.batch.executor import Executor
from shards.keyspace.keyspace import Keyspace
from shards.lane.pace import DEMAND, Pace

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

STEP_US: Final = 40
"""How long a snapshot works between two checks for commands."""
UNSERVED_STEP_US: Final = 4_000
"""The duration of a save or load step while no clients are being served."""
WAITING_BYTES_MAX: Final = knob("save-waiting-bytes", 4 << 20, lowest=1024)
"""The keyspace walk pauses while this many bytes are queued for the writer thread."""
LOOK_SECONDS: Final = 0.004
DELAY_SLICE_US: Final = 100_000
"""The approximate longest sleep for rdb-key-save-delay, so that changes to it apply promptly."""
EXPORT_BACKLOG_BYTES: Final = 256 << 20
"""The limit on snapshot data queued for a slow replica, such as copies of changed keys.

It is raised to half the shard's used memory if that is more.
"""

logger = logging.getLogger("shardis")


class Saving:
    """Writes one shard's snapshots, and reloads them."""

    def __init__(
        self,
        keyspace: Keyspace,
        executor: Executor,
        values: ConfigValues,
        *,
        own_slots: Callable[[], bytes | None],
        kept_slots: Callable[[], bytes | None],
        on_released: Callable[[], None],
    ) -> None:
        self.keyspace = keyspace
        self.executor = executor
        self.values = values  # the live configuration
        self.own_slots = own_slots  # the slots to load
        self.kept_slots = kept_slots  # the slots to save, including migrating and importing ones
        self.on_released = on_released  # called when paused commands may resume
        # Called when a pause has to wait for commands in flight.
        self.on_late: Callable[[], object] = lambda: None
        self.flush_aof: Callable[[], object] = lambda: None
        self.ticket: Any = None
        self.granted: asyncio.Future[None] | None = None  # resolves when the pause takes effect
        self.snapshot: Snapshot | None = None
        self.pace = Pace()
        self.task: asyncio.Task[dict[str, Any]] | None = None
        self.libraries: Callable[[], list[bytes]] = list  # see persistence/rdb/definitions
        self.on_libraries: Callable[[list[bytes]], object] = lambda texts: None
        self.restore_libraries: Callable[[list[bytes], bytes], object] = lambda codes, policy: None
        self.loaded = 0  # keys loaded by the last load
        self.expired = 0

    def answer(self, message: Snapshots) -> Any:
        """Handle a control message about snapshots. Return the reply, or an awaitable of it."""
        match message["op"]:
            case "hold":
                return self.hold(message["alone"], message.get("position", 0))
            case "seek-hold":
                self.executor.seek_marker()
                self.on_released()
                return None
            case "hold-progress":
                if self.ticket is None:
                    return [self.executor.runner.commands_processed]
                return self.executor.locks.ahead_of(self.ticket)
            case "release":
                if message["abandon"] and self.task is not None:
                    # Cancel only after the task has started, or it would leave its file behind.
                    asyncio.get_running_loop().call_soon(_cancel, self.task)
                self.release()
                return None
            case "save":
                return self.save(
                    Path(message["path"]),
                    message["keep"],
                    position=message.get("position"),
                    stamp=self._stamp(message) if "id" in message else (),
                )
            case "export":
                return self.export(
                    Path(message["path"]), message["position"], message["only_functions"]
                )
            case "saved":
                return self.saved()
            case "changes":
                return self.keyspace.changes
            case "reload":
                return self.reload(message)

    # Pausing the shard

    def hold(self, alone: bool, position: int = 0) -> asyncio.Future[None]:
        """Pause the shard for a snapshot, and return a future that resolves once it is paused.

        If `alone` is true, all commands are paused; otherwise only writes are. A nonzero `position`
        delays the pause until that sequence number in the server-wide order of requests, so that
        all shards stop at the same point.
        """
        # This is not a coroutine, because the router's next message may call `release` before a
        # task would have started.
        assert self.granted is None, "the router saves one thing at a time"
        granted = self.granted = asyncio.get_running_loop().create_future()
        lock = self.executor.lock_alone if alone else self.executor.lock_reads

        def on_granted(_: object = None) -> None:
            if not granted.done():  # otherwise it was released meanwhile
                granted.set_result(None)

        def request() -> None:
            self.ticket = lock(on_granted)
            if self.ticket.granted:
                on_granted()
            else:
                self.on_late()

        if position:
            self.executor.set_marker(position, request)
        else:
            request()
        return granted

    def release(self) -> None:
        """End the pause that `hold` requested for a snapshot, so that commands run again."""
        if self.granted is not None:
            self.granted.cancel()
            self.granted = None
            self.executor.set_marker(0, None)
        if self.ticket is not None:
            ticket, self.ticket = self.ticket, None
            self.executor.unlock(ticket)
            self.on_released()

    # Saving

    def _stamp(self, message: Save) -> list[tuple[bytes, bytes]]:
        """Return the RDB aux fields that identify this shard's file within a snapshot.

        They hold the snapshot's ID, the shard's index, the shard count, and where the AOF ends.
        """
        index, shards = message["index"], message["shards"]
        folder, name = self.values["appenddirname"], self.values["appendfilename"]
        self.flush_aof()
        ends = aof_ends(root_in(Path(message["directory"]), folder), folder, name, index, shards)
        if ends and not self.values["appendonly"]:
            ends += f" {UNLOGGED}"
        return stamp_fields(message["id"], index, shards, ends)

    def save(
        self,
        path: Path,
        keep: bool,
        *,
        is_base: bool = False,
        position: Position | None = None,
        stamp: Sequence[tuple[bytes, bytes]] = (),
    ) -> dict[str, Any]:
        """Start writing a snapshot to `path` in the background. Await `saved` for the outcome.

        This ends the pause begun by `hold`, unless `keep` is true. The keyword arguments set the
        file's RDB aux fields, as in `cut`. Return the shard's change counter, key count and slot
        ranges at the time of the snapshot.
        """
        assert self.task is None or self.task.done() or self.task.cancelling(), "one at a time"
        changes = self.keyspace.changes
        keys = 0
        try:
            path.parent.mkdir(exist_ok=True)
            if is_base:
                synced = self.values["aof-rewrite-incremental-fsync"]
            else:
                synced = self.values["rdb-save-incremental-fsync"]
            file = SnapshotFile(path, bool(self.values["rdbchecksum"]), synced)
            self.snapshot = self.cut(file, is_base=is_base, position=position, stamp=stamp)
            keys = self.snapshot.keys
            self.task = asyncio.ensure_future(self._write(self.snapshot, file, keep))
        except OSError as error:
            logger.warning(
                "Failed opening the temp RDB file %s (in server root dir %s) for saving: %s",
                path.name,
                path.parent,
                error.strerror,
            )
            self.task = asyncio.ensure_future(_failed(error.strerror or str(error)))
        if not keep:
            self.release()
        return {"changes": changes, "keys": keys, "slots": ranges_in(self.kept_slots())}

    def export(
        self, path: Path, position: Position | None, only_functions: bool
    ) -> list[tuple[int, int, int]]:
        """Start streaming a snapshot for a full sync to the Unix socket at `path`.

        This ends the pause begun by `hold`. `position` is the replication position to record in the
        RDB. If it is None, only keys are sent. With `only_functions`, no keys are sent.

        Return (database, key count, count of keys with a TTL) for each database that has keys to
        send, or [] if the socket cannot be opened.
        """
        keyspace = self.keyspace
        backlog_max = max(EXPORT_BACKLOG_BYTES, keyspace.used_memory // 2)
        try:
            file = SnapshotFile(path, False, False, backlog_max)
        except OSError as error:  # the last replica has disconnected since the pause began
            self.task = asyncio.ensure_future(_failed(str(error)))
            self.release()
            return []
        slots = bytes(SLOTS) if only_functions else None
        self.snapshot = self.cut(file, slots=slots, position=position, only_keys=position is None)
        if only_functions:
            self.snapshot.step(0)  # finish now, before a write makes the snapshot copy a key
        self.task = asyncio.ensure_future(self._write(self.snapshot, file, False))
        self.release()
        return [
            (database, keyspace.size(database), keyspace.expiring_size(database))
            for database in range(int(self.values["databases"]))
            if keyspace.size(database) and not only_functions
        ]

    def cut(
        self,
        write: Callable[[bytes], object] | SnapshotFile,
        *,
        is_base: bool = False,
        slots: bytes | None = None,
        position: Position | None = None,
        only_keys: bool = False,
        stamp: Sequence[tuple[bytes, bytes]] = (),
    ) -> Snapshot:
        """Create a point-in-time snapshot of the data, which sends its RDB bytes to `write`.

        is_base    mark the file as an AOF base
        slots      the slots to save, as a mask of one byte per slot. The default is this
                   shard's slots, including those that are migrating or importing.
        position   the replication position to record
        only_keys  leave out the functions and all RDB aux fields
        stamp      extra aux fields, as (name, value) pairs
        """
        definitions = [] if only_keys else self.libraries()
        aux = [
            (b"redis-ver", REDIS_VERSION.encode()),
            (b"redis-bits", b"64"),
            (b"ctime", b"%d" % int(time.time())),
            (b"used-mem", b"%d" % (self.keyspace.used_memory + self.keyspace.compression_saving)),
            *(position_fields(position) if position else ()),
            (b"aof-base", b"%d" % is_base),
            *stamp,
            *search_fields(definitions),
        ]
        return Snapshot(
            self.keyspace,
            write,
            aux=() if only_keys else aux,
            libraries=libraries_in(definitions),
            compress=bool(self.values["rdbcompression"]),
            checked=bool(self.values["rdbchecksum"]),
            policy=eviction_policy(self.values).encode(),
            own_slots=self.kept_slots() if slots is None else slots,
        )

    async def saved(self) -> dict[str, Any]:
        """Wait for the latest snapshot to finish, and return its result.

        In the result, "error" is an error message, or "" on success. After a success, "bytes" is
        the number of bytes written.
        """
        assert self.task is not None
        return await asyncio.shield(self.task)

    async def _write(self, snapshot: Snapshot, file: SnapshotFile, kept: bool) -> dict[str, Any]:
        problem = ""
        memory = SnapshotMemory(snapshot, file, WAITING_BYTES_MAX)
        try:
            await self._walk(snapshot, file, kept, memory)
            await _until_idle(file, memory.check)
            file.raise_if_failed()
        except OSError as error:
            problem = error.strerror or str(error)
            operation = "fsync" if file.in_sync else "rdbSaveRio"
            target = "the replicas" if file.is_socket else f"the disk({operation})"
            logger.warning("Write error while saving DB to %s: %s", target, problem)
        except asyncio.CancelledError:
            problem = "aborted"
        finally:
            snapshot.close()
            memory.close()
            if self.snapshot is snapshot:
                self.snapshot = None
            if problem:
                file.give_up()
                with contextlib.suppress(OSError):
                    file.path.unlink()
            # Disk I/O in progress cannot be aborted and may be slow, so keep serving clients
            # meanwhile.
            await _until_idle(file)
            file.close()
        return {"error": problem, "bytes": file.written, "copied": snapshot.copied_bytes}

    async def _walk(
        self, snapshot: Snapshot, file: SnapshotFile, kept: bool, memory: SnapshotMemory
    ) -> None:
        pace, step_us = self.pace, UNSERVED_STEP_US if kept else STEP_US
        pace.skip()
        delayed = 0  # keys for which rdb-key-save-delay has been spent
        while True:
            memory.check()
            file.gentle = DEMAND.is_busy() and not kept
            if file.waiting > WAITING_BYTES_MAX:
                await asyncio.sleep(LOOK_SECONDS)
                pace.skip()
                continue
            delay_us = int(self.values["rdb-key-save-delay"])
            if delay_us <= 0:
                if not pace.run(lambda: not snapshot.step(step_us)):
                    return
                delayed = snapshot.written
                await asyncio.sleep(0 if kept else pace.pause_seconds)
                continue
            # The delay also applies to the keys that were saved early because of a write.
            walked = delayed == snapshot.written and snapshot.step(1, may_finish=False)
            keys = min(snapshot.written - delayed, DELAY_SLICE_US // delay_us + 1)
            if walked and not keys and snapshot.step(0):
                return
            delayed += keys
            await asyncio.sleep(keys * delay_us / 1e6)

    # Loading

    async def load(self, loading: Loading) -> None:
        """Run the RDB loader `loading` to completion, yielding to other tasks between steps.

        Raises LoadError.
        """
        self.executor.runner.refresh_time()
        while True:
            delay_us = int(self.values["key-load-delay"])
            before = loading.loaded
            if loading.step(1 if delay_us > 0 else UNSERVED_STEP_US):
                break
            await asyncio.sleep(max(0, loading.loaded - before) * delay_us / 1e6)
        self.loaded = loading.loaded
        self.expired = loading.expired

    async def reload(self, message: Reload) -> dict[str, Any]:
        """Run DEBUG RELOAD: replace the data in memory with the files on disk.

        Return a dict whose "error" is "" on success.
        """
        if message["flush"]:
            for database in range(int(self.values["databases"])):
                self.keyspace.flush(database)
            self.restore_libraries([], b"FLUSH")
        policy = b"REPLACE" if message["replace"] or message["flush"] else b"APPEND"
        loading = Loading(
            self.keyspace,
            [Source(Path(path), whole) for path, whole in message["sources"]],
            self.own_slots(),
            checked=bool(self.values["rdbchecksum"]),
            relaxed=self.values["rdb-version-check"] == "relaxed",
            replace=message["replace"],
            preamble=self.executor.runner.context.effects.replicates,  # expired keys need a DEL
            on_libraries=partial(restore_libraries, self.restore_libraries, policy),
            check=partial(check_blessed, values=self.values),
        )
        try:
            await self.load(loading)
        except LoadError as error:
            return {"error": str(error)}
        finally:
            if (search := self.executor.runner.context.search) is not None:
                search.rebuild()
        return {"error": ""}

    def figures(self) -> dict[str, Any]:
        """Return the snapshot and loading stats for INFO."""
        snapshot = self.snapshot
        return {
            "loaded": self.loaded,
            "expired": self.expired,
            "saving": None
            if snapshot is None
            else [snapshot.written, snapshot.keys, snapshot.copied_bytes, snapshot.pending_bytes],
        }


def _cancel(task: asyncio.Task[dict[str, Any]]) -> None:
    if not task.cancelling():  # its cleanup must not be cancelled
        task.cancel()


async def _until_idle(file: SnapshotFile, check: Callable[[], None] = lambda: None) -> None:
    """Wait until all queued data is on disk, or has been discarded."""
    while file.is_busy:  # a thread of low priority must not take the GIL to tell
        check()
        await asyncio.sleep(LOOK_SECONDS)


async def _failed(text: str) -> dict[str, Any]:
    return {"error": text}
