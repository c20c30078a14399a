"""Decides which commands a process refuses, based on the router's orders and the server's health.

The health check works without the router. See actors/ipc/health.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from actors.ipc.health import Health
from actors.ipc.messages import Refuse
from protocol.commands import F
from protocol.errors import NO_REPLICAS, STUCK, UNCONFIRMED
from sessions.core.dispatcher import Dispatcher
from sessions.core.session import Session
from sessions.host.clients import sessions_of
from sessions.host.holding import Holding
from sessions.net.held import SENTINEL_CHANNEL
from sessions.net.reactor import Reactor

NO_REFUSALS: Final = {"loading": False, "writes": b""}
LASTING_ERRORS: Final = (b"DAMAGED", b"READONLY")
"""These take precedence over a fault, because they tell the client more."""
FENCING_ERRORS: Final = (*LASTING_ERRORS, NO_REPLICAS, UNCONFIRMED, STUCK, b"NOPRIMARY")
DISMISS_SECONDS: Final = 5
"""During a fault, a primary disconnects the clients that use its data this often."""
AFTER_WRITES: Final = frozenset({"EXEC", "WAIT", "WAITAOF"})
DATA_FLAGS: Final = F.WRITE | F.READONLY | F.NO_MANDATORY_KEYS

logger = logging.getLogger("shardis")


class Scripts(Protocol):
    refused_writes: bytes | None
    refused_data: bytes | None


def _needs_primary(session: Session) -> bool:
    """Whether a client is actively using the dataset.

    Reads and WAIT count, because they can follow a refused write.
    """
    name = session.last_command_name.upper()
    is_active = session.idle_seconds <= DISMISS_SECONDS or session.blocked or session.unanswered
    if not is_active or name not in session.table:
        return False
    return name in AFTER_WRITES or bool(session.table[name].flags & DATA_FLAGS)


def _awaits_pushes(session: Session) -> bool:
    """Whether a client only waits for pushes, so that it would never notice a failover.

    This covers subscribers and client-side caches, but not sentinels, which announce the new
    primary to each other here.
    """
    if session.tracker is not None and "on" in session.trackers.flags_of(session):
        return True
    kinds = session.subscribed.by_kind if session.subscribed is not None else ()
    return any(name != SENTINEL_CHANNEL for names in kinds for name in names)


def _has_just_read(session: Session) -> bool:
    return bool(session.table[session.last_command_name.upper()].flags & F.READONLY)


class Guard:
    """Makes a process refuse commands when the router orders that, or the server is unhealthy.

    This applies to its scripts, and to its clients if it has a `reactor`. `settings` is the live
    configuration.
    """

    def __init__(
        self,
        health: Health,
        settings: Mapping[str, Any],
        scripts: Scripts,
        reactor: Reactor | None,
        holding: Holding | None = None,
    ) -> None:
        self._holding = holding
        self._health = health
        self._settings = settings
        self._scripts = scripts
        self._reactor = reactor
        self._ordered: Mapping[str, Any] = NO_REFUSALS
        self._applied: Mapping[str, Any] = NO_REFUSALS
        self._faults = health.faults
        self._dismiss_at = time.monotonic() + DISMISS_SECONDS
        self.on_refresh: Callable[[], None] = lambda: None
        if reactor is not None:
            reactor.poll_word(health.state, self.refresh)
        if holding is not None:
            holding.on_change = self.refresh

    @property
    def is_fenced(self) -> bool:
        """Whether writes are refused for a reason that should send clients to another server.

        The reasons are FENCING_ERRORS, and having too few replicas.
        """
        return bool(self._applied["writes"].startswith(FENCING_ERRORS)) or self._lacks_replicas()

    @property
    def is_loading(self) -> bool:
        return bool(self._applied["loading"])

    def order(self, refusals: Refuse) -> None:
        """Apply the refusals that the router has ordered: see router/control/clients/refusals."""
        self._ordered = {name: value for name, value in refusals.items() if name != "op"}
        self.refresh()

    def refresh(self) -> None:
        refusals = dict(self._ordered)
        if not refusals["writes"] and self._lacks_replicas():
            refusals["writes"] = NO_REPLICAS
        self._scripts.refused_writes = refusals["writes"] or None
        self._scripts.refused_data = refusals.get("data") or None
        if self._reactor is None:
            return
        dispatcher, faults = self._reactor.dispatcher, self._health.faults
        if (holding := self._holding) is not None:
            holding.refresh()
            if holding.refuses_writes and not refusals["writes"]:
                refusals["writes"] = UNCONFIRMED
            if holding.refuses_reads and not refusals.get("data"):
                refusals["data"] = UNCONFIRMED
        if fault := self._health.fault:
            for name in ("writes", "ping") if self._health.is_replicated else ("ping",):
                if not refusals.get(name, b"").startswith(LASTING_ERRORS):
                    refusals[name] = STUCK + fault.encode()
        if refusals != self._applied:
            self._applied = refusals
            dispatcher.set_refusals(**refusals)
        if faults != self._faults:
            self._faults, self._dismiss_at = faults, time.monotonic() + DISMISS_SECONDS
            # These writes may still be executed, so an error would be as wrong as a late OK.
            if count := dispatcher.disconnect_writers():
                logger.warning("Disconnected %d clients whose writes were in flight", count)
            if fault:  # paused writes get the error now, instead of waiting through the failover
                dispatcher.retry_paused()
                dispatcher.host.schedule_flush()
        if fault and self._health.is_replicated and time.monotonic() >= self._dismiss_at:
            self._dismiss_clients(dispatcher)
        self.on_refresh()

    def _dismiss_clients(self, dispatcher: Dispatcher) -> None:
        """Disconnect the clients that use data or await pushes, so that they find the new primary.

        Clients ask the sentinels for the primary only when they reconnect. Sentinels tell a former
        primary to disconnect its clients, but a stuck server may not execute that command.
        """
        self._dismiss_at = time.monotonic() + DISMISS_SECONDS
        is_replica = bool(self._settings["replicaof"])
        for session in list(sessions_of(dispatcher)):
            uses_data = _needs_primary(session) and not (is_replica and _has_just_read(session))
            if uses_data or _awaits_pushes(session):
                session.abort()
        dispatcher.host.schedule_flush()

    def _lacks_replicas(self) -> bool:
        settings = self._settings
        wanted, lag_max = settings["min-replicas-to-write"], settings["min-replicas-max-lag"]
        if not wanted or not lag_max or settings["replicaof"]:
            return False
        return bool(self._health.good_replicas(lag_max * 1000) < wanted)
