"""Defines `Call` (a command that the router forwards to the cluster bus) and argument parsers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from cluster.bus.core.model import Node
from cluster.bus.core.packets import HANDSHAKE
from cluster.bus.core.state import State
from protocol.errors import NOT_INTEGER, CommandError, quoted
from protocol.numbers import parse_int64
from protocol.reply import Reply

COUNT_KEYS: Final = b"COUNT-KEYS"
"""SETSLOT's error if it needs `has_keys` but got None. The router then counts keys and retries."""


class Call(NamedTuple):
    args: list[bytes]
    resp: int = 2
    tls: bool = False  # whether the client's connection uses TLS
    # Whether the server has keys; for SETSLOT, whether the named slot does. None: not counted.
    has_keys: bool | None = False

    @property
    def name(self) -> bytes:
        return self.args[1].upper()


Handlers = dict[bytes, Callable[[State, Call, Reply], None]]


def node_of(state: State, word: bytes, unknown: bytes = b"Unknown node") -> Node:
    """Return the node whose ID is `word`, or raise CommandError with the text `unknown`.

    A node in handshake counts as unknown: its provisional ID must stay out of the nodes file.
    """
    node = state.nodes.get(word.decode("latin-1"))
    if node is None or node.flags & HANDSHAKE:
        raise CommandError(b"ERR %b %b" % (unknown, quoted(word)))
    return node


def integer_of(word: bytes, error: bytes = NOT_INTEGER) -> int:
    number = parse_int64(word)
    if number is None:
        raise CommandError(error)
    return number
