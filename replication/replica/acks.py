"""Tells the primary how much of its stream is applied (WAIT) and fsynced (WAITAOF)."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

from replication.replica.errors import LinkError
from replication.replica.loading import ask_router

if TYPE_CHECKING:
    from actors.ipc.health import Health
    from replication.history import History
    from replication.replica.connection import Connection
    from router.worker.host import Host

ACK: Final = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$%d\r\n%b\r\n"
ACK_AND_FACK: Final = b"*5" + ACK[2:] + b"$4\r\nFACK\r\n$%d\r\n%b\r\n"


class Acks:
    """Sends REPLCONF ACK to the primary, for the life of one connection.

    It sends none while this server is unhealthy (actors/ipc/health).
    """

    def __init__(
        self, host: Host, history: History, connection: Connection, health: Health
    ) -> None:
        self._health = health
        self._host = host
        self._history = history
        self._connection = connection
        self._fsynced = -1  # the fsynced offset; -1 until the synced dataset is in the AOF
        # The offset to fsync up to. A full sync is fsynced under every appendfsync policy.
        self._wanted = history.offset
        self._sent_ahead = -1
        self._fsync: asyncio.Task[None] | None = None

    def send(self, *, periodic: bool = False) -> None:
        """Send the primary a REPLCONF ACK, and start an AOF fsync if one is due.

        A second ACK reports the fsync when it is done. Pass `periodic` when calling from a timer:
        with `appendfsync everysec`, only those calls fsync new writes.
        """
        if periodic or self._sent_ahead != self._history.offset:
            self._send()
        settings = self._host.settings
        policy = settings["appendfsync"] if settings["appendonly"] else "no"
        if policy == "always" or (policy == "everysec" and periodic):
            self._wanted = self._history.offset
        is_due = settings["appendonly"] and self._wanted > self._fsynced
        if is_due and (self._fsync is None or self._fsync.done()):
            self._fsync = self._host.spawn(self._confirm())

    def send_ahead(self, offset: int) -> None:
        """Acknowledge `offset` early, while a shard is still applying the commands before it.

        This lowers the latency of the primary's clients, which wait for the ACK under
        min-sync-replicas. Without that setting, it does nothing.
        """
        # This is safe because nothing can overtake those commands. Later reads run after them, and
        # in an election this server waits for them before it reports its offset.
        if self._host.settings.get("min-sync-replicas") and self._may_send:
            self._sent_ahead, digits = offset, b"%d" % offset
            self._connection.send(ACK % (len(digits), digits))

    @property
    def is_ahead(self) -> bool:
        """Whether this replica has acknowledged commands that it has not applied yet.

        See `send_ahead` for when that happens.
        """
        return self._history.resumable and self._sent_ahead > self._history.offset

    @property
    def _may_send(self) -> bool:
        return self._history.resumable and self._health.culprit is None

    def _send(self) -> None:
        if not self._may_send:
            return
        offset = b"%d" % self._history.offset
        if self._fsynced >= 0 and self._host.settings["appendonly"]:
            fsynced = b"%d" % self._fsynced
            self._connection.send(ACK_AND_FACK % (len(offset), offset, len(fsynced), fsynced))
        else:
            self._connection.send(ACK % (len(offset), offset))

    async def _confirm(self) -> None:
        with contextlib.suppress(LinkError):
            while (offset := self._wanted) > self._fsynced:
                if not await ask_router(self._host, {"op": "resync", "step": "fsync"}):
                    return
                self._fsynced = offset
                self._send()
