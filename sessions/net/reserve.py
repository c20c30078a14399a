"""Reserves a few connections beyond maxclients for replicas and sentinels.

They must be able to connect even to a full server, or the primary may have to refuse writes. But a
new connection from one of them looks like any other. So when the server is full:

1. Any client of the main port may take a reserved connection.
2. It gets a short grace period to identify itself as a replica or sentinel.
3. If it does not, or if it runs a data command first, it is disconnected.

The grace period is also long enough for a health check, an INFO from another server, or an
operator's CONFIG SET. TLS connections also use the reserve once memory is too short for more.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final
from weakref import WeakSet

from actors.system.descriptors import RESERVED_CLIENTS
from protocol.commands import F

if TYPE_CHECKING:
    from sessions.core.session import Session

PROBATION_SECONDS: Final = 3.0
CROWDED_PROBATION_SECONDS: Final = 0.25
"""The grace period while the reserve is full, so idle clients cannot lock out group members."""
CLIENT_FLAGS: Final = F.WRITE | F.READONLY | F.MAY_REPLICATE | F.NO_MANDATORY_KEYS


class Reserve:
    """Tracks one process's reserved connections, which may exceed maxclients.

    They let replicas and sentinels connect to a server that is full.
    """

    def __init__(self) -> None:
        self._entering: WeakSet[socket.socket] = WeakSet()  # admitted, but no session yet
        self._held: set[int] = set()  # the IDs of the clients that use the reserve
        self._unproven: dict[int, float] = {}  # unidentified client's ID -> admission time

    @property
    def _is_full(self) -> bool:
        return len(self._entering) + len(self._held) >= RESERVED_CLIENTS

    @property
    def is_used(self) -> bool:
        return bool(self._held)

    def enter(self, connection: socket.socket) -> bool:
        """Admit a connection beyond maxclients, using the reserve for replicas and sentinels.

        Return True if it was admitted, or False if the reserve is full.
        """
        if has_room := not self._is_full:
            self._entering.add(connection)
        return has_room

    def register(self, connection: socket.socket, client: int) -> None:
        if self._entering and connection in self._entering:
            self._entering.remove(connection)
            self._held.add(client)
            self._unproven[client] = time.monotonic()

    def leave(self, client: int) -> None:
        self._held.discard(client)
        self._unproven.pop(client, None)

    def intruders(self, sessions: Iterable[Session | None], *, has_room: bool) -> list[Session]:
        """Return the clients to disconnect for using a connection kept for replicas and sentinels.

        A client is returned once its grace period is over or it has run a data command. If
        `has_room`, the server is within maxclients again, and all clients may stay.
        """
        if has_room:
            self._held.clear()
            self._unproven.clear()
        if not self._unproven:
            return []
        patience = CROWDED_PROBATION_SECONDS if self._is_full else PROBATION_SECONDS
        found, overdue = [], time.monotonic() - patience
        for session in sessions:
            if session is None or session.id not in self._unproven:
                continue
            if _is_member(session):
                del self._unproven[session.id]
            elif self._unproven[session.id] < overdue or _uses_data(session):
                del self._unproven[session.id]
                found.append(session)
        return found


def _is_member(session: Session) -> bool:
    has_port = session.handshake is not None and session.handshake.port != 0
    return has_port or session.is_link or (session.name or b"").startswith(b"sentinel-")


def _uses_data(session: Session) -> bool:
    name = session.last_command_name.upper()
    return name in session.table and bool(session.table[name].flags & CLIENT_FLAGS)
