"""WAIT and WAITAOF in the replicator; sessions/host/acks.py is the other end.

A client's earlier commands have finished when its WAIT arrives, so draining the shards' rings gives
an offset that covers them. It may cover other clients' writes too.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from actors.ipc.control import ControlLink, Message
from replication.primary.replicas import Replicas


@dataclass(slots=True)
class _Wait:
    wanted: int
    fsynced: bool
    offset: int | None = None  # known after the drain
    count: int = 0


class Waits:
    """`drain` returns the offset of the last write; `request_acks` sends GETACK."""

    def __init__(
        self,
        replicas: Replicas,
        drain: Callable[[], Awaitable[int]],
        request_acks: Callable[[], None],
    ) -> None:
        self._replicas = replicas
        self._drain = drain
        self._request_acks = request_acks
        self.pending: dict[tuple[ControlLink, int], _Wait] = {}  # one for each blocked client

    def accept(self) -> ControlLink:
        """The protocol for a new connection from a process with clients."""
        link: ControlLink = ControlLink(
            lambda message: self._handle(link, message), lambda: self._forget(link)
        )
        return link

    def count(self, offset: int, *, fsynced: bool) -> int:
        """How many replicas have everything up to this offset."""
        return sum(
            (one.fsynced if fsynced else one.acked) >= offset for one in self._replicas.online
        )

    def recount(self) -> None:
        """Report the counts that have changed. O(waits * replicas)"""
        for key, wait in list(self.pending.items()):
            self._report(key, wait)

    def fail_all(self) -> None:
        """The history has ended, so its offsets mean nothing any more."""
        for link, id in self.pending:
            link.notify({"op": "acks", "id": id, "count": None})
        self.pending.clear()

    def _handle(self, link: ControlLink, message: Message) -> Awaitable[None] | None:
        key = link, message["id"]
        if message["op"] == "end-wait":
            self.pending.pop(key, None)
            return None
        self.pending[key] = _Wait(message["wanted"], message["fsynced"])
        if self._replicas.is_chained:  # it crossed a demotion
            self.fail_all()
        return self._begin(key)

    async def _begin(self, key: tuple[ControlLink, int]) -> None:
        offset = await self._drain()
        if (wait := self.pending.get(key)) is not None:
            wait.offset = offset
            self._report(key, wait)
            if key in self.pending:
                self._request_acks()

    def _report(self, key: tuple[ControlLink, int], wait: _Wait) -> None:
        count = 0 if wait.offset is None else self.count(wait.offset, fsynced=wait.fsynced)
        if count != wait.count:
            wait.count = count
            link, id = key
            link.notify({"op": "acks", "id": id, "count": count})
            if count >= wait.wanted:
                del self.pending[key]

    def _forget(self, link: ControlLink) -> None:
        self.pending = {key: wait for key, wait in self.pending.items() if key[0] is not link}
