"""Implements XCFGSET and XIDMPRECORD, which manage how XADD IDMP detects duplicate entries."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, command
from protocol.errors import NO_SUCH_KEY, SYNTAX, CommandError
from shards.arguments.options import int64, word
from shards.commands.stream import UPDATE
from shards.commands.stream_producers import Producers
from shards.lane.effects import GROUP_STATE
from shards.views.stream import StreamView, strict_id

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

RANGES: Final = {b"IDMP-DURATION": (86400, b"seconds"), b"IDMP-MAXSIZE": (10000, b"entries")}


def open_producers(ctx: Context, key: bytes) -> Producers:
    view = StreamView.open(ctx, key, write=True)
    if view is None:
        raise CommandError(NO_SUCH_KEY)
    return Producers(ctx, view, key)


@command("XCFGSET", arity=-2, flags=F.WRITE | F.FAST, keys=UPDATE, group="stream")
def xcfgset(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set how long a stream remembers the IDs given to XADD IDMP, and how many per producer.

    Changing either limit forgets all those IDs. O(N) for N IDs forgotten.
    """
    producers = open_producers(ctx, args[1])
    given: dict[bytes, int] = {}
    for index in range(2, len(args), 2):
        option = word(args[index])
        if option not in RANGES or index + 1 == len(args):
            raise CommandError(SYNTAX)
        if option in given:
            raise CommandError(b"ERR %s specified multiple times" % option)
        given[option] = int64(args[index + 1])
        if not 1 <= given[option] <= RANGES[option][0]:
            raise CommandError(b"ERR %s must be between 1 and %d %s" % (option, *RANGES[option]))
    if not given:
        raise CommandError(b"ERR At least one parameter must be specified")
    duration = given.get(b"IDMP-DURATION", producers.duration)
    if producers.configure(duration, given.get(b"IDMP-MAXSIZE", producers.maxsize)):
        ctx.changed(args[1], GROUP_STATE)
    reply.ok()


@command("XIDMPRECORD", arity=5, flags=F.WRITE | F.DENYOOM | F.FAST, keys=UPDATE, group="stream")
def xidmprecord(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Record the producer and idempotent ID of an existing entry, to detect duplicate XADDs.

    Redis 8 emits this command when it rewrites an AOF. O(records per producer)
    """
    key, producer, token = args[1:4]
    id = strict_id(args[4])
    if not producer or not token:
        kind = b"idempotent" if producer else b"producer"
        raise CommandError(b"ERR %s ID must be non-empty" % kind)
    producers = open_producers(ctx, key)
    known = producers.find(producer, token)
    if not ctx.replaying:
        if not producers.view.has(id):
            raise CommandError(b"ERR No such message in stream")
        if known not in (None, id):
            raise CommandError(
                b"ERR IID already exists for this producer with a different stream ID"
            )
    if known != id:
        producers.add(producer, token, id)
        ctx.changed(key, GROUP_STATE)
    reply.ok()
