"""Implements the CLUSTER subcommands that change slot ownership, and CLUSTER SLOT-STATS.

In cluster mode, clients see each shard as a node with its own port
(router/control/topology/shard_ports). A command applies to the shard whose port it arrived on. On
the server's main port, most commands apply to shard 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from actors.ipc.messages import Caller
from cluster.slot_arguments import BAD_ACTION, single_slots, slot_of, slot_ranges
from protocol.commands import F, Request
from protocol.errors import CLUSTER_DISABLED, SYNTAX, CommandError, bad_subcommand, quoted
from protocol.numbers import parse_int64
from protocol.slots import SLOTS
from router.control.admin import Call, admin_command
from router.control.commands.replies import write_value

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.supervisor.supervisor import Supervisor
    from router.control.topology.shard_ports.open_slots import OpenSlots
    from router.control.topology.shard_ports.slot_assignment import SlotAssignment
    from router.control.topology.slot_migration.mover import SlotMover

BAD_LIMIT = b"ERR Limit has to lie in between 1 and 16384 (maximum number of slots)."
INSIDE = b"ERR CLUSTER SETSLOT is not allowed in a transaction or a script"
NOT_FROM_SCRIPT = b"ERR This Redis command is not allowed from script"


CHANGES: dict[str, Any] = {"flags": F.NO_ASYNC_LOADING | F.ADMIN | F.STALE}


def node_of(config: Config, caller: Caller) -> int:
    """Return the index of the shard whose port the caller is on, or 0 for the main port.

    Raises CommandError if cluster mode is off.
    """
    if not config["cluster-enabled"]:
        raise CommandError(CLUSTER_DISABLED)
    return caller.get("node", 0)


def ids_of(supervisor: Supervisor) -> list[bytes]:
    """Return the cluster node ID of each shard, in shard order."""
    return [node[0].encode() for node in supervisor.plan.nodes]


def node_to_change(config: Config, caller: Caller) -> int:
    """Return the index of the shard that a command such as CLUSTER ADDSLOTS applies to.

    That is the shard whose port the caller connected to, or shard 0 for the server's main port.
    Raises CommandError if cluster mode is off or the caller is a script.
    """
    if caller.get("script"):  # a shard cannot change its slots while it runs a script
        raise CommandError(NOT_FROM_SCRIPT)
    return node_of(config, caller)


@admin_command("CLUSTER|ADDSLOTS", arity=-3, **CHANGES)
@admin_command("CLUSTER|ADDSLOTSRANGE", arity=-4, **CHANGES)
async def addslots(call: Call, config: Config, claims: SlotAssignment) -> None:
    """Assign slots to this node. O(keys in those slots)"""
    node = node_to_change(config, call.caller)
    slots = claims.require(node, _slots_in(call.args), dropped=True)
    # An EXEC keeps the shard locked, so no slot can move there until the EXEC ends.
    await claims.claim(node, slots, later=call.in_exec)
    call.reply.ok()


@admin_command("CLUSTER|DELSLOTS", arity=-3, **CHANGES)
@admin_command("CLUSTER|DELSLOTSRANGE", arity=-4, **CHANGES)
async def delslots(call: Call, config: Config, claims: SlotAssignment) -> None:
    """Unassign slots, as seen by this node. O(slots)"""
    node = node_to_change(config, call.caller)
    await claims.drop(node, claims.require(node, _slots_in(call.args), dropped=False))
    call.reply.ok()


@admin_command(
    "CLUSTER|SLOT-STATS",
    arity=-4,
    flags=F.LOADING | F.STALE,
    request=Request.ALL_SHARDS,
    tips=("nondeterministic_output",),
)
async def slot_stats(
    call: Call, config: Config, moves: SlotMover, claims: SlotAssignment, bus: Bus | None
) -> None:
    """Reply with the number of keys in each selected slot of this node. O(slots)

    On a shard's own port, the node is that shard. On the server's main port, it is the whole
    server.
    """
    node_of(config, call.caller)
    node = call.node
    choose = chosen_slots(call.args)
    counts = await moves.keys(0, node)
    slots: Iterable[int] = range(SLOTS) if node is None else claims.slots_of(node)
    if bus is not None:
        view = bus.data.view
        held = view.mask({view.myself: 1, view.primary: 1})
        slots = [slot for slot in range(SLOTS) if held[slot]]
    write_value(call.reply, [(slot, {"key-count": counts[slot]}) for slot in choose(counts, slots)])


Choose = Callable[[Sequence[int], Iterable[int]], list[int]]


def chosen_slots(args: list[bytes]) -> Choose:
    """Parse the args of CLUSTER SLOT-STATS. Raises CommandError.

    Return a function that takes the key count of every slot and the candidate slots, and returns
    the slots to report, in order.
    """
    by = args[2].upper()
    if by == b"SLOTSRANGE" and len(args) == 5:
        first, last = slot_of(args[3]), slot_of(args[4])
        if first > last:
            text = b"ERR Start slot number %d is greater than end slot number %d"
            raise CommandError(text % (first, last))
        return lambda counts, slots: [slot for slot in slots if first <= slot <= last]
    if by != b"ORDERBY":
        raise bad_subcommand(args)
    if args[3].lower() != b"key-count":  # other metrics need cluster-slot-stats-enabled
        raise CommandError(b"ERR Unrecognized sort metric for ORDERBY.")
    limit, sign = SLOTS, -1
    seen: set[str] = set()
    words = iter(args[4:])
    for word in words:
        kind = "limit" if word.upper() == b"LIMIT" else "order"
        value = next(words, None) if kind == "limit" else b""
        if value is None or (kind == "order" and word.upper() not in (b"ASC", b"DESC")):
            raise CommandError(SYNTAX)
        if kind == "limit":
            limit = parse_int64(value) or 0
            if not 1 <= limit <= SLOTS:
                raise CommandError(BAD_LIMIT)
        else:
            sign = 1 if word.upper() == b"ASC" else -1
        if kind in seen:
            raise CommandError(b"ERR Multiple filters of the same type are disallowed.")
        seen.add(kind)
    return lambda counts, slots: sorted(slots, key=lambda slot: (sign * counts[slot], slot))[:limit]


def _slots_in(args: list[bytes]) -> Iterable[tuple[int, int]]:
    return (slot_ranges if args[1].upper().endswith(b"RANGE") else single_slots)(args)


@admin_command("CLUSTER|FLUSHSLOTS", arity=2, **CHANGES)
async def flushslots(
    call: Call, config: Config, supervisor: Supervisor, moves: SlotMover, claims: SlotAssignment
) -> None:
    """Unassign all of this node's slots. The node must have no keys. O(slots)"""
    node = node_to_change(config, call.caller)
    shard = supervisor.shards[node]
    (figures,) = await supervisor.ask([shard], {"op": "stats"}, patient=False)
    if figures is None or figures["databases"].get(0, [0])[0]:
        raise CommandError(b"ERR DB must be empty to perform CLUSTER FLUSHSLOTS.")
    owners = moves.owners
    await claims.drop(node, [slot for slot in range(SLOTS) if owners[slot] == node])
    call.reply.ok()


