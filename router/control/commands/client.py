"""CLIENT LIST, KILL, PAUSE, UNPAUSE and UNBLOCK, which apply to the clients of all processes."""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Any, Final

from actors.ipc.messages import Caller
from protocol.errors import SYNTAX, CommandError, bad_subcommand
from protocol.settings.words import text_of
from router.acl.users import Acl
from router.control.admin import ADMIN, Call, admin_command
from router.control.clients.busy_scripts import raise_if_busy
from router.control.clients.client_pause import ClientPause
from router.control.replication.role import Replication
from router.control.stats.server_stats import ServerStats
from router.control.supervisor.fanout import Fanout
from router.control.supervisor.supervisor import Supervisor
from shards.arguments.options import int64
from shards.arguments.timeouts import duration_ms

KINDS: Final = {
    b"normal": "normal",
    b"slave": "replica",
    b"replica": "replica",
    b"pubsub": "pubsub",
    b"master": "master",
}

BAD_ID = b"ERR Invalid client ID"
BAD_KIND = b"ERR Unknown client type '%s'"
BAD_KILL_ID = b"ERR client-id should be greater than 0"
NO_SUCH_USER = b"ERR No such user '%s'"
NO_SUCH_CLIENT = b"ERR No such client"
BAD_REASON = b"ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"
BAD_MODE = b"ERR CLIENT PAUSE mode must be WRITE or ALL"

CONNECTION: dict[str, Any] = {"group": "connection", "flags": ADMIN}


@admin_command("CLIENT|LIST", arity=-2, tips=("nondeterministic_output",), **CONNECTION)
async def client_list(call: Call, fanout: Fanout, replication: Replication | None) -> None:
    """Describe all connections, or only those of one type or with the given IDs."""
    kind: str | None = None
    ids: list[int] | None = None
    option = call.args[2].lower() if len(call.args) > 2 else b""
    if option == b"type" and len(call.args) == 4:
        kind = _kind(call.args[3])
    elif option == b"id" and len(call.args) > 3:
        ids = [int64(argument, BAD_ID) for argument in call.args[3:]]
    elif len(call.args) != 2:
        raise CommandError(SYNTAX)
    answers = await fanout.ask_client_holders(
        {"op": "clients", "kind": kind, "ids": ids}, call.node
    )
    lines: dict[int, bytes] = {number: line for answer in answers for number, line in answer}
    for replica in (await replication.status(drain=False)).replicas if replication else ():
        if line := lines.get(replica.client):
            lines[replica.client] = re.sub(rb" omem=\d+", b" omem=%d" % replica.pending_bytes, line)
    order = sorted(lines) if ids is None else [number for number in ids if number in lines]
    call.reply.verbatim(b"".join(lines[number] + b"\n" for number in order), b"txt")


@admin_command("CLIENT|KILL", arity=-3, **CONNECTION)
async def client_kill(call: Call, fanout: Fanout, acl: Acl) -> None:
    """Close the connections that match all filters. The old form takes only an address.

    If the caller is among them, it still gets the reply.
    """
    old_form = len(call.args) == 3
    filters: dict[str, Any] = {"addr": text_of(call.args[2]), "skipme": False}
    if not old_form:
        filters = _filters(call.args[2:], acl.users)
    answers = await fanout.ask_client_holders(
        {"op": "kill", "filters": filters, "caller": call.caller["id"]}, call.node
    )
    killed = sum(answers)
    if not old_form:
        call.reply.integer(killed)
    elif killed:
        call.reply.ok()
    else:
        raise CommandError(NO_SUCH_CLIENT)


def _filters(words: list[bytes], users: Container[bytes]) -> dict[str, Any]:
    """Parse the filters of CLIENT KILL. Raises CommandError."""
    filters: dict[str, Any] = {"skipme": True}
    for at in range(0, len(words), 2):
        if at + 1 == len(words):
            raise CommandError(SYNTAX)
        value = words[at + 1]
        match words[at].lower():
            case b"id":
                number = int64(value, BAD_KILL_ID)
                if number < 1:
                    raise CommandError(BAD_KILL_ID)
                filters["id"] = number
            case b"maxage":
                seconds = int64(value, b"ERR maxage is not an integer or out of range")
                if seconds < 1:
                    raise CommandError(b"ERR maxage should be greater than 0")
                filters["maxage"] = seconds
            case b"type":
                filters["kind"] = _kind(value)
            case b"addr" | b"laddr" as name:
                filters[name.decode()] = text_of(value)
            case b"user":
                if value not in users:
                    raise CommandError(NO_SUCH_USER % value)
                filters["user"] = value
            case b"skipme":
                if value.lower() not in (b"yes", b"no"):
                    raise CommandError(SYNTAX)
                filters["skipme"] = value.lower() == b"yes"
            case _:
                raise CommandError(SYNTAX)
    return filters


@admin_command("CLIENT|PAUSE", arity=-3, **CONNECTION)
async def client_pause(
    call: Call, supervisor: Supervisor, fanout: Fanout, stats: ServerStats, pause: ClientPause
) -> None:
    """Pause all commands, or only writes, for some time.

    The reply is sent once no such command is running in any process.
    """
    if len(call.args) > 4:
        raise bad_subcommand(call.args)
    mode = call.args[3].lower().decode("latin-1") if len(call.args) == 4 else "all"
    if mode not in ("write", "all"):
        raise CommandError(BAD_MODE)
    milliseconds = duration_ms(call.args[2], int(stats.started * 1000))
    if not call.in_exec:
        raise_if_busy(supervisor.plan.page)
    pause.extend(mode, milliseconds / 1000)
    await _apply_pause(fanout, pause, call.caller)
    call.reply.ok()


@admin_command("CLIENT|UNPAUSE", arity=2, **CONNECTION)
async def client_unpause(call: Call, fanout: Fanout, pause: ClientPause) -> None:
    """End the pause, and run the postponed commands."""
    pause.end()
    await _apply_pause(fanout, pause, call.caller)
    call.reply.ok()


@admin_command("CLIENT|UNBLOCK", arity=-3, **CONNECTION)
async def client_unblock(call: Call, fanout: Fanout) -> None:
    """Unblock a client in a blocking command, as if it had timed out or with an error."""
    if len(call.args) > 4:
        raise bad_subcommand(call.args)
    reason = call.args[3].lower() if len(call.args) == 4 else b"timeout"
    if reason not in (b"timeout", b"error"):
        raise CommandError(BAD_REASON)
    answers = await fanout.ask_client_holders(
        {"op": "unblock", "id": int64(call.args[2]), "error": reason == b"error"}, call.node
    )
    call.reply.integer(1 if any(answers) else 0)


async def _apply_pause(fanout: Fanout, pause: ClientPause, caller: Caller) -> None:
    """Send the pause state to all processes, and wait until they have applied it.

    Inside EXEC, do nothing, because the state is sent when the EXEC ends.
    """
    if not caller.get("exec"):
        await fanout.broadcast(pause.announcement())


def _kind(word: bytes) -> str:
    kind = KINDS.get(word.lower())
    if kind is None:
        raise CommandError(BAD_KIND % word)
    return kind
