"""Agrees with other sentinels that a primary is down (ODOWN), and elects the failover's leader."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sentinel.core.environment import NEVER, Value
from sentinel.core.events import emit, notify
from sentinel.core.model import Group, Peer, Stage, Vote
from sentinel.core.state import State

NO_CANDIDATE: Final = "*"
EPOCH_MAX: Final = 2**63 - 1
ANSWER_LIFETIME_PERIODS: Final = 5
RETRY_JITTER_MS: Final = 1000


def observe_epoch(state: State, group: Group, epoch: int) -> None:
    if epoch > state.epoch:
        state.epoch, state.dirty = epoch, True
        emit(state, "+new-epoch", str(epoch), group)


def cast_vote(state: State, group: Group, vote: Vote) -> bool:
    """Record and save this sentinel's vote, and return whether the vote was cast.

    It is not cast if its epoch is stale or already voted in, or if the save fails.
    """
    if not group.vote.epoch < vote.epoch <= EPOCH_MAX or vote.epoch < state.epoch:
        return False
    epoch, previous = state.epoch, group.vote
    state.epoch, group.vote = vote.epoch, vote
    if not state.save():
        state.epoch, group.vote = epoch, previous
        return False
    if vote.epoch > epoch:
        emit(state, "+new-epoch", str(vote.epoch), group)
    group.progressed_at = NEVER
    group.attempted_at = state.now + state.rng.randrange(RETRY_JITTER_MS)
    return True


def announce_vote(state: State, group: Group) -> None:
    emit(state, "+vote-for-leader", f"{group.vote.leader} {group.vote.epoch}", group)


def answer(state: State, host: str, port: int, wanted: Vote) -> tuple[int, str, int]:
    """Answer SENTINEL IS-MASTER-DOWN-BY-ADDR, and cast the vote `wanted` if possible.

    Return (1 if the primary at `host` and `port` is down else 0, leader, epoch). The last two
    describe our latest vote. They are "*" and 0 if the primary is unknown or no vote was requested.
    """
    address = state.address(host, port)
    for group in state.groups.values():
        if group.primary.address.matches(address):
            down = int(group.primary.is_down and not state.is_tilted)
            if wanted.leader == NO_CANDIDATE:
                return down, NO_CANDIDATE, 0
            if cast_vote(state, group, wanted):
                announce_vote(state, group)
            return down, group.vote.leader or NO_CANDIDATE, group.vote.epoch
    return 0, NO_CANDIDATE, 0


def canvass(state: State, group: Group, on_answer: Callable[[], None]) -> None:
    """Ask the other sentinels if the primary is down, and for their vote if we are a candidate.

    Does nothing while we see the primary as up, except to get votes for SENTINEL FAILOVER
    COORDINATED. `on_answer` is called after each reply.
    """
    primary, failover = group.primary, group.failover
    is_planned = failover and failover.coordinated and failover.stage is Stage.ELECTION
    if not (primary.is_down or is_planned):
        return
    wanted = Vote(NO_CANDIDATE, state.epoch)
    if failover and (failover.forced or failover.stage is Stage.ELECTION):
        wanted = Vote(state.id, failover.epoch)
    question = [*state.words(primary.address), str(wanted.epoch), wanted.leader]

    def record(peer: Peer, reply: Value) -> None:
        if group.primary is not primary or peer.endpoint.is_misaddressed:
            return
        match reply:
            case [int(down), str(leader), int(epoch)]:
                peer.answered_at, peer.sees_down = state.now, down == 1
                if leader != NO_CANDIDATE:
                    peer.vote = Vote(leader, epoch)
                on_answer()

    for peer in group.peers.values():
        if peer.link.ready and state.now - peer.asked_at >= state.timings.ask_period:
            peer.asked_at = state.now
            peer.link.send(["SENTINEL", "is-master-down-by-addr", *question], partial(record, peer))


def update_odown(state: State, group: Group) -> None:
    oldest = state.now - ANSWER_LIFETIME_PERIODS * state.timings.ask_period
    for peer in group.peers.values():
        peer.sees_down &= peer.answered_at >= oldest
    agreeing = 1 + sum(peer.sees_down for peer in group.peers.values())
    down = group.primary.is_down and agreeing >= group.policy.quorum
    if down and group.odown_since is None:
        group.odown_since = state.now
        notify(state, group, "+odown", detail=f"#quorum {agreeing}/{group.policy.quorum}")
    elif not down and group.odown_since is not None:
        group.odown_since = None
        notify(state, group, "-odown")


def has_won(state: State, group: Group, epoch: int) -> bool:
    """Return whether this sentinel has enough votes to lead the failover in `epoch`.

    Return False if it has since voted in a later epoch.
    """
    ours = Vote(state.id, epoch)
    votes = 1 + sum(peer.vote == ours for peer in group.peers.values())
    return group.vote == ours and votes >= max(group.majority, group.policy.quorum)
