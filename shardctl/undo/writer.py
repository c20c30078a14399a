"""Writes the keys that `shardctl undo` restores, in batches that the replicas can keep up with."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterable
from typing import Final

from shardctl.backup.values import Command
from shardctl.common.client import Client, ServerError
from shardctl.undo.memory import read_room
from shardctl.undo.plan import BATCH_BYTES_MAX, BATCH_KEYS_MAX, UndoError

LARGE_COMMAND_BYTES: Final = 1_000_000  # below any proto-max-bulk-len or client-query-buffer-limit
REPLICA_WAIT_MS: Final = 5000
SERVER_WIDE_ERRORS: Final = (
    *("BUSY", "CLUSTERDOWN", "DAMAGED", "LOADING", "MASTERDOWN", "MISCONF"),
    *("NOAUTH", "NOPRIMARY", "NOREPLICAS", "OOM", "READONLY", "STUCK"),
)


def raise_if_server_wide(error: ServerError) -> None:
    if str(error).partition(" ")[0] in SERVER_WIDE_ERRORS:
        raise error


class Writer:
    """Writes restored keys to the server in batches.

    It checks that the server has enough memory before each batch, and waits for the replicas after
    each batch. Every method may raise OSError, ServerError or UndoError.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self._replicas = len(client.call("ROLE")[2])

    def write(
        self,
        database: int,
        keys: Iterable[tuple[bytes, int, Iterable[Command]]],
        check: Callable[[], None] = lambda: None,
        on_written: Callable[[list[bytes]], None] = lambda _: None,
    ) -> dict[bytes, ServerError]:
        """Write `keys` to `database`, and return the error for each key that was rejected.

        Each item of `keys` is (name, its bytes unless it can be evicted, commands that create it).
        `check` is called before each batch of commands, and may raise to stop the writing.
        `on_written` is called after it, with the names of the commands that succeeded.
        """
        rejected: dict[bytes, ServerError] = {}
        names: list[bytes] = []
        batch: list[Command] = []
        size = needed = 0

        def record(name: bytes, reply: object) -> None:
            if isinstance(reply, ServerError):
                raise_if_server_wide(reply)
                rejected.setdefault(name, reply)

        def send() -> None:
            nonlocal size, needed
            check()
            self.check_memory(needed)
            for name, reply in zip(names, self.client.call_all(batch), strict=True):
                record(name, reply)
            on_written([name for name in names if name not in rejected])
            self.await_replicas()
            names.clear()
            batch.clear()
            size = needed = 0

        self.client.call("SELECT", str(database))
        for name, memory, commands in keys:
            needed += memory
            for command in commands:
                if name in rejected:
                    break
                if (length := sum(map(len, command))) >= LARGE_COMMAND_BYTES:
                    send()
                    record(name, self._send_large(database, command))
                    on_written([] if name in rejected else [name])
                    continue
                names.append(name)
                batch.append(command)
                size += length
                if len(batch) >= BATCH_KEYS_MAX or size >= BATCH_BYTES_MAX:
                    send()
        send()
        return rejected

    def check_memory(self, size: int) -> None:
        if size and size > (room := read_room(self.client)).free:
            raise UndoError(f"the server has reached its {room.limit_name}")

    def await_replicas(self, client: Client | None = None) -> None:
        """Wait for the replicas to catch up, since the server disconnects any that lag too far.

        Pass `client` if the writes were made on a connection other than `self.client`.
        """
        if self._replicas:
            wait = "WAIT", str(self._replicas), str(REPLICA_WAIT_MS)
            # Expect only as many replicas as have answered, so that a stalled one delays us once.
            self._replicas = (client or self.client).call_patiently(*wait)

    def _send_large(self, database: int, command: Command) -> object:
        """Send one large command, and return its reply or its ServerError.

        It gets its own connection, because the server closes a connection that exceeds its limits.
        """
        with Client(self.client.target, exact=True) as client:
            client.call("SELECT", str(database))
            try:
                reply = client.call_patiently(*command)
                self.await_replicas(client)
            except ServerError as error:
                reply = error
            except ConnectionError, ssl.SSLEOFError:
                reply = ServerError(
                    "the server closed the connection. "
                    "Check proto-max-bulk-len and client-query-buffer-limit."
                )
        self.client.call("TIME")  # raises after a crash or failover, which is not a rejection
        return reply
