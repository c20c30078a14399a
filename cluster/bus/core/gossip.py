"""Processes PING, PONG and MEET: updates the sender's state and applies its gossip."""

from __future__ import annotations

from typing import Final

from actors.system.diagnosis import VERBOSE
from cluster.bus.core import health, links, membership, ownership
from cluster.bus.core.model import Link, Node
from cluster.bus.core.packets import (
    FAILING,
    HANDSHAKE,
    NO_ADDRESS,
    NO_FAILOVER,
    PRIMARY,
    REPLICA,
    WANTS_REPLICA,
    Address,
    Gossip,
    Heartbeat,
    Kind,
    Packet,
)
from cluster.bus.core.state import State

CLOCK_SKEW_MS_MAX: Final = 500
INHERITED_FLAGS: Final = PRIMARY | REPLICA | FAILING | WANTS_REPLICA | NO_FAILOVER


def identify(state: State, link: Link, packet: Packet) -> Node | None:
    """Return the known node that sent `packet`, or None if the sender is unknown or unexpected.

    This also acts on what it learns. For example, it completes a pending handshake, or closes
    `link` if the wrong node is on the other end.
    """
    sender, expected = state.nodes.get(packet.sender), link.node
    if sender and sender.flags & HANDSHAKE:
        return None
    if expected is None:
        if sender and sender is not state.myself:
            links.close(state, sender.inbound_link)
            sender.inbound_link, link.node = link, sender
        return link.node
    if expected is sender:
        return sender
    if link.inbound:
        links.close(state, link)
    elif not expected.flags & HANDSHAKE:
        membership.lose_address(state, expected)
    elif sender:
        if sender is not state.myself:
            membership.relocate(state, sender, _origin(link, packet))
        membership.remove(state, expected)
    elif packet.kind == Kind.PONG:
        membership.finish_handshake(state, expected, packet.sender)
        return expected
    return None


def _origin(link: Link, packet: Packet) -> Address:
    return packet.address._replace(ip=packet.address.ip or link.connection.peer_ip)


def answer(state: State, link: Link, sender: Node | None, packet: Packet) -> None:
    """Reply to a PING or MEET with a PONG. A MEET from an unknown node also starts a handshake."""
    myself = state.myself
    if packet.kind == Kind.MEET or not myself.address.ip:
        ip = state.settings.address.ip or link.connection.local_ip
        if ip != myself.address.ip:
            myself.address = myself.address._replace(ip=ip)
            state.log(f"IP address for this node updated to {ip}")
            state.changed()
    if packet.kind == Kind.MEET and sender is None:
        membership.start_handshake(state, _origin(link, packet))
    links.pong(state, [link])


def on_heartbeat(state: State, link: Link, sender: Node, packet: Packet, body: Heartbeat) -> None:
    if link.inbound and packet.kind == Kind.PING:
        membership.relocate(state, sender, _origin(link, packet))
    ownership.on_heartbeat(state, sender, packet)
    if not link.inbound and packet.kind == Kind.PONG:
        health.on_pong(state, sender)
    _update_identity(state, sender, packet, body)
    _absorb(state, sender, body.gossip)
    for node_id, seconds in body.forgotten.items():
        node = state.nodes.get(node_id)
        if node and node not in (state.myself, state.myself.primary, sender):
            membership.forget(state, node, seconds * 1000)


def _update_identity(state: State, sender: Node, packet: Packet, body: Heartbeat) -> None:
    # Redis refuses a nodes file in which a replica's shard ID differs from its primary's.
    shard_id = sender.primary.shard_id if sender.primary else body.shard_id or sender.shard_id
    flags = sender.flags & ~NO_FAILOVER | packet.flags & NO_FAILOVER
    identity = body.hostname, body.name, shard_id, flags
    if identity != (sender.hostname, sender.name, sender.shard_id, sender.flags):
        sender.hostname, sender.name, sender.shard_id, sender.flags = identity
        for replica in sender.replicas:
            replica.shard_id = shard_id
        state.changed()


def _absorb(state: State, sender: Node, gossip: list[Gossip]) -> None:
    latest = state.now + CLOCK_SKEW_MS_MAX
    for node_id, address, flags, _, pong_seconds in gossip:
        node = state.nodes.get(node_id)
        if node is state.myself:
            continue
        if node is None:
            if not flags & NO_ADDRESS and node_id not in state.blacklist:
                membership.add(state, node_id, address, flags & INHERITED_FLAGS)
            continue
        if flags & FAILING:
            _on_report(state, sender, node)
            continue
        if node.reports and node.reports.pop(sender, None) is not None:
            state.env.log(VERBOSE, f"Node {sender} reported node {node} is back online.")
        if node.flags & FAILING:
            if not flags & NO_ADDRESS:
                membership.relocate(state, node, address)
        elif node.ping_sent is None and not (node.reports and health.reporters(state, node)):
            # Adopt the time of the sender's last pong from this node, which saves us a ping.
            seen_at = pong_seconds * 1000 - state.unix_offset_ms
            if node.pong_received < seen_at <= latest:
                node.pong_received = seen_at


def _on_report(state: State, sender: Node, node: Node) -> None:
    if sender.is_primary:
        if sender not in node.reports:
            state.env.log(VERBOSE, f"Node {sender} reported node {node} as not reachable.")
        node.reports[sender] = state.now
        health.confirm_failure(state, node)
