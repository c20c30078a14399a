"""Tells the primary how much of its stream is applied (WAIT) and fsynced (WAITAOF)."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from protocol.requests import encode
from replication.replica.errors import LinkError
from replication.replica.loading import ask_router

if TYPE_CHECKING:
    from replication.history import History
    from replication.replica.connection import Connection
    from router.worker.host import Host


class Acks:
    """Lives as long as one connection's stream."""

    def __init__(self, host: Host, history: History, connection: Connection) -> None:
        self._host = host
        self._history = history
        self._connection = connection
        self._fsynced = -1  # until the synced dataset is in the AOF
        self._wanted = history.offset  # a full sync is made durable under every policy
        self._fsync: asyncio.Task[None] | None = None

    def send(self, *, periodic: bool = False) -> None:
        """Acknowledge now, and again once `appendfsync` has made more of the stream durable."""
        self._send()
        settings = self._host.settings
        policy = settings["appendfsync"] if settings["appendonly"] else "no"
        if policy == "always" or (policy == "everysec" and periodic):
            self._wanted = self._history.offset
        is_due = settings["appendonly"] and self._wanted > self._fsynced
        if is_due and (self._fsync is None or self._fsync.done()):
            self._fsync = self._host.spawn(self._confirm())

    def _send(self) -> None:
        words = [b"REPLCONF", b"ACK", b"%d" % self._history.offset]
        if self._host.settings["appendonly"] and self._fsynced >= 0:
            words += [b"FACK", b"%d" % self._fsynced]
        if self._history.resumable:
            self._connection.send(encode(words))

    async def _confirm(self) -> None:
        with contextlib.suppress(LinkError):
            while (offset := self._wanted) > self._fsynced:
                if not await ask_router(self._host, {"op": "resync", "step": "fsync"}):
                    return
                self._fsynced = offset
                self._send()
