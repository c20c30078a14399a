"""FT.AGGREGATE, FT.CURSOR and FT.HYBRID."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Place, command
from protocol.errors import CommandError
from protocol.modules import NO_CURSOR
from protocol.strategies import Exchange, FanOut, Request, Response, Rounds
from shards.modules.search.aggregate import lazy
from shards.modules.search.expressions.literals import shown
from shards.modules.search.index.access import find_index
from shards.modules.search.readiness import open_query

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.modules.search.aggregate.rounds import Steps

PARTIAL: Final = F.READONLY | F.INTERNAL
ROUND_KEYWORDS: Final = frozenset({b"WITHCURSOR", b"ADDSCORES", b"LIMIT"})


def operate(ctx: Context, name: str, subject: Any, *arguments: Any) -> bytes:
    """Run the operation `name` of aggregate/operations on this shard, and serialize its result.

    `subject` is the whole command for an operation on a query, or the index name for an operation
    on a cursor.
    """
    is_query = not isinstance(subject, bytes)
    # Look up the index first, so that a shard without it never imports the aggregation modules.
    find_index(ctx, subject[1] if is_query else subject)

    if not is_query:
        return lazy.table.pack(lazy.operations.ON_CURSORS[name](ctx, subject, *arguments))
    args = list(subject)
    view, plan = open_query(ctx, args), lazy.plan_cache.parse_plan(args)
    return lazy.table.pack(lazy.operations.ON_QUERIES[name](view, plan, *arguments))


@command("SHARDIS.FT.ROUND", arity=2, flags=PARTIAL, place=Place.FANOUT)
def round_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run this shard's part of one round trip of an FT.AGGREGATE, FT.CURSOR or FT.HYBRID.

    `args[1]` is the serialized name and arguments of a function in aggregate/operations.py. The
    reply is that function's serialized result.
    """
    reply.bulk(operate(ctx, *lazy.table.unpack(args[1])))


def results(replies: list[bytes]) -> list[Any]:
    """Unpack the shards' results from their bulk string replies."""
    return [lazy.table.unpack(memoryview(reply)[reply.index(b"\n") + 1 : -2]) for reply in replies]


def on_shards(steps: Steps[bytes]) -> Exchange:
    """Run an aggregation across the shards, from a worker, and return the client's reply.

    `steps` is a generator from aggregate/rounds. Each operation that it yields is wrapped in a
    SHARDIS.FT.ROUND command, which this generator yields for the worker to send.
    """
    try:
        request = next(steps)
        while True:
            is_first_only = request[0] in lazy.rounds.CURSOR_OPERATIONS
            replies = yield [b"SHARDIS.FT.ROUND", lazy.table.pack(request)], is_first_only
            request = steps.send(results(replies))
    except StopIteration as stop:
        return bytes(stop.value)


def on_this_shard(ctx: Context, steps: Steps[bytes]) -> bytes:
    """Run an aggregation on a server with a single shard, and return the client's reply.

    `steps` is a generator from aggregate/rounds, which yields the operations to run.
    """
    try:
        request = next(steps)
        while True:
            request = steps.send([lazy.table.unpack(operate(ctx, *request))])
    except StopIteration as stop:
        return bytes(stop.value)


def shard_part(ctx: Context, args: list[bytes], resp: int) -> bytes:
    """Run this shard's part of an FT.AGGREGATE, and return its rows or groups, serialized.

    This is for queries that need only one round trip to the shards.
    """
    return operate(ctx, "part", args, resp)


def merge_parts(args: list[bytes], replies: list[bytes]) -> bytes:
    """Merge the shards' partial results into the reply of FT.AGGREGATE, or an error reply."""
    try:
        plan, parts = lazy.plan_cache.parse_plan(args), results(replies)
        result = lazy.merge.finish(plan, parts, may_be_partial=plan.may_be_partial())
        return lazy.merge.encode(result, lazy.merge.Part(*parts[0]).resp)
    except CommandError as error:
        return b"-%b\r\n" % error.message


def needs_rounds(args: list[bytes]) -> bool:
    """Whether an FT.AGGREGATE needs several round trips to the shards instead of one.

    It does if it has a cursor or a large offset, or is cheaper with scoring statistics up front.
    """
    if ROUND_KEYWORDS.isdisjoint(map(bytes.upper, args)):
        return False
    try:
        return lazy.rounds.needs_rounds(lazy.plan_cache.parse_plan(args))
    except CommandError:  # the shards will report the error
        return False


