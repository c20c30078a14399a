"""Handles SCRIPT DEBUG, which applies to the client's next script.

The debugger is in router/worker/scripts/debugging.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Place, command
from protocol.errors import CommandError

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

MODES: Final = {b"NO": 0, b"YES": 1, b"SYNC": 2}


@command("SCRIPT|DEBUG", arity=3, flags=F.NOSCRIPT, place=Place.SESSION, acl=("SCRIPTING",))
def script_debug(session: Session, args: list[bytes], reply: Reply) -> None:
    """Set the debug mode for the client's next script. O(1)"""
    if session.unanswered or session.output_bytes:
        raise CommandError(b"ERR SCRIPT DEBUG must be called outside a pipeline")
    mode = MODES.get(args[2].upper())
    if mode is None:
        raise CommandError(b"ERR Use SCRIPT DEBUG YES/SYNC/NO")
    if mode and not session.can_debug:
        raise CommandError(b"ERR SCRIPT DEBUG is not supported on a shard port. Use the main port")
    session.debug_scripts(mode)
    reply.ok()
