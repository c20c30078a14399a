"""CONFIG: reading and changing the configuration of the running server."""

from __future__ import annotations

from typing import TYPE_CHECKING

from actors.ipc.messages import Caller
from protocol.addresses import split_address
from protocol.commands import F
from protocol.errors import SYNTAX, CommandError
from protocol.introspection.help import help_reply
from protocol.settings.words import bytes_of
from protocol.slots import active_groups
from replication.status import SyncStats
from router.control.admin import ADMIN, ALL_NODES, Call, admin_command
from router.control.commands.replies import write_value

if TYPE_CHECKING:
    from router.acl.users import Acl
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.configurator import Configurator
    from router.control.replication.role import Replication
    from router.control.shape.reshaper import Reshaper
    from router.control.stats.server_stats import ServerStats

KEY_GROUP = b"key-group"
LOCAL_HOSTS = ("127.0.0.1", "::1", "::ffff:127.0.0.1")


HELP = (
    b"GET <pattern>",
    b"    Return the directives that match <pattern>, with their values.",
    b"SET <directive> <value>",
    b"    Set <directive> to <value>. Multiple pairs are applied atomically.",
    b"RESETSTAT",
    b"    Reset the INFO statistics.",
    b"REWRITE",
    b"    Save the running configuration to the config file.",
)


@admin_command("CONFIG|GET", arity=-3, flags=ADMIN)
async def config_get(call: Call, config: Config, acl: Acl) -> None:
    """Return the current values of the directives that match the patterns."""
    found, groups = config.matching(call.args[2:]), active_groups()
    if groups.learned and (call.in_exec or not acl.shows_key_names(call.caller.get("user"))):
        shown = bytes_of(str(groups.with_learned(())))
        found = {name: shown if name.lower() == KEY_GROUP else text for name, text in found.items()}
    write_value(call.reply, found)


@admin_command("CONFIG|SET", arity=-4, flags=ADMIN, **ALL_NODES)
async def config_set(call: Call, configurator: Configurator) -> None:
    """Change directives at run time. Either all changes apply, or none do."""
    if len(call.args) % 2:
        raise CommandError(SYNTAX)
    pairs = list(zip(call.args[2::2], call.args[3::2], strict=True))
    await configurator.set_directives(call.caller, pairs, _is_local(call.caller))
    call.reply.ok()


@admin_command("CONFIG|RESETSTAT", arity=2, flags=ADMIN, **ALL_NODES)
async def config_resetstat(
    call: Call, stats: ServerStats, reshaper: Reshaper, replication: Replication, bus: Bus | None
) -> None:
    """Reset the statistics of all processes."""
    stats.reset()
    reshaper.decisions.clear()
    replication.replicator.status.stats = SyncStats()
    if bus is not None:
        bus.reset_stats()
    replication.lost_replicas.addresses.clear()
    await stats.fanout.broadcast({"op": "resetstat"})
    call.reply.ok()


@admin_command("CONFIG|REWRITE", arity=2, flags=ADMIN, **ALL_NODES)
async def config_rewrite(call: Call, configurator: Configurator) -> None:
    """Write the current values to the configuration file."""
    by_sentinel = (call.caller.get("name") or b"").startswith(b"sentinel-")
    await configurator.rewrite_file(by_sentinel=by_sentinel)
    call.reply.ok()


@admin_command("CONFIG|HELP", arity=2, flags=F.LOADING | F.STALE)
async def config_help(call: Call) -> None:
    """List the subcommands of CONFIG."""
    help_reply(call.reply, b"CONFIG", HELP)


def _is_local(caller: Caller) -> bool:
    """Whether the client connected directly from this machine, by loopback or Unix socket."""
    address: str = caller.get("address", "")
    host, _ = split_address(address)
    return not caller.get("relayed") and (address.startswith("/") or host in LOCAL_HOSTS)
