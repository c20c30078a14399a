"""Runs a failover, on the sentinel that tries to lead it. The stages are:

1. ELECTION: win the votes of the other sentinels.
2. SELECTION: choose the replica to promote.
3. PROMOTION: tell it to become the primary, and wait until it reports that it has.
4. RECONFIGURATION: point the other replicas at it, and publish +switch-master.

Until stage 3 ends, a timeout aborts the attempt. After that, there is no way back: the new
configuration is saved and advertised, and any sentinel can finish the work (`roles.repair`).

With min-sync-replicas, stages 2 and 3 use the stricter protocol in fencing.py.
"""

from __future__ import annotations

from typing import Final

from sentinel.core import election, fencing, gossip, handover, roles
from sentinel.core.environment import NEVER, Value
from sentinel.core.events import notify, reconfigure_clients
from sentinel.core.health import log_error
from sentinel.core.membership import switch_primary
from sentinel.core.model import Failover, Group, Server, Stage, Sync, Vote
from sentinel.core.selection import best_replica
from sentinel.core.state import State

AFTER_ELECTION: Final = "crash-after-election"
AFTER_PROMOTION: Final = "crash-after-promotion"
CRASH_POINTS: Final = (AFTER_ELECTION, AFTER_PROMOTION)
FRESH_OFFSETS_WAIT_MS: Final = 2000


def is_due(state: State, group: Group) -> bool:
    if group.odown_since is None or group.failover is not None:
        return False
    delay = 2 * group.policy.failover_timeout
    if fencing.applies(state, group):
        if not fencing.can_succeed(state, group) or fencing.is_progressing(state, group):
            return False
        # Retry early, because the last leader may have died and left the servers stopped. A new
        # election is always safe. The delay doubles with each attempt, so a slow one can finish.
        delay = min(delay, max(fencing.ELECTION_MS, group.attempted_at - group.odown_since))
    return state.now - group.attempted_at >= delay


def start(state: State, group: Group, *, forced: bool, coordinated: bool = False) -> bool:
    """Start a failover by voting for ourselves in the next epoch.

    Return False if the vote cannot be saved. A `forced` failover needs no votes from other
    sentinels. A `coordinated` one hands over the primary role without losing writes. With
    min-sync-replicas, `forced` is treated as `coordinated`.
    """
    if fenced := fencing.applies(state, group):
        # A majority of sentinels must know of every election. A restarted server learns the latest
        # epoch by asking a majority, so it could miss a forced one.
        forced, coordinated = False, coordinated or forced
    if not election.cast_vote(state, group, Vote(state.id, state.epoch + 1)):
        return False
    group.failover = Failover(state.epoch, forced, state.now, state.now, coordinated=coordinated)
    if fenced:
        primary, since = group.primary, group.primary.endpoint.waiting_since
        is_silent = since is not None and state.now - since > group.policy.down_after_milliseconds
        group.failover.fenced = True
        group.failover.flushes = primary.role == "master" and primary.link.is_open and not is_silent
    notify(state, group, "+try-failover")
    election.announce_vote(state, group)
    for peer in group.peers.values():
        peer.asked_at = NEVER
    for replica in group.replicas:
        replica.polled_at = NEVER
    return True


def advance(state: State, group: Group) -> None:
    """Advance the group's failover through as many stages as possible now."""
    steps = FENCED_STEPS if group.failover and group.failover.fenced else STEPS
    for stage, step in steps.items():
        if group.failover and group.failover.stage is stage:
            step(state, group, group.failover)


def _count_votes(state: State, group: Group, failover: Failover) -> None:
    timeout = min(state.timings.election_timeout, group.policy.failover_timeout)
    if failover.forced or election.has_won(state, group, failover.epoch):
        notify(state, group, "+elected-leader")
        if AFTER_ELECTION in state.crash_points:
            state.environment.crash()
        failover.stage, failover.stage_since = Stage.SELECTION, state.now
        notify(state, group, "+failover-state-select-slave")
    elif state.now - failover.stage_since > timeout:
        _abort(state, group, "not-elected")


