"""Adds cluster nodes, updates their addresses and removes them."""

from __future__ import annotations

from typing import Final

from cluster.bus.core import links, ownership
from cluster.bus.core.model import NOWHERE, Node, random_id
from cluster.bus.core.packets import HANDSHAKE, MEET, NO_ADDRESS, Address
from cluster.bus.core.state import State

NODES_MAX: Final = 16384
BLACKLIST_MS: Final = 60_000


def add(state: State, node_id: str, address: Address, flags: int) -> None:
    if len(state.nodes) < NODES_MAX:
        shard_id = random_id(state.rng)
        state.nodes[node_id] = Node(node_id, shard_id, flags, address, created_at=state.now)
        state.shuffled.clear()
        if not flags & HANDSHAKE:
            state.changed()


def start_handshake(state: State, address: Address, flags: int = 0) -> None:
    """Add the node at `address` as a new peer, unless a handshake with it is under way.

    `flags` are extra node flags, such as MEET.
    """
    if not any(node.flags & HANDSHAKE and node.address == address for node in state.nodes.values()):
        # The random ID stands in until the first PONG reveals the real one.
        add(state, random_id(state.rng), address, HANDSHAKE | flags)


def finish_handshake(state: State, node: Node, node_id: str) -> None:
    _rename(state, node, node_id)
    node.flags &= ~(HANDSHAKE | MEET)


def _rename(state: State, node: Node, node_id: str) -> None:
    state.nodes[node_id] = state.nodes.pop(node.id)
    node.id = node_id
    state.changed()


def relocate(state: State, node: Node, address: Address) -> None:
    if node.address == address:
        return
    if (node.address.ip, node.address.bus_port) != (address.ip, address.bus_port):
        links.close(state, node.link)
        state.log(f"Address updated for node {node}, now {address.ip}:{address.port}")
    node.address = address
    node.flags &= ~NO_ADDRESS
    state.changed()


def lose_address(state: State, node: Node) -> None:
    """Clear a node's address, because a different node now answers there."""
    links.close(state, node.link)
    node.address = NOWHERE
    node.flags |= NO_ADDRESS
    state.changed()


def remove(state: State, node: Node) -> None:
    ownership.assign(state, node.slots, None)
    del state.nodes[node.id]
    state.shuffled.clear()
    links.close(state, node.link)
    links.close(state, node.inbound_link)
    for member in (node, *node.replicas):
        member.attach(None)
    for other in state.nodes.values():
        other.reports.pop(node, None)
    for open_slots in (state.table.migrating, state.table.importing):
        for slot in [slot for slot, peer in open_slots.items() if peer is node]:
            del open_slots[slot]
    if node in state.suspects:
        state.suspects.remove(node)
    if not node.flags & HANDSHAKE:
        state.changed()


def forget(state: State, node: Node, duration_ms: int = BLACKLIST_MS) -> None:
    """Remove a node, and blacklist its ID for `duration_ms` (at most BLACKLIST_MS).

    The blacklist keeps gossip from adding the node back before the other nodes have forgotten it.
    """
    if len(state.blacklist) < NODES_MAX:
        state.blacklist[node.id] = state.now + min(duration_ms, BLACKLIST_MS)
    remove(state, node)


def reset(state: State, *, hard: bool) -> None:
    myself, table = state.myself, state.table
    if myself.is_replica:
        state.must_flush = True
        myself.shard_id = random_id(state.rng)
    ownership.make_primary(state, myself)
    ownership.assign(state, myself.slots, None)
    for node in [node for node in state.nodes.values() if node is not myself]:
        remove(state, node)
    ownership.forget_migrations(state)
    state.blacklist.clear()
    state.election = state.manual = state.handover = None
    if hard:
        table.current_epoch = table.last_vote_epoch = myself.config_epoch = 0
        myself.shard_id = random_id(state.rng)
        _rename(state, myself, random_id(state.rng))
        state.log(f"Node hard reset, now I'm {myself.id}")
    state.changed()
