"""Merges the shards' snapshots into one RDB file, for a full sync.

The shards serialize and compress their keys in parallel, and send the output in chunks (see
persistence/snapshot/snapshot_file.pxd). The chunks are added to the RDB as they arrive, except that
one shard's value is never interrupted by another shard's data.

If the RDB is read slowly, the snapshots slow down too, but the shards keep serving clients.
"""

from __future__ import annotations

import asyncio
import socket
import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from struct import Struct
from typing import IO, Final

from actors.system.disk_queue import DATA_DISK
from persistence.files.crc64 import checksum
from persistence.files.rdb_length import pack_length
from persistence.rdb.merging import CHECKSUM_BYTES, END, SELECTDB, SIGNATURE_BYTES, newest_signature
from persistence.snapshot.snapshot_file import ENDS_INSIDE_VALUE, ENDS_SNAPSHOT
from protocol.knobs import knob
from replication.stream.endpoint import SnapshotReply

CHUNK_BYTES: Final = knob("sync-chunk-bytes", 256 << 10, lowest=512)
QUEUED_CHUNKS_MAX: Final = 8
SPOOL_BYTES: Final = knob("sync-spool-bytes", 1 << 20, lowest=1024)
"""The size of each write to and read from the temporary RDB file."""
FRAME: Final = Struct("=QQ")
RESIZEDB: Final = b"\xfb"
ABORTED: Final = "a shard aborted its snapshot"


class SyncError(Exception):
    """The snapshot for a full sync failed."""


@dataclass(frozen=True, slots=True)
class Rdb:
    """An RDB file as a stream of chunks. It can be iterated once, and may raise SyncError."""

    chunks: AsyncIterator[bytes]
    size: int | None = None  # in bytes; None for a diskless sync

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self.chunks


@asynccontextmanager
async def receive(listener: socket.socket, reply: SnapshotReply) -> AsyncIterator[Rdb]:
    """Accept every shard's snapshot on `listener`, and yield them merged into one RDB stream.

    `reply` is the router's reply to the snapshot request. All shards must already have connected.
    Raises OSError, SyncError.
    """
    queue: asyncio.Queue[bytes | SyncError | None] = asyncio.Queue(QUEUED_CHUNKS_MAX)
    turn = asyncio.Lock()
    heads = []
    async with AsyncExitStack() as stack:
        for _ in reply["sizes"]:
            connection, _ = listener.accept()
            reader, writer = await asyncio.open_unix_connection(sock=connection, limit=CHUNK_BYTES)
            stack.callback(writer.close)
            length, _ = await _read_frame(reader)
            heads.append(await _read(reader, length))
            stack.callback(asyncio.create_task(_forward(reader, turn, queue)).cancel)
        head = newest_signature(heads)
        head += b"".join(head[SIGNATURE_BYTES:] for head in heads) + _size_hints(reply)
        yield Rdb(_chunks(head, queue, len(heads), reply["checked"]))


async def _chunks(
    head: bytes, queue: asyncio.Queue[bytes | SyncError | None], shards: int, checked: bool
) -> AsyncIterator[bytes]:
    crc = checksum(head)
    yield head
    while shards:
        chunk = await queue.get()
        if isinstance(chunk, SyncError):
            raise chunk
        if chunk is None:
            shards -= 1
            continue
        if checked:
            crc = checksum(chunk, crc)
        yield chunk
    yield END + (checksum(END, crc) if checked else 0).to_bytes(CHECKSUM_BYTES, "little")


async def _forward(
    reader: asyncio.StreamReader, turn: asyncio.Lock, queue: asyncio.Queue[bytes | SyncError | None]
) -> None:
    """Copy one shard's snapshot from `reader` to `queue`, which all shards share.

    The last item queued is None on success, or a SyncError on failure. The lock `turn` keeps other
    shards' chunks out of the middle of a value.
    """
    ending = None
    try:
        while ending != ENDS_SNAPSHOT:
            has_turn = ending == ENDS_INSIDE_VALUE
            length, ending = await _read_frame(reader)
            if not has_turn:
                await turn.acquire()
            for at in range(0, length, CHUNK_BYTES):
                await queue.put(await _read(reader, min(CHUNK_BYTES, length - at)))
            if ending != ENDS_INSIDE_VALUE:
                turn.release()
    except SyncError as error:
        # Do not release `turn`: no other shard's data may follow a partial value.
        await queue.put(error)
    else:
        await queue.put(None)


async def _read_frame(reader: asyncio.StreamReader) -> tuple[int, ...]:
    return FRAME.unpack(await _read(reader, FRAME.size))


async def _read(reader: asyncio.StreamReader, length: int) -> bytes:
    try:
        return await reader.readexactly(length)
    except asyncio.IncompleteReadError, OSError:
        raise SyncError(ABORTED) from None


def _size_hints(reply: SnapshotReply) -> bytes:
    """Return RESIZEDB records with each database's key counts, summed over all shards.

    They let Redis allocate its tables only once.
    """
    keys: Counter[int] = Counter()
    expiring: Counter[int] = Counter()
    for sizes in reply["sizes"]:
        for database, count, with_ttl in sizes:
            keys[database] += count
            expiring[database] += with_ttl
    return b"".join(
        SELECTDB
        + pack_length(database)
        + RESIZEDB
        + pack_length(count)
        + pack_length(expiring[database])
        for database, count in sorted(keys.items())
    )


@asynccontextmanager
async def spool(rdb: Rdb, directory: str) -> AsyncIterator[Rdb]:
    """Write all of `rdb` to a temporary file, and yield an Rdb that reads it back.

    This way, a slow replica does not slow down the shards' snapshots. Raises OSError, SyncError.
    """
    file = await DATA_DISK.run(
        lambda: tempfile.TemporaryFile(prefix="temp-", suffix=".rdb", dir=directory)  # noqa: SIM115
    )
    try:
        pending = bytearray()
        async for chunk in rdb:
            pending += chunk
            if len(pending) >= SPOOL_BYTES:
                await DATA_DISK.run(file.write, pending)
                pending = bytearray()
        await DATA_DISK.run(file.write, pending)
        size = file.tell()
        await DATA_DISK.run(file.seek, 0)
        yield Rdb(_read_back(file), size)
    finally:
        DATA_DISK.post(file.close)  # freeing a large file takes long


async def _read_back(file: IO[bytes]) -> AsyncIterator[bytes]:
    try:
        while chunk := await DATA_DISK.run(file.read, SPOOL_BYTES):
            yield chunk
    except OSError as error:
        raise SyncError(f"can't read the temporary RDB file: {error.strerror}") from None
