"""WAIT and WAITAOF in the process that holds the client.

The process has its own control link to the replicator, which counts acknowledgements
(replication/primary/waits.py). Timeouts run here, so they also work while the replicator does not.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure, ControlLink, Message
from protocol.numbers import parse_int64

REPLICAS_AT: Final = {"WAIT": 1, "WAITAOF": 2}
"""The argument that says how many replicas are wanted."""
HISTORY_ENDED: Final = b"-UNBLOCKED the replication history ended before the replicas replied\r\n"
RETRY_SECONDS: Final = 0.1
TIMEOUT_MS_MAX: Final = 1 << 40
"""The router checks longer timeouts for overflow."""


@dataclass(slots=True)
class AckWait:
    """One blocked command."""

    wanted: int
    fsynced: bool
    prefix: bytes  # of the reply, up to the count
    count: int
    timeout_seconds: float | None

    @classmethod
    def of(cls, name: str, args: list[bytes], reply: bytes, elapsed_seconds: float) -> AckWait:
        """From valid arguments, and the reply that the command would get without blocking."""
        prefix, _, count = reply.rpartition(b":")
        timeout_ms = int(args[-1])
        left = max(timeout_ms / 1000 - elapsed_seconds, 0) if timeout_ms else None
        return cls(int(args[REPLICAS_AT[name]]), name == "WAITAOF", prefix, int(count), left)

    @property
    def is_done(self) -> bool:
        return self.count >= self.wanted

    @property
    def reply(self) -> bytes:
        return b"%b:%d\r\n" % (self.prefix, self.count)


@dataclass(frozen=True, slots=True)
class _Watch:
    wait: AckWait
    update: Callable[[bytes], None]
    finish: Callable[[bytes], object]


class Acks:
    """`locate` returns the replicator's socket path, as soon as there is a replicator."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, locate: Callable[[], Awaitable[str]]
    ) -> None:
        self._loop = loop
        self._locate = locate
        self._link: ControlLink | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._watches: dict[int, _Watch] = {}
        self._ids = itertools.count()

    def can_bypass_router(self, args: list[bytes]) -> bool:
        """Whether this WAIT is valid and can go straight to the replicator."""
        wanted, timeout_ms = map(parse_int64, args[1:])
        if self._link is None or wanted is None or timeout_ms is None:
            return False
        return wanted > 0 and 0 <= timeout_ms <= TIMEOUT_MS_MAX

    @contextlib.contextmanager
    def watch(
        self, wait: AckWait, update: Callable[[bytes], None], finish: Callable[[bytes], object]
    ) -> Iterator[None]:
        """Call `update` with the reply for CLIENT UNBLOCK, and `finish` with the final one."""
        id = next(self._ids)
        self._watches[id] = _Watch(wait, update, finish)
        update(wait.reply)
        timer = None
        if wait.timeout_seconds is not None:
            timer = self._loop.call_later(wait.timeout_seconds, lambda: finish(wait.reply))
        if self._link is not None:
            self._send(self._link, id)
        elif self._connecting is None:
            self._connecting = self._loop.create_task(self._connect())
        try:
            yield
        finally:
            del self._watches[id]
            if timer is not None:
                timer.cancel()
            if self._link is not None and not wait.is_done:
                self._link.notify({"op": "end-wait", "id": id})

    def _send(self, link: ControlLink, id: int) -> None:
        wait = self._watches[id].wait
        link.notify({"op": "wait", "id": id, "wanted": wait.wanted, "fsynced": wait.fsynced})

    async def _connect(self) -> None:
        while self._watches and self._link is None:
            try:
                self._link = await self._open(await self._locate())
            except ControlClosed:
                break
            except (OSError, ControlFailure):
                await asyncio.sleep(RETRY_SECONDS)
            else:
                for id in self._watches:
                    self._send(self._link, id)
        self._connecting = None

    async def _open(self, path: str) -> ControlLink:
        end = socket.socket(socket.AF_UNIX)
        try:
            end.setblocking(False)
            end.connect(path)
            link = await ControlLink.connect(end, self._counted, self._closed)
        except OSError:
            end.close()
            raise
        if link.closed:
            raise ConnectionResetError
        return link

    def _counted(self, message: Message) -> None:
        watch = self._watches.get(message["id"])
        if watch is None:
            return
        if message["count"] is None:
            watch.finish(HISTORY_ENDED)
            return
        watch.wait.count = message["count"]
        (watch.finish if watch.wait.is_done else watch.update)(watch.wait.reply)

    def _closed(self) -> None:
        self._link = None
        for watch in self._watches.values():
            watch.finish(HISTORY_ENDED)
