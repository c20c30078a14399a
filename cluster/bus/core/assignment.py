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
    """Return the role, cluster view and key deletions that the server should apply now.

    Pending deletions are cleared from `state`, so each is returned only once. The other fields
    describe the desired state, and are repeated on every call.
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
    """Return whether the router must act when this node's state goes from `applied` to `wanted`.

    If not, it is enough to publish the new routing table, `wanted.view`, in shared memory. The
    caller must have checked that the server loses none of the slots that it owns or replicates.

    Most changes need the router. If only slot owners or slot migrations have changed, it is needed
    in just two cases:

    - This node was importing a slot, but the import was cancelled or a third node took the slot.
      Clients blocked on that slot must be redirected.
    - A slot changes owner, and `asked_for_channel` is true. That flag means that a client may have
      used ASKING to subscribe to a channel in another node's slot, and may need unsubscribing.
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
        or (asked_for_channel and old.owners != new.owners)
        or not all(keeps_clients(slot) for slot, _ in old.importing)
    )


def give_back(state: State, failed: Assignment) -> None:
    """Requeue the key deletions in `failed`, an update that the server could not apply.

    The update may delete all keys, or those in the slots that this node has lost. The next update,
    which `take` builds, retries these deletions. Do nothing if this node is no longer a primary.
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