def aggregate_steps(args: list[bytes], resp: int) -> Steps[bytes]:
    return lazy.rounds.aggregate(args, resp)


@command(
    "FT.AGGREGATE",
    arity=-3,
    flags=F.READONLY,
    cross=FanOut(
        merge_parts,
        Request.DEFAULT,
        partial="SHARDIS.FT.AGGREGATE",
        rounds=Rounds(needs_rounds, lambda args, resp: on_shards(aggregate_steps(args, resp))),
    ),
)
def aggregate(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Group, sort and transform the documents that match a query. O(M) for M matches."""
    find_index(ctx, args[1])  # report a missing index before any syntax error
    reply.raw(on_this_shard(ctx, aggregate_steps(args, reply.resp)))


@command("SHARDIS.FT.AGGREGATE", arity=-3, flags=PARTIAL, place=Place.FANOUT)
def aggregate_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with this shard's rows or groups for an FT.AGGREGATE.

    The reply is a serialized `Part` (see aggregate/merge.py).
    """
    reply.bulk(shard_part(ctx, args, reply.resp))


def cursor_arguments(args: list[bytes]) -> tuple[bytes, int, int]:
    """Parse FT.CURSOR's arguments into the index, the cursor ID and the COUNT (0 if absent)."""
    from shards.modules.search.query.options import Arguments

    arguments = Arguments(args, 1)
    action = arguments.next_option()
    if action not in (b"READ", b"DEL"):
        raise CommandError(b"ERR the FT.CURSOR subcommand '%b' is not supported" % shown(action))
    name, cursor_id = arguments.value(), arguments.count()
    count = arguments.count() if action == b"READ" and arguments.take(b"COUNT") else 0
    if arguments:
        raise CommandError(b"ERR Unknown argument `%b`" % shown(arguments.value()))
    return name, cursor_id, count


def is_read(args: list[bytes]) -> bool:
    return args[1].upper() == b"READ"


def read_steps(args: list[bytes], resp: int) -> Steps[bytes]:
    return lazy.rounds.read(*cursor_arguments(args), resp)


def delete_cursor(ctx: Context, args: list[bytes]) -> bool:
    """Run FT.CURSOR DEL, and return whether this shard had the cursor."""
    name, cursor_id, _ = cursor_arguments(args)
    if find_index(ctx, name).cursors is None:
        return False
    return lazy.operations.delete(ctx, name, cursor_id)


def merge_deletions(args: list[bytes], replies: list[bytes]) -> bytes:
    return b"+OK\r\n" if b":1\r\n" in replies else b"-%b\r\n" % NO_CURSOR


@command(
    "FT.CURSOR",
    arity=-4,
    flags=F.READONLY | F.NOSCRIPT,
    cross=FanOut(
        merge_deletions,
        Request.DEFAULT,
        partial="SHARDIS.FT.CURSOR",
        rounds=Rounds(is_read, lambda args, resp: on_shards(read_steps(args, resp))),
    ),
)
def cursor(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Read the next rows of a cursor, or delete it.

    O(COUNT). A cursor over unsorted results also reruns its query to get more rows.
    """
    if is_read(args):
        read = *cursor_arguments(args), reply.resp
        if find_index(ctx, read[0]).cursors is None:
            raise CommandError(NO_CURSOR)
        ready = lazy.operations.take(ctx, *read)
        reply.raw(ready or on_this_shard(ctx, lazy.rounds.read(*read)))
    elif delete_cursor(ctx, args):
        reply.ok()
    else:
        raise CommandError(NO_CURSOR)


@command("SHARDIS.FT.CURSOR", arity=-4, flags=PARTIAL, place=Place.FANOUT)
def cursor_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run FT.CURSOR DEL on this shard. Reply 1 if it had the cursor, otherwise 0."""
    reply.integer(int(delete_cursor(ctx, args)))


def hybrid_steps(args: list[bytes], resp: int) -> Steps[bytes]:
    return lazy.hybrid.hybrid(args, resp)


@command(
    "FT.HYBRID",
    arity=-3,
    flags=F.READONLY,
    cross=FanOut(
        Response.DEFAULT,
        Request.DEFAULT,
        rounds=Rounds(lambda args: True, lambda args, resp: on_shards(hybrid_steps(args, resp))),
    ),
)
def hybrid_search(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Fuse the results of a text query and a vector query. O(M) for M text matches."""
    reply.raw(on_this_shard(ctx, hybrid_steps(args, reply.resp)))
