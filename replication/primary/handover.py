"""Accepts the replica connections that workers hand to the replication process.

A replica first connects to a worker, like any client. When it sends SYNC or PSYNC:

1. The worker (relay.py) connects to this process, and sends a `SyncRequest` and the replica's
   socket.
2. This process serves the replica directly on that socket.
3. The worker's connection stays open, and this process reports the replica's activity on it.
   Either side closes it to disconnect the replica.

Some sockets, such as those with TLS, cannot be passed. The worker's connection then carries the
replica's traffic instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, Final

from replication.primary.connection import Replica
from replication.primary.replicas import Replicas
from replication.primary.request import SyncRequest
from replication.stream.endpoint import listen

READ_BYTES: Final = 16 * 1024
RETRY_SECONDS: Final = 0.1

_log = logging.getLogger("shardis")


class Handover:
    """Listens on the Unix socket `path` for replica connections that workers pass on.

    Each new replica is added to `owner`. `spawn` starts a background task. The constructor raises
    OSError if it cannot listen.
    """

    def __init__(
        self,
        path: str,
        owner: Replicas,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._owner = owner
        self._spawn = spawn
        self._loop = asyncio.get_running_loop()
        self._accepting = spawn(self._accept(listen(Path(path))))

    def close(self) -> None:
        self._accepting.cancel()

    async def _accept(self, listener: socket.socket) -> None:
        with listener:
            while True:
                try:
                    worker, _ = await self._loop.sock_accept(listener)
                except OSError as error:
                    _log.warning("Accepting a replica: %s", error)
                    await asyncio.sleep(RETRY_SECONDS)
                else:
                    self._loop.add_reader(worker.fileno(), self._readable, worker)

    def _readable(self, worker: socket.socket) -> None:
        self._loop.remove_reader(worker.fileno())
        self._spawn(self._receive(worker))

    async def _receive(self, worker: socket.socket) -> None:
        loop = self._loop
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.enter_context(worker)
            data, fds, flags, _ = socket.recv_fds(worker, READ_BYTES, 1)
            passed = [stack.enter_context(socket.socket(fileno=fd)) for fd in fds]
            while b"\n" not in data and (more := await loop.sock_recv(worker, READ_BYTES)):
                data += more
            line, complete, unread = data.partition(b"\n")
            if not complete or flags & socket.MSG_CTRUNC:  # MSG_CTRUNC: out of file descriptors
                return
            request = SyncRequest.decode(line)
            replica = Replica(self._owner, request, unread, worker if passed else None)
            await loop.connect_accepted_socket(lambda: replica, passed[0] if passed else worker)
            stack.pop_all()
