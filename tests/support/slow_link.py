"""A TCP proxy between a replica and its primary, which a test can slow down or freeze."""

from __future__ import annotations

import contextlib
import math
import socket
import threading
import time
from collections.abc import Iterator

from tests.support.servers import Server

READ_BYTES = 128 << 10


class SlowLink:
    """Listens on `port`, and passes on `rate` bytes a second from the primary."""

    def __init__(self, primary: Server, rate: float = math.inf) -> None:
        self.rate = rate
        self.passed_bytes = 0
        self._primary_port = primary.port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._sockets = [self._listener]
        self._is_open = threading.Event()
        self._is_open.set()
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def __enter__(self) -> SlowLink:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_open.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._threads[0].join()
        _shut_down(*self._sockets)
        for thread in self._threads:
            thread.join()
        for one in self._sockets:
            one.close()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Pass nothing in either direction."""
        self._is_open.clear()
        try:
            yield
        finally:
            self._is_open.set()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._sockets.append(near := self._listener.accept()[0])
                far = socket.create_connection(("127.0.0.1", self._primary_port))
                far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * READ_BYTES)
                self._sockets.append(far)
                for ends in (far, near, True), (near, far, False):
                    self._threads.append(threading.Thread(target=self._copy, args=ends))
                    self._threads[-1].start()

    def _copy(self, source: socket.socket, target: socket.socket, is_limited: bool) -> None:
        due = 0.0
        with contextlib.suppress(OSError):
            while (data := source.recv(READ_BYTES)) and self._is_open.wait():
                target.sendall(data)
                if is_limited:
                    self.passed_bytes += len(data)
                    due = max(due, time.monotonic() - 0.05) + len(data) / self.rate
                    time.sleep(max(due - time.monotonic(), 0))
        _shut_down(source, target)


def _shut_down(*sockets: socket.socket) -> None:
    for one in sockets:
        with contextlib.suppress(OSError):
            one.shutdown(socket.SHUT_RDWR)
