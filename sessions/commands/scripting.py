"""Handles SCRIPT DEBUG and SCRIPT NO-LIMIT, which apply to the client's own scripts.

The debugger is in router/worker/scripts/debugging.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Place, command
from protocol.errors import SYNTAX, CommandError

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


@command(
    "SCRIPT|NO-LIMIT", arity=3, flags=F.ADMIN | F.NOSCRIPT, place=Place.SESSION, acl=("SCRIPTING",)
)
def script_no_limit(session: Session, args: list[bytes], reply: Reply) -> None:
    """Set whether this connection's scripts are exempt from script-time-limit. O(1)"""
    if args[2].upper() not in (b"ON", b"OFF"):
        raise CommandError(SYNTAX)
    session.no_script_limit = args[2].upper() == b"ON"
    reply.ok()
