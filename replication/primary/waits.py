"""WAIT and WAITAOF in the replicator; sessions/host/acks.py is the other end.

A client's earlier commands have finished when its WAIT arrives, so draining the shards' rings gives
an offset that covers them. It may cover other clients' writes too.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from replication.primary.replicas import Replicas
from sessions.host.acks import ENDED, MESSAGE, WaitLink


@dataclass(slots=True)
class _Wait:
    wanted: int
    fsynced: bool
    offset: int | None = None  # known after the drain
    count: int = 0


Key = tuple[WaitLink, int]


class Waits:
    """`after_drain` calls back once the rings are drained; `request_acks` sends GETACK."""

    def __init__(
        self,
        replicas: Replicas,
        after_drain: Callable[[Callable[[], None]], None],
        request_acks: Callable[[], None],
    ) -> None:
        self._replicas = replicas
        self._after_drain = after_drain
        self._request_acks = request_acks
        self.write_offset = replicas.history.offset  # after the last write, not PING or GETACK
        self.pending: dict[Key, _Wait] = {}  # one for each blocked client

    def count(self, offset: int, *, fsynced: bool) -> int:
        """How many replicas have everything up to this offset."""
        count = 0
        for one in self._replicas.all:
            count += one.state == "online" and (one.fsynced if fsynced else one.acked) >= offset
        return count

    def recount(self) -> None:
        """Report the counts that have changed. O(waits * replicas)"""
        for key, wait in list(self.pending.items()):
            self._report(key, wait)

    def fail_all(self) -> None:
        """The history has ended, so its offsets mean nothing any more."""
        for (link, id), wait in self.pending.items():
            link.send(id, ENDED, wait.fsynced)
        self.pending.clear()

    def handle(self, link: WaitLink, messages: bytes) -> None:
        """Requests that arrive together share one drain and one GETACK."""
        keys = []
        for id, wanted, fsynced in MESSAGE.iter_unpack(messages):
            if wanted == ENDED:
                self.pending.pop((link, id), None)
            else:
                self.pending[link, id] = _Wait(wanted, fsynced)
                keys.append((link, id))
        if self._replicas.is_chained:  # they crossed a demotion
            self.fail_all()
        elif keys:
            self._after_drain(partial(self._begin, keys))

    def forget(self, link: WaitLink) -> None:
        self.pending = {key: wait for key, wait in self.pending.items() if key[0] is not link}

    def _begin(self, keys: list[Key]) -> None:
        for key in keys:
            if (wait := self.pending.get(key)) is not None:
                wait.offset = self.write_offset
                self._report(key, wait)
                if key in self.pending:
                    self._request_acks()

    def _report(self, key: Key, wait: _Wait) -> None:
        count = 0 if wait.offset is None else self.count(wait.offset, fsynced=wait.fsynced)
        if count != wait.count:
            wait.count = count
            link, id = key
            link.send(id, count, wait.fsynced)
            if count >= wait.wanted:
                del self.pending[key]


class ClientsLink(WaitLink):
    """The connection from one process that has clients."""

    def __init__(self, waits: Waits) -> None:
        self._waits = waits

    def received(self, messages: bytes) -> None:
        self._waits.handle(self, messages)

    def connection_lost(self, exc: Exception | None) -> None:
        self._waits.forget(self)
