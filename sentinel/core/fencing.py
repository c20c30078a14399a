"""Picks and promotes the new primary in a failover when min-sync-replicas is set.

No confirmed write may be lost, so the servers must stop changing before they are compared. The
sentinel that leads the failover takes these steps:

1. It *fences* the primary and its replicas: each stops writing and acknowledging writes, and
   promises to take no part in an older election.
2. Each server replies with a *ballot*, which describes its replication state.
3. The sentinel compares the ballots, and tells the winner to become the primary.

The rules for the comparison are in replication/election.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from replication.election.ballot import Ballot, Mode, choose, may_still_serve
from sentinel.core.environment import ErrorReply, Value
from sentinel.core.model import Failover, Group, Server
from sentinel.core.outsiders import may_vote
from sentinel.core.state import State

ELECT: Final = "SHARDIS", "ELECT"
DENIALS: Final = "NOPERM", "ERR unknown"
BALLOT_AGE_MS_MAX: Final = 3000
"""A server counts as answering for this long after an INFO reply. It is polled every second."""
STUCK_MS_MAX: Final = 1500
"""How long a group must seem to need an election before its primary counts as down.

Servers are polled at different times, so their ballots can disagree briefly. This outlasts that.
"""
FLUSH_MS_MAX: Final = 3000
ELECTION_MS: Final = FLUSH_MS_MAX + 1000
"""How long the first leader has before another sentinel may start an election."""
STEP_MS_MAX: Final = 2 * ELECTION_MS
"""How long a leader that still answers has for each further step. A step takes several fsyncs."""
STRAGGLER_MS_MAX: Final = 300
"""How long to wait for further ballots once there is a winner."""
RETRY_MS: Final = 50


def applies(state: State, group: Group) -> bool:
    """Return whether the group's servers enforce min-sync-replicas.

    Such servers refuse an ordinary failover. They must all be told to stop writing before a new
    primary is picked.
    """
    # If no server has answered recently, go by the last report from each.
    servers = _answering(state, group) or [one for one in group.servers if not one.is_foreign]
    modes = [one.ballot and one.ballot.mode for one in servers]
    return Mode.ENFORCING in modes or set(modes) == {Mode.DECIDING}


def can_succeed(state: State, group: Group) -> bool:
    """Return whether an election could pick a primary, judging by the servers' latest INFO.

    An election first makes the servers stop accepting writes, so one that cannot succeed would only
    cause an outage.
    """
    return _winner(group, _shown(state, group), planned=False) is not None


def is_stuck(state: State, group: Group) -> bool:
    """Return whether `group` needs a failover even though its primary is reachable.

    It does if the primary has restarted or stepped down. It also does if a replica rejects the
    primary, having since taken part in a newer election. The condition must last for STUCK_MS_MAX,
    which this function tracks in `group.stuck_since`.
    """
    ballots = _shown(state, group)
    own = ballots.get(group.primary)
    promised = [one.promised for one in ballots.values() if one.mode == Mode.ENFORCING]
    is_blocked = (
        own is not None
        and own.mode != Mode.WAITING
        and bool(promised)
        and not (own.is_serving and own.epoch >= max(promised))
    )
    if not (is_blocked and can_succeed(state, group)):
        group.stuck_since = None
    elif group.stuck_since is None:
        group.stuck_since = state.now
    return group.stuck_since is not None and state.now - group.stuck_since > STUCK_MS_MAX


def note_progress(state: State, group: Group, old: Ballot | None, new: Ballot | None) -> None:
    """Note when a server promises or starts to lead in the election of this sentinel's vote."""
    if old is None or new is None or new.promised != group.vote.epoch:
        return
    if new.promised > old.promised or (new.is_serving and new.epoch > old.epoch):
        group.progressed_at = state.now


def is_progressing(state: State, group: Group) -> bool:
    """Return whether the sentinel that we voted for is alive, and its election is advancing.

    A new election would cancel that one, and then wait for the same slow disks.
    """
    leader = group.peers.get(group.vote.leader)
    return (
        leader is not None
        and leader.link.is_open
        and state.now - leader.endpoint.replied_at < ELECTION_MS
        and state.now - group.progressed_at < STEP_MS_MAX
    )


def check_permission(state: State, group: Group, server: Server) -> None:
    """Periodically test whether `server` lets this sentinel run SHARDIS ELECT.

    Failovers need that command, but an ACL rule or rename-command may block it. The result goes
    into `server.refusal`: a message if it is denied, and "" otherwise.
    """
    is_due = server.refusal or state.now - server.checked_at >= state.timings.info_period
    if server.ballot is None or not is_due or not server.link.ready:
        return

    def on_reply(reply: Value) -> None:
        is_denied = isinstance(reply, ErrorReply) and reply.text.startswith(DENIALS)
        server.refusal = "may not run SHARDIS ELECT" if is_denied else ""

    server.checked_at = state.now
    server.link.send(group.command(server, *ELECT, "CHECK"), on_reply)


