"""Forwards CLUSTER subcommands to the cluster bus process.

These subcommands need `cluster-member server`, which makes the whole server one node of a Redis
Cluster.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from protocol.commands import Command, CommandTable, F, Place
from protocol.errors import CLUSTER_DISABLED, CommandError
from router.control.admin import Call, admin_command
from router.control.commands.cluster import CHANGES

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus

NEEDS_BUS = (
    b"ERR CLUSTER %b is not supported: the nodes of this cluster are the shards of one server. "
    b"Set 'cluster-member server' to join other servers"
)


@admin_command("CLUSTER|FAILOVER", arity=-2, **CHANGES)
@admin_command("CLUSTER|FORGET", arity=3, **CHANGES)
@admin_command("CLUSTER|MEET", arity=-4, **CHANGES)
@admin_command("CLUSTER|REPLICATE", arity=3, **CHANGES)
@admin_command("CLUSTER|RESET", arity=-2, flags=F.ADMIN | F.STALE | F.NOSCRIPT)
@admin_command("CLUSTER|SAVECONFIG", arity=2, **CHANGES)
@admin_command("CLUSTER|SET-CONFIG-EPOCH", arity=3, **CHANGES)
async def ask_bus(call: Call, config: Config, bus: Bus | None) -> None:
    """Forward a CLUSTER subcommand to the cluster bus process, and relay its reply. O(nodes)"""
    if not config["cluster-enabled"]:
        raise CommandError(CLUSTER_DISABLED)
    if bus is None:
        raise CommandError(NEEDS_BUS % call.args[1].upper())
    call.reply.raw(await bus.execute(call.caller, call.args))


def routed_to_bus(table: CommandTable) -> CommandTable:
    """Return a copy of `table` that forwards CLUSTER subcommands to the cluster bus process.

    Only the subcommands that the bus implements are forwarded, such as NODES and SETSLOT.
    """
    from cluster.bus.commands import HANDLERS, queries

    def routed(declared: Command) -> Command:
        name = declared.name.partition("|")[2].encode()
        if declared.container != "CLUSTER" or name not in HANDLERS:
            return declared
        # Allow queries while loading: tools poll a replica during its first sync.
        flags = declared.flags | F.LOADING if name in queries.HANDLERS else declared.flags
        return replace(declared, place=Place.ADMIN, handler=ask_bus, flags=flags)

    return CommandTable(map(routed, table))
