"""Declares MULTI, EXEC, DISCARD, WATCH and UNWATCH, and handles the cases that need no shard.

For EXEC and WATCH, the handlers here only report misuse. A valid EXEC takes a fast path
(sessions/core/multi) if one shard can run it. Any other EXEC, and WATCH, are run by the process
that serves the client. The queue of commands is in sessions/buffers/queue.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Keys, Place, command
from protocol.errors import CommandError
from protocol.strategies import Local

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

NESTED: Final = b"ERR MULTI calls can not be nested"
NO_MULTI: Final = b"ERR %b without MULTI"
WATCH_INSIDE: Final = b"ERR WATCH inside MULTI is not allowed"

TRANSACTION: Final[dict[str, Any]] = {"group": "transactions", "acl": ("transaction",)}
ALWAYS: Final = F.NOSCRIPT | F.LOADING | F.STALE
QUICK: Final = ALWAYS | F.FAST | F.ALLOW_BUSY


@command("MULTI", arity=1, flags=QUICK, place=Place.SESSION, **TRANSACTION)
def multi(session: Session, args: list[bytes], reply: Reply) -> None:
    """Queue the commands that follow. O(1)"""
    if session.in_multi:
        raise CommandError(NESTED)
    session.begin_multi()
    reply.ok()


@command("DISCARD", arity=1, flags=QUICK, place=Place.SESSION, **TRANSACTION)
def discard(session: Session, args: list[bytes], reply: Reply) -> None:
    """Discard the queued commands, and unwatch all keys. O(commands)"""
    if not session.in_multi:
        raise CommandError(NO_MULTI % b"DISCARD")
    session.discard()
    reply.ok()


@command(
    "EXEC", arity=1, flags=ALWAYS | F.SKIP_SLOWLOG, place=Place.HOST, **TRANSACTION
)  # fmt: skip
def exec_(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reject EXEC without MULTI. Inside MULTI, EXEC never reaches this handler. O(1)"""
    raise CommandError(NO_MULTI % b"EXEC")


@command(
    "WATCH", arity=-2, flags=QUICK, place=Place.HOST, keys=Keys(1, last=-1, flags="RO"),
    **TRANSACTION,
)  # fmt: skip
def watch(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reject WATCH inside MULTI. O(1)

    Outside MULTI, the process that serves the client runs WATCH without calling this handler.
    """
    raise CommandError(WATCH_INSIDE)


@command("UNWATCH", arity=1, cross=Local(), flags=QUICK, place=Place.SESSION, **TRANSACTION)
def unwatch(session: Session, args: list[bytes], reply: Reply) -> None:
    """Unwatch all keys. O(keys)"""
    session.unwatch()
    reply.ok()
