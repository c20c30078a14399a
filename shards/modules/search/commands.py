"""FT.SEARCH, and the internal commands that run its parts on the shards."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

import msgpack

from protocol.commands import F, Place, command
from protocol.replies import replies as split_replies
from protocol.search_settings import SEARCH
from protocol.strategies import FanOut, Request, Survey
from shards.modules.search.index.access import without_documents
from shards.modules.search.query.limits import TIMED_OUT, QueryTimeoutError
from shards.modules.search.readiness import open_query

if TYPE_CHECKING:
    from collections.abc import Callable

    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.modules.search.query.search import Search

PARTIAL = F.READONLY | F.INTERNAL


# The engine is imported on first use. An import statement in each query would slow selective ones.


@cache
def _merger() -> Callable[[list[bytes]], bytes]:
    from shards.modules.search.query.merge import merge, payloads

    return lambda replies: merge(payloads(replies))


@cache
def _survey_test() -> Callable[[list[bytes]], bool]:
    from shards.modules.search.query import survey

    return survey.needs_survey


@cache
def _search_type() -> type[Search]:
    from shards.modules.search.query.search import Search

    return Search


def merge_search(args: list[bytes], replies: list[bytes]) -> bytes:
    """Rank the shards' candidates, and format the requested page."""
    return _merger()(replies)


def needs_survey(args: list[bytes]) -> bool:
    """Whether to take two rounds."""
    return _survey_test()(args)


def shard_part(
    ctx: Context,
    args: list[bytes],
    resp: int,
    surveys: list[Any] | None = None,
    *,
    is_only: bool = False,
) -> bytes:
    """This shard's input to the merge. The only shard of a server is its own survey."""
    view = open_query(ctx, args)
    try:
        started = _search_type()(view, args, resp)
        return started.part([started.survey()] if is_only else surveys)
    except QueryTimeoutError:
        if SEARCH.on_timeout == "FAIL":
            raise
        return _search_type()(*without_documents(view, args), resp).part(surveys, TIMED_OUT)


@command(
    "FT.SEARCH",
    arity=-3,
    flags=F.READONLY,
    cross=FanOut(
        merge_search,
        Request.DEFAULT,
        partial="SHARDIS.FT.SEARCH",
        survey=Survey(needs_survey, "SHARDIS.FT.SURVEY", "SHARDIS.FT.RANK"),
    ),
)
def search(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the documents that match a query. O(M) for M matches of the most selective clause."""
    from shards.modules.search.query.merge import merge

    reply.raw(merge([shard_part(ctx, args, reply.resp, is_only=True)]))


@command("SHARDIS.FT.SEARCH", arity=-3, flags=PARTIAL, place=Place.FANOUT)
def search_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's part of an FT.SEARCH: see query/merge."""
    reply.bulk(shard_part(ctx, args, reply.resp))


@command("SHARDIS.FT.SURVEY", arity=-3, flags=PARTIAL, place=Place.FANOUT)
def survey_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's statistics or first sort values for an FT.SEARCH."""
    from shards.modules.search.query.search import survey

    try:
        found = survey(open_query(ctx, args), args)
    except QueryTimeoutError:
        if SEARCH.on_timeout == "FAIL":
            raise
        found = None  # all shards then do without a survey
    reply.bulk(msgpack.packb(found))


@command("SHARDIS.FT.RANK", arity=-4, flags=PARTIAL, place=Place.FANOUT)
def ranked_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's part of an FT.SEARCH, given every shard's reply to SHARDIS.FT.SURVEY."""
    from shards.modules.search.query.merge import payloads

    known = [msgpack.unpackb(packed) for packed in payloads(split_replies(args[-1]))]
    reply.bulk(shard_part(ctx, args[:-1], reply.resp, known))
