"""The server-wide DEBUG subcommands, which workers forward here (shards/fanout/debug)."""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING

from protocol.commands import F
from protocol.errors import CommandError, quoted
from protocol.settings.words import bytes_of
from replication import orders
from replication.history import new_id
from router.common.log import logger
from router.config.directives import PROCESSES_MAX
from router.control.admin import Call, admin_command
from router.control.durability.errors import SaveError
from router.control.durability.snapshots import reloading
from router.control.group.membership.stepping_aside import could_be_deposed
from router.control.maintenance.scheduler import Scheduler
from router.control.topology.resizing.resizer import ResizeError
from shards.arguments.options import word

if TYPE_CHECKING:
    from router.config import Config
    from router.control.bus.bus import Bus
    from router.control.configurator import Configurator
    from router.control.durability.aof.rewriting import Rewriter
    from router.control.durability.snapshots.saving import Saver
    from router.control.lifecycle.shutdown import Shutdown
    from router.control.replication.role import Replication
    from router.control.shape.reshaper import Reshaper
    from router.control.stats.server_stats import ServerStats
    from router.control.supervisor.fanout import Fanout
    from router.control.supervisor.supervisor import Supervisor

RELOAD_OPTIONS = b"ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."
NOT_RELOADED = b"ERR Error trying to load the RDB dump, check server logs."
INSIDE = b"ERR DEBUG %b is not allowed in a transaction or a script"
STALLS_PRIMARY = b"ERR DEBUG %b would stall the primary of a group. Run 'shardctl failover' first"
LEADING_INTEGER = re.compile(rb"\s*([+-]?[0-9]+)")


def _atoi(text: bytes) -> int:
    return int(found[1]) if (found := LEADING_INTEGER.match(text)) else 0


async def reload(
    supervisor: Supervisor, scheduler: Scheduler, saver: Saver, options: set[bytes]
) -> None:
    """DEBUG RELOAD: save the dataset, flush it, and load it from disk."""
    if not options <= {b"MERGE", b"NOFLUSH", b"NOSAVE"}:
        raise CommandError(RELOAD_OPTIONS)
    save, flush, merge = b"NOSAVE" not in options, b"NOFLUSH" not in options, b"MERGE" in options
    try:
        await reloading.reload(saver, supervisor, scheduler, save=save, flush=flush, replace=merge)
    except SaveError:
        raise CommandError(NOT_RELOADED) from None


async def reshape(reshaper: Reshaper, count: bytes) -> None:
    """DEBUG RESHAPE: force the automatic resizer (`shards auto`) to switch to `count` shards.

    The reply is sent once all slots have moved. The command fails if `shards auto` is off.
    """
    if not (count.isdigit() and len(count) < 10 and 1 <= int(count) <= PROCESSES_MAX):
        raise CommandError(b"ERR The shard count must be between 1 and %d" % PROCESSES_MAX)
    try:
        await reshaper.force(int(count))
    except ResizeError as error:
        raise CommandError(bytes_of(f"ERR Can't reshape now: {error}")) from None


@admin_command("SHARDIS.DEBUG", arity=-2, flags=F.ADMIN | F.INTERNAL)
async def debug(
    call: Call,
    config: Config,
    supervisor: Supervisor,
    scheduler: Scheduler,
    fanout: Fanout,
    stats: ServerStats,
    configurator: Configurator,
    saver: Saver,
    rewriter: Rewriter,
    reshaper: Reshaper,
    shutdown: Shutdown,
    replication: Replication,
    bus: Bus | None,
) -> None:
    """Run a server-wide DEBUG subcommand. The worker has already checked its arity."""
    subcommand = word(call.args[1])
    if subcommand in (b"LOADAOF", b"RELOAD", b"RESHAPE") and call.in_exec:
        raise CommandError(INSIDE % subcommand)  # they would deadlock with this EXEC
    if subcommand in (b"LOADAOF", b"RELOAD") and could_be_deposed(config, replication):
        raise CommandError(STALLS_PRIMARY % subcommand)
    if subcommand == b"LOG":
        logger.warning("DEBUG LOG: %s", quoted(call.args[2]).decode("utf-8", "backslashreplace"))
    elif subcommand == b"CONFIG-REWRITE-FORCE-ALL":
        await configurator.rewrite_file(all_values=True)
    elif subcommand == b"CHANGE-REPL-ID":
        logger.info("Changing replication IDs after receiving DEBUG change-repl-id")
        replication.replicator.status.replid = new_id()
        replication.replicator.tell(orders.ChangeId())
    elif subcommand == b"REPLICATE":
        replication.replicator.tell(orders.Inject(call.args[2:]))
        await replication.status()
    elif subcommand == b"SLEEP":
        with contextlib.suppress(ValueError):
            replication.replicator.tell(orders.Sleep(float(call.args[2])))
            if bus is not None:
                bus.sleep(float(call.args[2]))
    elif subcommand == b"AOF-FLUSH-SLEEP":
        await fanout.ask_shards({"op": "log-pause", "microseconds": max(_atoi(call.args[2]), 0)})
    elif subcommand in (b"CLUSTERLINK", b"DROP-CLUSTER-PACKET-FILTER"):
        if bus is None:
            raise CommandError(b"ERR DEBUG %b requires 'cluster-member server'" % subcommand)
        await bus.execute(call.caller, call.args)
    elif subcommand == b"LOADAOF":
        try:
            await rewriter.reload()
        except SaveError:
            raise CommandError(NOT_RELOADED) from None
    elif subcommand == b"SET-DISABLE-DENY-SCRIPTS":
        allowed = bool(_atoi(call.args[2]))
        await fanout.broadcast({"op": "config", "changes": {"disable-deny-scripts": allowed}})
    elif subcommand == b"RESHAPE":
        await reshape(reshaper, call.args[2])
    elif subcommand == b"RELOAD":
        await reload(supervisor, scheduler, saver, {word(option) for option in call.args[2:]})
    else:
        paused = stats.cron_paused = bool(_atoi(call.args[2]))
        await fanout.broadcast({"op": "pause-cron", "paused": paused})
        shutdown.pause(paused)
    call.reply.ok()
