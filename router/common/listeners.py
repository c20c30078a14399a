"""Binds the server's listening sockets in the router, for all workers to share.

The workers inherit the sockets. Because the router keeps them open, a worker's death loses no
connection in the accept queue.

CONFIG SET changes the addresses or ports in these steps:

1. `Listeners.stage` binds the new sockets. No old one is closed yet, so a failure can be undone.
2. `Listeners.commit` makes them the current ones.
3. The workers take them over, and then the client gets +OK.

An unchanged address and port keeps its socket and accept queue, even when it switches between TCP
and TLS.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import socket
import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Literal

from actors.ipc.listening import Listener
from protocol.settings.words import bytes_of

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

NOT_SUPPORTED: Final = {
    errno.ENOPROTOOPT,
    errno.EPROTONOSUPPORT,
    errno.ESOCKTNOSUPPORT,
    errno.EPFNOSUPPORT,
    errno.EAFNOSUPPORT,
}
"""Errors meaning that the kernel lacks an address family. Such a `bind` address is skipped."""
SO_MARK: Final = 36
SOMAXCONN_PATH: Final = "/proc/sys/net/core/somaxconn"
PORTS: Final[dict[str, Literal["port", "tls-port", "primary-port"]]] = {
    "tcp": "port",
    "tls": "tls-port",
    "primary": "primary-port",
}
"""Maps each kind of listener to the directive that sets its port."""
DIRECTIVES: Final[frozenset[DirectiveName]] = frozenset({"bind", "port", "tls-port"})
"""The directives that change the listening sockets at run time."""

logger = logging.getLogger("shardis")
Place = tuple[int, Any]  # family and address, as bound


def of_node(settings: ConfigValues, port_offset: int | None) -> ConfigValues:
    """Return the listener settings for a shard's own port.

    The TCP and TLS ports are shifted by `port_offset`, and there is no Unix socket. If
    `port_offset` is None, return the settings unchanged.
    """
    if port_offset is None:
        return settings
    port, tls_port = (one and one + port_offset for one in (settings["port"], settings["tls-port"]))
    return {**settings, "port": port, "tls-port": tls_port, "unixsocket": ""}


class ListenError(Exception):
    """The server cannot listen; the reason has been logged."""


@dataclass(slots=True)
class Staged:
    """A pending change of listening sockets, which can still be committed or rolled back.

    The new sockets are already bound.
    """

    listeners: list[Listener]
    opened: list[Listener] = field(default_factory=list)
    silenced: list[Listener] = field(default_factory=list)  # old sockets shut down to free a port
    backlog: int = 0

    def abandon(self) -> None:
        """Roll back the change: close the new sockets, and resume listening on the old ones."""
        for listener in self.opened:
            listener.close()
        for listener in self.silenced:
            try:
                listener.listen(self.backlog)
            except OSError as error:  # another process took the port
                logger.error("Failed to resume listening on %s: %s", describe(listener), error)


class Listeners:
    """The server's listening sockets.

    CONFIG SET changes them in two steps, so that it can roll back: `stage` binds the new sockets,
    and `commit` switches to them.
    """

    def __init__(self, inherited: Sequence[Listener] = ()) -> None:
        """Start with no listeners.

        `inherited` holds a previous server's sockets, which `open` reuses where the address
        matches.
        """
        self.sockets: list[Listener] = []
        self.backlog = 0
        self._inherited = inherited
        self._is_primary_port_open = True

    def open(self, settings: ConfigValues) -> None:
        """Bind all TCP, TLS and Unix sockets that `settings` configures. Raises ListenError."""
        staged = Staged([])
        inherited = {_place(listener): listener for listener in self._inherited}
        try:
            for kind in PORTS:
                _bind_all(kind, settings, staged, inherited)
            if settings["unixsocket"]:
                same = inherited.get((int(socket.AF_UNIX), settings["unixsocket"]))
                if same is None:
                    staged.opened.append(_unix(settings))
                staged.listeners.append(same or staged.opened[-1])
            if not staged.listeners:
                logger.warning("Configured to not listen anywhere, exiting.")
                raise ListenError("none")
        except BaseException:
            staged.abandon()
            raise
        self.sockets[:] = staged.listeners
        self.backlog = settings["tcp-backlog"]
        if settings.get("sentinel-group"):  # see router/control/group/membership/port_gate
            self.set_primary_port(settings, False)

    def close(self, settings: ConfigValues) -> None:
        """Close all listeners, and unlink the Unix socket."""
        for listener in self.sockets:
            listener.close()
        self.sockets.clear()
        if settings["unixsocket"]:
            with contextlib.suppress(OSError):
                os.unlink(settings["unixsocket"])

    def stage(self, settings: ConfigValues) -> Staged:
        """Bind the new sockets that `settings` needs, and return them as a pending change.

        Pass the result to `commit`, or call its `abandon` to roll back. An old socket that
        conflicts with a new one stops listening right away. Raises ListenError.
        """
        bound = {_place(listener): listener for listener in self.sockets}
        for kind in ("tcp", "tls"):
            if 0 != settings[PORTS[kind]] == settings.get("primary-port"):
                logger.warning("Port %d is in use as primary-port.", settings[PORTS[kind]])
                raise ListenError(kind)
        staged = Staged([], backlog=self.backlog)
        try:
            for kind in PORTS:
                if kind != "primary" or self._is_primary_port_open:
                    _bind_all(kind, settings, staged, bound, self._silence)
        except BaseException:
            staged.abandon()
            raise
        staged.listeners += [listener for listener in self.sockets if listener.kind == "unix"]
        return staged

    def commit(self, staged: Staged, settings: ConfigValues) -> list[Listener]:
        """Switch to the listening sockets that `stage` has prepared.

        Return the sockets that were dropped. Close them once no process uses them.
        """
        kept = {listener.fileno() for listener in staged.listeners}
        given_up = [listener for listener in self.sockets if listener.fileno() not in kept]
        self.sockets[:] = staged.listeners  # in place: the supervisor shares this list
        return given_up

    def set_primary_port(self, settings: ConfigValues, is_open: bool) -> None:
        """Open this process's listeners on `primary-port` if `is_open`, or else close them.

        That port always leads clients to the current primary. Raises ListenError.
        """
        if not is_open:
            for listener in [one for one in self.sockets if one.kind == "primary"]:
                self.sockets.remove(listener)
                listener.close()
        elif not self._is_primary_port_open:
            addresses = settings["bind"].split()
            self.sockets += open_group("primary", addresses, settings["primary-port"], settings)
        self._is_primary_port_open = is_open

    def _silence(self, port: int, staged: Staged) -> bool:
        """Stop listening on our old sockets on `port`, so that a new socket can use the port.

        Sockets that the pending change `staged` reuses are left alone. The others are recorded in
        it, for a rollback. Return whether any socket was stopped.
        """
        kept = {_place(listener) for listener in staged.listeners if listener.kind != "unix"}
        found = [
            listener
            for listener in self.sockets
            if listener.kind != "unix"
            and listener.getsockname()[1] == port
            and listener not in staged.silenced
            and _place(listener) not in kept
        ]
        for listener in found:
            # This affects every process that shares the socket. It stays bound, so it can listen
            # again.
            listener.shutdown(socket.SHUT_RDWR)
        staged.silenced += found
        return bool(found)


def silence(dropped: Sequence[Listener], kept: Sequence[Staged]) -> None:
    """Stop the `dropped` sockets listening in all processes, unless a duplicate is `kept`."""
    in_use = {_place(listener) for one in kept for listener in one.listeners}
    for listener in dropped:
        if _place(listener) not in in_use:
            with contextlib.suppress(OSError):  # `stage` may have stopped it already
                listener.shutdown(socket.SHUT_RDWR)


def describe(listener: socket.socket) -> str:
    """Format a listening socket's address as host:port, [ipv6]:port or a Unix socket path."""
    if listener.family == socket.AF_UNIX:
        return str(listener.getsockname())
    host, port = listener.getsockname()[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def fields(settings: ConfigValues) -> list[str]:
    """Return the values of INFO's listenerN fields, for TCP, Unix and TLS if configured."""
    texts: list[str] = []
    binds = "".join(f",bind={address}" for address in settings["bind"].split())
    if settings["port"]:
        texts.append(f"name=tcp{binds},port={settings['port']}")
    if settings["unixsocket"]:
        texts.append(f"name=unix,bind={settings['unixsocket']}")
    if settings["tls-port"]:
        texts.append(f"name=tls{binds},port={settings['tls-port']}")
    return texts


def check_backlog(backlog: int) -> None:
    """Warn when the kernel allows fewer waiting connections than are configured."""
    with contextlib.suppress(OSError, ValueError), open(SOMAXCONN_PATH, encoding="ascii") as file:
        allowed = int(file.read())
        if 0 < allowed < backlog:
            logger.warning(
                "WARNING: The TCP backlog setting of %d cannot be enforced because %s is set to "
                "the lower value of %d.",
                backlog,
                SOMAXCONN_PATH,
                allowed,
            )


def open_group(
    kind: str, addresses: Iterable[str], port: int, settings: ConfigValues
) -> list[Listener]:
    """Return a listening socket on `port` for each of `addresses`, given as in `bind`.

    `kind` is "tcp", "tls" or "primary". An address is skipped if its family is unsupported, or if
    it starts with "-" and is unavailable. Any other failure raises ListenError, and leaves no
    socket open.
    """
    staged = Staged([])
    settings = {**settings, "bind": " ".join(addresses)}
    settings[PORTS[kind]] = port
    try:
        _bind_all(kind, settings, staged, {})
    except BaseException:
        staged.abandon()
        raise
    return staged.listeners


def _bind_all(
    kind: str,
    settings: ConfigValues,
    staged: Staged,
    bound: dict[Place, Listener],
    make_room: Callable[[int, Staged], bool] = lambda port, staged: False,
) -> None:
    """Add a listening socket to `staged` for each `bind` address, on the port for `kind`.

    Sockets in `bound` are reused where the address matches. `make_room` tries to free a port that
    is in use. Raises ListenError, after which the caller must call `staged.abandon()`.
    """
    port: int = settings.get(PORTS[kind], 0)
    for word in settings["bind"].split() if port else ():
        address = word.removeprefix("-")
        try:
            found = _resolve(address, port)
            fitting = [bound[place] for place in found if place in bound]
            listener = next((one for one in fitting if one not in staged.silenced), None)
            if listener is None or listener.kind != kind:
                listener = (
                    _again(listener) if listener else _bind(found, settings, staged, make_room)
                )
                listener.kind = kind
                staged.opened.append(listener)
            staged.listeners.append(listener)
        except OSError as error:
            logger.warning(
                "Warning: Could not create server TCP listening socket %s:%d: %s%s",
                address,
                port,
                "" if isinstance(error, socket.gaierror) else "bind: ",
                error.strerror or error,
            )
            optional = word.startswith("-") and error.errno == errno.EADDRNOTAVAIL
            if optional or error.errno in NOT_SUPPORTED:
                continue
            logger.warning("Failed listening on port %d (%s), aborting.", port, kind)
            raise ListenError(kind) from None


def _resolve(address: str, port: int) -> list[Place]:
    """Resolve one `bind` address. It is IPv6 if it has a colon, and IPv4 otherwise."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    # Pass bytes, which reach the resolver unchanged. Python would encode a str, which can fail.
    host = None if address == "*" or address == "::*" else bytes_of(address)
    found = socket.getaddrinfo(host, port, family, socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return [(int(entry[0]), entry[4]) for entry in found]


def _again(listener: Listener) -> Listener:
    """Duplicate a listening socket, so that the copy can serve another protocol, such as TLS."""
    same = Listener(fileno=os.dup(listener.fileno()))
    same.setblocking(False)
    return same


def _bind(
    found: list[Place],
    settings: ConfigValues,
    staged: Staged,
    make_room: Callable[[int, Staged], bool],
) -> Listener:
    """Return a socket that listens on the first address in `found` whose family is supported.

    If the port is in use, call `make_room` to free it, and retry once if that returns True. Raises
    OSError.
    """
    problem: OSError | None = None
    for family, address in found:
        try:
            listener = Listener(family, socket.SOCK_STREAM)
        except OSError as error:
            problem = problem or error
            continue
        try:
            # No SO_REUSEPORT: two servers on one port would silently split its clients.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if settings["socket-mark-id"]:
                # Without CAP_NET_ADMIN, the socket stays unmarked, as in redis-server.
                with contextlib.suppress(OSError):
                    mark = struct.pack("=I", settings["socket-mark-id"])  # an int would be signed
                    listener.setsockopt(socket.SOL_SOCKET, SO_MARK, mark)
            try:
                listener.bind(address)
                listener.listen(settings["tcp-backlog"])
            except OSError as error:
                # Our own old sockets may hold the port, as when switching to a wildcard address.
                if error.errno != errno.EADDRINUSE or not make_room(address[1], staged):
                    raise
                _bind_and_listen_again(listener, address, settings["tcp-backlog"])
            listener.setblocking(False)
        except OSError:
            listener.close()
            raise
        return listener
    raise problem or OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


def _bind_and_listen_again(listener: Listener, address: Any, backlog: int) -> None:
    """Retry bind and listen, after this server has shut down its old sockets on the port.

    A bind error is ignored, because the first attempt may have bound and failed only to listen.
    """
    with contextlib.suppress(OSError):
        listener.bind(address)
    listener.listen(backlog)


def _place(listener: Listener) -> Place:
    return int(listener.family), listener.getsockname()


def _unix(settings: ConfigValues) -> Listener:
    path: str = settings["unixsocket"]
    with contextlib.suppress(OSError):
        os.unlink(path)  # remove a previous server's socket, as redis-server does
    listener = Listener(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.kind = "unix"
    try:
        listener.bind(path)
        if settings["unixsocketperm"]:
            os.chmod(path, settings["unixsocketperm"])
        listener.listen(settings["tcp-backlog"])
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        logger.warning("Failed opening Unix socket: bind: %s", error.strerror or error)
        raise ListenError("unix") from None
    return listener
