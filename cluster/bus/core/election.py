"""Runs failover elections, in which a replica asks the slot-owning primaries for their votes."""

from __future__ import annotations

from typing import Final

from cluster.bus.core import links, ownership
from cluster.bus.core.model import Node
from cluster.bus.core.packets import FAIL, NO_FAILOVER, Kind, Packet
from cluster.bus.core.state import Election, State

DELAY_MS: Final = (500, 1000)
"""The random delay before an election. It lets FAIL reach the voters, and staggers the replicas."""
RANK_DELAY_MS: Final = 1000
DURATION_MS_MIN: Final = 2000
COMPLAINT_MS: Final = 10_000


def campaign(state: State) -> None:
    """Advance this replica's failover election: schedule it, request votes, or take over.

    Does nothing unless the primary has failed or a manual failover is ready for its election.
    """
    primary = state.myself.primary
    if primary is None or not primary.slots or state.is_silent:
        return
    manual = state.manual is not None and state.manual.caught_up
    if not manual and not (primary.flags & FAIL and _is_eligible(state)):
        return
    if not state.server.electable:
        _complain(state, "this replica has stopped applying the replication stream")
        return
    if state.server.is_blank:
        _complain(state, "this replica is empty and has not synced with its primary")
        return
    duration = max(2 * state.settings.node_timeout_ms, DURATION_MS_MIN)
    election = state.election
    if election is None or state.now - election.starts_at > 2 * duration:
        election = state.election = _schedule(state, primary, manual=manual)
    if state.now - election.starts_at > duration:
        _complain(state, f"got {len(election.votes)} of the {state.table.quorum} votes needed")
    elif not election.epoch:
        if not manual and (rank := _rank(state, primary)) > election.rank:
            election.starts_at += (rank - election.rank) * RANK_DELAY_MS
            election.rank = rank
        if state.now >= election.starts_at:
            election.epoch = state.next_epoch()
            state.log(f"Starting a failover election for epoch {election.epoch}.")
            links.send(state, links.everyone(state), Kind.AUTH_REQ)
    elif len(election.votes) >= state.table.quorum:
        state.myself.config_epoch = election.epoch
        state.log(f"Failover election won for epoch {election.epoch}: I'm the new master.")
        ownership.replace_primary(state)


def _is_eligible(state: State) -> bool:
    settings, age_ms = state.settings, state.server.data_age_ms
    if settings.no_failover:
        return False
    # Detecting the failure took one node timeout, which does not count against the replica.
    limit = settings.replication_ping_ms + settings.node_timeout_ms * (settings.validity_factor + 1)
    if settings.validity_factor and (age_ms is None or age_ms > limit):
        _complain(state, "the data is older than cluster-replica-validity-factor allows")
        return False
    return True


def _rank(state: State, primary: Node) -> int:
    """Return how many other electable replicas of `primary` have a higher offset than ours."""
    return sum(
        node.offset > state.server.offset and not node.flags & NO_FAILOVER
        for node in primary.replicas
        if node is not state.myself
    )


def _schedule(state: State, primary: Node, *, manual: bool) -> Election:
    rank = 0 if manual else _rank(state, primary)
    # If the primary fails during CLUSTER FAILOVER, wait only for replicas that have more data.
    is_urgent = state.manual is not None and rank == 0
    delay = 0 if is_urgent else state.rng.randrange(*DELAY_MS) + rank * RANK_DELAY_MS
    state.log(
        f"Start of election delayed for {delay} milliseconds "
        f"(rank #{rank}, offset {state.server.offset})."
    )
    # Send the other replicas our offset, which they need to compute their own rank.
    links.pong(state, [node.link for node in primary.replicas])
    return Election(state.now + delay, rank)


def _complain(state: State, reason: str) -> None:
    if state.now - state.complained_at >= COMPLAINT_MS:
        state.complained_at = state.now
        state.log(f"Currently unable to failover: {reason}")


def on_vote(state: State, voter: Node, packet: Packet) -> None:
    election = state.election
    if election and voter.slots and packet.current_epoch == election.epoch != 0:
        election.votes.add(voter)


def on_request(state: State, candidate: Node, packet: Packet) -> None:
    if not state.myself.slots or state.is_silent:
        return
    if reason := _objection(state, candidate, packet):
        state.warn(f"Failover auth denied to {candidate}: {reason}")
        return
    state.table.last_vote_epoch = packet.current_epoch
    state.dirty = True
    candidate.leader.voted_at = state.now
    state.log(f"Failover auth granted to {candidate} for epoch {packet.current_epoch}")
    links.send(state, [candidate.link or candidate.inbound_link], Kind.AUTH_ACK)


def _objection(state: State, candidate: Node, packet: Packet) -> str:
    table, primary = state.table, candidate.primary
    if packet.current_epoch < table.current_epoch:
        return f"its epoch {packet.current_epoch} is older than {table.current_epoch}"
    if packet.current_epoch <= table.last_vote_epoch:
        return f"already voted for epoch {table.last_vote_epoch}"
    if primary is None:
        return "it does not replicate a known node"
    if not primary.flags & FAIL and not packet.forced:
        return "its master is up"
    if not packet.forced and state.now - primary.voted_at < 2 * state.settings.node_timeout_ms:
        return "recently voted for a replica of the same master"
    if owner := ownership.newer_owner(state, packet):
        return f"{owner} owns some of its slots with a higher epoch"
    return ""