@admin_command("CLUSTER|BUMPEPOCH", arity=2, tips=("nondeterministic_output",), **CHANGES)
async def bumpepoch(call: Call, config: Config, supervisor: Supervisor) -> None:
    """Reply STILL with this node's config epoch, without raising it. O(1)

    Redis raises the epoch to win disputes over slots. Shards have no such disputes, because the
    router assigns their slots.
    """
    node = node_of(config, call.caller)
    call.reply.status(b"STILL %d" % supervisor.plan.nodes[node][2])


@admin_command("CLUSTER|SETSLOT", arity=-4, **CHANGES)
async def setslot(
    call: Call,
    config: Config,
    supervisor: Supervisor,
    open_slots: OpenSlots,
    claims: SlotAssignment,
) -> None:
    """Mark a slot as migrating, importing or stable, or set its owner. O(processes)"""
    myself = node_of(config, call.caller)
    if call.in_exec:  # SETSLOT waits for the commands in flight, which include this EXEC
        raise CommandError(INSIDE)
    slot = slot_of(call.args[2])
    owner = open_slots.owners[slot]
    action = call.args[3].upper()
    if action == b"STABLE" and len(call.args) == 4:
        await open_slots.close(myself, slot)
    elif len(call.args) != 5 or action not in (b"MIGRATING", b"IMPORTING", b"NODE"):
        raise CommandError(BAD_ACTION)
    else:
        if action == b"MIGRATING" and owner != myself:
            raise CommandError(b"ERR I'm not the owner of hash slot %d" % slot)
        if action == b"IMPORTING" and owner == myself:
            raise CommandError(b"ERR I'm already the owner of hash slot %d" % slot)
        ids = ids_of(supervisor)
        if call.args[4] not in ids:
            unknown = b"Unknown node" if action == b"NODE" else b"I don't know about node"
            raise CommandError(b"ERR %b %b" % (unknown, quoted(call.args[4])))
        peer = ids.index(call.args[4])
        if action == b"NODE":
            await open_slots.assign(slot, peer)
            await claims.hear(myself, [slot])
        else:
            await open_slots.open(myself, slot, peer, gives=action == b"MIGRATING")
    call.reply.ok()
