"""Handles one worker's connections on `primary-port`, where clients always reach the primary.

What happens to a new connection depends on this server's role:

- A primary serves it like any other client.
- A replica relays it: it connects to its primary, and proxies the bytes in both directions.
- If neither is possible yet, as during a failover, the connection waits and its input stays unread.

Waiting and relayed connections count towards maxclients, but CLIENT KILL does not see them.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import select
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Literal

from protocol.addresses import split_address
from replication.report import RoleState
from router.worker.primary_port import preamble
from router.worker.primary_port.members import RelayingMembers
from router.worker.primary_port.preamble import Origin
from router.worker.primary_port.pump import Pump
from sessions.commands.replication import Handshake
from sessions.core.session import Session
from sessions.host.clients import EXCLUSIVE, ClientControl, sessions_of
from sessions.host.guard import Guard
from sessions.net.admission import TOO_MANY, address_of, keep_alive
from sessions.net.connections import Connections

PREAMBLE_SECONDS: Final = 5.0
"""How long to wait for a relay's handshake before treating a silent peer as a direct client.

A relay that was merely slow tries again.
"""
CONNECT_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 0.5
POLL_SECONDS: Final = 0.01
DRAIN_SECONDS: Final = 2.0
"""How long a closing connection may take to deliver the replies to commands in flight."""
LINK_DOWN_SECONDS: Final = 5.0
"""Relayed connections are closed after the replication link has been down this long.

