"""Promotes a replica in a coordinated failover, by sending FAILOVER to the current primary.

The primary pauses writes until the chosen replica has them all, so none is lost.
"""

from __future__ import annotations

from typing import Final

from sentinel.core import roles
from sentinel.core.environment import NEVER, Value
from sentinel.core.events import notify
from sentinel.core.health import log_error
from sentinel.core.model import Failover, Group, Server
from sentinel.core.state import State

PAUSE_MS_MIN: Final = 3000
"""The shortest TIMEOUT for FAILOVER. Replicas acknowledge their offset only once a second."""


def request(state: State, group: Group, failover: Failover, chosen: Server) -> None:
    """Send FAILOVER TO, which asks the primary to hand its role to the replica `chosen`.

    Repeated calls send the command only once.
    """
    primary = group.primary
    # Poll both servers with INFO at once, to follow the progress of the failover.
    for server in (primary, chosen):
        if server.answered_at is not None:
            server.polled_at = NEVER
    if chosen in failover.ordered_at or not primary.link.ready:
        return

    def on_reply(reply: Value) -> None:
        failover.answered_at = state.now
        log_error(state, group, primary, "FAILOVER", reply)

    # FAILOVER compares hosts as strings, so use the host that the primary lists for the replica.
    names = [one for one in primary.listed if chosen.address.matches(state.address(*one))]
    host, port = names[0] if names else (chosen.address.host, chosen.address.port)
    # Keep the write pause short: it blocks other sentinels' hellos, and the PINGs behind them.
    timeout = min(
        group.policy.failover_timeout, max(group.policy.down_after_milliseconds // 2, PAUSE_MS_MIN)
    )
    words = "TO", host, str(port), "TIMEOUT", str(timeout)
    primary.link.send(group.command(primary, "FAILOVER", *words), on_reply)
    failover.ordered_at[chosen] = state.now
    notify(state, group, "+failover-state-wait-promotion", chosen)


def has_failed(group: Group, failover: Failover) -> bool:
    """Whether the primary has refused or aborted the FAILOVER command from this sentinel."""
    primary = group.primary
    is_current = NEVER < failover.answered_at < primary.reported_at
    return is_current and primary.role == "master" and not primary.is_failing_over


def cancel(group: Group) -> None:
    """Send FAILOVER ABORT to the primary, so that it resumes accepting writes.

    FAILOVER's own timeout is not enough: it does not apply if the target replica fails after it has
    caught up.
    """
    if group.primary.link.is_open:
        group.primary.link.send(group.command(group.primary, "FAILOVER", "ABORT"))
        group.primary.polled_at = NEVER


def finish(group: Group, chosen: Server) -> None:
    """Run CONFIG REWRITE on the old and the new primary, and disconnect the old primary's clients.

    The clients then ask a sentinel for the new primary.
    """
    for server, kills in ((chosen, ()), (group.primary, roles.KILL_CLIENTS)):
        if server.link.is_open:
            for words in (*kills, ("CONFIG", "REWRITE")):
                server.link.send(group.command(server, *words))
