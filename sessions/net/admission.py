"""Admits or rejects new client connections, and sets their socket options.

A new connection goes through these steps:

1. `admit` counts it towards maxclients, or rejects it if there is no room.
2. `refusal` checks protected mode. If that rejects it, `release` stops counting it.
3. `register` gives it a client ID.

`accept` runs all steps for a plain connection. For TLS, the handshake comes after `admit`: no error
can be sent before it, and a peer that never completes it must still count towards maxclients.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from actors.system.descriptors import has_reserve
from sessions.net.reserve import Reserve

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from sessions.acl.accounts import Accounts
    from sessions.core.session import Session

PROTECTED: Final = (
    b"-DENIED Redis is running in protected mode because protected mode is enabled and no "
    b"password is set for the default user. In this mode connections are only accepted from "
    b"the loopback interface. If you want to connect from external computers to Redis you may "
    b"adopt one of the following solutions: 1) Just disable protected mode sending the command"
    b" 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from "
    b"the same host the server is running, however MAKE SURE Redis is not publicly accessible "
    b"from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) "
    b"Alternatively you can just disable the protected mode by editing the Redis configuration"
    b" file, and setting the protected mode option to 'no', and then restarting the server. 3)"
    b" If you started the server manually just for testing, restart it with the '--protected-"
    b"mode no' option. 4) Set up an authentication password for the default user. NOTE: You "
    b"only need to do one of the above things in order for the server to start accepting "
    b"connections from the outside.\r\n"
)
PROTECTED_RELAY: Final = (
    b"-DENIED This connection was relayed to the primary, so it does not count as local. The "
    b"primary is in protected mode, because its default user has no password. Set requirepass and "
    b"masterauth on all servers, or 'protected-mode no' if the network is trusted.\r\n"
)
TOO_MANY: Final = b"-ERR max number of clients reached\r\n"


class Admission:
    """Admits or rejects the new client connections of one process.

    `settings` is the live configuration. `connect` counts a connection and returns the server-wide
    total, and `disconnect` undoes that.
    """

    def __init__(
        self,
        settings: ConfigValues,
        connect: Callable[[], int],
        disconnect: Callable[[], None],
        next_client_id: Callable[[], int],
        accounts: Accounts,
    ) -> None:
        self.settings = settings
        self.accounts = accounts
        self.connections: dict[str, int] = dict.fromkeys(("tcp", "tls", "unix"), 0)
        self.total_connections = 0
        self.rejected_connections = 0
        self._reserve = Reserve()
        self._connect = connect
        self._disconnect = disconnect
        self._next_client_id = next_client_id

    def accept(self, connection: socket.socket, peer: Any) -> tuple[int, str, str] | None:
        """Admit a non-TLS connection, and return (client ID, peer address, local address).

        If the connection is rejected, send it the error and return None. Raises OSError, before
        counting the connection, if the peer has already disconnected.
        """
        refusal = self.admit(connection)
        if refusal is None:
            refusal = self.refusal(connection, peer)
            if refusal is None:
                kind = "unix" if connection.family == socket.AF_UNIX else "tcp"
                return self.register(connection, peer, kind)
            self.release()
        with contextlib.suppress(OSError):
            connection.send(refusal)
        return None

    def admit(
        self, connection: socket.socket, *, is_main_port: bool = True, has_memory: bool = True
    ) -> bytes | None:
        """Count a new connection towards maxclients, and enable TCP keepalive on it.

        Return None if it is admitted, or the error to send if there is no room. Raises OSError.
        With `is_main_port`, it may use one of the extra connections kept for replicas and
        sentinels. Without `has_memory`, only those are left.
        """
        keep_alive(connection, int(self.settings["tcp-keepalive"]))
        is_over = self._connect() > self.settings["maxclients"]
        may_reserve = is_main_port and (has_reserve(self.settings) or not is_over)
        if (is_over or not has_memory) and not (may_reserve and self._reserve.enter(connection)):
            self._disconnect()
            self.rejected_connections += 1
            return TOO_MANY
        return None

    def evict_from_reserve(
        self, sessions: Iterable[Session | None], has_memory: Callable[[], bool]
    ) -> None:
        """Disconnect the clients admitted without room, except replicas and sentinels.

        Each client first gets a grace period to show that it is one of those (`Reserve.intruders`).
        """
        if not self._reserve.is_used:
            return
        has_room = self._connect() - 1 <= self.settings["maxclients"] and has_memory()
        self._disconnect()
        for session in self._reserve.intruders(sessions, has_room=has_room):
            self.rejected_connections += 1
            if not (session.blocked or session.unanswered):
                session.say(TOO_MANY)
            session.end_input()
            session.close_after_reply()

    def release(self) -> None:
        """Undo `admit`: stop counting a connection towards maxclients.

        This is for a connection that has no session, such as one whose TLS handshake failed.
        """
        self._disconnect()

    def refusal(
        self, connection: socket.socket, peer: Any, *, is_relayed: bool = False
    ) -> bytes | None:
        """Return the protected-mode error for a peer, or None if it may connect.

        `is_relayed` means that a replica forwards the connection, so it does not count as local.
        """
        if (
            self.settings["protected-mode"]
            and self.accounts.default.nopass
            and (is_relayed or not is_loopback(connection.family, peer))
        ):
            self.rejected_connections += 1
            return PROTECTED_RELAY if is_relayed else PROTECTED
        return None

    def register(self, connection: socket.socket, peer: Any, kind: str) -> tuple[int, str, str]:
        """Register an admitted connection, and return (client ID, peer address, local address).

        `kind` is its transport, such as "tcp" or "unix". Raises OSError.
        """
        family, local = connection.family, connection.getsockname()
        self.connections[kind] += 1
        self.total_connections += 1
        client = self._next_client_id()
        self._reserve.register(connection, client)
        # A Unix socket client has no address, so both ends are shown as the path.
        return (
            client,
            address_of(family, local if family == socket.AF_UNIX else peer),
            address_of(family, local),
        )

    def closed(self, session: Session) -> None:
        """Account for a client's disconnection."""
        self.connections[session.transport] -= 1
        self._reserve.leave(session.id)
        self._disconnect()

    def reset_statistics(self) -> None:
        self.total_connections = 0
        self.rejected_connections = 0


KEEPALIVE_SECONDS_MAX: Final = 32767
"""The largest value that Linux accepts."""


def keep_alive(connection: socket.socket, seconds: int) -> None:
    """Enable TCP keepalive, so that the kernel detects dead peers. Raises OSError.

    Probes begin after `seconds` of idle time. Does nothing if that is 0, or for a Unix socket.
    """
    if seconds and connection.family != socket.AF_UNIX:
        seconds = min(seconds, KEEPALIVE_SECONDS_MAX)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, seconds)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, max(1, seconds // 3))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)


def is_loopback(family: int, peer: Any) -> bool:
    return family == socket.AF_UNIX or _is_loopback_host(peer[0])


@lru_cache(maxsize=256)  # parsing an address costs more than accepting the connection
def _is_loopback_host(host: str) -> bool:
    address = ipaddress.ip_address(host.partition("%")[0])
    mapped = getattr(address, "ipv4_mapped", None)
    return bool((mapped or address).is_loopback)


def address_of(family: int, name: Any) -> str:
    """Format an address for CLIENT LIST."""
    if family == socket.AF_UNIX:
        return f"{name}:0"
    return f"[{name[0]}]:{name[1]}" if family == socket.AF_INET6 else f"{name[0]}:{name[1]}"
