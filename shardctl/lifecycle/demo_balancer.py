"""The demo's stand-in for a load balancer: round robin over TCP, with no knowledge of roles."""

from __future__ import annotations

import contextlib
import select
import socket
import threading
from collections import deque
from collections.abc import Iterable
from typing import Final

CONNECT_SECONDS: Final = 1.0
POLL_SECONDS: Final = 0.1


class Balancer:
    """A round-robin TCP proxy that runs in a thread until it is closed. Raises OSError."""

    def __init__(self, host: str, port: int, backends: Iterable[int]) -> None:
        from router.worker.primary_port.pump import Pump  # lazy: it is a compiled extension

        self._listener = socket.create_server((host, port))
        self._listener.setblocking(False)
        self._backends = deque((host, one) for one in backends)
        self._pump = Pump(lambda: None)
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closing.set()
        self._thread.join()
        self._pump.abort(self._pump.drain())
        self._listener.close()

    def _run(self) -> None:
        poll = select.poll()
        poll.register(self._listener, select.POLLIN)
        poll.register(self._pump, select.POLLIN)
        while not self._closing.is_set():
            if self._listener.fileno() in dict(poll.poll(POLL_SECONDS * 1000)):
                with contextlib.suppress(OSError), self._listener.accept()[0] as client:
                    self._forward(client)
            self._pump.tick()

    def _forward(self, client: socket.socket) -> None:
        self._backends.rotate()
        for backend in self._backends:
            with (
                contextlib.suppress(OSError),
                socket.create_connection(backend, CONNECT_SECONDS) as upstream,
            ):
                for one in (client, upstream):
                    one.setblocking(False)
                    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._pump.add(client, upstream)
                return
