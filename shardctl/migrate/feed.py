"""Replicates one primary of the source: its snapshot into a file, and its stream into the spool.

This module needs the compiled extensions.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from persistence.aof.backup import mapped
from persistence.rdb.loader import RdbError
from protocol.errors import ProtocolError
from protocol.reply_reader import LINE_BYTES_MAX
from protocol.requests import encode
from protocol.resp import Scanner
from replication.replica import handshake
from replication.replica.errors import LinkError
from replication.replica.payload import Payload
from shardctl.common.client import Target, connect
from shardctl.common.type_filter import TypeFilter
from shardctl.migrate.servers import MigrationError, SourceChanged
from shardctl.migrate.spool import Spool

Result = TypeVar("Result")

RECEIVE_BYTES: Final = 256 * 1024
ARGUMENT_BYTES_MAX: Final = 4 << 30
ACK_SECONDS: Final = 0.25
SILENCE_SECONDS_MAX: Final = 60
"""Redis's default repl-timeout. A primary sends a PING every 10 seconds."""
ACK: Final = encode([b"REPLCONF", b"ACK", b"0"])
"""Keeps the link alive. The offset stays 0, so that WAIT never counts the relay as a replica."""

DROPPED: Final = frozenset({b"PING", b"REPLCONF", b"FUNCTION"})
"""Every node repeats FUNCTION commands, so the libraries are copied at the cutover instead."""
RESHARDING: Final = frozenset({b"RESTORE-ASKING", b"CLUSTER", b"TRIMSLOTS"})
"""A moved key is created in one stream and deleted in another, in no defined order."""
FLUSHES: Final = frozenset({b"FLUSHALL", b"FLUSHDB", b"SFLUSH", b"SWAPDB"})
"""On the target, these would also affect the keys of the other primaries."""


class Stream:
    """Turns a primary's stream into batches that can be interleaved with other primaries'.

    A batch selects its database and holds only whole transactions.
    """

    def __init__(
        self, name: str, offset: int, *, is_cluster: bool, types: TypeFilter | None = None
    ) -> None:
        self._types = types
        self._name = name
        self._is_cluster = is_cluster
        self._scanner = Scanner(bulk_bytes_max=ARGUMENT_BYTES_MAX)
        self._received = offset
        self._select = encode([b"SELECT", b"0"])
        self._transaction: list[bytes] = []
        self.offset = offset  # the batches so far cover at least this much of the stream

    def feed(self, data: bytes) -> bytes:
        """The batch that `data` completes. Raises SourceChanged, ProtocolError."""
        batch: list[bytes] = []
        for words in self._scanner.feed(data):
            name = words[0].upper()
            if name in DROPPED:
                continue
            if self._is_cluster and (name in RESHARDING or name in FLUSHES):
                event = "flushed" if name in FLUSHES else "resharded"
                raise SourceChanged(f"Source {self._name} was {event}.")
            kept = (words,) if self._types is None else self._types.translate(words)
            command = b"".join(map(encode, kept))
            if name == b"SELECT":
                self._select = command
            if name == b"MULTI":
                self._transaction = [self._select, command]
            elif not self._transaction:
                batch += (command,) if batch else (self._select, command)
            else:
                self._transaction.append(command)
                if name == b"EXEC":
                    batch += self._transaction
                    self._transaction = []
        self._received += len(data)
        if not self._transaction:
            self.offset = self._received - self._scanner.pending
        return b"".join(batch)


