"""Manages the client connections of a worker, a sentinel, or a shard that has its own port.

These processes run commands in different ways, but need the same listening sockets, TLS, client
limits, idle timeouts and stats. `Connections` provides those.
"""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.listening import Listener, receive_listeners
from actors.ipc.pressure import PRESSURE, Level
from actors.system.container import installed_bytes
from actors.system.descriptors import DIRECTIVES as DESCRIPTORS
from actors.system.descriptors import allow_clients
from sessions.core.dispatcher import Dispatcher
from sessions.net import tls_context
from sessions.net.admission import Admission
from sessions.net.balancer import Balancer, Take
from sessions.net.client_memory import ClientMemory
from sessions.net.reactor import Reactor
from sessions.net.tls_acceptor import TlsAcceptor
from sessions.stats.disconnections import DISCONNECTIONS

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

AMPLE_BYTES: Final = 256 << 20
"""With more room before a shortage, sockets take as much unsent output as the kernel allows."""
RECEIVE_BUFFERS_PER_LIMIT: Final = 4096
"""Linux would enlarge a busy socket's receive buffer to megabytes, and charge the container."""
FULL_BUFFERS_MAX: Final = 256
"""More clients get smaller buffers, so that all of them together still fit."""
RECEIVE_BYTES_MIN: Final = 16 << 10
LARGE_LIMIT_BYTES: Final = 2 << 30
"""From this memory limit on, the room beside the keys holds a crowd's enlarged buffers."""
SWEEP_SECONDS_MIN: Final = 0.05
"""The minimum interval between client sweeps, however often the cron runs."""

TLS_RETRY_SECONDS: Final = 10.0

CLIENT_LIMIT_MIN: Final = 128 << 10
"""The floor for maxmemory-clients. Below it, every client would be evicted."""


