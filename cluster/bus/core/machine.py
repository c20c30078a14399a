"""Provides the entry points of the cluster state machine.

They handle timer ticks, packets and the router's status reports, and commit the resulting changes.
"""

from __future__ import annotations

from typing import Final

from cluster.bus.core import election, gossip, health, links, manual, migration, ownership
from cluster.bus.core.model import NEVER, Link, Node
from cluster.bus.core.packets import (
    MEET,
    NO_FAILOVER,
    Failure,
    Heartbeat,
    Kind,
    Packet,
    Publication,
    Update,
)
from cluster.bus.core.settings import Settings
from cluster.bus.core.state import ServerStatus, State

TICK_MS: Final = 100
SAVE_RETRY_MS: Final = 1000


def configure(state: State, settings: Settings) -> None:
    """Apply the cluster's config settings, at startup and after CONFIG SET."""
    myself = state.myself
    learned_ip = "" if state.settings.address.ip else myself.address.ip
    if settings.tls != state.settings.tls:
        for node in state.nodes.values():
            old = node.address
            node.address = old._replace(port=old.other_port, other_port=old.port)
    state.settings = settings
    myself.address = settings.address._replace(ip=settings.address.ip or learned_ip)
    myself.hostname, myself.name = settings.hostname, settings.name
    myself.flags = myself.flags & ~NO_FAILOVER | settings.no_failover * NO_FAILOVER
    state.changed()


def tick(state: State) -> None:
    """Run the periodic checks of the cluster. Call every TICK_MS. O(nodes)"""
    state.blacklist = {name: until for name, until in state.blacklist.items() if until > state.now}
    ownership.shorten_chain(state)
    if not state.is_silent:
        health.watch(state)
        manual.report_offset(state)
        migration.consider(state)


def report(state: State, status: ServerStatus) -> None:
    had_offset, before, state.server = bool(state.offset), state.server, status
    if status.paused_until and status != before:
        manual.report_offset(state)
    if status.is_replica and bool(status.offset) != had_offset:
        state.must_announce = True  # CLUSTER SLOTS lists a replica only while it has an offset


def connected(state: State, link: Link) -> None:
    """Send the first PING or MEET on a newly established outgoing connection.

    If the connection attempt fails, the caller must call `links.close` instead.
    """
    link.established = True
    if state.is_silent:
        links.close(state, link)
    elif link.node and not link.closed:
        links.ping(state, link.node, Kind.MEET if link.node.flags & MEET else Kind.PING)


def receive(state: State, link: Link, packet: Packet) -> None:
    if link.closed or packet.kind >= len(Kind):
        return
    state.stats.received[packet.kind] += 1
    if packet.kind == state.dropped_kind:
        return
    sender = gossip.identify(state, link, packet)
    if sender:
        sender.heard_at, sender.offset = state.now, packet.offset
        ownership.raise_epoch(state, sender, packet.config_epoch, packet.current_epoch)
        if packet.paused:
            manual.on_paused(state, sender)
        _dispatch(state, link, sender, packet)
    if packet.kind in (Kind.PING, Kind.MEET) and not link.closed:
        gossip.answer(state, link, sender, packet)


def _dispatch(state: State, link: Link, sender: Node, packet: Packet) -> None:
    match packet.body:
        case Heartbeat() as heartbeat:
            gossip.on_heartbeat(state, link, sender, packet, heartbeat)
        case Publication(channel, message):
            state.env.deliver(channel, message, packet.kind == Kind.PUBLISHSHARD)
        case Failure() as failure:
            health.on_failure(state, sender, failure)
        case Update() as update:
            ownership.on_update(state, update)
        case None if packet.kind == Kind.AUTH_REQ:
            manual.on_election(state, sender)
            election.on_request(state, sender, packet)
        case None if packet.kind == Kind.AUTH_ACK:
            election.on_vote(state, sender, packet)
        case None if packet.kind == Kind.MFSTART:
            manual.on_request(state, sender)


def publish(state: State, channel: bytes, message: bytes, sharded: bool) -> None:
    """Forward a pub/sub message to every node, or if `sharded`, to those that share our slots."""
    body = Publication(channel, message)
    if sharded:
        leader = state.myself.leader
        group = [node.link for node in (leader, *leader.replicas)]
        links.send(state, group, Kind.PUBLISHSHARD, body)
    else:
        links.send(state, links.everyone(state), Kind.PUBLISH, body)


def commit(state: State) -> None:
    """Finish a batch of events: advance failovers, save any changes, then send queued packets."""
    if prepare_commit(state):
        save(state)
    finish_commit(state)


def prepare_commit(state: State) -> bool:
    """Advance failovers and recheck cluster health. Return whether to save the nodes file.

    This is the first step of `commit`, for callers that save the file themselves. They must then
    call `finish_commit`, and handle no event in between.
    """
    manual.advance(state)
    election.campaign(state)
    health.assess(state)
    if (state.owed_pongs or state.must_announce) and not state.is_silent:
        links.pong(state, [*state.owed_pongs, *links.everyone(state) * state.must_announce])
        state.owed_pongs.clear()
        state.must_announce = False
    return state.dirty and state.now - state.save_failed_at >= SAVE_RETRY_MS


def finish_commit(state: State) -> None:
    if state.dirty:
        for link, _ in state.outbox:
            links.close(state, link)
    links.flush(state)


def save(state: State) -> None:
    try:
        state.env.save()
    except OSError as error:
        record_save(state, error)
    else:
        record_save(state, None)


def request_save(state: State) -> None:
    """Make the next `commit` call save the nodes file, even if a save has only just failed."""
    state.dirty, state.save_failed_at = True, NEVER


def record_save(state: State, error: BaseException | None) -> None:
    """Record the outcome of saving the nodes file; `error` is None on success.

    After a failure, this node sends no packets until a retry succeeds.
    """
    if error is not None:
        if not state.save_error:
            state.warn(f"Can't save the cluster config file, suspending the cluster bus: {error}")
        state.dirty = True
        state.save_error = getattr(error, "strerror", None) or str(error)
        state.save_failed_at = state.now
    else:
        if state.save_error:
            state.warn("Saved the cluster config file, resuming the cluster bus")
        state.dirty = False
        state.save_error, state.save_failed_at = "", NEVER