def collect(
    state: State, group: Group, failover: Failover, on_ballot: Callable[[], None]
) -> Server | None:
    """Ask the servers to stop writing and report their state, and return the one to promote.

    This does not wait. It returns None until a server can safely be chosen, so call it repeatedly.
    `on_ballot` is called whenever a server's report arrives.
    """
    ballots, primary = failover.ballots, group.primary
    # Ask a healthy primary first, so that its replicas can get its last writes.
    is_flushing = failover.flushes and state.now - failover.stage_since < FLUSH_MS_MAX
    shown = _shown(state, group)
    if is_flushing and primary not in ballots and not primary.is_foreign:
        _ask(state, group, failover, primary, on_ballot)
        return None
    missing = [one for one in shown if one not in ballots]
    for server in missing:
        _ask(state, group, failover, server, on_ballot)
    winner = _winner(group, ballots, planned=failover.coordinated)
    if winner is not None and failover.decided_at is None:
        failover.decided_at = state.now
    is_final = not missing or state.now - (failover.decided_at or state.now) >= STRAGGLER_MS_MAX
    if winner is None or not is_final:
        return None
    # A primary that has not answered may keep serving reads until its lease ends. Wait for that.
    is_leased = state.now < failover.leased_until and may_still_serve(
        _distinct(group, ballots).values()
    )
    return None if is_leased else winner


def promote(
    state: State, group: Group, failover: Failover, on_reply: Callable[[Value], None]
) -> bool:
    """Tell the server `failover.chosen` to become primary. Return whether the request was sent.

    Nothing is sent if that server is disconnected, or if an election request is already in flight
    on its current connection.
    """
    chosen, ballots = failover.chosen, failover.ballots
    assert chosen is not None
    if not _is_unasked(failover, chosen):
        return False
    words = ["LEAD", str(failover.epoch), state.id]
    best = max(one.preference for one in (ballots[chosen], *ballots.values()) if not one.is_damaged)
    if not failover.coordinated and best > ballots[chosen].preference:
        words.append("YIELD")
    failover.asking[chosen] = chosen.link.dialed_at
    chosen.link.send(group.command(chosen, *ELECT, *words), on_reply)
    return True


def _ask(
    state: State, group: Group, failover: Failover, server: Server, on_ballot: Callable[[], None]
) -> None:
    if not _is_unasked(failover, server) or state.now < failover.retry_at.get(server, state.now):
        return

    def on_reply(reply: Value) -> None:
        del failover.asking[server]
        failover.retry_at[server] = state.now + RETRY_MS
        if isinstance(reply, str) and (ballot := Ballot.parse(reply)) and not failover.chosen:
            failover.ballots[server] = ballot
            # The limit keeps a long lease from delaying the failover after a crash. The servers
            # report a lease that exceeds it in `sync_guarantee`.
            lease_ms = min(ballot.lease_ms, group.policy.down_after_milliseconds)
            ends_at = state.now + lease_ms - ballot.silent_ms
            failover.leased_until = max(failover.leased_until, ends_at)
            on_ballot()

    verb = "FLUSH" if failover.flushes and server is group.primary else "PROMISE"
    failover.asking[server] = server.link.dialed_at
    server.link.send(group.command(server, *ELECT, verb, str(failover.epoch), state.id), on_reply)


def _is_unasked(failover: Failover, server: Server) -> bool:
    """Return whether `server` is connected and has no SHARDIS ELECT request in flight."""
    # A request on an earlier connection does not count, because its reply will never arrive.
    return server.link.ready and failover.asking.get(server) != server.link.dialed_at


def _answering(state: State, group: Group) -> list[Server]:
    """Return the servers that have `sentinel-group` configured and have answered INFO recently."""
    return [
        one
        for one in group.servers
        # Do not exclude SDOWN: a server that is waiting to learn its role fails PING.
        if one.asks_sentinels and one.link.is_open and not (one.is_foreign or one.is_outdated)
        # A reply on an earlier connection may predate a restart.
        if one.reported_at >= max(state.now - BALLOT_AGE_MS_MAX, one.link.dialed_at)
    ]


def _shown(state: State, group: Group) -> dict[Server, Ballot]:
    """Return the members' ballots from their latest INFO. O(servers²)"""
    answering = _answering(state, group)
    return {one: one.ballot for one in answering if one.ballot and may_vote(one, answering)}


def _winner(group: Group, ballots: Mapping[Server, Ballot], *, planned: bool) -> Server | None:
    return choose(_distinct(group, ballots), group.primary, planned=planned)


def _distinct(group: Group, ballots: Mapping[Server, Ballot]) -> dict[Server, Ballot]:
    """Return `ballots` with one entry per run ID, so a server with two addresses counts once."""
    by_process = {one.endpoint.run_id: one for one in reversed(group.servers) if one in ballots}
    return {one: ballots[one] for one in by_process.values()}