class Feed(threading.Thread):
    """Runs until it is closed or sets `error`. Other threads only read its attributes."""

    def __init__(
        self,
        address: Target,
        snapshot: Path,
        spool: Spool,
        *,
        is_cluster: bool,
        types: TypeFilter | None = None,
    ) -> None:
        super().__init__(daemon=True)
        self.address = address
        self.snapshot = snapshot
        self.snapshot_bytes = 0
        self.has_snapshot = False
        self.replid = ""
        self.json_rules = 0
        self.types = types
        self.offset = 0  # the spool has the primary's stream up to here
        self.error: MigrationError | None = None
        self._spool = spool
        self._is_cluster = is_cluster
        self._unread = b""
        self._acknowledged_at = 0.0
        self._is_closing = False
        try:
            self._socket = connect(address)
        except OSError as error:
            raise SourceChanged(f"Source {address}: {error}") from None
        self._socket.settimeout(ACK_SECONDS)

    def close(self) -> None:
        self._is_closing = True
        self.join()
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def run(self) -> None:
        try:
            self._replicate()
        except MigrationError as error:
            self.error = error
        except (LinkError, ProtocolError, RdbError) as error:
            self.error = MigrationError(f"Source {self.address}: {error}")
        except OSError as error:
            self.error = MigrationError(
                f"Cannot write to {self.snapshot.parent}: {error}. Set TMPDIR to a larger disk."
            )

    def _replicate(self) -> None:
        login = {"masteruser": self.address.user, "masterauth": self.address.password}
        unset = ("replica-announce-ip", "replica-announce-port", "tls-replication", "port")
        self.json_rules = self._converse(handshake.greet(dict.fromkeys(unset, 0) | login))
        resync = self._converse(handshake.psync(None, failover=False))
        self.replid, self.offset = resync.replid, resync.offset
        self.json_rules |= resync.json_rules
        payload = Payload(self._read_line())
        with self.snapshot.open("wb") as file:
            while not payload.done:
                self.snapshot_bytes += file.write(payload.feed(self._read()))
        if self.types is not None:
            self._filter_snapshot(self.types)
        self._unread, self.has_snapshot = payload.rest, True
        stream = Stream(
            str(self.address), resync.offset, is_cluster=self._is_cluster, types=self.types
        )
        while True:
            if batch := stream.feed(self._read()):
                self._spool.append(batch)
            self.offset = stream.offset

    def _filter_snapshot(self, types: TypeFilter) -> None:
        """Another thread does it, so that the source does not time out meanwhile."""
        whole = self.snapshot.rename(self.snapshot.with_suffix(".whole"))
        with mapped(whole) as data, self.snapshot.open("wb") as file, ThreadPoolExecutor() as pool:
            copy = pool.submit(types.copy_snapshot, data, file)
            while wait([copy], ACK_SECONDS).not_done:
                self._send(b"\n")
            copy.result()
        whole.unlink()

    def _converse(self, steps: Generator[bytes, bytes, Result]) -> Result:
        request = next(steps)
        while True:
            self._send(request)
            try:
                request = steps.send(self._read_line())
            except StopIteration as end:
                result: Result = end.value
                return result

    def _read_line(self) -> bytes:
        """Skips the newlines that a primary sends while it prepares the snapshot."""
        data = b""
        while b"\n" not in data:
            if len(data) > LINE_BYTES_MAX:
                raise LinkError("the reply is not RESP")
            data = (data + self._read()).lstrip(b"\r\n")
        line, _, self._unread = data.partition(b"\n")
        return line.removesuffix(b"\r")

    def _read(self) -> bytes:
        data, self._unread = self._unread, b""
        deadline = time.monotonic() + SILENCE_SECONDS_MAX
        while not data:
            now = time.monotonic()
            if self._is_closing or now > deadline:
                raise self._lost("timeout")
            if self.has_snapshot and now - self._acknowledged_at >= ACK_SECONDS:
                self._acknowledged_at = now
                self._send(ACK)
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except TimeoutError:
                continue
            except OSError as error:
                raise self._lost(str(error)) from None
            if not data:
                raise self._lost("the server closed the connection")
        return data

    def _send(self, data: bytes) -> None:
        try:
            self._socket.sendall(data)
        except OSError as error:
            raise self._lost(str(error)) from None

    def _lost(self, reason: str) -> SourceChanged:
        return SourceChanged(f"The replication link to {self.address} broke: {reason}.")
