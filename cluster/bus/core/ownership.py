"""Tracks slot ownership and replication roles. The higher config epoch wins a conflict."""

from __future__ import annotations

from collections.abc import Iterable

from cluster.bus.core import bitmap, links
from cluster.bus.core.model import Node
from cluster.bus.core.packets import PRIMARY, REPLICA, WANTS_REPLICA, Kind, Packet, Update
from cluster.bus.core.state import State


def assign(state: State, slots: int, owner: Node | None) -> None:
    """Give the slots in the bitmask `slots` to `owner`, or unassign them if it is None. O(nodes)"""
    state.disowned &= ~slots
    if not slots or (owner and slots & owner.slots == slots):
        return
    for node in state.table.owners(slots):
        node.slots &= ~slots
    if owner:
        if not owner.slots and any(node.replicas for node in state.nodes.values()):
            owner.flags |= WANTS_REPLICA
        owner.slots |= slots
    if owner is state.myself:
        state.lost_slots &= ~slots
    state.changed()


def make_primary(state: State, node: Node) -> None:
    if node.flags & (PRIMARY | REPLICA) == PRIMARY:
        return
    if node.primary and node is not state.myself:
        node.flags |= WANTS_REPLICA
    node.attach(None)
    node.flags = node.flags & ~REPLICA | PRIMARY
    state.changed()


def make_replica(state: State, node: Node, primary: Node | None) -> None:
    """Record that a node is a replica of `primary`, which is None if it is not known yet."""
    if node.flags & (PRIMARY | REPLICA) != REPLICA:
        assign(state, node.slots, None)
        node.flags = node.flags & ~(PRIMARY | WANTS_REPLICA) | REPLICA
        state.changed()
    if primary and primary not in (node, node.primary):
        node.attach(primary)
        node.shard_id = primary.shard_id
        state.changed()


def follow(state: State, primary: Node) -> None:
    """Make this node a replica of `primary`, dropping its slot migrations and failover state."""
    make_replica(state, state.myself, primary)
    forget_migrations(state)
    state.election = state.manual = state.handover = None
    state.lost_slots = 0
    state.must_announce = True


def forget_migrations(state: State) -> None:
    state.table.migrating.clear()
    state.table.importing.clear()
    state.atomic_imports.clear()


def follow_successor(state: State, successor: Node) -> None:
    state.log(f"Configuration change detected. Reconfiguring myself as a replica of {successor}")
    follow(state, successor)


def shorten_chain(state: State) -> None:
    """If our primary has become a replica, follow its primary instead."""
    primary = state.myself.primary
    if primary and primary.primary and primary.primary.is_primary:
        follow_successor(state, primary.primary)


def replace_primary(state: State) -> None:
    """Promote this replica, and take over its primary's slots.

    The caller must already have raised this node's config epoch above the primary's.
    """
    slots = state.myself.leader.slots
    make_primary(state, state.myself)
    assign(state, slots, state.myself)
    _inherit_migrations(state)
    # We inherit the old primary's vote, which it may have cast in this epoch.
    state.table.last_vote_epoch = state.table.current_epoch
    state.election = state.manual = None
    state.must_announce = True


def _inherit_migrations(state: State) -> None:
    """After a promotion, keep the old primary's SETSLOT migrations that still apply.

    The old primary's atomic slot imports cannot continue, so their keys are queued for deletion.
    """
    table, own = state.table, state.myself.slots
    table.migrating = {slot: node for slot, node in table.migrating.items() if own >> slot & 1}
    table.importing = {slot: node for slot, node in table.importing.items() if not own >> slot & 1}
    while state.atomic_imports:
        state.lost_slots |= state.atomic_imports.popitem()[1] & ~own & ~bitmap.of(table.importing)


def bump_epoch(state: State) -> bool:
    """Give this node the highest config epoch, without an election.

    Return whether the epoch changed: False if this node already had the highest.
    """
    if state.myself.config_epoch == state.table.current_epoch != 0:
        return False
    state.myself.config_epoch = state.next_epoch()
    state.log(f"New configEpoch set to {state.myself.config_epoch}")
    return True


