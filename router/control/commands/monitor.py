"""Implements the MONITOR command. router/control/clients/monitor_stream.py builds its output."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.errors import CommandError
from router.control.admin import ADMIN, Call, admin_command

if TYPE_CHECKING:
    from router.control.clients.monitor_stream import MonitorFeed

INSIDE_EXEC = b"ERR MONITOR isn't allowed for DENY BLOCKING client"


@admin_command("MONITOR", arity=1, flags=ADMIN)
async def monitor(call: Call, feed: MonitorFeed) -> None:
    """Stream all clients' commands to this connection, until it sends RESET or closes."""
    if not call.caller.get("monitors"):
        raise CommandError(INSIDE_EXEC)
    await feed.begin(call.caller["process"])
    call.reply.ok()
