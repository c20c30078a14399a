"""Implements Valkey 9's CLUSTER MIGRATESLOTS commands, which move slots between shards.

With `cluster-member shards`, each shard acts as a cluster node with its own port. A command sent to
that port applies to the shard's slots. One sent to the server's main port applies to all slots.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from actors.ipc.messages import Caller
from cluster.slot_arguments import slot_of
from cluster.slot_map import slots_in
from protocol.errors import SYNTAX, CommandError, quoted
from protocol.numbers import parse_int64
from protocol.slots import SLOTS
from router.control.admin import Call, admin_command
from router.control.commands.cluster import CHANGES, ids_of, node_of
from router.control.commands.replies import write_value

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.supervisor.supervisor import Supervisor
    from router.control.topology.shard_ports.open_slots import OpenSlots
    from router.control.topology.shard_ports.slot_assignment import SlotAssignment
    from router.control.topology.slot_migration.migrateslots import Migration, Migrations, Ranges
    from router.control.topology.slot_migration.mover import SlotMover

ID_BYTES = 40
NOT_BETWEEN_SERVERS = (
    b"ERR Atomic slot migration is not supported between servers. Use CLUSTER SETSLOT and MIGRATE, "
    b"or 'shardctl rebalance --cluster'"
)


def nodes_of(config: Config, supervisor: Supervisor, bus: Bus | None, caller: Caller) -> list[int]:
    """Return the indexes of the nodes that the caller's command applies to. Raises CommandError.

    A command sent to a shard's port applies to that shard's node. One sent to the main port applies
    to all nodes.
    """
    node_of(config, caller)
    if bus is not None:
        raise CommandError(NOT_BETWEEN_SERVERS)
    node = caller.get("node")
    return list(range(len(supervisor.plan.nodes))) if node is None else [node]


class MigrationParser:
    """Parses CLUSTER MIGRATESLOTS, with the same errors and order of checks as Valkey.

    `ids` lists the IDs of all cluster nodes. `nodes` lists the nodes that this command may move
    slots from, as indexes into `ids`.
    """

    def __init__(
        self, ids: list[bytes], moves: SlotMover, claims: SlotAssignment, nodes: list[int]
    ) -> None:
        self.nodes = nodes
        self.ids = ids
        self.moving = moves.moving_slots()
        self.owners: list[int | None] = [None] * SLOTS
        for node in range(len(self.ids)):
            for slot in claims.slots_of(node):
                self.owners[slot] = node
        self.seen: set[int] = set()
        self.found: list[tuple[bytes, Ranges, bytes, int]] = []  # for `Migrations.begin`

    def read(self, args: list[bytes]) -> None:
        """Parse one or more `SLOTSRANGE first last ... NODE id` clauses. Raises CommandError."""
        at = 2
        while at < len(args):
            if args[at].upper() != b"SLOTSRANGE":
                raise CommandError(SYNTAX)
            at += 1
            end = at
            while end < len(args) and parse_int64(args[end]) is not None:
                end += 2
            ranges = self.ranges(args[at : min(end, len(args))])
            source = self.source(ranges)
            if end + 1 >= len(args) or args[end].upper() != b"NODE":
                raise CommandError(SYNTAX)
            self.found.append((self.ids[source], ranges, *self.target(args[end + 1], source)))
            at = end + 2

    def ranges(self, words: list[bytes]) -> Ranges:
        """Parse slot ranges, which must all belong to one node. Raises CommandError."""
        found: list[tuple[int, int]] = []
        owner: int | None = None
        for at in range(0, len(words), 2):
            first = slot_of(words[at])
            if at + 1 == len(words):
                raise CommandError(b"ERR No end slot for final slot range")
            last = slot_of(words[at + 1])
            if first > last:
                text = b"ERR Start slot number %d is greater than end slot number %d."
                raise CommandError(text % (first, last))
            for slot in range(first, last + 1):
                if self.owners[slot] is None:
                    raise CommandError(b"ERR Slot %d has no node served." % slot)
                if owner is not None and self.owners[slot] != owner:
                    raise CommandError(b"ERR Requested slots span multiple shards")
                owner = self.owners[slot]
            for before in found:
                if first <= before[1] and last >= before[0]:
                    text = b"ERR Slot range %d-%d overlaps with previous range %d-%d."
                    raise CommandError(text % (first, last, *before))
            found.append((first, last))
        if not found:
            raise CommandError(b"ERR No slot ranges specified")
        return found

    def source(self, ranges: Ranges) -> int:
        """Return the index of the node that owns the slot `ranges` of one SLOTSRANGE clause.

        Raises CommandError if that node is not in `self.nodes`, or if a slot is already migrating
        or was listed in an earlier clause.
        """
        source = self.owners[ranges[0][0]]
        if source is None or source not in self.nodes:
            raise CommandError(b"ERR Slots are not served by this node.")
        slots = slots_in(ranges)
        for slot in slots:
            if slot in self.moving:
                raise CommandError(b"ERR I am already migrating slot %d." % slot)
        if not self.seen.isdisjoint(slots):
            raise CommandError(b"ERR Slot ranges in migrations overlap")
        self.seen.update(slots)
        return source

    def target(self, id: bytes, source: int) -> tuple[bytes, int]:
        """Validate the ID of a migration's target node, and return (ID, shard index).

        `source` is the shard index of the source node. Raises CommandError if the ID is malformed,
        unknown or the source's own.
        """
        if len(id) != ID_BYTES:
            raise CommandError(b"ERR Invalid node name: %b" % quoted(id))
        if id not in self.ids:
            raise CommandError(b"ERR Unknown node name: %b" % quoted(id))
        if self.ids.index(id) == source:
            raise CommandError(b"ERR Target node can not be this node.")
        return id, self.ids.index(id)


@admin_command("CLUSTER|MIGRATESLOTS", arity=-4, **CHANGES)
async def migrateslots(
    call: Call,
    config: Config,
    supervisor: Supervisor,
    moves: SlotMover,
    migrations: Migrations,
    open_slots: OpenSlots,
    claims: SlotAssignment,
    bus: Bus | None,
) -> None:
    """Begin to move slots to other nodes. O(slots)"""
    nodes = nodes_of(config, supervisor, bus, call.caller)
    for gives, done in ((False, b"imported"), (True, b"migrated")):
        if any(open_slots.has_open(node, gives=gives) for node in nodes):
            raise CommandError(b"ERR Slots are being manually %b" % done)
    parser = MigrationParser(ids_of(supervisor), moves, claims, nodes)
    parser.read(call.args)
    migrations.begin(parser.found)
    call.reply.ok()


@admin_command("CLUSTER|GETSLOTMIGRATIONS", arity=2, **CHANGES)
async def getslotmigrations(
    call: Call, config: Config, supervisor: Supervisor, migrations: Migrations, bus: Bus | None
) -> None:
    """List the current and recent MIGRATESLOTS migrations. O(moves)"""
    nodes = nodes_of(config, supervisor, bus, call.caller)
    ids = ids_of(supervisor)
    found = migrations.of({ids[node] for node in nodes})
    call.reply.array(len(found))
    for one in found:
        is_export = call.node is None or one.source == ids[nodes[0]]
        write_value(call.reply, described(one, b"EXPORT" if is_export else b"IMPORT"))


def described(migration: Migration, operation: bytes) -> dict[bytes, bytes | int]:
    """Return a migration's entry for GETSLOTMIGRATIONS. `operation` is EXPORT or IMPORT."""
    updated = int(migration.updated)
    return {
        b"name": migration.name,
        b"operation": operation,
        b"slot_ranges": b" ".join(b"%d-%d" % one for one in migration.ranges),
        b"target_node": migration.target,
        b"source_node": migration.source,
        b"create_time": int(migration.created),
        b"last_update_time": updated,
        b"last_ack_time": updated,
        b"state": migration.state,
        b"message": migration.job.error.encode(),
        b"cow_size": 0,  # migrations do not fork
    }


@admin_command("CLUSTER|CANCELSLOTMIGRATIONS", arity=2, **CHANGES)
async def cancelslotmigrations(
    call: Call, config: Config, supervisor: Supervisor, migrations: Migrations, bus: Bus | None
) -> None:
    """Cancel this node's outgoing MIGRATESLOTS migrations. O(moves)"""
    nodes, ids = nodes_of(config, supervisor, bus, call.caller), ids_of(supervisor)
    if not migrations.cancel({ids[node] for node in nodes}):
        raise CommandError(b"ERR No migrations ongoing")
    call.reply.ok()