def _select(state: State, group: Group, failover: Failover) -> None:
    if state.now - failover.stage_since < FRESH_OFFSETS_WAIT_MS and any(
        replica.reported_at < failover.started_at and not replica.is_down
        for replica in group.replicas
    ):
        return
    if not (failover.forced or failover.coordinated) and _has_resumed(state, group):
        _abort(state, group, "master-is-back")
        return
    failover.chosen = best_replica(state, group)
    if failover.chosen is None:
        _abort(state, group, "no-good-slave")
        return
    failover.stage, failover.stage_since = Stage.PROMOTION, state.now
    notify(state, group, "+selected-slave", failover.chosen)
    notify(state, group, "+failover-state-send-slaveof-noone", failover.chosen)


def _has_resumed(state: State, group: Group) -> bool:
    """Return whether the primary has restarted and taken its role back, so no failover is needed.

    This can happen before it answers our next PING, so it may still be marked as down.
    """
    primary = group.primary
    if not primary.asks_sentinels:
        return False
    # A restarted server with `sentinel-group` set becomes the primary again if no replica is
    # eligible for promotion. The replicas then sync with it and become eligible, so we could
    # promote one needlessly.
    was_asking = primary.role == "slave" and not primary.replication.upstream[1]
    if was_asking and state.now - primary.reported_at < FRESH_OFFSETS_WAIT_MS:
        return any(
            one.replication.link_up and one.reported_at >= primary.reported_at
            for one in group.replicas
            if roles.follows(state, one, primary)
        )
    is_new = state.now - primary.role_since < FRESH_OFFSETS_WAIT_MS
    return primary.role == "master" and (is_new or not primary.is_down)


def _promote(state: State, group: Group, failover: Failover) -> None:
    chosen = failover.chosen
    assert chosen is not None
    ordered_at = failover.ordered_at.get(chosen, NEVER)
    has_withdrawn = chosen.asks_sentinels and chosen.replication.priority == 0
    is_blank = chosen.replication.is_blank
    is_promoted = chosen.role == "master" and NEVER < ordered_at <= chosen.reported_at
    # shardis reports its new role before its new replication IDs. Without keys, it looks like a
    # restarted server in between, but a restart would have closed our connection.
    is_switching = is_promoted and chosen.link.dialed_at <= ordered_at
    if (is_blank and not is_switching) or has_withdrawn:
        _abort(state, group, "no-good-slave")
    elif is_promoted and not is_blank:
        _commit(state, group, failover, chosen)
    elif state.now - failover.stage_since > group.policy.failover_timeout:
        _abort(state, group, "slave-timeout")
    elif handover.has_failed(group, failover):
        _abort(state, group, "refused")
    elif chosen.reported_at < chosen.link.dialed_at:
        return  # wait for a fresh INFO: the replica may have restarted without its data
    elif failover.coordinated:
        handover.request(state, group, failover, chosen)
    # Send REPLICAOF NO ONE once per connection: it may have been lost with the previous one.
    elif ordered_at < chosen.link.dialed_at and roles.assign(state, group, chosen, None):
        failover.ordered_at[chosen] = state.now
        notify(state, group, "+failover-state-wait-promotion", chosen)


def _fence(state: State, group: Group, failover: Failover) -> None:
    def on_ballot() -> None:
        if not state.is_tilted:
            advance(state, group)

    patience = fencing.FLUSH_MS_MAX + group.policy.failover_timeout
    failover.chosen = fencing.collect(state, group, failover, on_ballot)
    if failover.chosen is not None:
        failover.stage, failover.stage_since = Stage.PROMOTION, state.now
        notify(state, group, "+selected-slave", failover.chosen)
        notify(state, group, "+failover-state-send-slaveof-noone", failover.chosen)
    elif state.now - max(failover.stage_since, failover.leased_until) > patience:
        _abort(state, group, "no-good-slave")


