"""Records a shard's writes in a shared ring buffer, for the replication process to read.

Also manages the shard's connection to that process.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import mmap
import os
import socket
import time
from collections.abc import Iterator
from typing import Final

from actors.ipc.confirmations import Confirmations
from actors.ipc.memory_account import MemoryAccount
from actors.ipc.pressure import Holder
from actors.system.memory_file import memory_file
from replication.stream.endpoint import read_wakeups, stream_path
from replication.stream.producer import Producer
from replication.stream.ring import HEADER_BYTES, Ring
from shards.keyspace.keyspace import Keyspace

RING_BYTES: Final = 2 << 20
EXIT_SECONDS_MAX: Final = 1.0
"""How long an exiting shard waits for room in its ring. After that, replicas need a full sync."""
EXIT_POLL_SECONDS: Final = 0.001
"""Discarding writes costs every replica a full sync, so the replicator gets this long."""

_log = logging.getLogger("shardis")


class Recording:
    """Records a shard's writes in a shared ring buffer, for the replication process to read.

    If `published` is true, PUBLISH messages are recorded too.
    """

    def __init__(
        self,
        directory: str,
        loop: asyncio.AbstractEventLoop,
        keyspace: Keyspace,
        *,
        published: bool,
        board: Confirmations | None = None,
    ) -> None:
        # Counts the writes in shared memory, so that min-sync-replicas can hold back their replies.
        self._board = board or Confirmations()
        self._path = stream_path(directory)
        self._loop = loop
        self._keyspace = keyspace
        self._published = published
        self._loaded = self._suspended = False
        self._producer: Producer | None = None
        self._ring: Ring | None = None
        self._ring_fd = -1
        self._connection: socket.socket | None = None
        self._account = MemoryAccount(Holder.COPIES)

    def loaded(self) -> None:
        """Note that the shard has loaded its data, and start recording writes for replication.

        Recording starts only if replication is on.
        """
        self._loaded = True
        self.follow()
        self._board.note_uncounted()  # the replicator may refuse the ring, and so miss writes

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Keep the writes made within the block out of the replication stream.

        This is for replaying AOF writes that the replicas already have.
        """
        self._suspended = True
        if self._producer is not None:
            self._producer.detach()
        try:
            yield
        finally:
            self._suspended = False
            if self._producer is not None:
                self._producer.attach(self._keyspace, published=self._published)

    def follow(self) -> None:
        """If replication is on, start recording this shard's writes for the replicator process.

        Also connect to that process, which reads them from a shared ring buffer. Raises OSError.
        """
        if self._connection is not None:
            self._on_readable()  # detect a connection that the replicator has closed
        if self._connection is not None or not self._loaded or not self._path.exists():
            return
        producer = self._producer or self._attach()
        if self._path.is_file():  # see record_from_boot
            return
        connection = self._connection = socket.socket(socket.AF_UNIX)
        try:
            connection.connect(str(self._path))
            socket.send_fds(connection, [b"!"], [self._ring_fd])
        except ConnectionError, FileNotFoundError:  # the replicator is gone
            self._replicator_left()
            return
        connection.setblocking(False)
        producer.wake_through(connection.fileno())
        self._loop.add_reader(connection.fileno(), self._on_readable)

    def report_memory(self) -> None:
        """Report the writes that wait for a slow replicator, and discard them if memory runs out.

        Call it several times a second.
        """
        if (producer := self._producer) is None:
            return
        held, account = producer.spilled_bytes, self._account
        if account.report(held, stalled=held * account.is_stalled(producer.read_bytes)):
            _log.warning(
                "Too little memory is left for the writes that wait for the replicator. "
                "Replicas need a full sync"
            )
            producer.overflow()

    def stop(self) -> None:
        self._account.close()
        self._board.note_uncounted()
        if self._producer is not None:
            self._producer.detach()
            self._producer = self._ring = None
            os.close(self._ring_fd)
        self._disconnect()

    def _disconnect(self) -> None:
        if self._producer is not None:
            self._producer.wake_through(-1)
        if self._connection is not None:
            self._loop.remove_reader(self._connection.fileno())
            self._connection.close()
            self._connection = None

    def finish(self) -> None:
        """Flush and close the shard's buffer of writes for replication, before a planned exit.

        This lets replication continue without the shard. It blocks for up to EXIT_SECONDS_MAX if
        the buffer is full.
        """
        if self._producer is not None:
            deadline = time.monotonic() + EXIT_SECONDS_MAX
            while not self._producer.flush() and time.monotonic() < deadline:
                time.sleep(EXIT_POLL_SECONDS)
            self._producer.close()

    def _attach(self) -> Producer:
        self._ring_fd = memory_file("shardis-stream")
        os.ftruncate(self._ring_fd, HEADER_BYTES + RING_BYTES)
        self._ring = Ring(mmap.mmap(self._ring_fd, 0))
        self._producer = Producer(self._ring)
        self._producer.count_in(self._board)
        if not self._suspended:
            self._producer.attach(self._keyspace, published=self._published)
        return self._producer

    def _on_readable(self) -> None:
        assert self._connection is not None
        assert self._producer is not None
        if read_wakeups(self._connection):
            self._producer.flush()
        else:
            self._replicator_left()

    def _replicator_left(self) -> None:
        if self._ring is not None and self._ring.kept:  # see replication/checkpoint.pyx
            self._disconnect()
        else:
            self.stop()