def receive_buffer_bytes(clients: int) -> int:
    """Return the size of each client's receive buffer under the memory limit. 0: autotuning."""
    limit = PRESSURE.limit_bytes
    if not (PRESSURE.is_enforced and 0 < limit < min(LARGE_LIMIT_BYTES, installed_bytes())):
        return 0
    halvings = (max(clients - 1, 0) // FULL_BUFFERS_MAX).bit_length()
    return max(limit // RECEIVE_BUFFERS_PER_LIMIT >> halvings, RECEIVE_BYTES_MIN)


class Connections:
    """Manages one process's listening sockets and client connections.

    `settings` is the live configuration, which the caller keeps up to date.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        reactor: Reactor,
        admission: Admission,
        settings: ConfigValues,
        loop: asyncio.AbstractEventLoop,
        schedule_flush: Callable[[], None],
    ) -> None:
        self.dispatcher = dispatcher
        self.reactor = reactor
        self.admission = admission
        self.settings = settings
        self.schedule_flush = schedule_flush
        self.tls = TlsAcceptor(reactor, admission, loop, schedule_flush)
        self.takers: dict[str, Take] = {"tls": self.tls.take}  # by the kind of listener
        self._retry_tls_at = math.inf
        self.listeners: Sequence[Listener] = ()
        self.balancer: Balancer | None = None  # set if other processes share the listeners
        self.memory = ClientMemory(dispatcher, reactor.intake, loop, schedule_flush)
        self.swept_at = time.monotonic() - SWEEP_SECONDS_MIN

    # Listening

    def listen(self, listeners: Sequence[Listener]) -> None:
        """Replace the listening sockets."""
        given_up, self.listeners = self.listeners, listeners
        if size := self._receive_bytes():
            self.reactor.set_receive_buffers(size, listeners)
        takers: dict[socket.socket, Take] = {
            listener: self.takers.get(listener.kind) for listener in listeners
        }
        if self.balancer is not None:
            self.balancer.listen(takers)
        else:
            self.reactor.stop_listening()
            for one, take in takers.items():
                self.reactor.listen(one, take)
        for listener in given_up:
            listener.close()

    def take_over(self, channel: socket.socket | None, kinds: Sequence[str]) -> None:
        """Replace the listening sockets with those that the router has sent over `channel`.

        `channel` must not be None. `kinds` has the kind of each socket, such as "tls". Raises
        OSError, ValueError.
        """
        assert channel is not None
        self.listen(receive_listeners(channel, kinds))

    # Configuration

    def apply(self, changes: ConfigValues) -> None:
        """Apply changed directives. `settings` already has the new values."""
        settings, dispatcher = self.settings, self.dispatcher
        dispatcher.set_limits(
            int(settings["proto-max-bulk-len"]), int(settings["client-query-buffer-limit"])
        )
        dispatcher.accounts.denials.entries_max = int(settings["acllog-max-len"])
        dispatcher.set_output_limits(settings["client-output-buffer-limit"])
        dispatcher.idle_seconds_max = int(settings["timeout"])
        self.memory.readers = max(int(settings.get("io-workers", 1)), 1)
        if not DESCRIPTORS.isdisjoint(changes):
            allow_clients(settings["maxclients"], settings)

    def client_limit(self) -> int:
        """Return maxmemory-clients in bytes, or 0 for no limit. Percentages are of maxmemory."""
        limit, memory = int(self.settings["maxmemory-clients"]), int(self.settings["maxmemory"])
        if limit < 0:
            limit = memory * -limit // 100
        return max(limit, CLIENT_LIMIT_MIN) if limit else 0

    def apply_tls(self, changes: ConfigValues) -> None:
        """Rebuild the TLS context for new connections, if it is missing or `changes` affects it."""
        if not self.settings["tls-port"]:
            self.tls.context, self._retry_tls_at = None, math.inf
        elif self.tls.context is None or not tls_context.DIRECTIVES.isdisjoint(changes):
            self._load_tls()

    def _load_tls(self) -> None:
        try:
            self.tls.context = tls_context.server_context(self.settings)
            self._retry_tls_at = math.inf
        except tls_context.TlsError:
            # The router has just loaded the same files, so the cause should be temporary.
            self._retry_tls_at = time.monotonic() + TLS_RETRY_SECONDS

    # Upkeep

    def sweep(self) -> None:
        """Do the periodic client housekeeping, such as idle timeouts and trimming buffers.

        Call this several times a second, so that each client is visited once a second.
        """
        now = time.monotonic()
        elapsed = now - self.swept_at
        if elapsed < SWEEP_SECONDS_MIN:
            return
        self.swept_at = now
        self._limit_sockets()
        if now >= self._retry_tls_at:
            self._load_tls()
        self.dispatcher.trim_idle()
        self.admission.evict_from_reserve(self.dispatcher.sessions, self.tls.has_memory)
        self.memory.check(now)
        self.dispatcher.sweep(int(len(self.dispatcher.sessions) * elapsed) + 1)
        self.schedule_flush()

    def _limit_sockets(self) -> None:
        """The kernel's buffers must not fill the room between two sweeps."""
        ample = AMPLE_BYTES * 5 // 4 if self.reactor.send_budget.size else AMPLE_BYTES  # hysteresis
        is_limited = PRESSURE.is_enforced and PRESSURE.room_until(Level.GIVE_BACK) < ample
        budget = max(self._share_of_room(Level.GIVE_BACK), PRESSURE.unit_bytes // 4)
        self.reactor.set_send_budget(budget if is_limited else 0)
        if (size := self._receive_bytes()) != self.reactor.receive_bytes:
            self.reactor.set_receive_buffers(size, self.listeners)

    def _receive_bytes(self) -> int:
        return receive_buffer_bytes(sum(self.admission.connections.values()) * self.memory.readers)

    def flush_before_exit(self) -> None:
        """Hand the clients' remaining output to the kernel, which delivers it after the exit."""
        self.reactor.flush_before_exit(self._share_of_room(Level.DROP))

    def _share_of_room(self, level: Level) -> int:
        """Return what this process's sockets may take of the room before `level`."""
        return max(PRESSURE.room_until(level), 0) // (2 * self.memory.readers)

    # Stats

    def statistics(self) -> dict[str, Any]:
        """Return the client stats, in the form that the router merges for INFO."""
        dispatcher, reactor, admission = self.dispatcher, self.reactor, self.admission
        counts = dispatcher.counts
        return {
            "processed": counts.commands,
            "commands": counts.by_command(),
            "errors": {code.decode(errors="replace"): n for code, n in counts.errors.items()},
            "connections": sum(admission.connections.values()),
            "connections_by_kind": admission.connections,
            "failed_handshakes": self.tls.failed_handshakes,
            "total_connections": admission.total_connections,
            "rejected_connections": admission.rejected_connections,
            "input_bytes": reactor.input_bytes,
            "output_bytes": reactor.output_bytes,
            "reads": reactor.reads,
            "writes": reactor.writes,
            "cycles": reactor.cycles,
            "cycle_us": reactor.cycle_ns // 1000,
            "cycle_us_max": reactor.cycle_ns_max // 1000,
            **dispatcher.accounts.denials.figures,
            **dispatcher.client_figures(),
            "subscriber_bytes": dispatcher.subscriptions.memory if dispatcher.subscriptions else 0,
            **DISCONNECTIONS,
        }

    def reset_statistics(self) -> None:
        self.dispatcher.counts.reset()
        self.dispatcher.accounts.denials.reset()
        self.admission.reset_statistics()
        DISCONNECTIONS.clear()
        self.reactor.input_bytes = 0
        self.reactor.output_bytes = 0
        self.reactor.reads = 0
        self.reactor.writes = 0
        self.reactor.cycles = 0
        self.reactor.cycle_ns = 0
        self.reactor.cycle_ns_max = 0
