"""FT.AGGREGATE and FT.CURSOR."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Place, command
from protocol.errors import CommandError
from protocol.reply import Reply
from protocol.strategies import FanOut, FollowUp, Request
from shards.modules.search.readiness import open_query

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.search.aggregate.cursors import Cursors

PARTIAL: Final = F.READONLY | F.INTERNAL
NO_CURSOR: Final = b"ERR Cursor not found"
ELSEWHERE: Final = b":0\r\n"  # a shard's reply if it does not have the cursor


def shard_part(ctx: Context, args: list[bytes], resp: int) -> bytes:
    """This shard's rows, leading rows or partial groups."""

    view = open_query(ctx, args)

    from shards.modules.search.aggregate import plan, source

    return source.shard_part(view, args[2], plan.Plan(args), resp)


def finish(
    args: list[bytes], packed: list[bytes], *, can_keep: bool
) -> tuple[bytes, list[bytes] | None]:
    """The reply, and the command that keeps a cursor's other rows. Raises CommandError."""
    from shards.modules.search.aggregate import cursors, merge
    from shards.modules.search.aggregate.plan import Plan

    plan, parts = Plan(args), [merge.unpack(part) for part in packed]
    result, reply, rest = merge.finish(plan, parts), Reply(parts[0].resp), None
    if plan.cursor is None:
        merge.write_result(reply, result)
    elif can_keep:
        rest = cursors.split(reply, result, plan.cursor)
    else:
        cursors.write_page(reply, result, 0)
    return reply.take(), None if rest is None else [b"SHARDIS.FT.KEEP", args[1], rest]


def payloads(replies: list[bytes]) -> list[bytes]:
    return [reply[reply.index(b"\n") + 1 : -2] for reply in replies]


def merge_parts(args: list[bytes], replies: list[bytes]) -> bytes:
    """Finish the pipeline. A batched MULTI has no second step, so a cursor returns all its rows."""
    try:
        return finish(args, payloads(replies), can_keep=False)[0]
    except CommandError as error:
        return b"-%b\r\n" % error.message


def merge_into_cursor(args: list[bytes], replies: list[bytes]) -> tuple[bytes, list[bytes] | None]:
    return finish(args, payloads(replies), can_keep=True)


@command(
    "FT.AGGREGATE",
    arity=-3,
    flags=F.READONLY,
    cross=FanOut(
        merge_parts,
        Request.DEFAULT,
        partial="SHARDIS.FT.AGGREGATE",
        follow_up=FollowUp(b"WITHCURSOR", merge_into_cursor),
    ),
)
def aggregate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Group, sort and transform the documents that match a query. O(M) for M matches."""
    page, request = finish(args, [shard_part(ctx, args, reply.resp)], can_keep=True)
    if request is not None:
        keep_rows(ctx, request, Reply())
    reply.raw(page)


@command("SHARDIS.FT.AGGREGATE", arity=-3, flags=PARTIAL, place=Place.FANOUT)
def aggregate_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's part of an FT.AGGREGATE: see aggregate/merge."""
    reply.bulk(shard_part(ctx, args, reply.resp))


def cursors_of(ctx: Context, name: bytes) -> tuple[Cursors, object]:
    """An index's cursors on this shard, and the user's permissions for its keys."""
    from shards.modules.search.aggregate.cursors import Cursors
    from shards.modules.search.index.access import find_index
    from shards.modules.search.index.acl import readable_keys

    index = find_index(ctx, name)
    if index.cursors is None:
        index.cursors = Cursors()
    ctx.search.watch_cursors(index)
    return index.cursors, readable_keys(ctx, name)


@command("SHARDIS.FT.KEEP", arity=3, flags=PARTIAL, place=Place.FANOUT)
def keep_rows(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Keep the unread rows of a new cursor. O(their size)."""
    cursors, permissions = cursors_of(ctx, args[1])
    cursors.open(args[2], permissions)
    reply.ok()


def use_cursor(ctx: Context, args: list[bytes], reply: Reply) -> bool:
    """Run FT.CURSOR, unless this shard does not have the cursor."""
    from shards.modules.search.query.options import Arguments
    from shards.modules.search.query.scanner import shown

    arguments = Arguments(args, 1)
    action = arguments.next_option()
    if action not in (b"READ", b"DEL"):
        raise CommandError(b"ERR the FT.CURSOR subcommand '%b' is not supported" % shown(action))
    name, cursor_id = arguments.value(), arguments.count()
    count = arguments.count() if action == b"READ" and arguments.take(b"COUNT") else 0
    if arguments:
        raise CommandError(b"ERR Unknown argument `%b`" % shown(arguments.value()))
    cursors, permissions = cursors_of(ctx, name)
    if not cursors.has(cursor_id, permissions):
        return False
    if action == b"READ":
        cursors.read(reply, cursor_id, count)
    else:
        cursors.delete(cursor_id)
        reply.ok()
    return True


def merge_cursor(args: list[bytes], replies: list[bytes]) -> bytes:
    """The reply of the shard that has the cursor."""
    return next((reply for reply in replies if reply != ELSEWHERE), b"-%b\r\n" % NO_CURSOR)


@command(
    "FT.CURSOR",
    arity=-4,
    flags=F.READONLY | F.NOSCRIPT,
    cross=FanOut(merge_cursor, Request.DEFAULT, partial="SHARDIS.FT.CURSOR"),
)
def cursor(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Read the next rows of an FT.AGGREGATE WITHCURSOR, or delete its cursor. O(COUNT)."""
    if not use_cursor(ctx, args, reply):
        raise CommandError(NO_CURSOR)


@command("SHARDIS.FT.CURSOR", arity=-4, flags=PARTIAL, place=Place.FANOUT)
def cursor_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run FT.CURSOR if this shard has the cursor, and return 0 otherwise."""
    if not use_cursor(ctx, args, reply):
        reply.raw(ELSEWHERE)
