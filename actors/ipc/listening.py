"""Passes listening sockets from the router to a child process that is already running.

A new process simply inherits them. For a running one, there are two steps:

1. The router calls `send_listeners`. This uses a dedicated socket pair (`Boot.descriptors`),
   because the usual control connection cannot carry file descriptors.
2. The router sends the control request {"op": "listeners", "kinds": [...]}. The child handles it
   by calling `receive_listeners`.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from typing import Final

LISTENERS_MAX: Final = 128
"""The most listeners per process. The kernel passes at most 253 descriptors in one message."""


class Listener(socket.socket):
    """A listening socket, tagged with the kind of connection that it accepts."""

    kind: str = "tcp"  # "tcp", "tls", "unix" or "primary"


def listener_from(descriptor: int, kind: str) -> Listener:
    """Wrap a descriptor in a non-blocking Listener, which takes ownership of it.

    `kind` is the kind of connection that it accepts, such as "tcp", "tls" or "unix".
    """
    listener = Listener(fileno=descriptor)
    listener.kind = kind
    listener.setblocking(False)
    return listener


def send_listeners(channel: socket.socket, listeners: Sequence[socket.socket]) -> None:
    """Pass listening sockets to another process over the Unix socket `channel`.

    This never blocks. Raises OSError if the channel is full or closed.
    """
    descriptors = [listener.fileno() for listener in listeners]
    # Include one byte of data, because an empty message would look like end-of-file.
    socket.send_fds(channel, [b"l"], descriptors, socket.MSG_DONTWAIT)


def receive_listeners(channel: socket.socket, kinds: Sequence[str]) -> list[Listener]:
    """Receive the listeners sent on `channel`, one per entry of `kinds`, without blocking.

    Raises OSError, or ValueError if the number of listeners is wrong.
    """
    data, descriptors, flags, _ = socket.recv_fds(channel, 1, LISTENERS_MAX, socket.MSG_DONTWAIT)
    if not data or flags & socket.MSG_CTRUNC or len(descriptors) != len(kinds):
        for descriptor in descriptors:
            os.close(descriptor)
        raise ValueError(f"received {len(descriptors)} listening sockets, expected {len(kinds)}")
    return [listener_from(*pair) for pair in zip(descriptors, kinds, strict=True)]
