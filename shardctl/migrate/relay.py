"""Merges the data of a migration's source primaries into one replication stream for the target.

A replica can have only one primary, but a source cluster has several. So shardctl sits in between:

1. It replicates each source primary (feed.py), and buffers their writes in one file.
2. It merges their snapshots into one RDB file.
3. It acts as the target's primary, and sends it that snapshot and then the buffered writes.

The writes are not sent as client commands, because a replica is safer. It rejects other writers,
and never expires a key while a write that extends the TTL is still on its way.

This module needs the compiled extensions.
"""

from __future__ import annotations

import hmac
import secrets
import select
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from persistence.rdb.merging import MergeError, merge
from protocol.client.requests import encode
from protocol.errors import ProtocolError
from protocol.resp import Scanner
from shardctl.common.client import Target
from shardctl.common.render import human
from shardctl.common.replication import Replication
from shardctl.common.spool import Spool, SpoolFile
from shardctl.common.type_filter import TypeFilter
from shardctl.migrate.feed import Feed
from shardctl.migrate.functions import replacing_libraries
from shardctl.migrate.key_types import module_commands
from shardctl.migrate.servers import MigrationError, Progress, Server, SourceChanged
from shardctl.migrate.sync import CATCH_UP_POLL_SECONDS, POLL_SECONDS, RELAY_USER, Link, catch_up
from shardctl.migrate.topology import Topology

PING_SECONDS: Final = 1.0
HANDSHAKE_SECONDS: Final = 10.0
REQUEST_BYTES_MAX: Final = 4096
SPOOL_BYTES_MAX: Final = 64 << 30


@contextmanager
def open_relay(topology: Topology, host: str, *, skips_types: bool = False) -> Iterator[Relay]:
    """Start replicating the source's primaries, and yield a Relay that merges their data.

    The Relay listens on a free port of `host`, for the target to connect as its replica. With
    `skips_types`, keys of unsupported types are left out.
    """
    with ExitStack() as stack:
        try:
            family, *_, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
            listener = stack.enter_context(socket.create_server(address, family=family))
        except OSError as error:
            raise MigrationError(f"Cannot listen on {host}: {error}. Check --relay-host.") from None
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="shardctl-migrate-")))
        spool = Spool(directory, SPOOL_BYTES_MAX, _spool_full)
        stream = stack.enter_context(closing(SpoolFile(spool, "stream")))
        feeds = []
        for index, primary in enumerate(topology.primaries):
            types = TypeFilter(module_commands=module_commands(primary)) if skips_types else None
            feed = Feed(
                primary,
                directory / f"{index}.rdb",
                stream,
                is_cluster=topology.is_cluster,
                types=types,
            )
            feed.start()
            feeds.append(stack.enter_context(closing(feed)))
        with closing(Relay(topology, feeds, stream, listener, directory / "merged.rdb")) as relay:
            yield relay


def _spool_full() -> MigrationError:
    return MigrationError(f"The target did not catch up within {human(SPOOL_BYTES_MAX)} of writes.")


