"""Handles the CLUSTER subcommands that assign slots."""

from __future__ import annotations

from typing import Final

from cluster.bus.commands.call import COUNT_KEYS, Call, Handlers, node_of
from cluster.bus.core import bitmap, ownership
from cluster.bus.core.model import Node
from cluster.bus.core.state import State
from cluster.slot_arguments import BAD_ACTION, single_slots, slot_of, slot_ranges
from protocol.errors import CommandError
from protocol.reply import Reply


def addslots(state: State, call: Call, reply: Reply) -> None:
    slots = _named_slots(call, state.table.assigned, b"is already busy")
    if state.myself.is_replica:
        raise CommandError(b"ERR Slots can only be assigned to a master")
    _reassign(state, slots, state.myself)
    reply.ok()


def delslots(state: State, call: Call, reply: Reply) -> None:
    unassigned = bitmap.ALL ^ state.table.assigned
    _reassign(state, _named_slots(call, unassigned, b"is already unassigned"), None)
    reply.ok()


def _named_slots(call: Call, forbidden: int, complaint: bytes) -> int:
    read = slot_ranges if call.name.endswith(b"RANGE") else single_slots
    named = 0
    for first, last in read(call.args):
        if first > last:
            raise CommandError(
                b"ERR start slot number %d is greater than end slot number %d" % (first, last)
            )
        slots = bitmap.span(first, last)
        if refused := slots & (forbidden | named):
            slot = bitmap.lowest(refused)
            reason = complaint if forbidden >> slot & 1 else b"specified multiple times"
            raise CommandError(b"ERR Slot %d %b" % (slot, reason))
        named |= slots
    return named


def _reassign(state: State, slots: int, owner: Node | None) -> None:
    for slot in bitmap.members(slots & bitmap.of(state.table.importing)):
        del state.table.importing[slot]
    ownership.assign(state, slots, owner)


def flushslots(state: State, call: Call, reply: Reply) -> None:
    if call.has_keys:
        raise CommandError(b"ERR DB must be empty to perform CLUSTER FLUSHSLOTS.")
    ownership.assign(state, state.myself.slots, None)
    reply.ok()


def setslot(state: State, call: Call, reply: Reply) -> None:
    if state.myself.is_replica:
        raise CommandError(b"ERR Please use SETSLOT only with masters.")
    table, slot = state.table, slot_of(call.args[2])
    is_mine = state.myself.slots >> slot & 1
    before = table.migrating.get(slot), table.importing.get(slot)
    match [call.args[3].upper(), *call.args[4:]]:
        case [b"MIGRATING", name]:
            if not is_mine:
                raise CommandError(b"ERR I'm not the owner of hash slot %d" % slot)
            table.migrating[slot] = _primary_of(state, name, b"I don't know about node")
        case [b"IMPORTING", name]:
            if is_mine:
                raise CommandError(b"ERR I'm already the owner of hash slot %d" % slot)
            table.importing[slot] = _primary_of(state, name, b"I don't know about node")
        case [b"STABLE"]:
            table.migrating.pop(slot, None)
            table.importing.pop(slot, None)
        case [b"NODE", name]:
            _set_owner(state, call, slot, _primary_of(state, name, b"Unknown node"))
        case _:
            raise CommandError(BAD_ACTION)
    if (table.migrating.get(slot), table.importing.get(slot)) != before:
        state.changed()
    reply.ok()


def _primary_of(state: State, name: bytes, unknown: bytes) -> Node:
    node = node_of(state, name, unknown)
    if node.is_replica:
        raise CommandError(b"ERR Target node is not a master")
    return node


def _set_owner(state: State, call: Call, slot: int, owner: Node) -> None:
    myself = state.myself
    gives_away = myself.slots >> slot & 1 and owner is not myself
    takes_back = owner is myself and slot in state.table.migrating
    if call.has_keys is None and (gives_away or takes_back):
        raise CommandError(COUNT_KEYS)
    if gives_away and call.has_keys:
        raise CommandError(
            b"ERR Can't assign hashslot %d to a different node while I still hold keys for this "
            b"hash slot." % slot
        )
    if not call.has_keys or owner is not myself:
        state.table.migrating.pop(slot, None)
    ownership.assign(state, 1 << slot, owner)
    if gives_away and not myself.slots and state.settings.allow_migration:
        ownership.follow_successor(state, owner)
    if owner is myself and state.table.importing.pop(slot, None) is not None:
        ownership.bump_epoch(state)
        state.must_announce = True


HANDLERS: Final[Handlers] = {
    b"ADDSLOTS": addslots,
    b"ADDSLOTSRANGE": addslots,
    b"DELSLOTS": delslots,
    b"DELSLOTSRANGE": delslots,
    b"FLUSHSLOTS": flushslots,
    b"SETSLOT": setslot,
}
