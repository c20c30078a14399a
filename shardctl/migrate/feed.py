"""Acts as a replica of one source primary in a migration, and buffers its data on disk.

The data is the primary's snapshot and the replication stream that follows it. This module needs the
compiled extensions.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import TYPE_CHECKING, Final

from persistence.aof.backup import mapped
from persistence.rdb.loader import RdbError
from protocol.client.requests import encode
from protocol.errors import ProtocolError
from protocol.resp import Scanner
from replication.replica import handshake
from replication.replica.errors import LinkError
from shardctl.common import client
from shardctl.common.replication_client import ReplicationClient
from shardctl.common.spool import SpoolFile
from shardctl.common.type_filter import TypeFilter
from shardctl.migrate.servers import MigrationError, SourceChanged

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


ARGUMENT_BYTES_MAX: Final = 4 << 30
ACK_SECONDS: Final = 0.25
SILENCE_SECONDS_MAX: Final = 60
"""Redis's default repl-timeout. A primary sends a PING every 10 seconds."""
ACK: Final = encode([b"REPLCONF", b"ACK", b"0"])
"""Keeps the link alive. The offset stays 0, so that WAIT never counts the relay as a replica."""

DROPPED: Final = frozenset({b"PING", b"REPLCONF", b"FUNCTION"})
"""Commands that are not relayed.

Every node would send the same FUNCTION commands, so the libraries are copied at the cutover.
"""
RESHARDING: Final = frozenset({b"RESTORE-ASKING", b"CLUSTER", b"TRIMSLOTS"})
"""Commands that force a new sync of a cluster.

A moved key is created in one primary's stream and deleted in another's, in no defined order.
"""
FLUSHES: Final = frozenset({b"FLUSHALL", b"FLUSHDB", b"SFLUSH", b"SWAPDB"})
"""Commands that force a new sync of a cluster, as they would affect other primaries' keys too."""


class Stream:
    """Splits one primary's replication stream into self-contained batches of commands.

    Each batch starts with a SELECT and holds only whole transactions, so the batches of several
    primaries can be interleaved.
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
        """Parse more of the replication stream, and return the commands that are now complete.

        The result is RESP that starts with a SELECT and holds only whole transactions, or b"".
        Raises SourceChanged, ProtocolError.
        """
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
    """A thread that acts as a replica of the primary at `address`, and saves its data to disk.

    It writes the primary's RDB to the file `snapshot`, and appends the commands that follow to
    `stream`. If `types` is given, keys of unsupported types are left out. The thread runs until it
    is closed, or until it fails and sets `error`.
    """

    def __init__(
        self,
        address: client.Target,
        snapshot: Path,
        stream: SpoolFile,
        *,
        is_cluster: bool,
        types: TypeFilter | None = None,
    ) -> None:
        super().__init__(daemon=True)
        # Other threads may read the public attributes, but must not change them.
        self.address = address
        self.snapshot = snapshot
        self.snapshot_bytes = 0
        self.has_snapshot = False
        self.replid = ""
        self.json_rules = 0
        self.types = types
        self.offset = 0  # the primary's replication offset up to which `stream` has its writes
        self.error: MigrationError | None = None
        self._stream = stream  # shared by all Feeds
        self._is_cluster = is_cluster
        try:
            self._link = ReplicationClient(address)
        except OSError as error:
            raise SourceChanged(f"Source {address}: {error}") from None
        self._link.socket.settimeout(SILENCE_SECONDS_MAX)

    def close(self) -> None:
        self._link.interrupt()
        self.join()
        self._link.close()

    def run(self) -> None:
        try:
            self._replicate()
        except MigrationError as error:
            self.error = error
        except (ConnectionError, TimeoutError) as error:
            self.error = SourceChanged(f"The replication link to {self.address} broke: {error}.")
        except (LinkError, ProtocolError, client.ProtocolError, RdbError) as error:
            self.error = MigrationError(f"Source {self.address}: {error}")
        except OSError as error:
            self.error = MigrationError(
                f"Cannot write to {self.snapshot.parent}: {error}. Set TMPDIR to a larger disk."
            )

    def _replicate(self) -> None:
        settings: ConfigValues = {
            "masteruser": self.address.user,
            "masterauth": self.address.password,
            "replica-announce-ip": "",
            "replica-announce-port": 0,
            "tls-replication": False,
            "port": 0,
        }
        self.json_rules = self._converse(handshake.greet(settings))
        resync = self._converse(handshake.psync(None, failover=False))
        self.replid, self.offset = resync.replid, resync.offset
        self.json_rules |= resync.json_rules
        with self.snapshot.open("wb") as file:
            for data in self._link.snapshot():
                self.snapshot_bytes += file.write(data)
        if self.types is not None:
            self._filter_snapshot(self.types)
        self.has_snapshot = True
        stream = Stream(
            str(self.address), resync.offset, is_cluster=self._is_cluster, types=self.types
        )
        acknowledged_at, received_at = 0.0, time.monotonic()
        while (now := time.monotonic()) < received_at + SILENCE_SECONDS_MAX:
            if now - acknowledged_at >= ACK_SECONDS:
                acknowledged_at = now
                self._link.send(ACK)
            if data := self._link.poll(ACK_SECONDS):
                if batch := stream.feed(data):
                    self._stream.append(batch)
                self.offset, received_at = stream.offset, time.monotonic()
        raise TimeoutError("timed out")

    def _filter_snapshot(self, types: TypeFilter) -> None:
        """Remove the keys of unsupported types from the received snapshot.

        The work runs in another thread, while this one sends newlines to keep the replication link
        alive.
        """
        whole = self.snapshot.rename(self.snapshot.with_suffix(".whole"))
        with mapped(whole) as data, self.snapshot.open("wb") as file, ThreadPoolExecutor() as pool:
            copy = pool.submit(types.copy_snapshot, data, file)
            while wait([copy], ACK_SECONDS).not_done:
                self._link.send(b"\n")
            copy.result()
        whole.unlink()

    def _converse[Result](self, steps: Generator[bytes, bytes, Result]) -> Result:
        request = next(steps)
        while True:
            self._link.send(request)
            try:
                request = steps.send(self._link.read_line())
            except StopIteration as end:
                result: Result = end.value
                return result
