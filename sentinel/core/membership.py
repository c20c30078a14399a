"""Adds and removes monitored primaries (groups), their replicas and the other sentinels (peers)."""

from __future__ import annotations

from typing import Final

from sentinel.core.address import Address
from sentinel.core.election import observe_epoch
from sentinel.core.environment import NEVER
from sentinel.core.events import emit, notify, reconfigure_clients
from sentinel.core.link import Link
from sentinel.core.model import Endpoint, Group, Peer, Server
from sentinel.core.settings import Policy
from sentinel.core.state import State

DISCOVERED_MAX: Final = 1024
"""Discovery stops at this many replicas, or this many peers, in one group."""


def add_group(state: State, name: str, address: Address, quorum: int) -> Group:
    timings = state.timings
    policy = Policy(quorum, timings.default_down_after, timings.default_failover_timeout)
    group = state.groups[name] = Group(name, policy, _server(state, address, "master"))
    return group


def remove_group(state: State, group: Group) -> None:
    reset_group(state, group)
    del state.groups[group.name]


def reset_group(state: State, group: Group) -> None:
    """Forget the group's replicas, sentinels and failover state. Keep its epochs and our vote."""
    for peer in list(group.peers.values()):
        remove_peer(state, group, peer)
    _restart_monitoring(state, group, group.advertised.address)


def switch_primary(state: State, group: Group, address: Address) -> None:
    """Make `address` the primary and every other known server its replica."""
    old = group.primary.address
    others = [*(replica.address for replica in group.replicas), old]
    text = " ".join([group.name, *state.words(old), *state.words(address)])
    if not address.matches(old):  # with min-sync-replicas, a primary can be elected again
        emit(state, "+switch-master", text, group)
    _restart_monitoring(state, group, address)
    for other in others:
        if replica := add_replica(state, group, other):
            notify(state, group, "+slave", replica)
    state.save()


def appoint(state: State, group: Group, server: Server, epoch: int) -> None:
    """Make `server` the primary without a failover, unless the configuration is as new as `epoch`.

    Hello messages then spread the change to the other sentinels.
    """
    if epoch > group.config_epoch:
        old = group.primary.address
        observe_epoch(state, group, epoch)
        group.config_epoch = epoch
        notify(state, group, "+appointed", server)
        switch_primary(state, group, server.address)
        if not old.matches(server.address):
            reconfigure_clients(state, group, "observer", old, server.address)


def add_replica(state: State, group: Group, address: Address) -> Server | None:
    """Add and return a replica, or return None if the group already has a server at `address`."""
    if any(address.matches(server.address) for server in group.servers):
        return None
    group.replicas.append(_server(state, address, "slave"))
    state.dirty = True
    return group.replicas[-1]


def add_peer(state: State, group: Group, id: str, address: Address) -> Peer:
    """Add another sentinel to the group, and return it.

    If a different group already knows that sentinel, its connection and address are reused.
    """
    if id in state.endpoints:
        state.endpoints[id].link.groups += 1
    else:
        state.endpoints[id] = Endpoint(state.environment, address, id)
    peer = group.peers[id] = Peer(state.endpoints[id], hello_at=state.now)
    state.dirty = True
    return peer


def remove_peer(state: State, group: Group, peer: Peer) -> None:
    del group.peers[peer.endpoint.run_id]
    state.dirty = True
    peer.link.groups -= 1
    if not peer.link.groups:
        state.endpoints.pop(peer.endpoint.run_id).link.close()


def _restart_monitoring(state: State, group: Group, primary: Address) -> None:
    """Reset the group to a new `primary` without replicas, discarding all monitoring state.

    Old observations could otherwise be mistaken for observations of the new configuration.
    """
    for server in group.servers:
        server.disconnect()
    for peer in group.peers.values():
        peer.sees_down = False
    group.primary, group.replicas = _server(state, primary, "master"), []
    group.failover = group.odown_since = group.stuck_since = None
    group.attempted_at = group.progressed_at = NEVER


def _server(state: State, address: Address, role: str) -> Server:
    return Server(
        Endpoint(state.environment, address),
        subscription=Link(state.environment),
        role=role,
        role_since=state.now,
        upstream_since=state.now,
    )
