"""Makes a process refuse commands on the router's orders, or while the server is unhealthy.

The router gives such an order while the data is loading, for example.

A period of bad health, such as when a shard of a replicated server is stuck, is called a fault.
Each process detects faults for itself (actors/ipc/health), so this works even if the router is
stuck.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, Protocol

from actors.ipc.health import Health
from actors.ipc.messages import Refuse
from protocol.commands import F
from protocol.errors import NO_REPLICAS, READ_ONLY, STUCK, UNCONFIRMED
from sessions.core.dispatcher import Dispatcher
from sessions.core.session import Session
from sessions.host.clients import sessions_of
from sessions.host.holding import Holding
from sessions.net.held import SENTINEL_CHANNEL
from sessions.net.reactor import Reactor

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

NO_REFUSALS: Final = {"loading": False, "writes": b""}
LASTING_ERRORS: Final = (b"DAMAGED", b"READONLY")
"""These errors are not replaced by a fault's error, because they tell the client more."""
FENCING_ERRORS: Final = (*LASTING_ERRORS, NO_REPLICAS, UNCONFIRMED, STUCK, b"NOPRIMARY")
DISMISS_SECONDS: Final = 5
"""The interval at which a replicated server disconnects its active clients during a fault."""
AFTER_WRITES: Final = frozenset({"EXEC", "WAIT", "WAITAOF"})
DATA_FLAGS: Final = F.WRITE | F.READONLY | F.NO_MANDATORY_KEYS

logger = logging.getLogger("shardis")


class Scripts(Protocol):
    refused_writes: bytes | None
    refused_data: bytes | None


def _needs_primary(session: Session) -> bool:
    """Whether a client is using the dataset, and so should reconnect to the new primary.

    This means a recently active client whose last command was a read, write, EXEC, WAIT or WAITAOF.
    """
    name = session.last_command_name.upper()
    is_active = session.idle_seconds <= DISMISS_SECONDS or session.blocked or session.unanswered
    if not is_active or name not in session.table:
        return False
    # Writes alone would not do: a client may follow a refused write with a read or a WAIT.
    return name in AFTER_WRITES or bool(session.table[name].flags & DATA_FLAGS)


def _awaits_pushes(session: Session) -> bool:
    """Whether a client relies on push messages, which would stop unnoticed after a failover.

    This covers subscribers and tracking clients. It excludes sentinels, which use this server's
    pub/sub to announce the new primary to each other.
    """
    if session.tracker is not None and "on" in session.trackers.flags_of(session):
        return True
    kinds = session.subscribed.by_kind if session.subscribed is not None else ()
    return any(name != SENTINEL_CHANNEL for names in kinds for name in names)


def _has_just_read(session: Session) -> bool:
    return bool(session.table[session.last_command_name.upper()].flags & F.READONLY)


class Guard:
    """Makes one process refuse commands on the router's orders, or while the server is unhealthy.

    This covers the commands of both clients and Lua scripts. `settings` is the live configuration.
    """

    def __init__(
        self,
        health: Health,
        settings: ConfigValues,
        scripts: Scripts,
        reactor: Reactor | None,  # None in a process that accepts no clients
        holding: Holding | None = None,  # can refuse commands too, for min-sync-replicas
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

        That is the case if there are too few replicas, or if writes get one of FENCING_ERRORS, such
        as READONLY or DAMAGED.
        """
        return bool(self._applied["writes"].startswith(FENCING_ERRORS)) or self._lacks_replicas()

    @property
    def is_cut_off(self) -> bool:
        """Whether the server is fenced for more than the lag of replicas that still follow it."""
        return self.is_fenced and (
            self._applied["writes"].removeprefix(NO_REPLICAS).startswith(FENCING_ERRORS)
            or (self._holding is not None and self._holding.refuses_writes)
            or self._lacks(self._health.heard_replicas)
        )

    @property
    def is_loading(self) -> bool:
        return bool(self._applied["loading"])

    def order(self, refusals: Refuse) -> None:
        """Apply the router's message that says which commands this process must refuse.

        It replaces the previous such message. The sender is router/control/clients/refusals.py.
        """
        self._ordered = {name: value for name, value in refusals.items() if name != "op"}
        self.refresh()

    def refresh(self) -> None:
        refusals = dict(self._ordered)
        if not refusals["writes"] and self._lacks_replicas():
            refusals["writes"] = NO_REPLICAS
        # A promotion pauses new writes until its stream has begun, but not the scripts in flight.
        is_read_only = self._settings["replicaof"] and self._settings["replica-read-only"]
        self._scripts.refused_writes = refusals["writes"] or (READ_ONLY if is_read_only else None)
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
            # Writes in flight may still run, and may be lost in a failover. So neither an error
            # nor a late OK would be a correct reply.
            if count := dispatcher.disconnect_writers():
                logger.warning("Disconnected %d clients whose writes were in flight", count)
            if fault:  # paused writes get the error now, instead of waiting through the failover
                dispatcher.retry_paused()
                dispatcher.host.schedule_flush()
        if fault and self._health.is_replicated and time.monotonic() >= self._dismiss_at:
            self._dismiss_clients(dispatcher)
        self.on_refresh()

    def _dismiss_clients(self, dispatcher: Dispatcher) -> None:
        """Disconnect the clients that need the primary, so that they ask a sentinel for it again.

        After a failover, the sentinels normally do this with CLIENT KILL. But an unhealthy server
        may never run that command.
        """
        self._dismiss_at = time.monotonic() + DISMISS_SECONDS
        is_replica = bool(self._settings["replicaof"])
        for session in list(sessions_of(dispatcher)):
            uses_data = _needs_primary(session) and not (is_replica and _has_just_read(session))
            if uses_data or _awaits_pushes(session):
                session.abort()
        dispatcher.host.schedule_flush()

    def _lacks_replicas(self) -> bool:
        return self._lacks(self._health.good_replicas)

    def _lacks(self, count_replicas: Callable[[int], int]) -> bool:
        settings = self._settings
        wanted, lag_max = settings["min-replicas-to-write"], settings["min-replicas-max-lag"]
        if not wanted or not lag_max or settings["replicaof"]:
            return False
        return bool(count_replicas(lag_max * 1000) < wanted)
