"""SCRIPT KILL, FUNCTION KILL and FUNCTION STATS, which act on running scripts.

A process with a busy script handles no messages. It therefore publishes its state in shared memory,
and polls that memory for a kill request.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final

from actors.ipc.page import ROOM_FOR_WORKERS
from protocol.commands import F, Request, Response
from protocol.errors import BUSY, CommandError, wrong_count
from router.config import Config
from router.control.admin import GATHERED, Call, admin_command
from router.control.clients.busy_scripts import (
    CAN_ROLL_BACK,
    FUNCTION,
    HAS_WRITTEN,
    KILL,
    KILL_ROLLBACK,
    SCRIPT,
    Running,
    running,
)
from router.control.commands.replies import write_value
from router.control.stats.server_stats import ServerStats
from router.control.supervisor.fanout import command_waits
from router.control.supervisor.supervisor import Supervisor

WHILE_BUSY: dict[str, Any] = {
    "group": "scripting",
    "flags": F.NOSCRIPT | F.ALLOW_BUSY,
    "acl": ("SCRIPTING",),
}
TO_ALL: dict[str, Any] = {"request": Request.ALL_SHARDS, "response": Response.ONE_SUCCEEDED}
ASK_SECONDS_MAX: Final = 1.0
"""The timeout for a shard's reply, in case the shard has just started a long script."""
POLL_SECONDS: Final = 0.005
UNKILLABLE = (
    b"UNKILLABLE Sorry the script already executed write commands against the dataset. You can "
    b"either wait the script termination or kill the server in a hard way using the SHUTDOWN "
    b"NOSAVE command."
)
ROLLBACK_HINT = b" SCRIPT KILL ROLLBACK stops it and undoes its writes."
NO_ROLLBACK = (
    b"UNKILLABLE The script cannot be rolled back: script-time-limit was off when it started, or "
    b"it has done something that cannot be undone. Wait for it to end, or use SHUTDOWN NOSAVE."
)


@admin_command("SCRIPT|KILL", arity=2, extended=True, **WHILE_BUSY, **TO_ALL)
async def script_kill(call: Call, supervisor: Supervisor, config: Config) -> None:
    """Kill the busy scripts that have not written anything. O(processes)

    ROLLBACK also kills functions, and those whose writes can be undone.
    """
    options = [word.upper() for word in call.args[2:]]
    if options not in ([], [b"ROLLBACK"]):
        raise wrong_count(b"SCRIPT|KILL")
    await await_scripts(call, supervisor, config)
    killed = roll_back_scripts(supervisor) if options else kill_scripts(supervisor, SCRIPT)
    await await_end(supervisor, killed)
    call.reply.ok()


@admin_command("FUNCTION|KILL", arity=2, **WHILE_BUSY, **TO_ALL)
async def function_kill(call: Call, supervisor: Supervisor, config: Config) -> None:
    """Kill the busy functions that have not written anything. O(processes)"""
    await await_scripts(call, supervisor, config)
    await await_end(supervisor, kill_scripts(supervisor, FUNCTION))
    call.reply.ok()


@admin_command("FUNCTION|STATS", arity=2, **WHILE_BUSY, **GATHERED)
async def function_stats(
    call: Call, supervisor: Supervisor, stats: ServerStats, config: Config
) -> None:
    """Return the busy function, if any, and the library and function counts. O(libraries)"""
    await await_scripts(call, supervisor, config)
    libraries, functions = await count_functions(supervisor, stats)
    busy = running(supervisor.plan.page)
    notes = [supervisor.plan.notes.read(one.process) for one in busy if one.state & FUNCTION]
    if busy and not notes:
        raise CommandError(BUSY % b"SCRIPT")
    script = None
    if notes and notes[0] is not None:
        started_ns, name, words = notes[0]
        duration_ms = (time.monotonic_ns() - started_ns) // 1_000_000
        script = {"name": name, "command": words, "duration_ms": duration_ms}
    counts = {"libraries_count": libraries, "functions_count": functions}
    write_value(call.reply, {"running_script": script, "engines": {"LUA": counts}})


async def await_scripts(call: Call, supervisor: Supervisor, config: Config) -> None:
    """Wait until the commands in flight have ended, or a script is past busy-reply-threshold.

    Redis reads no command before then, so a kill that is sent early is obeyed at the threshold.
    """
    page, threshold_seconds = supervisor.plan.page, config["busy-reply-threshold"] / 1000
    if call.in_exec or not threshold_seconds or running(page):
        return
    # A script can start on a shard, and then start over in a worker.
    seconds = 2 * threshold_seconds + ASK_SECONDS_MAX
    ended = asyncio.ensure_future(
        supervisor.ask(supervisor.client_holders, {"op": "settle"}, seconds)
    )
    try:
        with command_waits():
            while not (ended.done() or running(page)):
                await asyncio.wait([ended], timeout=POLL_SECONDS)
    finally:
        ended.cancel()


async def await_end(supervisor: Supervisor, killed: list[Running]) -> None:
    """Give killed scripts a moment to end, so that the caller's next command does not get BUSY."""
    processes, until = {one.process for one in killed}, time.monotonic() + ASK_SECONDS_MAX
    with command_waits():
        while processes and time.monotonic() < until:
            await asyncio.sleep(POLL_SECONDS)
            processes &= {one.process for one in running(supervisor.plan.page)}


async def count_functions(supervisor: Supervisor, stats: ServerStats) -> tuple[int, int]:
    """Return the library and function counts from a responsive shard, or the last known ones."""
    busy = {one.process for one in running(supervisor.plan.page)}
    free = [shard for shard in supervisor.shards if ROOM_FOR_WORKERS + shard.index not in busy]
    for answer in await supervisor.ask(free, {"op": "stats"}, ASK_SECONDS_MAX):
        if answer is not None:
            stats.functions = answer["libraries"], answer["functions"]
            break
    return stats.functions


def kill_scripts(supervisor: Supervisor, kind: int) -> list[Running]:
    """Ask the busy scripts of `kind`, SCRIPT or FUNCTION, to stop if they have not written.

    Return those scripts. Raises CommandError if none can be killed.
    """
    busy = require_busy(supervisor)
    free = [one for one in busy if not one.state & HAS_WRITTEN]
    if not free:
        can_roll_back = any(one.state & CAN_ROLL_BACK for one in busy)
        raise CommandError(UNKILLABLE + ROLLBACK_HINT if can_roll_back else UNKILLABLE)
    wanted = [one for one in free if one.state & kind]
    if not wanted:
        raise CommandError(BUSY % (b"FUNCTION" if kind == SCRIPT else b"SCRIPT"))
    for one in wanted:
        one.kill(KILL)
    return wanted


def roll_back_scripts(supervisor: Supervisor) -> list[Running]:
    """Ask all busy scripts and functions to stop if that leaves no writes. Raises CommandError."""
    busy = require_busy(supervisor)
    wanted = [one for one in busy if one.state & CAN_ROLL_BACK or not one.state & HAS_WRITTEN]
    if not wanted:
        raise CommandError(NO_ROLLBACK)
    for one in wanted:
        one.kill(KILL_ROLLBACK)
    return wanted


def require_busy(supervisor: Supervisor) -> list[Running]:
    if not (busy := running(supervisor.plan.page)):
        raise CommandError(b"NOTBUSY No scripts in execution right now.")
    return busy
