"""The SHUTDOWN command."""

from __future__ import annotations

import asyncio

from protocol.errors import SYNTAX, CommandError
from router.control.admin import LIFECYCLE, Call, admin_command
from router.control.lifecycle.shutdown import Shutdown, ShutdownRefused

NOT_IN_PROGRESS = b"ERR No shutdown in progress."
TOO_LATE = b"ERR The shutdown can no longer be aborted."
NOT_SAVED = b"ERR Errors trying to SHUTDOWN. Check logs."
WORDS = {b"SAVE", b"NOSAVE", b"NOW", b"FORCE", b"ABORT"}


@admin_command("SHUTDOWN", arity=-1, flags=LIFECYCLE)
async def shutdown(call: Call, shutdown: Shutdown) -> None:
    """Stop the server, saving first if so configured.

    A successful shutdown has no reply: the connection closes, and the client's later commands do
    not run. NOW skips the waits for replicas and for commands in flight.
    """
    words = {word.partition(b"\0")[0].upper() for word in call.args[1:]}
    has_conflict = (b"ABORT" in words and len(words) > 1) or {b"SAVE", b"NOSAVE"} <= words
    if has_conflict or not words <= WORDS:
        raise CommandError(SYNTAX)
    if b"ABORT" in words:
        if not shutdown.abort():
            raise CommandError(TOO_LATE if shutdown.begun.is_set() else NOT_IN_PROGRESS)
        call.reply.ok()
        return
    shutdown.blocked_clients += 1
    try:
        await shutdown.begin({word.decode().lower() for word in words})
    except ShutdownRefused:
        raise CommandError(NOT_SAVED) from None
    finally:
        shutdown.blocked_clients -= 1
    await asyncio.Event().wait()  # until the process ends
