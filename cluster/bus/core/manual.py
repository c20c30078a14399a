"""Implements CLUSTER FAILOVER.

The primary pauses writes. The replica catches up with it, and then starts an election.
"""

from __future__ import annotations

from typing import Final

from cluster.bus.core import links
from cluster.bus.core.model import Node
from cluster.bus.core.packets import Kind
from cluster.bus.core.state import Handover, ManualFailover, State

TIMEOUT_MS: Final = 5000
PAUSE_MS: Final = TIMEOUT_MS + 1000
"""How long the primary pauses writes. It exceeds the timeout, to cover a last-moment election."""
PROMOTION_MS: Final = 10_000
"""How long writes stay paused once the election starts.

This must cover the promotion, because the winner announces itself only when that is complete.
"""


def start(state: State, primary: Node, *, force: bool) -> None:
    state.manual = ManualFailover(state.now + TIMEOUT_MS, caught_up=force)
    state.election = None
    state.log(f"{'Forced' if force else 'Manual'} failover user request accepted.")
    if not force:
        links.send(state, [primary.link], Kind.MFSTART)


def on_request(state: State, replica: Node) -> None:
    if replica.primary is state.myself and state.myself.is_primary and not state.is_silent:
        state.log(f"Manual failover requested by replica {replica}.")
        state.handover = Handover(replica, state.now + PAUSE_MS)
        state.version += 1


def on_election(state: State, candidate: Node) -> None:
    if state.handover and state.handover.replica is candidate:
        state.handover.pause_until = state.now + PROMOTION_MS
        state.version += 1


def on_paused(state: State, sender: Node) -> None:
    if state.manual and sender is state.myself.primary:
        state.manual.target_offset = sender.offset


def report_offset(state: State) -> None:
    """Send this primary's final offset to the replica that is running CLUSTER FAILOVER.

    Do nothing unless writes are paused and the replica shares this primary's replication history.
    """
    if state.handover and state.offers_handover:
        links.ping(state, state.handover.replica)


def advance(state: State) -> None:
    manual, handover = state.manual, state.handover
    if (manual and state.now > manual.deadline) or (handover and state.now > handover.pause_until):
        state.warn("Manual failover timed out.")
        state.manual = state.handover = None
        state.version += 1
    elif manual and not manual.caught_up and manual.target_offset == state.server.offset:
        # Equal offsets count only while the replication link is up. Otherwise our offset may belong
        # to a replication history that the primary has abandoned.
        manual.caught_up = state.server.is_linked
