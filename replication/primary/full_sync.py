"""Sends one snapshot to all the replicas that are waiting for a full sync.

The transfer goes at the pace of the slowest replica. If one stops reading for STALL_SECONDS, the
others continue, and its data is buffered. That replica comes online once it has read the buffered
data. It is disconnected if it exceeds its output buffer limit or times out first.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable
from typing import Final

from persistence.rdb.narrowing import narrowing
from replication.history import Position, new_id
from replication.primary.connection import Replica
from replication.stream.snapshot import SyncError
from replication.stream.source import Stream

STALL_SECONDS: Final = 1.0
BUFFERED_BYTES_MAX: Final = 256 * 1024 * 1024
"""The buffer limit for a stalled replica that has no hard output limit."""

_log = logging.getLogger("shardis")


class FullSync:
    """Sends one snapshot to a set of waiting replicas, and then puts them online."""

    def __init__(
        self,
        replicas: list[Replica],
        position: Callable[[], Awaitable[Position]],
        hard_limit: Callable[[], int],
        over_limit: Callable[[Replica], None],
        *,
        diskless: bool,
    ) -> None:
        self._replicas = replicas
        self._position = position  # called at the snapshot point, to get its ID and offset
        self._hard_limit = hard_limit  # returns the output buffer limit in bytes, or 0 for none
        self._over_limit = over_limit  # disconnects a replica that has exceeded that limit
        self.diskless = diskless
        self.changed = asyncio.Event()  # set when a replica disconnects or can take more data

    @property
    def replicas(self) -> list[Replica]:
        return [replica for replica in self._replicas if not replica.closed]

    async def run(self, stream: Stream, *, record: bool) -> None:
        """Send the snapshot. Afterwards each replica is online, or its connection is closing.

        Pass `record` to make the shards start feeding their writes into the replication stream,
        beginning at the moment of the snapshot.
        """
        target = "replicas sockets" if self.diskless else "disk"
        _log.info("Starting BGSAVE for SYNC with target: %s", target)
        try:
            async with stream.snapshot(
                diskless=self.diskless,
                only_functions=self._replicas[0].request.handshake.only_functions,
                on_cut=self._announce,
                record=record,
            ) as rdb:
                is_narrowed = self._replicas[0].request.handshake.wants_narrow_listpacks
                marker = self._begin(None if is_narrowed else rdb.size)
                async for chunk in narrowing(rdb) if is_narrowed else rdb:
                    for replica in self.replicas:
                        replica.send(chunk)
                    await self._wait_for_room()
        except (SyncError, OSError) as error:
            _log.warning("SYNC failed. BGSAVE for replication failed: %s", error)
            for replica in self.replicas:
                replica.drop()
        else:
            await self._end(marker)

    async def _announce(self) -> Position:
        position = await self._position()
        for replica in self.replicas:
            if not replica.request.handshake.rdb_only:
                replica.cursor = position.offset
            if replica.request.replid is not None:
                replica.send(f"+FULLRESYNC {position.replid} {position.offset}\r\n".encode())
        return position

    def _begin(self, size: int | None) -> bytes:
        """Send the replicas the line that precedes the RDB data, and return the EOF marker.

        If `size` is known, the line has the size and the marker is b"".
        """
        marker = new_id().encode() if size is None else b""
        for replica in self.replicas:
            replica.receives_rdb = True
            if size is None:
                replica.send(b"$EOF:%b\r\n" % marker)
            else:
                replica.state = "send_bulk"
                replica.send(b"$%d\r\n" % size)
        return marker

    async def _wait_for_room(self) -> None:
        await asyncio.sleep(0)  # let other tasks run, since reading the RDB may never block
        while full := [one.full_since for one in self.replicas if one.full_since is not None]:
            if len(full) < len(self.replicas) and time.monotonic() - max(full) > STALL_SECONDS:
                for replica in self.replicas:
                    if replica.buffered_bytes > (self._hard_limit() or BUFFERED_BYTES_MAX):
                        self._over_limit(replica)
                return
            self.changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STALL_SECONDS):
                    await self.changed.wait()

    async def _end(self, marker: bytes) -> None:
        """Send the EOF `marker`, and complete each replica's sync once its send buffer has room.

        The shards have already finished their snapshots.
        """
        sending = self.replicas
        for replica in sending:
            replica.state = "send_bulk"  # so that the next snapshot can begin
            replica.send(marker)
        while stalled := [one for one in sending if one.full_since is not None and not one.closed]:
            self.changed.clear()
            self._complete([one for one in sending if one not in stalled], marker)
            sending = stalled
            await self.changed.wait()
        if marker:
            _log.info(
                "Diskless rdb transfer, done reading from pipe, %d replicas still up.",
                len(self.replicas),
            )
        self._complete(sending, marker)

    def _complete(self, replicas: list[Replica], marker: bytes) -> None:
        for replica in replicas:
            if replica.closed:
                continue
            if replica.request.handshake.rdb_only:
                _log.info(
                    "RDB transfer completed, rdb only replica (%s) should be disconnected asap",
                    replica.name,
                )
                replica.finish()
                continue
            if marker:
                _log.info(
                    "Streamed RDB transfer with replica %s succeeded (socket). Waiting for "
                    "REPLCONF ACK from replica to enable streaming",
                    replica.name,
                )
            replica.put_online(awaits_ack=bool(marker))
            _log.info("Synchronization with replica %s succeeded", replica.name)
