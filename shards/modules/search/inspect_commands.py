"""FT.TAGVALS, FT.EXPLAIN and FT.PROFILE."""

from __future__ import annotations

import marshal
from itertools import chain
from time import perf_counter
from typing import TYPE_CHECKING, Final

from protocol.commands import F, Place, command
from protocol.errors import CommandError
from protocol.replies import elements
from protocol.reply import Reply
from protocol.strategies import FanOut, Request
from shards.modules.search import aggregate_commands, commands
from shards.modules.search.index import info
from shards.modules.search.index.access import View, find_index
from shards.modules.search.index.acl import READ, permitted_keys, require_some_keys
from shards.modules.search.readiness import as_query, open_query
from shards.modules.search.timeouts import query_options

if TYPE_CHECKING:
    from shards.lane.context import Context

PARTIAL: Final = F.READONLY | F.INTERNAL


def payload(bulk: bytes) -> bytes:
    return bulk[bulk.index(b"\n") + 1 : -2]


def parse_tags(reply: bytes) -> list[bytes]:
    lines = reply.split(b"\r\n")
    if len(lines) == 2 * int(lines[0][1:]) + 2:  # no tag contains a line break
        return lines[2::2]
    return [*map(payload, elements(reply) or ())]


def merge_tags(args: list[bytes], replies: list[bytes]) -> bytes:
    """Merge the shards' FT.TAGVALS replies into one, with the tags deduplicated and sorted."""
    merged = Reply(2)
    merged.bulks(sorted(dict.fromkeys(chain.from_iterable(map(parse_tags, replies)))))
    return replies[0][:1] + merged.take()[1:]  # a set in RESP3


@command(
    "FT.TAGVALS",
    arity=3,
    flags=F.READONLY,
    acl=("dangerous",),
    cross=FanOut(merge_tags, Request.DEFAULT),
)
def tag_values(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the distinct tags of the documents that the user may read. O(N) for N tags"""
    field = find_index(ctx, args[1]).definition.field(args[2])
    if field is None or field.type != "TAG":
        raise CommandError(b"No such field" if field is None else b"Not a tag field")
    index = open_query(ctx, as_query([b"FT.TAGVALS", *args[1:]])).index
    among = index.visible(ctx.keyspace.now_ms)
    readable = permitted_keys(ctx, READ, ("FT.TAGVALS",), args[1])
    if not readable.covers(index.definition.prefixes):
        among = among & index.subset(readable)
    tags = index.fields[field.name].tags(None if among is index.live else among)
    reply.set(len(tags))
    for tag in tags:
        reply.bulk(tag)


def explanation(ctx: Context, args: list[bytes]) -> list[bytes]:
    """Return the lines of FT.EXPLAIN's output, ending with an empty line.

    This reads no documents, so any shard can answer.
    """
    index = find_index(ctx, args[1])
    reads_all = require_some_keys(ctx, index.definition)

    from pyroaring import BitMap

    from shards.modules.search.query.cache import syntax_tree
    from shards.modules.search.query.explain import Explanation
    from shards.modules.search.query.run import Matches

    try:
        options = query_options([b"FT.SEARCH", *args[1:]])
    except CommandError:
        options = query_options([b"FT.AGGREGATE", *args[1:]])
    Matches(View(ctx, index, BitMap()), args[2], options)  # raises the errors of the real query
    return [
        *(
            Explanation(index, options, reads_all).lines(syntax_tree(args[2], options))
            or [b"<empty>"]
        ),
        b"",
    ]


@command("FT.EXPLAIN", arity=-3, flags=F.READONLY)
def explain(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the parse tree of a query, as text. O(query length)"""
    reply.bulk(b"\n".join(explanation(ctx, args)))


@command("FT.EXPLAINCLI", arity=-3, flags=F.READONLY)
def explain_in_lines(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return a query's parse tree as an array of lines. O(query length)"""
    lines = explanation(ctx, args)
    reply.array(len(lines))
    for line in lines:
        reply.status(line.replace(b"\r", b" ").replace(b"\n", b" "))


def profiled_part(ctx: Context, args: list[bytes], resp: int) -> bytes:
    """Run this shard's part of an FT.PROFILE query, and return its results with its timings."""
    query = as_query([b"FT.PROFILE", *args[1:]])
    view = open_query(ctx, query)

    from shards.modules.search.aggregate.plan import Plan
    from shards.modules.search.query.profile import shard_profile

    is_search = query[0] == b"FT.SEARCH"
    if not is_search and Plan(query).cursor is not None:
        raise CommandError(b"FT.PROFILE does not support cursor")
    started, part = perf_counter(), Reply(resp)
    if is_search:
        commands.search_part(ctx, query, part)
    else:
        part.bulk(aggregate_commands.shard_part(ctx, query, resp))
    seconds, is_limited = perf_counter() - started, args[3].upper() == b"LIMITED"
    described = shard_profile(view, query[2], query_options(query), seconds, is_limited)
    return marshal.dumps((resp, part.take(), described))


def finish_profile(args: list[bytes], packed: list[bytes]) -> bytes:
    """Merge the shards' `profiled_part` results into the FT.PROFILE reply, in Redis 8's layout."""
    query, started = as_query([b"FT.PROFILE", *args[1:]]), perf_counter()
    resps, parts, profiles = zip(*map(marshal.loads, packed), strict=True)
    merge = commands.merge_search if query[0] == b"FT.SEARCH" else aggregate_commands.merge_parts
    result = merge(query, [*parts])
    if result.startswith(b"-"):
        return result
    reply, merging = Reply(resps[0]), {"Total Coordinator time": (perf_counter() - started) * 1000}
    info.write(reply, {"Shards": [*profiles], "Coordinator": merging})
    layout = b"*2\r\n%b%b" if reply.resp == 2 else b"%%2\r\n+Results\r\n%b+Profile\r\n%b"
    return layout % (result, reply.take())


def merge_profile(args: list[bytes], replies: list[bytes]) -> bytes:
    return finish_profile(args, [*map(payload, replies)])


@command(
    "FT.PROFILE",
    arity=-5,
    flags=F.READONLY,
    cross=FanOut(merge_profile, Request.DEFAULT, partial="SHARDIS.FT.PROFILE"),
)
def profile(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run a query, and return its results and each shard's timings.

    O(the query's usual cost * its nesting depth), because each clause is also timed by itself.
    """
    reply.raw(finish_profile(args, [profiled_part(ctx, args, reply.resp)]))


@command("SHARDIS.FT.PROFILE", arity=-5, flags=PARTIAL, place=Place.FANOUT)
def profile_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's results and timings for an FT.PROFILE."""
    reply.bulk(profiled_part(ctx, args, reply.resp))
