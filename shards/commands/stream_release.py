"""Implements XNACK, which releases pending stream entries so that any consumer can claim them.

RDB version 11 needs an owner for every pending entry, so released entries belong to a consumer with
an empty name.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from protocol.commands import F, command
from protocol.errors import CommandError, quoted
from shards.arguments.options import INT64_MAX, int64, word
from shards.commands.stream import UPDATE, log_claim, open_group, shown
from shards.lane.effects import GROUP_STATE
from shards.views.stream import strict_id

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.views.stream import StreamId

NO_OWNER: Final = b""
BAD_COUNT: Final = b"ERR numids must be a positive integer"


@dataclass(slots=True)
class Release:
    """The parsed mode, entry IDs and options of an XNACK command."""

    mode: bytes
    ids: list[StreamId] = field(default_factory=list)
    retry_count: int | None = None
    force: bool = False

    def deliveries(self, before: int) -> int:
        if self.retry_count is not None:
            return self.retry_count
        if self.mode == b"SILENT":
            return max(before - 1, 0)
        return INT64_MAX if self.mode == b"FATAL" else before


def parse_release(args: list[bytes]) -> Release:
    release = Release(word(args[3]))
    if release.mode not in (b"SILENT", b"FAIL", b"FATAL"):
        raise CommandError(b"ERR mode must be SILENT, FAIL, or FATAL")
    ids: list[bytes] = []
    index = 4
    while index < len(args):
        option, more = word(args[index]), len(args) - 1 - index
        if option == b"IDS" and more:
            count = int64(args[index + 1], BAD_COUNT)
            if count < 1:
                raise CommandError(BAD_COUNT)
            if count >= more:
                raise CommandError(b"ERR number of IDs doesn't match numids")
            ids = args[index + 2 : index + 2 + count]
            index += 1 + count
        elif option == b"RETRYCOUNT" and more:
            index += 1
            release.retry_count = int64(args[index])
            if release.retry_count < 0:
                raise CommandError(b"ERR Invalid RETRYCOUNT value, must be >= 0")
        elif option == b"FORCE":
            release.force = True
        else:
            raise CommandError(b"ERR Unrecognized XNACK option '%s'" % quoted(args[index]))
        index += 1
    if not ids:
        raise CommandError(b"ERR syntax error, expected IDS keyword")
    release.ids = [strict_id(id) for id in ids]
    return release


@command("XNACK", arity=-7, flags=F.WRITE | F.FAST, keys=UPDATE, group="stream")
def xnack(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Release pending entries, so that any consumer can claim them at once.

    O(log P) per entry, for P pending entries in the group.
    """
    key, group = args[1:3]
    view = open_group(ctx, key, group, write=True)
    release = parse_release(args)
    released = 0
    for id in release.ids:
        pending, exists = view.pending_at(group, id), view.has(id)
        if pending is None and not (release.force and exists):
            continue
        deliveries = release.deliveries(0 if pending is None else pending[2])
        view.see_consumer(group, NO_OWNER, ctx.now_ms)
        view.claim(group, NO_OWNER, id, 0, deliveries, ctx.now_ms)
        if exists:
            log_claim(ctx, view, key, group, NO_OWNER, id, 0, deliveries)
        else:  # the entry is deleted, so an XCLAIM would remove it from the PEL
            ctx.propagate([*args[:4], b"IDS", b"1", shown(id), b"RETRYCOUNT", b"%d" % deliveries])
        released += 1
    ctx.changed(key, GROUP_STATE, released)
    reply.integer(released)
