"""Derives from the cluster state what the local server must apply: an `Assignment`.

An assignment has the server's role, the slot owners, and pending actions such as key deletions.
"""

from __future__ import annotations

from functools import lru_cache
from typing import NamedTuple

from cluster.bus.core import bitmap
from cluster.bus.core.packets import HANDSHAKE
from cluster.bus.core.state import State
from protocol.slots import SLOTS
from sessions.cluster.view import UNASSIGNED, ClusterView, NodeView, owner_code


class Assignment(NamedTuple):
    view: ClusterView
    is_replica: bool
    primary_ip: str  # empty if there is no primary, or its address is unknown
    primary_port: int
    pause_until: int  # the end of a manual failover's write pause, or 0 if there is none
    lost_slots: list[int]  # slots whose keys the server must delete
    flush: bool  # whether the server must delete all keys


def take(state: State) -> Assignment:
    """Return the role, routing table and key deletions that the local server should apply now.

    The deletions are removed from `state`, so each is returned only once.
    """
    primary, settings = state.myself.primary, state.settings
    assignment = Assignment(
        _view(state),
        state.myself.is_replica,
        primary.address.ip if primary else "",
        settings.client_port(primary.address, tls=settings.tls_replication) if primary else 0,
        state.handover.pause_until if state.handover else 0,
        list(bitmap.members(state.lost_slots)),
        state.must_flush,
    )
    state.lost_slots, state.must_flush = 0, False
    return assignment


def needs_router(applied: Assignment, wanted: Assignment, *, asked_for_channel: bool) -> bool:
    """Return whether a cluster change from `applied` to `wanted` needs the router process to act.

    If not, the caller can simply publish the new routing table in shared memory. The caller must
    already have checked that this node loses no slot that it owns or replicates.

    `asked_for_channel` says whether a client may have used ASKING to subscribe to a channel in
    another node's slot.
    """
    old, new = applied.view, wanted.view
    importing = dict(new.importing)

    def keeps_clients(slot: int) -> bool:
        if new.owner(slot) == new.myself:
            return True
        return slot in importing and new.owner(slot) == old.owner(slot)

    return (
        applied[1:] != wanted[1:]
        or (old.ok, old.myself, old.primary) != (new.ok, new.myself, new.primary)
        or old.nodes != new.nodes
        # A client that subscribed with ASKING may need unsubscribing when a slot changes owner.
        or (asked_for_channel and old.owners != new.owners)
        # Clients that are blocked on an importing slot must be redirected if the import is
        # cancelled, or if a third node takes the slot.
        or not all(keeps_clients(slot) for slot, _ in old.importing)
    )


def give_back(state: State, failed: Assignment) -> None:
    """Requeue the key deletions in `failed`, an update that the server could not apply.

    The next `take` returns them again. Do nothing if this node is no longer a primary.
    """
    if state.myself.is_primary:
        state.lost_slots |= bitmap.of(failed.lost_slots) & ~state.myself.slots
        state.must_flush |= failed.flush


def _view(state: State) -> ClusterView:
    members = [node for node in state.nodes.values() if not node.flags & HANDSHAKE]
    index = {node: at for at, node in enumerate(members)}
    port = state.settings.client_port
    # A replica tracks its primary's slot migrations, but acts on them only once it is promoted.
    migrating = state.table.migrating if state.myself.is_primary else {}
    importing = state.table.importing if state.myself.is_primary else {}
    return ClusterView(
        index[state.myself],
        [
            NodeView(
                node.id,
                node.address.ip,
                node.hostname,
                port(node.address, tls=False),
                port(node.address, tls=True),
            )
            for node in members
        ],
        _owners(tuple(node.slots for node in members)),
        index[state.myself.primary] if state.myself.primary else -1,
        [(slot, index[node]) for slot, node in migrating.items()],
        [(slot, index[node]) for slot, node in importing.items()],
        state.ok,
    )


@lru_cache(maxsize=1)
def _owners(slots_by_node: tuple[int, ...]) -> str:
    """Encode the slot owners as a string with one character per slot (see `owner_code`).

    `slots_by_node` has a slot bitmap for each node. Cached, because most changes move no slot.
    """
    runs = sorted(
        (first, last, owner_code(node))
        for node, slots in enumerate(slots_by_node)
        for first, last in bitmap.ranges(slots)
    )
    pieces, end, nobody = [], 0, owner_code(UNASSIGNED)
    for first, last, code in runs:
        pieces.append(nobody * (first - end) + code * (last + 1 - first))
        end = last + 1
    return "".join(pieces).ljust(SLOTS, nobody)
