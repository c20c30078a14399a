"""SLOWLOG: the slow commands of all processes, newest first. See sessions/stats/slowlog.py."""

from __future__ import annotations

from protocol.commands import F, Request, Response
from protocol.errors import CommandError, wrong_count
from protocol.introspection.help import help_reply
from router.control.admin import ALL_NODES, Call, admin_command
from router.control.commands.replies import write_value
from router.control.stats.server_stats import ServerStats
from shards.arguments.options import int64

ADMIN = F.ADMIN | F.LOADING | F.STALE
COUNT_DEFAULT = 10
BAD_COUNT = b"ERR count should be greater than or equal to -1"
HELP = (
    b"GET [<count>]",
    b"    Return the latest <count> entries (default: 10, -1 for all). Each has an",
    b"    ID, timestamp, duration in microseconds, arguments, client address and name.",
    b"LEN",
    b"    Return the number of entries.",
    b"RESET",
    b"    Clear the slow log.",
)


@admin_command(
    "SLOWLOG|GET",
    arity=-2,
    flags=ADMIN,
    request=Request.ALL_NODES,
    tips=("request_policy:all_nodes", "nondeterministic_output"),
)
async def slowlog_get(call: Call, stats: ServerStats) -> None:
    """Show the newest slow commands."""
    if len(call.args) > 3:
        raise wrong_count(b"slowlog|get")
    count = int64(call.args[2], BAD_COUNT) if len(call.args) == 3 else COUNT_DEFAULT
    if count < -1:
        raise CommandError(BAD_COUNT)
    entries = await stats.slow_entries()
    if count >= 0:
        entries = entries[:count]
    write_value(call.reply, [[*entry[:4], *entry[5:]] for entry in entries])  # omit the client ID


@admin_command(
    "SLOWLOG|LEN",
    arity=2,
    flags=ADMIN,
    request=Request.ALL_NODES,
    response=Response.AGG_SUM,
    tips=("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"),
)
async def slowlog_len(call: Call, stats: ServerStats) -> None:
    """Return the number of entries in the slow log."""
    call.reply.integer(len(await stats.slow_entries()))


@admin_command("SLOWLOG|RESET", arity=2, flags=ADMIN, **ALL_NODES)
async def slowlog_reset(call: Call, stats: ServerStats) -> None:
    """Clear the slow log."""
    stats.monitor.entries.clear()
    await stats.fanout.broadcast({"op": "slowlog-reset"})
    call.reply.ok()


@admin_command("SLOWLOG|HELP", arity=2, flags=F.LOADING | F.STALE)
async def slowlog_help(call: Call) -> None:
    """Describe the subcommands of SLOWLOG."""
    help_reply(call.reply, b"SLOWLOG", HELP)