def _promote_fenced(state: State, group: Group, failover: Failover) -> None:
    chosen = failover.chosen
    assert chosen is not None

    def on_reply(reply: Value) -> None:
        if group.failover is not failover or failover.stage is not Stage.PROMOTION:
            return
        if reply != "OK":
            log_error(state, group, chosen, "SHARDIS ELECT", reply)
            _abort(state, group, "refused")
            return
        # The new primary may be in SDOWN, because it answered PING with an error until now.
        chosen.role, chosen.role_since, chosen.ballot = "master", state.now, None
        chosen.down_since = chosen.endpoint.waiting_since = None
        _commit(state, group, failover, chosen)
        # Ignore parallel-syncs: all servers are stopped, so it would only prolong the outage.
        for server in group.servers:
            is_other = server.ballot is not None and not roles.is_alias(server, chosen)
            if is_other and roles.assign(state, group, server, chosen):
                failover.syncs[server], failover.ordered_at[server] = Sync.SENT, state.now
                notify(state, group, "+slave-reconf-sent", server)

    if state.now - failover.stage_since > group.policy.failover_timeout:
        _abort(state, group, "slave-timeout")
    elif fencing.promote(state, group, failover, on_reply):
        notify(state, group, "+failover-state-wait-promotion", chosen)


def _commit(state: State, group: Group, failover: Failover, chosen: Server) -> None:
    group.config_epoch = failover.epoch
    failover.stage, failover.stage_since = Stage.RECONFIGURATION, state.now
    state.save()  # proceed even if this fails: the epoch was saved with our vote
    notify(state, group, "+promoted-slave", chosen)
    if AFTER_PROMOTION in state.crash_points:
        state.environment.crash()
    notify(state, group, "+failover-state-reconf-slaves")
    reconfigure_clients(state, group, "leader", group.primary.address, chosen.address)
    for node in group.nodes:
        gossip.greet(state, group, node)
    if failover.coordinated and not failover.fenced:
        handover.finish(group, chosen)


def _reconfigure(state: State, group: Group, failover: Failover) -> None:
    primary, syncs = group.advertised, failover.syncs
    for replica in syncs:
        _track_sync(state, group, failover, replica)
    remaining = [
        replica
        for replica in group.replicas
        if replica is not primary and not roles.is_alias(replica, primary)
        if not replica.is_down and syncs.get(replica) is not Sync.DONE
    ]
    overdue = state.now - failover.stage_since > group.policy.failover_timeout
    if overdue:
        notify(state, group, "+failover-end-for-timeout")
    slots = group.policy.parallel_syncs - sum(replica in syncs for replica in remaining)
    for replica in remaining:
        is_next = replica not in syncs and (overdue or slots > 0) and not primary.is_down
        if is_next and roles.assign(state, group, replica, primary):
            slots -= 1
            syncs[replica], failover.ordered_at[replica] = Sync.SENT, state.now
            event = "+slave-reconf-sent-be" if overdue else "+slave-reconf-sent"
            notify(state, group, event, replica)
    # If the new primary is down too, end this failover so that the next one can start.
    if overdue or not remaining or primary.is_down:
        notify(state, group, "+failover-end")
        switch_primary(state, group, primary.address)


def _track_sync(state: State, group: Group, failover: Failover, replica: Server) -> None:
    syncs = failover.syncs
    if syncs[replica] is Sync.SENT:
        if roles.follows(state, replica, group.advertised):
            syncs[replica] = Sync.RUNNING
            notify(state, group, "+slave-reconf-inprog", replica)
        elif state.now - failover.ordered_at[replica] > state.timings.slave_reconf_timeout:
            syncs[replica] = Sync.DONE
            notify(state, group, "-slave-reconf-sent-timeout", replica)
    if syncs[replica] is Sync.RUNNING and replica.replication.link_up:
        syncs[replica] = Sync.DONE
        notify(state, group, "+slave-reconf-done", replica)


def _abort(state: State, group: Group, reason: str) -> None:
    if group.failover and group.failover.coordinated and group.failover.ordered_at:
        handover.cancel(group)
    group.failover = None
    notify(state, group, f"-failover-abort-{reason}")


STEPS: Final = {
    Stage.ELECTION: _count_votes,
    Stage.SELECTION: _select,
    Stage.PROMOTION: _promote,
    Stage.RECONFIGURATION: _reconfigure,
}
FENCED_STEPS: Final = {**STEPS, Stage.SELECTION: _fence, Stage.PROMOTION: _promote_fenced}
