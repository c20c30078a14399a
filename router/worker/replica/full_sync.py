"""Receives the primary's RDB file, and replaces the dataset with it.

The old data is never deleted before the whole file has been validated. The steps depend on
`repl-diskless-load`:

    disabled      save the file to disk and validate it, flush the old data, and load the file
    swapdb        load from the socket into separate databases, and then swap them in
    on-empty-db   load from the socket if there are no keys, otherwise as `disabled`

With `swapdb`, the old data serves reads during the load if it has the primary's replication ID.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from actors.system.disk_queue import DATA_DISK
from persistence.rdb.definitions import definitions_in
from persistence.rdb.loader import RdbError
from protocol.knobs import knob
from replication.replica.cluster_commands import NOTICES, notices_of_sync
from replication.replica.errors import BadData, LinkError, printable
from replication.replica.payload import Payload
from replication.replica.tasks import uninterrupted
from router.worker.replica.loading import Loading, ask_router, check_metadata, new_splitter
from shards.memory.heap import trim_memory

if TYPE_CHECKING:
    from actors.ipc.messages import ResyncStep
    from replication.history import History
    from replication.replica.connection import Connection
    from replication.replica.handshake import Resync
    from replication.status import LinkStatus
    from router.worker.host import Host

SPOOL_WRITE_BYTES: Final = knob("sync-write-bytes", 1 << 20, lowest=64 << 10)
FILE_CHUNK_BYTES: Final = 1 << 20
PREFIX: Final = "MASTER <-> REPLICA sync:"

logger = logging.getLogger("shardis")


class FullSync:
    """Runs one attempt at a full sync. Cancelling it leaves either the old dataset or the new one.

    `resync` is the primary's reply to PSYNC.
    """

    def __init__(
        self,
        host: Host,
        history: History,
        connection: Connection,
        status: LinkStatus,
        resync: Resync,
    ) -> None:
        self._host = host
        self._history = history
        self._connection = connection
        self._status = status
        self._resync = resync
        self._checked = bool(host.settings["rdbchecksum"])

    async def run(self) -> None:
        """Receive and load the primary's snapshot. Raises LinkError."""
        payload = Payload(await self._connection.read_line())
        self._status.sync_total_bytes = payload.size
        mode = self._host.settings["repl-diskless-load"]
        diskless = mode == "swapdb" or (mode == "on-empty-db" and await self._ask("is-empty"))
        what = "streamed RDB from master with EOF"
        if not payload.mark:
            what = f"{payload.size} bytes from master"
        logger.info("%s receiving %s to %s", PREFIX, what, "parser" if diskless else "disk")
        try:
            if diskless:
                await self._load_from_socket(payload, swap=mode == "swapdb")
            else:
                async with self._spool_file() as (file, path):
                    await self._spool(payload, file)
                    trim_memory()  # the shards need what the validation has used
                    await self._load_from_file(file, path)
        except RdbError as error:
            raise BadData(printable(" ".join(str(error).split()).encode())) from None
        except OSError as error:
            raise LinkError(
                f"I/O error on the temp file needed for MASTER <-> REPLICA sync: {error.strerror}"
            ) from None
        trim_memory()  # or a cache that is promoted now would evict for the freed buffers
        self._connection.unread(payload.rest)
        logger.info("%s Finished with success", PREFIX)

    async def _ask(self, step: ResyncStep) -> bool:
        return await ask_router(self._host, {"op": "resync", "step": step})

    async def _read(self, payload: Payload) -> bytes:
        """Return the next bytes of the primary's RDB file, or b"" at the end of the file."""
        data = b""
        while not data and not payload.done:
            try:
                data = payload.feed(await self._connection.read())
            except LinkError as error:
                raise LinkError(f"I/O error trying to sync with MASTER: {error}") from None
        self._status.sync_read_bytes += len(data)
        return data

    @contextlib.asynccontextmanager
    async def _spool_file(self) -> AsyncIterator[tuple[IO[bytes], str]]:
        files = contextlib.ExitStack()
        try:
            yield await DATA_DISK.run(files.enter_context, self._open_spool())
        finally:
            DATA_DISK.post(files.close)  # freeing a large file takes long

    @contextlib.contextmanager
    def _open_spool(self) -> Iterator[tuple[IO[bytes], str]]:
        """Yield (file, path) for a temporary file that will receive the primary's snapshot.

        The file has a path only if the replica will keep it as its own RDB file. Otherwise, it is
        unnamed and the path is "".
        """
        settings = self._host.settings
        if settings["appendonly"] or (settings["rdb-del-sync-files"] and not settings["save"]):
            with tempfile.TemporaryFile(dir=settings["dir"]) as unnamed:
                yield unnamed, ""
            return
        # Named after the port, so that the next sync replaces what a killed server left behind.
        path = Path(settings["dir"], f"temp-sync-{settings['port'] or os.getppid()}.rdb")
        try:
            with path.open("w+b") as file:
                yield file, str(path)
        finally:
            path.unlink(missing_ok=True)

    async def _spool(self, payload: Payload, file: IO[bytes]) -> None:
        rdb = new_splitter(self._host, checked=self._checked)
        pending = bytearray()
        while data := await self._read(payload):
            rdb.feed(data)
            pending += data
            if len(pending) >= SPOOL_WRITE_BYTES:
                await DATA_DISK.run(file.write, pending)
                pending = bytearray()
            await asyncio.sleep(0)
        await DATA_DISK.run(file.write, pending)
        rdb.feed(b"")
        check_metadata(self._host, rdb)
        await DATA_DISK.run(file.seek, 0)

    @contextlib.asynccontextmanager
    async def _staging(self, *, serves_reads: bool = False) -> AsyncIterator[None]:
        try:
            await ask_router(
                self._host, {"op": "resync", "step": "begin", "serves_reads": serves_reads}
            )
            yield
        except BaseException:
            await uninterrupted(self._ask("abort"))
            raise

    async def _load_from_file(self, file: IO[bytes], path: str) -> None:
        async def replace() -> None:
            await self._flush()
            logger.info("%s Loading DB in memory", PREFIX)
            loading = Loading(self._host, self._status.sync_read_bytes, checked=False)
            while data := await DATA_DISK.run(file.read, FILE_CHUNK_BYTES):
                await loading.feed(data)
            await self._commit(loading, path if synced is not None and await synced else "")

        synced = self._host.loop.run_in_executor(None, _fsync, path) if path else None
        async with self._staging():
            await uninterrupted(replace())

    async def _load_from_socket(self, payload: Payload, *, swap: bool) -> None:
        async with self._staging(serves_reads=swap and self._history.replid == self._resync.replid):
            logger.info("%s Loading DB in memory", PREFIX)
            loading = Loading(self._host, payload.size, checked=self._checked)
            try:
                while data := await self._read(payload):
                    await loading.feed(data)
                await uninterrupted(self._commit(loading))
            except LinkError, RdbError:
                logger.warning("Internal error in RDB reading offset %d", loading.rdb.position)
                logger.warning("Failed trying to load the MASTER synchronization DB from socket")
                logger.info("%s Discarding temporary DB in background", PREFIX)
                raise

    async def _flush(self) -> None:
        logger.info("%s Flushing old data", PREFIX)
        self._history.invalidate()
        await self._ask("flush")

    async def _commit(self, loading: Loading, path: str = "") -> None:
        await loading.feed(b"")
        database = check_metadata(self._host, loading.rdb)
        self._history.invalidate()
        placeholder = self._history.replid
        libraries = definitions_in(loading.rdb)
        if any(name == b"slot-import" for name, _ in loading.rdb.aux):
            path = ""  # do not keep the file: the server would refuse to load it at startup
        await ask_router(
            self._host, {"op": "resync", "step": "commit", "libraries": libraries, "path": path}
        )
        assert self._host.control is not None
        self._host.control.notify({"op": NOTICES, "notices": notices_of_sync(loading.rdb.aux)})
        if self._history.replid != placeholder:
            raise LinkError("The full sync was interrupted: a shard restarted")
        self._history.adopt(self._resync.replid, self._resync.offset, database)


def _fsync(path: str) -> bool:
    try:
        with open(path, "rb") as file:
            os.fsync(file)
    except OSError as error:
        logger.warning("Failed trying to sync the temp DB to disk: %s", error.strerror)
        return False
    return True
