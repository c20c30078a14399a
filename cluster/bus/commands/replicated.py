"""Tracks, on a replica, the slot migrations of its Redis 8 or Valkey 9 primary.

The replica needs to know about them in case it is promoted. The primary announces them as CLUSTER
commands in the replication stream, and `follow` applies each such command. They are passed on by
replication/replica/cluster_commands.py.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Final

from cluster.bus.commands.call import node_of
from cluster.bus.core import bitmap, ownership
from cluster.bus.core.state import State
from cluster.slot_arguments import slot_of
from protocol.errors import CommandError

IMPORTS_MAX: Final = 1024
FINAL_STATES: Final = (b"completed", b"failed", b"canceled")


def follow(state: State, notice: list[bytes]) -> None:
    """Apply a CLUSTER command from the primary. `notice` has the arguments after CLUSTER."""
    if not state.myself.is_replica:
        return
    try:
        match notice:
            case [b"SETSLOT", slot, action, *rest]:
                _set_slot(state, slot_of(slot), action.upper(), rest)
            case [b"SYNCSLOTS", step, *rest]:
                _track_import(state, step.upper(), rest)
            case [b"RESYNCED"]:  # not the primary's: this replica adds it after a full sync
                if state.table.migrating or state.table.importing:
                    state.changed()
                ownership.forget_migrations(state)
    except (CommandError, ValueError) as error:
        state.warn(f"Ignoring CLUSTER {notice[0].decode()} from the primary: {error}")


def _set_slot(state: State, slot: int, action: bytes, rest: list[bytes]) -> None:
    table, primary = state.table, state.myself.leader
    peer = node_of(state, rest[0]) if rest and action != b"STABLE" else None
    table.migrating.pop(slot, None)
    table.importing.pop(slot, None)
    state.changed()
    if peer is None:
        return
    if action == b"MIGRATING":
        table.migrating[slot] = peer
    elif action == b"IMPORTING":
        table.importing[slot] = peer
    elif action == b"NODE" and peer.is_primary:
        was_last = primary.slots == 1 << slot
        ownership.assign(state, 1 << slot, peer)
        if was_last and peer is not primary and state.settings.allow_migration:
            ownership.follow_successor(state, peer)


def _track_import(state: State, step: bytes, args: list[bytes]) -> None:
    """Record that this replica's primary has started or finished importing slots.

    `step` and `args` come from the primary's command `CLUSTER SYNCSLOTS <step> <args>`.
    """
    if step == b"ESTABLISH":  # Valkey: an atomic slot migration has started
        ends = list(takewhile(bytes.isdigit, _after(args, b"SLOTSRANGE")))
        pairs = zip(ends[::2], ends[1::2], strict=True)
        _begin(state, b"".join(_after(args, b"NAME")[:1]), [list(pair) for pair in pairs])
    elif step == b"FINISH":  # Valkey: it has ended
        state.atomic_imports.pop(b"".join(_after(args, b"NAME")[:1]), None)
    elif step == b"CONF" and len(args) == 2 and args[0].upper() == b"ASM-TASK" and args[1]:
        # Redis reports both events with a description of the migration task.
        name, _, _, operation, progress, ranges = args[1].split(b":")
        if progress in FINAL_STATES:
            state.atomic_imports.pop(name, None)
        elif operation == b"import":
            _begin(state, name, [one.split(b"-") for one in ranges.split()])


def _after(args: list[bytes], keyword: bytes) -> list[bytes]:
    return args[[arg.upper() for arg in args].index(keyword) + 1 :]


def _begin(state: State, name: bytes, ranges: list[list[bytes]]) -> None:
    slots = 0
    for ends in ranges:
        slots |= bitmap.span(*sorted((slot_of(ends[0]), slot_of(ends[-1]))))
    if len(state.atomic_imports) < IMPORTS_MAX:
        state.atomic_imports[name] = slots
