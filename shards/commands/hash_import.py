"""Declares HIMPORT. Only SET runs in a shard; the other subcommands edit a client's fieldsets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from protocol.commands import F, Keys, Place, Request, command
from protocol.errors import unknown_subcommand
from protocol.strategies import Local
from sessions.core.fieldsets import Fieldsets
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from sessions.core.session import Session

CHANGE: dict[str, Any] = {
    "group": "hash",
    "place": Place.SESSION,
    "cross": Local(),
    "request": Request.ALL_SHARDS,
}


@command("HIMPORT", arity=-2, group="hash", place=Place.SESSION)
def himport(session: Session, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown HIMPORT subcommand."""
    raise unknown_subcommand(args)


@command("HIMPORT|PREPARE", arity=-4, flags=F.DENYOOM, **CHANGE)
@command("HIMPORT|DISCARD", arity=3, **CHANGE)
@command("HIMPORT|DISCARDALL", arity=2, **CHANGE)
def change_fieldsets(session: Session, args: list[bytes], reply: Reply) -> None:
    """Define a fieldset, or discard one or all. O(N) for N fields or fieldsets."""
    session.fieldsets = session.fieldsets or Fieldsets()
    discarded = session.fieldsets.change(args)
    if len(args) > 3:
        reply.ok()
    else:
        reply.integer(discarded)


@command(
    "HIMPORT|SET",
    arity=-5,
    flags=F.WRITE | F.DENYOOM,
    keys=Keys(2, flags="OW update"),
    group="hash",
)
@native_only
def himport_set() -> None:
    """Replace a hash by the fields of a fieldset and the given values. O(N) for N fields.

    It is propagated as DEL and HSET.
    """