def raise_epoch(state: State, node: Node, config_epoch: int, current_epoch: int = 0) -> None:
    table = state.table
    if config_epoch > node.config_epoch or current_epoch > table.current_epoch:
        node.config_epoch = max(node.config_epoch, config_epoch)
        table.current_epoch = max(table.current_epoch, current_epoch, config_epoch)
        state.dirty = True


def newer_owner(state: State, packet: Packet) -> Node | None:
    """Return a node that owns a slot claimed in `packet`, with a higher config epoch.

    Such a node proves that the sender's claim is outdated. Return None if there is none.
    """
    for owner in state.table.owners(packet.slots & ~state.disowned):
        if owner.config_epoch > packet.config_epoch and owner.id != packet.sender:
            return owner
    return None


def on_heartbeat(state: State, sender: Node, packet: Packet) -> None:
    """Record the role and the slots that `sender` claims in a heartbeat packet.

    If another node has a newer claim to any of the slots, tell the sender with an UPDATE packet.
    """
    myself = state.myself
    if packet.primary:
        make_replica(state, sender, state.nodes.get(packet.primary))
    else:
        make_primary(state, sender)
    # A sender with an outdated config epoch needs an UPDATE even if its slots are right. A replica
    # that missed its dead primary's last epoch would otherwise be refused every vote.
    is_behind = packet.config_epoch < sender.leader.config_epoch
    if is_behind or packet.slots != sender.leader.slots or sender.slots & state.disowned:
        if sender.is_primary:
            _claim(state, sender, packet.config_epoch, packet.slots)
        if (owner := newer_owner(state, packet)) and not state.is_silent:
            update = Update(owner.id, owner.config_epoch, owner.slots & ~state.disowned)
            links.send(state, [sender.link], Kind.UPDATE, update)
    # If two primaries have the same config epoch, the one with the lower ID takes a new epoch.
    collides = sender.flags & myself.flags & PRIMARY and packet.config_epoch == myself.config_epoch
    if collides and sender.config_epoch == myself.config_epoch and myself.id < sender.id:
        myself.config_epoch = state.next_epoch()


def on_update(state: State, update: Update) -> None:
    owner = state.nodes.get(update.id)
    if owner and owner is not state.myself and update.config_epoch > owner.config_epoch:
        make_primary(state, owner)
        raise_epoch(state, owner, update.config_epoch)
        _claim(state, owner, update.config_epoch, update.slots)


def _claim(state: State, claimant: Node, epoch: int, slots: int) -> None:
    # Slots that the claimant has stopped advertising stay assigned to it until another node claims
    # them, so that resharding leaves no gap in the coverage. A claim at any epoch wins them.
    state.disowned = state.disowned & ~claimant.slots | claimant.slots & ~slots
    won = slots & ~claimant.slots
    if state.myself.is_primary:
        won &= ~bitmap.of(state.table.importing)
    for owner in state.table.owners(won):
        if owner.config_epoch >= epoch:
            won &= ~owner.slots | state.disowned
    leader = state.myself.leader
    lost = won & leader.slots
    assign(state, won, claimant)
    if lost and not leader.slots and (lost == slots or state.settings.allow_migration):
        follow_successor(state, claimant)
    elif leader is state.myself:
        state.lost_slots |= lost


def adopt_keys(state: State, populated: Iterable[int]) -> None:
    """Claim or import any slots that have loaded keys but do not belong to this primary.

    `populated` lists the slots that have keys. An unassigned slot is claimed. Another node's slot
    is marked as importing, so that `redis-cli --cluster fix` finds the keys. A replica does
    nothing.
    """
    table = state.table
    strays = bitmap.of(populated) & ~(state.myself.slots | state.lost_slots)
    strays &= ~bitmap.of(table.importing)
    if not strays or state.myself.is_replica:
        return
    for owner in table.owners(strays):
        slots = strays & owner.slots
        state.log(f"Found keys in {slots.bit_count()} slots of {owner}; marking them as importing")
        table.importing.update(dict.fromkeys(bitmap.members(slots), owner))
    if unassigned := strays & ~table.assigned:
        state.log(f"Found keys in {unassigned.bit_count()} unassigned slots; claiming them")
        assign(state, unassigned, state.myself)
    state.changed()