class Relay(Link):
    """Acts as the target's primary, and sends it the merged data of the source's primaries.

    It serves one full sync, and only to a client that knows its random password.
    """

    def __init__(
        self,
        topology: Topology,
        feeds: list[Feed],
        stream: SpoolFile,
        listener: socket.socket,
        snapshot: Path,
    ) -> None:
        host, port = listener.getsockname()[:2]
        self.address = Target(host, port, user=RELAY_USER, password=secrets.token_hex(20))
        self._topology = topology
        self._feeds = feeds
        self._stream = stream
        self._listener = listener
        self._snapshot = snapshot
        self._replid = secrets.token_hex(20)
        self._connection: socket.socket | None = None
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def prepare(self, progress: Progress) -> None:
        """Receive the source primaries' snapshots, and merge them into one RDB file.

        Then start the thread that serves the target, which replicates from this relay.
        """
        while (done := sum(feed.has_snapshot for feed in self._feeds)) < len(self._feeds):
            self._require_feeds()
            size = human(sum(feed.snapshot_bytes for feed in self._feeds))
            progress(f"Receiving snapshots ({size})", done, len(self._feeds))
            time.sleep(POLL_SECONDS)
        self._topology.require_unchanged()
        progress("Merging snapshots", 0, None)
        try:
            with ExitStack() as stack:
                files = [stack.enter_context(feed.snapshot.open("rb")) for feed in self._feeds]
                merge(files, self._snapshot)
        except (MergeError, OSError) as error:
            raise MigrationError(f"Cannot merge the source's snapshots: {error}") from None
        for feed in self._feeds:
            feed.snapshot.unlink()
        self._thread.start()

    def replication(self) -> Replication:
        self._require_feeds()
        return Replication(id=self._replid, offset=self._stream.offset)

    def catch_up(self, source: Server, target: Server) -> int:
        """Wait until the target has applied all writes that the primary `source` made so far.

        Return the replication offset that the target has reached. Raises SourceChanged if `source`
        has failed over or restarted, and MigrationError on a timeout.
        """
        feed = next(one for one in self._feeds if one.address == source.address)
        goal = source.replication()
        if goal.link is not None or goal.id != feed.replid:
            raise SourceChanged(f"Source {source.address} failed over or restarted.")
        deadline = time.monotonic() + target.address.timeout_seconds
        while (lag := goal.offset - feed.offset) > 0:
            self._require_feeds()
            if time.monotonic() > deadline:
                raise MigrationError(f"The relay is still {human(lag)} behind. Raise --timeout.")
            time.sleep(CATCH_UP_POLL_SECONDS)
        return catch_up(self, target)

    def finish(self, sources: Sequence[Server], target: Server) -> int:
        """Send the target the last writes and the function libraries of the `sources` primaries.

        Return the replication offset that the target has then reached. The sources must already be
        rejecting writes.
        """
        self._topology.require_unchanged()
        for words in replacing_libraries(sources):
            self._stream.append(encode([word.encode(errors="surrogateescape") for word in words]))
        return super().finish(sources, target)

    def left_out(self, source: Server) -> list[str] | None:
        """Return the keys of `source` that were skipped for having an unsupported type.

        The list may also name keys that were copied, as when a name was reused for another type.
        Return None if the migration does not skip such types.
        """
        types = next(one for one in self._feeds if one.address == source.address).types
        if types is None:
            return None
        return sorted(name.decode(errors="surrogateescape") for name in types.names.copy())

    def close(self) -> None:
        for one in (self._listener, self._connection):
            with suppress(OSError):
                if one is not None:
                    one.shutdown(socket.SHUT_RDWR)
        if self._thread.is_alive():
            self._stream.wake()
            self._thread.join()

    def _require_feeds(self) -> None:
        for feed in self._feeds:
            if feed.error is not None:
                raise feed.error
            if not feed.is_alive():
                raise MigrationError(f"Replication from {feed.address} stopped unexpectedly.")

    def _serve(self) -> None:
        """Accept the target's connection, and send it the snapshot and the stream.

        An error here only closes the connection. It is reported through the target's link status.
        """
        with suppress(OSError, MigrationError):
            while True:
                self._connection, _ = self._listener.accept()
                with self._connection as connection:
                    if self._greet(connection):
                        self._listener.shutdown(socket.SHUT_RDWR)
                        self._send(connection)
                        return

    def _greet(self, connection: socket.socket) -> bool:
        """Answer a replica's handshake. Return whether it has authenticated and sent PSYNC."""
        connection.settimeout(HANDSHAKE_SECONDS)
        scanner, is_trusted = Scanner(unauthenticated=True), False
        with suppress(OSError, ProtocolError):
            while data := connection.recv(REQUEST_BYTES_MAX):
                for words in scanner.feed(data):
                    name = words[0].upper()
                    if name == b"AUTH":
                        is_trusted = hmac.compare_digest(words[-1], self.address.password.encode())
                    if not is_trusted and name != b"PING":
                        connection.sendall(b"-NOAUTH Authentication required.\r\n")
                        return False
                    if name == b"PSYNC":
                        return True
                    reply = b"+OK json-rules=%d" % self._feeds[0].json_rules
                    if words[:2] != [b"REPLCONF", b"version"]:
                        reply = b"+PONG" if name == b"PING" else b"+OK"
                    connection.sendall(reply + b"\r\n")
        return False

    def _send(self, connection: socket.socket) -> None:
        connection.settimeout(None)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        size = self._snapshot.stat().st_size
        connection.sendall(b"+FULLRESYNC %b 0\r\n$%d\r\n" % (self._replid.encode(), size))
        with self._snapshot.open("rb") as file:
            connection.sendfile(file)
        self._snapshot.unlink()
        acknowledgements = select.poll()
        acknowledgements.register(connection, select.POLLIN)
        while not acknowledgements.poll(0) or connection.recv(REQUEST_BYTES_MAX):
            if data := self._stream.take(PING_SECONDS):
                connection.sendall(data)
            else:
                self._stream.append(encode([b"PING"]))