The time restarts whenever the primary accepts a new relayed connection.
"""
RELAY_KEEPALIVE_SECONDS: Final = 3
"""TCP keepalive for a relay without an ID, whose loss only the kernel can detect."""
DISCARD_BYTES: Final = 65536
FENCED: Final = (
    b"-NOPRIMARY This primary cannot take writes: it is loading, failing over, unhealthy or "
    b"short of min-replicas-to-write.\r\n"
)
UNREACHABLE: Final = b"-NOPRIMARY The primary is unreachable, or has no matching primary-port.\r\n"

Address = tuple[str, int]
Route = Address | Literal["serve", "wait"]


class PrimaryPort:
    """Serves the clients of `primary-port` on a primary, or relays them to it on a replica.

    `role()` returns this server's replication role, or None if that is not known yet.
    """

    def __init__(
        self,
        connections: Connections,
        clients: ClientControl,
        guard: Guard,
        role: Callable[[], RoleState | None],
    ) -> None:
        self._connections = connections
        self._admission = connections.admission
        self._settings = connections.settings
        self._clients = clients
        self._loop = clients.loop
        self._guard = guard
        self._role = role
        self._pump = Pump(self._admission.release)
        connections.reactor.watch(self._pump.fileno(), select.EPOLLIN, self._pump.tick)
        self._route: Route = "wait"
        self._primary: Address | None = None
        self._is_writable = self._is_followed = False
        self._link_up_at = math.inf
        self._relay_id = ""  # this server's relay ID
        self._members = RelayingMembers()
        self._waiting: set[asyncio.Task[None]] = set()
        self._sleepers: set[Callable[[], None]] = set()
        self._poll_timer: asyncio.TimerHandle | None = None

    @property
    def stats(self) -> dict[str, int]:
        return {"relayed_clients": len(self._pump), "waiting_clients": len(self._waiting)}

    @property
    def has_clients(self) -> bool:
        """Whether any connection is being relayed to the primary, or is waiting for a primary.

        Connections that this server serves itself do not count.
        """
        return bool(self._pump or self._waiting)

    def disconnect(self) -> None:
        """Close the connections that are waiting for a primary, or are being relayed to one.

        A relayed connection gets its pending replies first.
        """
        # Send no error, because clients would raise it instead of reconnecting elsewhere.
        for task in self._waiting:
            task.cancel()
        self._close_relays()

    async def drain(self) -> None:
        """Disconnect the clients that are waiting for a primary or being relayed to one.

        Wait up to DRAIN_SECONDS for the connections to close. The caller must already have closed
        the listening sockets.
        """
        self.disconnect()
        deadline = time.monotonic() + DRAIN_SECONDS
        while self._pump and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)

    # Following the role

    def refresh(self) -> None:
        """Apply any change of this server's replication role to the clients on `primary-port`.

        Connections that no longer lead to a writable primary are closed, and those waiting for a
        primary try again. Subscribers, who would miss messages, stay while the replicas merely lag.
        After a role change, call this before the new role causes any command to be refused. O(1) if
        nothing has changed.
        """
        if (role := self._role()) is None:
            return
        was_writable, was_followed, now = self._is_writable, self._is_followed, time.monotonic()
        self._is_writable = role.primary is None and not self._guard.is_fenced
        self._is_followed = self._is_writable or (
            role.primary is None and not self._guard.is_cut_off
        )
        if (was_writable and not self._is_writable) or (was_followed and not self._is_followed):
            for session in list(sessions_of(self._connections.dispatcher)):
                is_ours = session.handshake is not None and session.handshake.on_primary_port
                if is_ours and not (self._is_followed and _is_subscriber(session)):
                    self._close_session(session)
        if lost := self._members.take_lost(role.status.relays, now):
            self._abort_clients_of(lost)
        self._relay_id = role.status.link.relay_id
        if role.status.link.state in ("handshake", "sync", "connected"):
            self._link_up_at = now
        if role.primary != self._primary or now - self._link_up_at > LINK_DOWN_SECONDS:
            self._primary, self._link_up_at = role.primary, math.inf
            self._close_relays()
        if (route := self._route_for(role)) != self._route:
            self._route = route
            for wake in self._sleepers:
                wake()

    def _route_for(self, role: RoleState) -> Route:
        if not role.is_settled or role.failover_state != "no-failover":
            return "wait"
        if role.primary is None:
            # Wait during an EXEC with admin commands: the one with which Sentinel promotes a server
            # ends with CLIENT KILL.
            is_busy = self._clients.mode == EXCLUSIVE or self._guard.is_loading
            return "serve" if self._is_writable and not is_busy else "wait"
        link = role.status.link
        ip, _ = split_address(link.address)
        return (ip, link.primary_port) if link.primary_port and ip != "?" else "wait"

    def _close_session(self, session: Session) -> None:
        if session.is_link:
            session.abort()
            return
        session.end_input()
        session.close_after_reply()
        self._connections.schedule_flush()
        self._loop.call_later(DRAIN_SECONDS, session.abort)

    def _abort_clients_of(self, relay_ids: set[str]) -> None:
        self._pump.abort(self._pump.coming_from(relay_ids))
        for session in list(sessions_of(self._connections.dispatcher)):
            handshake = session.handshake
            if handshake is not None and handshake.relayed_by in relay_ids:
                session.abort()
        self._connections.schedule_flush()

    def _watch_relay(self, client: socket.socket, origin: Origin) -> None:
        if not self._members.add(origin.relay_id, time.monotonic()):
            keep_alive(client, RELAY_KEEPALIVE_SECONDS)

    def _close_relays(self) -> None:
        if relays := self._pump.drain():
            self._loop.call_later(DRAIN_SECONDS, self._pump.abort, relays)

    def _poll(self) -> None:
        self.refresh()
        self._poll_timer = None
        if self._waiting:
            self._poll_timer = self._loop.call_later(POLL_SECONDS, self._poll)

    # New connections

    def take(self, client: socket.socket, peer: Any) -> None:
        """Serve a new client here or relay it to the primary, unless it must be refused.

        `client` is an accepted, non-blocking socket, which this object then owns. Raises OSError.
        """
        if refusal := self._admission.admit(client, is_main_port=False):
            _send_last(client, refusal)
            client.close()
            return

        def done(task: asyncio.Task[None]) -> None:
            self._waiting.discard(task)
            if client.fileno() >= 0:  # nothing has taken it over
                self._admission.release()
                client.close()

        task = self._loop.create_task(self._place(client, peer))
        task.add_done_callback(done)
        self._waiting.add(task)
        if self._poll_timer is None:
            self._poll()

    async def _place(self, client: socket.socket, peer: Any) -> None:
        with contextlib.suppress(OSError):
            origin = await self._read_origin(client, peer)
            if origin is None:
                _send_last(client, preamble.MALFORMED)
                return
            refusal = None if origin.hops else self._admission.refusal(client, peer)
            refusal = refusal or await self._find_primary(client, peer, origin)
            if refusal and origin.hops:
                _send_last(client, refusal)
            elif refusal:
                self._open(client, peer, origin, refusal)

    async def _read_origin(self, client: socket.socket, peer: Any) -> Origin | None:
        deadline = time.monotonic() + PREAMBLE_SECONDS
        while not _has_event(client, select.POLLIN) and time.monotonic() < deadline:
            await self._sleep(deadline, client)
        with contextlib.suppress(BlockingIOError):
            first = client.recv(1, socket.MSG_PEEK)
            if not first:  # a load balancer's health check
                raise ConnectionResetError
            if first == preamble.MARK:
                deadline = time.monotonic() + PREAMBLE_SECONDS
                return preamble.parse(await self._read_line(client, deadline, lambda: True))
        return Origin(0, address_of(client.family, peer))

    async def _find_primary(self, client: socket.socket, peer: Any, origin: Origin) -> bytes | None:
        """Serve the client here if this server is the primary, or else relay it to the primary.

        Wait up to primary-port-timeout for either to become possible. Return None on success, or
        else the error to send. Raises OSError if the client has disconnected.
        """
        deadline = time.monotonic() + self._settings["primary-port-timeout"]
        # A client that gives up waiting may retry elsewhere, so its commands must not run late.
        # A client that half-closes right after sending, as netcat does, is still served.
        patient_until = time.monotonic() + (0 if origin.hops else RETRY_SECONDS)

        def is_present() -> bool:
            return time.monotonic() < patient_until or not _has_event(client, select.POLLRDHUP)

        answer = b""
        while is_present():
            self.refresh()
            route = self._route
            if route == "serve":
                refusal = None
                if origin.hops:
                    self._watch_relay(client, origin)
                    client.send(preamble.ACCEPTED)
                    refusal = self._admission.refusal(client, peer, is_relayed=True)
                self._open(client, peer, origin, refusal)
                return None
            if time.monotonic() >= deadline:
                self._admission.rejected_connections += 1
                if answer.startswith(b"-NOPRIMARY"):
                    return answer
                return FENCED if self._primary is None else UNREACHABLE
            if isinstance(route, tuple):
                if origin.hops >= preamble.HOPS_MAX:
                    return preamble.LOOP
                with contextlib.suppress(OSError):
                    answer = (
                        await self._relay(client, origin, route, deadline, is_present) or answer
                    )
                if answer == preamble.ACCEPTED:
                    return None
                # Two servers that swap roles form a loop for a moment, so the first hop retries.
                if answer == TOO_MANY or (answer == preamble.LOOP and origin.hops):
                    return answer
            patient_until = 0
            if route == self._route:
                await self._sleep(deadline)
        raise ConnectionResetError

    async def _relay(
        self,
        client: socket.socket,
        origin: Origin,
        route: Address,
        deadline: float,
        is_present: Callable[[], bool],
    ) -> bytes:
        """Try to proxy `client` to the server at `route`, and return that server's handshake reply.

        The reply is +OK if proxying has begun, or else an error. Return b"" if there is no reply in
        time, if the primary changes, or if the client leaves (`is_present()` is False).
        """

        def is_wanted() -> bool:
            return self._route == route and is_present()

        with socket.socket(socket.AF_INET6 if ":" in route[0] else socket.AF_INET) as upstream:
            upstream.setblocking(False)
            upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keep_alive(upstream, self._settings["tcp-keepalive"])
            if source := self._settings["bind-source-addr"]:
                upstream.bind((source, 0))
            upstream.connect_ex(route)
            limit = min(deadline, time.monotonic() + CONNECT_SECONDS)
            while not _has_event(upstream, select.POLLOUT):
                if time.monotonic() >= limit or not is_wanted():
                    return b""
                await self._sleep(limit, upstream, writable=True)
            upstream.send(origin.next_hop(self._relay_id))
            answer = await self._read_line(upstream, deadline, is_wanted)
            if not is_wanted():
                return b""
            if answer == preamble.ACCEPTED:
                if origin.hops:
                    self._watch_relay(client, origin)
                    client.send(answer)
                self._pump.add(client, upstream, origin.relay_id)
                self._link_up_at = time.monotonic()
            return answer

    def _open(
        self, client: socket.socket, peer: Any, origin: Origin, refusal: bytes | None
    ) -> None:
        """Start a session for the client, or send it the error `refusal` if that is set.

        With TLS, the handshake comes first, so that the client can read the error.
        """
        if self._settings["tls-port"]:
            self._admission.release()  # the TLS acceptor counts the connection again
            moved = socket.socket(fileno=client.detach())
            try:
                self._connections.tls.take(moved, peer, refusal, partial(self._mark, origin))
            except OSError:
                moved.close()
        elif refusal:
            _send_last(client, refusal)
        else:
            identity = self._admission.register(client, peer, "tcp")
            self._mark(origin, self._connections.reactor.adopt(client, identity))

    def _mark(self, origin: Origin, session: Session) -> None:
        relayed_for = origin.address if origin.hops else ""
        session.handshake = Handshake(
            on_primary_port=True, relayed_for=relayed_for, relayed_by=origin.relay_id
        )
        self._members.add(origin.relay_id, time.monotonic())  # a TLS handshake takes time
        if not self._is_writable:  # the role changed during the TLS handshake
            session.abort()

    async def _read_line(
        self, source: socket.socket, deadline: float, is_wanted: Callable[[], bool]
    ) -> bytes:
        """Read and return one line from `source`, leaving the rest unread. Raises OSError.

        Return b"" if the line is too long, the connection closes, `deadline` passes, or
        `is_wanted()` becomes False.
        """
        line = b""
        while len(line) < preamble.LINE_BYTES_MAX:
            try:
                data = source.recv(preamble.LINE_BYTES_MAX - len(line), socket.MSG_PEEK)
            except BlockingIOError:
                if time.monotonic() >= deadline or not is_wanted():
                    break
                await self._sleep(deadline, source)
                continue
            if not data:
                break
            line += source.recv(data.find(b"\n") + 1 or len(data))
            if line.endswith(b"\n"):
                return line
        return b""

    async def _sleep(
        self, deadline: float, watched: socket.socket | None = None, *, writable: bool = False
    ) -> None:
        """Wait until `deadline`, but at most RETRY_SECONDS.

        Wake early if the socket `watched` becomes readable (or writable, with `writable`). Also
        wake if the way to reach the primary changes, as after a failover.
        """
        loop, woken = self._loop, asyncio.Event()
        timer = loop.call_later(min(deadline - time.monotonic(), RETRY_SECONDS), woken.set)
        self._sleepers.add(woken.set)
        try:
            if watched is not None:
                (loop.add_writer if writable else loop.add_reader)(watched.fileno(), woken.set)
            await woken.wait()
        finally:
            timer.cancel()
            self._sleepers.discard(woken.set)
            if watched is not None:
                (loop.remove_writer if writable else loop.remove_reader)(watched.fileno())


def _is_subscriber(session: Session) -> bool:
    return session.subscribed is not None and any(session.subscribed.by_kind)


def _has_event(connection: socket.socket, event: int) -> bool:
    """Whether the socket has this poll event, an error or a hangup. Does not wait."""
    poll = select.poll()
    poll.register(connection, event)
    return bool(poll.poll(0))


def _send_last(connection: socket.socket, error: bytes) -> None:
    with contextlib.suppress(OSError):
        connection.send(error)
        connection.recv(DISCARD_BYTES)  # closing with unread input would reset the connection
