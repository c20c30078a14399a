"""Detects failed nodes, and decides whether this node may serve clients.

A node is flagged PFAIL when it does not answer this node in time. It is flagged FAIL once a quorum
of primaries reports it as failing.
"""

from __future__ import annotations

from typing import Final

from cluster.bus.core import bitmap, links, membership
from cluster.bus.core.model import Node
from cluster.bus.core.packets import (
    FAIL,
    FAILING,
    HANDSHAKE,
    MYSELF,
    NO_ADDRESS,
    PFAIL,
    Failure,
    Kind,
)
from cluster.bus.core.state import State

PROBE_MS: Final = 1000
PROBE_SAMPLES: Final = 5
CONNECT_MS_MIN: Final = 1000
STARTUP_DELAY_MS: Final = 2000
REJOIN_MS_MIN: Final = 500
REJOIN_MS_MAX: Final = 5000


def watch(state: State) -> None:
    """Connect to and ping the other nodes, and flag unresponsive ones as PFAIL. O(nodes)"""
    now = state.now
    fresh = now - (state.settings.ping_interval_ms or state.settings.node_timeout_ms // 2)
    due = [
        node
        for node in state.nodes.values()
        if node.pong_received < fresh or node.ping_sent is not None or node.link is None
    ]
    state.suspects = [node for node in due if node.flags & PFAIL]
    for node in due:
        if node is not state.myself:
            _watch_node(state, node)
    if now - state.probed_at >= PROBE_MS:
        state.probed_at = now
        sample = state.rng.choices(list(state.nodes.values()), k=PROBE_SAMPLES)
        if idle := [node for node in sample if node.link and node.ping_sent is None]:
            links.ping(state, min(idle, key=lambda node: node.pong_received))


def _watch_node(state: State, node: Node) -> None:
    now, timeout = state.now, state.settings.node_timeout_ms
    patience = max(timeout, CONNECT_MS_MIN)
    if node.flags & HANDSHAKE and now - node.created_at > patience:
        membership.remove(state, node)
        return
    if node.link is None and not node.flags & NO_ADDRESS:
        links.connect(state, node)
    if node.ping_sent is None:
        links.ping(state, node)
        return
    quiet_ms = now - max(node.ping_sent, node.heard_at)
    overdue = quiet_ms > timeout // 2 or now - node.ping_sent > 2 * patience
    if overdue and node.link and now - node.link.created_at > patience:
        links.close(state, node.link)  # reconnect, in case only the connection is broken
    if quiet_ms > timeout and not node.flags & (FAILING | HANDSHAKE):
        node.flags |= PFAIL
        state.suspects.append(node)
        state.version += 1
        if state.myself.slots:
            # Tell the node's replicas at once, so that they reach a quorum of reports sooner.
            links.pong(state, [replica.link for replica in node.replicas])
        confirm_failure(state, node)


def reporters(state: State, node: Node) -> list[Node]:
    """Return the primaries that recently reported `node` as failing, and drop older reports."""
    oldest = state.now - 2 * state.settings.node_timeout_ms
    node.reports = {reporter: at for reporter, at in node.reports.items() if at >= oldest}
    return list(node.reports)


def confirm_failure(state: State, node: Node) -> None:
    if node.flags & FAILING != PFAIL:
        return
    witnesses = [state.myself, *reporters(state, node)]
    if sum(witness.is_primary for witness in witnesses) >= state.table.quorum:
        state.log(f"Marking node {node} as failing (quorum reached).")
        _mark_failed(state, node)
        links.send(state, links.everyone(state), Kind.FAIL, Failure(node.id))


def on_failure(state: State, sender: Node, failure: Failure) -> None:
    node = state.nodes.get(failure.id)
    if node and not node.flags & (FAIL | MYSELF):
        state.log(f"FAIL message received from {sender} about {node}")
        _mark_failed(state, node)


def _mark_failed(state: State, node: Node) -> None:
    node.flags = node.flags & ~PFAIL | FAIL
    node.failed_at = state.now
    state.changed()


def on_pong(state: State, node: Node) -> None:
    node.pong_received, node.ping_sent = state.now, None
    # A failed slot owner stays failed for a while, so that its replica can finish the election.
    in_grace = node.slots and state.now - node.failed_at <= 2 * state.settings.node_timeout_ms
    if node.flags & FAIL and not in_grace:
        state.log(f"Clear FAIL state for node {node}: it is reachable again.")
    elif not node.flags & PFAIL:
        return
    node.flags &= ~FAILING
    state.changed()


def assess(state: State) -> None:
    """Decide whether this node sees the cluster as up, and store the answer in `state.ok`.

    The server may serve keys only while it is true.
    """
    now, settings = state.now, state.settings
    # A primary may have been replaced while it was down, unhealthy or partitioned. It therefore
    # waits a while before it serves again, so that it can learn of any failover.
    if now - state.active_at > max(settings.node_timeout_ms, settings.lease_ms):
        state.writable_at = max(state.writable_at, now + STARTUP_DELAY_MS)
    if not state.has_majority:
        delay = min(max(settings.node_timeout_ms, REJOIN_MS_MIN), REJOIN_MS_MAX)
        state.writable_at = max(state.writable_at, now + delay)
    if not state.is_silent:
        state.active_at = now
    if state.assessed_version != state.version:
        state.assessed_version = state.version
        voters = state.table.voters
        state.has_majority = sum(not node.flags & FAILING for node in voters) > len(voters) // 2
        state.is_covered = sum(node.slots for node in voters if not node.flags & FAIL) == bitmap.ALL
    if state.myself.is_replica:
        state.writable_at = now
    ok = (
        state.has_majority
        and (state.is_covered or not settings.require_full_coverage)
        and state.writable_at <= now < state.active_at + settings.lease_ms
    )
    if ok != state.ok:
        state.ok = ok
        state.version += 1
        (state.log if ok else state.warn)(f"Cluster state changed: {'ok' if ok else 'fail'}")
