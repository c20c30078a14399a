"""MONITOR: see router/control/clients/monitor_stream.py."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Place, command
from protocol.errors import CommandError

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

INSIDE_EXEC = b"ERR MONITOR isn't allowed for DENY BLOCKING client"


@command(
    "MONITOR",
    arity=1,
    flags=F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE,
    group="server",
    place=Place.ADMIN,
)
async def monitor(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Stream all clients' commands to this connection, until it sends RESET or closes."""
    if not caller.get("monitors"):
        raise CommandError(INSIDE_EXEC)
    await admin.feed.begin(caller["process"])
    reply.ok()
