"""What clients ask about replicas while there are none: ROLE, WAIT, WAITAOF, ..."""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Any

from protocol.commands import F, Place, Request, Response, command
from protocol.errors import NOT_INTEGER, CommandError
from protocol.numbers import parse_int64
from protocol.version import REDIS_VERSION
from shards.arguments.timeouts import duration_ms

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

SERVER: dict[str, Any] = {"group": "server", "place": Place.ADMIN}
WAITS: dict[str, Any] = {
    "group": "generic",
    "place": Place.ADMIN,
    "acl": ("connection",),
    "request": Request.ALL_SHARDS,
    "response": Response.AGG_MIN,
}
NOT_A_FLAG = b"ERR value is out of range, value must between 0 and 1"
NOT_POSITIVE = b"ERR value is out of range, must be positive"
NO_LOG = b"ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."


@command(
    "ROLE",
    arity=1,
    flags=F.NOSCRIPT | F.LOADING | F.STALE | F.FAST,
    acl=("admin", "dangerous"),
    **SERVER,
)
async def role(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Say that this is a master, its replication offset, and its replicas: none. O(1)"""
    reply.array(3)
    reply.bulk(b"master")
    reply.integer(0)
    reply.array(0)


@command("LOLWUT", arity=-1, flags=F.READONLY | F.FAST, **SERVER)
async def lolwut(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Show the version. The drawings of versions 5 and 6 are not here. O(1)"""
    if len(args) > 2 and args[1].lower() == b"version" and parse_int64(args[2]) is None:
        raise CommandError(NOT_INTEGER)
    reply.verbatim(f"Redis ver. {REDIS_VERSION}\n".encode(), b"txt")


@command("WAIT", arity=3, **WAITS)
async def wait(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Wait until so many replicas have what this client has written; there are none. O(1)

    It is answered what a wait in vain is; the client's process waits (sessions/host/barriers).
    """
    wanted = parse_int64(args[1])
    if wanted is None:
        raise CommandError(NOT_INTEGER)
    duration_ms(args[2], time.time_ns() // 1_000_000)
    reply.integer(0)


@command("WAITAOF", arity=4, flags=F.NOSCRIPT, **WAITS)
async def wait_for_log(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Wait until logs, here and at replicas, have what this client has written. O(shards)

    All that was written is synced at once, whatever appendfsync says.
    """
    local, wanted = map(parse_int64, args[1:3])
    if local is None:
        raise CommandError(NOT_INTEGER)
    if not 0 <= local <= 1:
        raise CommandError(NOT_A_FLAG)
    if wanted is None or wanted < 0:
        raise CommandError(NOT_POSITIVE)
    timeout_ms = duration_ms(args[3], time.time_ns() // 1_000_000)
    if local:
        if not admin.config["appendonly"]:
            raise CommandError(NO_LOG)
        shards = admin.supervisor.shards
        seconds = timeout_ms / 1000 if timeout_ms else None
        local = 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await admin.rewriter.is_whole.wait()
                local = int(all(await admin.supervisor.ask(shards, {"op": "sync-log"}, seconds)))
    reply.array(2)
    reply.integer(local)
    reply.integer(0)
