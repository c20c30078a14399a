"""WAIT and WAITAOF in the process that holds the client.

The process has its own link to the replicator, which counts acknowledgements
(replication/primary/waits.py). Timeouts run here, so they also work while the replicator does not.
A WAIT may follow every write, so this path uses callbacks and fixed-size messages, not tasks.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, cast

from actors.ipc.control import ControlClosed, ControlFailure
from protocol.errors import UNBLOCKED
from protocol.numbers import parse_int64
from sessions.core.session import Session

REPLICAS_AT: Final = {"WAIT": 1, "WAITAOF": 2}
"""The argument that says how many replicas are wanted."""
HISTORY_ENDED: Final = b"-UNBLOCKED the replication history ended before the replicas replied\r\n"
RETRY_SECONDS: Final = 0.1
TIMEOUT_MS_MAX: Final = 1 << 40
"""The router checks longer timeouts for overflow."""
MESSAGE: Final = struct.Struct("=qq?")
"""A wait's id, a number of replicas, and whether they must have fsynced. The number is the one
wanted in a request, the one reached in an answer, or ENDED in either."""
ENDED: Final = -1


class WaitLink(asyncio.Protocol):
    """Either end of the link. Subclasses implement `received`."""

    transport: asyncio.Transport | None = None
    _partial = b""

    def received(self, messages: bytes) -> None:
        raise NotImplementedError

    def send(self, id: int, replicas: int, fsynced: bool) -> None:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(MESSAGE.pack(id, replicas, fsynced))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, self._partial = cast(asyncio.Transport, transport), b""

    def data_received(self, data: bytes) -> None:
        data = self._partial + data
        end = len(data) - len(data) % MESSAGE.size
        self._partial = data[end:]
        self.received(data[:end])


@dataclass(slots=True)
class _Wait:
    session: Session
    wanted: int
    fsynced: bool = False
    prefix: bytes = b""  # of the reply, up to the count
    count: int = 0
    timer: asyncio.TimerHandle | None = None

    @property
    def reply(self) -> bytes:
        return b"%b:%d\r\n" % (self.prefix, self.count)


class Acks(WaitLink):
    """`locate` returns the replicator's socket path once it runs. `flush` sends replies."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        locate: Callable[[], Awaitable[str]],
        flush: Callable[[], None],
    ) -> None:
        self._loop = loop
        self._locate = locate
        self._flush = flush
        self._connecting: asyncio.Task[None] | None = None
        self._waits: dict[int, _Wait] = {}
        self._last_id = 0
        self.blocked: dict[Session, int] = {}  # the id of each client's wait

    def bypass_router(self, session: Session, args: list[bytes]) -> bool:
        """Block a client in WAIT if the arguments are valid and the replicator is connected."""
        wanted, timeout_ms = parse_int64(args[1]), parse_int64(args[2])
        if self.transport is None or wanted is None or timeout_ms is None:
            return False
        if wanted <= 0 or not 0 <= timeout_ms <= TIMEOUT_MS_MAX:
            return False
        self._begin(_Wait(session, wanted), timeout_ms, 0.0)
        return True

    def block(
        self, session: Session, name: str, args: list[bytes], reply: bytes, elapsed_seconds: float
    ) -> bool:
        """Block a client, unless the router's reply is final."""
        if reply.startswith(b"-") or session.closed:
            return False
        prefix, _, count = reply.rpartition(b":")
        wait = _Wait(session, int(args[REPLICAS_AT[name]]), name == "WAITAOF", prefix, int(count))
        if wait.count >= wait.wanted:
            return False
        self._begin(wait, int(args[-1]), elapsed_seconds)
        return True

    def end(self, session: Session, reply: bytes | None = None) -> bool:
        """Answer a client, by default with the count so far. Returns whether it was blocked."""
        id = self.blocked.get(session)
        if id is None:
            return False
        wait = self._remove(id)
        self.send(id, ENDED, wait.fsynced)
        # Not now: the caller may be closing the session, or parsing another one's input.
        self._loop.call_soon(self._answer, session, wait.reply if reply is None else reply)
        return True

    def unblock(self, session: Session, error: bool) -> bool:
        """CLIENT UNBLOCK."""
        return self.end(session, b"-%b\r\n" % UNBLOCKED if error else None)

    def _begin(self, wait: _Wait, timeout_ms: int, elapsed_seconds: float) -> None:
        id = self._last_id = self.blocked[wait.session] = self._last_id + 1
        self._waits[id] = wait
        self.send(id, wait.wanted, wait.fsynced)
        wait.session.begin_waiting()
        if timeout_ms:
            left = max(timeout_ms / 1000 - elapsed_seconds, 0)
            wait.timer = self._loop.call_later(left, self.end, wait.session)
        if self.transport is None and self._connecting is None:
            self._connecting = self._loop.create_task(self._connect())

    def _remove(self, id: int) -> _Wait:
        wait = self._waits.pop(id)
        del self.blocked[wait.session]
        wait.session.waits_for_keys = False
        if wait.timer is not None:
            wait.timer.cancel()
        return wait

    def _answer(self, session: Session, reply: bytes) -> None:
        session.complete_barrier(reply)
        self._flush()

    # The link

    async def _connect(self) -> None:
        while self._waits and self.transport is None:
            try:
                await self._loop.create_unix_connection(lambda: self, await self._locate())
            except ControlClosed:
                break
            except (OSError, ControlFailure):
                await asyncio.sleep(RETRY_SECONDS)
        self._connecting = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        for id, wait in self._waits.items():
            self.send(id, wait.wanted, wait.fsynced)

    def received(self, messages: bytes) -> None:
        for id, count, _ in MESSAGE.iter_unpack(messages):
            if (wait := self._waits.get(id)) is not None:
                wait.count = count
                if count >= wait.wanted or count == ENDED:
                    self._remove(id)
                    wait.session.complete_barrier(HISTORY_ENDED if count == ENDED else wait.reply)
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = None
        for session in list(self.blocked):
            self.end(session, HISTORY_ENDED)
