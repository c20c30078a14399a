"""Tells the primary how much of its stream is applied (WAIT) and fsynced (WAITAOF).

With min-sync-replicas, a replica also sends *receipts*, which other servers take for plain ACKs:

    REPLCONF ACK applied RECEIVED offset AT microseconds

A receipt promises to apply the commands up to that offset before the next election, and says when
the last input arrived. So a slow command or a large write does not make the replica look dead.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from typing import TYPE_CHECKING, Final

from protocol.client.requests import encode
from replication.replica.errors import LinkError
from router.worker.replica.loading import ask_router

if TYPE_CHECKING:
    from actors.ipc.health import Health
    from replication.history import History
    from replication.replica.connection import Connection
    from replication.status import LinkStatus
    from router.worker.host import Host

ACK: Final = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$%d\r\n%b\r\n"
ACK_AND_FACK: Final = b"*5" + ACK[2:] + b"$4\r\nFACK\r\n$%d\r\n%b\r\n"
LATE_CALLS: Final = 8
"""Input is promised if it is still not applied after so many calls of `send_receipt`."""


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
        self._read = deque([-1], LATE_CALLS)  # the offset received, at each `send_receipt`
        self._receipt_io = 0.0  # `last_io` in the last receipt
        self.promised = -1  # the highest offset in a receipt or an early ACK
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
            self._connection.acked_offset, self.promised = offset, max(self.promised, offset)
            self._connection.send(ACK % (len(digits), digits))

    def send_receipt(self, status: LinkStatus) -> None:
        """Send a receipt if there is anything new. Call it regularly, while input is applied."""
        # Promise only if applying is slow, because a promise that is broken costs a full sync.
        is_late = len(self._read) == LATE_CALLS and self._history.offset < self._read[0]
        self._read.append(status.read_offset)
        offset = status.read_offset if is_late else self._history.offset
        is_new = status.last_io != self._receipt_io or offset > self.promised
        if is_new and self._may_send and not self._connection.failure:
            self._receipt_io, self.promised = status.last_io, max(self.promised, offset)
            at_us = int(status.last_io * 1e6)
            words = b"REPLCONF ACK %b RECEIVED %d AT %d" % (self._applied(), offset, at_us)
            self._connection.send(encode(words.split()))

    def _applied(self) -> bytes:
        self._connection.acked_offset = max(self._history.offset, self._sent_ahead)
        return b"%d" % self._history.offset

    @property
    def is_ahead(self) -> bool:
        """Whether this replica has acknowledged commands that it has not applied yet.

        See `send_ahead` and `send_receipt` for when that happens.
        """
        return self._history.resumable and self.promised > self._history.offset

    @property
    def _may_send(self) -> bool:
        return self._history.resumable and self._health.culprit is None

    def _send(self) -> None:
        if not self._may_send:
            return
        offset = self._applied()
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
