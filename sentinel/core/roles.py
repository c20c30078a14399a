"""Changes servers' roles, and reconfigures servers that disagree with the sentinel's view."""

from __future__ import annotations

from typing import Final

from sentinel.core.environment import NEVER, Value
from sentinel.core.events import notify
from sentinel.core.health import has_healthy_primary, log_error
from sentinel.core.model import Group, Server
from sentinel.core.state import State

DEMOTION_GRACE_HELLOS: Final = 4
KILL_CLIENTS: Final = (("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "KILL", "TYPE", "pubsub"))


def assign(state: State, group: Group, server: Server, primary: Server | None) -> bool:
    """Tell `server` to replicate `primary`, or to become a primary if `primary` is None.

    Return False if the connection to `server` is down or backlogged, or if it belongs to another
    group. True means only that the commands were sent: a later INFO shows whether they worked.
    """
    if not server.link.ready or server.is_foreign:
        return False

    def on_exec(reply: Value) -> None:
        for result in reply if isinstance(reply, list) else [reply]:
            log_error(state, group, server, "A reconfiguration command", result)

    for words in (
        ("MULTI",),
        *([("FAILOVER", "ABORT")] if server.is_failing_over else []),
        ("SLAVEOF", *(state.words(primary.address) if primary else ("NO", "ONE"))),
        ("CONFIG", "REWRITE"),
        *KILL_CLIENTS,  # so that they ask a sentinel for the primary again
    ):
        server.link.send(group.command(server, *words))
    server.link.send(group.command(server, "EXEC"), on_exec)
    server.polled_at = NEVER
    return True


def follows(state: State, replica: Server, primary: Server) -> bool:
    if not replica.replication.upstream[1]:  # port 0 marks a placeholder; do not resolve its host
        return False
    upstream = state.address(*replica.replication.upstream)
    return replica.role == "slave" and primary.address.matches(upstream)


def is_alias(server: Server, other: Server) -> bool:
    """Return whether two entries have the same run ID, and so are one server with two addresses.

    Such a server must not be told to replicate from itself.
    """
    return bool(server.endpoint.run_id) and server.endpoint.run_id == other.endpoint.run_id


def repair(state: State, group: Group, server: Server) -> None:
    """Make `server` replicate the group's primary, if it has failed to do so for too long.

    For example, this turns an old primary that returns after a failover into a replica.
    """
    primary, now, timings = group.primary, state.now, state.timings
    if server is primary or is_alias(server, primary) or follows(state, server, primary):
        return
    if group.failover or not has_healthy_primary(state, group):
        return
    # Wait first, because this sentinel may be the one that is out of date. A newer configuration
    # may yet arrive, or a failover's leader may still be reconfiguring replicas (parallel-syncs).
    if server.role == "master":
        event, grace = "+convert-to-slave", DEMOTION_GRACE_HELLOS * timings.publish_period
    else:
        event, grace = "+fix-slave-config", group.policy.failover_timeout
    since = max(server.upstream_since, server.last_down_at, server.repaired_at)
    if now - since > grace and assign(state, group, server, primary):
        server.repaired_at = now
        notify(state, group, event, server)
