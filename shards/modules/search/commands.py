"""FT.SEARCH, and the internal commands that run it on each shard."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

import msgpack

from protocol.commands import F, Place, command
from protocol.replies import replies as split_replies
from protocol.strategies import Exchange, FanOut, Request, Rounds, Survey
from shards.modules.search.index.access import without_documents
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query.limits import TIMED_OUT, QueryTimeoutError
from shards.modules.search.readiness import open_query

if TYPE_CHECKING:
    from collections.abc import Callable

    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.modules.search.query.search import Search

PARTIAL = F.READONLY | F.INTERNAL


# These functions import the query engine on first use and cache the result, because running an
# import statement on every call would slow down cheap queries.


@cache
def _merger() -> Callable[[list[bytes]], bytes]:
    from shards.modules.search.query.merge import merge, payloads

    return lambda replies: merge(payloads(replies))


@cache
def _round_tests() -> tuple[Callable[[list[bytes]], bool], Callable[[list[bytes]], bool]]:
    from shards.modules.search.query import survey

    return survey.needs_survey, survey.loads_late


@cache
def _search_type() -> type[Search]:
    from shards.modules.search.query.search import Search

    return Search


def merge_search(args: list[bytes], replies: list[bytes]) -> bytes:
    """Rank the candidate matches from all shards, and return the reply for the requested page."""
    return _merger()(replies)


def needs_survey(args: list[bytes]) -> bool:
    """Whether an FT.SEARCH should start with an extra round trip to all shards (a survey).

    The survey collects scoring statistics, or the SORTBY values of each shard's top matches. Each
    shard can then return fewer candidates.
    """
    return _round_tests()[0](args)


def loads_late(args: list[bytes]) -> bool:
    """Whether an FT.SEARCH should rank its matches first, and then load only the requested page."""
    return _round_tests()[1](args)


def page_rounds(args: list[bytes], resp: int) -> Exchange:
    """Run an FT.SEARCH in up to three round trips to the shards, and return its reply.

    1. Collect scoring statistics or sort values, if that helps the shards to send fewer matches.
    2. Rank the matches.
    3. Load the documents on the requested page that the shards have not sent yet.

    This generator yields each command for the shards, and is sent their replies.
    """
    from shards.modules.search.query.merge import Ranking, payloads

    surveys = (yield [b"SHARDIS.FT.SURVEY", *args[1:]], False) if needs_survey(args) else []
    parts = yield [b"SHARDIS.FT.RANK", *args[1:], b"".join(surveys)], False
    ranking = Ranking(payloads(parts))
    loaded: dict[bytes, bytes] = {}
    if keys := ranking.unloaded_keys():
        parts = yield [b"SHARDIS.FT.LOAD", *args[1:], msgpack.packb(keys)], False
        for packed in payloads(parts):
            loaded |= msgpack.unpackb(packed)
    return ranking.reply(loaded)


def load_page(ctx: Context, args: list[bytes], resp: int, keys: list[bytes]) -> dict[bytes, bytes]:
    """Load the documents among `keys` that are on this shard, for the FT.SEARCH in `args`.

    Return {key: RESP-encoded fields}. The query's timeout applies only if search-on-timeout is
    FAIL.
    """
    from shards.modules.search.query.search import contents

    unlimited = [] if SEARCH.on_timeout == "FAIL" else [b"TIMEOUT", b"0"]
    return contents(open_query(ctx, args), [*args, *unlimited], resp, keys)


def shard_part(
    ctx: Context,
    args: list[bytes],
    resp: int,
    surveys: list[Any] | None = None,
    *,
    is_only: bool = False,
) -> bytes:
    """Run an FT.SEARCH on this shard, and return its best matches, serialized for `merge_search`.

    `surveys` holds all shards' replies to SHARDIS.FT.SURVEY, if that ran first. `is_only` means
    that the server has no other shards.
    """
    view = open_query(ctx, args)
    try:
        started = _search_type()(view, args, resp)
        is_late = (is_only or surveys is not None) and loads_late(args)
        return started.part([started.survey()] if is_only else surveys, b"", is_late)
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
        rounds=Rounds(loads_late, page_rounds),
        survey=Survey(needs_survey, "SHARDIS.FT.SURVEY", "SHARDIS.FT.RANK"),
    ),
)
def search(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the documents that match a query. O(M) for M matches of the most selective clause."""
    from shards.modules.search.query.merge import Ranking

    ranking = Ranking([shard_part(ctx, args, reply.resp, is_only=True)])
    keys = ranking.unloaded_keys()
    reply.raw(ranking.reply(load_page(ctx, args, reply.resp, keys) if keys else {}))


@command("SHARDIS.FT.SEARCH", arity=-3, flags=PARTIAL, place=Place.FANOUT)
def search_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's best matches for an FT.SEARCH, serialized for `merge_search`."""
    reply.bulk(shard_part(ctx, args, reply.resp))


@command("SHARDIS.FT.SURVEY", arity=-3, flags=PARTIAL, place=Place.FANOUT)
def survey_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with this shard's scoring statistics for an FT.SEARCH, before the search itself.

    With SORTBY, reply with the sort values of its top matches instead. Each shard later gets all
    these replies, and uses them to omit matches that cannot be on the requested page.
    """
    from shards.modules.search.query.search import survey

    try:
        found = survey(open_query(ctx, args), args)
    except QueryTimeoutError:
        if SEARCH.on_timeout == "FAIL":
            raise
        found = None  # tells every shard to ignore the replies to this command
    reply.bulk(msgpack.packb(found))


@command("SHARDIS.FT.RANK", arity=-4, flags=PARTIAL, place=Place.FANOUT)
def ranked_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with this shard's best matches for an FT.SEARCH that takes several round trips.

    The arguments are those of FT.SEARCH, plus one. That last argument is the concatenation of all
    shards' replies to SHARDIS.FT.SURVEY, or empty if that command was skipped.
    """
    from shards.modules.search.query.merge import payloads

    known = [msgpack.unpackb(packed) for packed in payloads(split_replies(args[-1]))]
    reply.bulk(shard_part(ctx, args[:-1], reply.resp, known))


@command("SHARDIS.FT.LOAD", arity=-4, flags=PARTIAL, place=Place.FANOUT)
def loaded_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the fields of the FT.SEARCH results that are on this shard.

    The arguments are those of FT.SEARCH, plus a MessagePack list of the keys to load. The reply is
    a MessagePack map from key to RESP-encoded fields.
    """
    reply.bulk(msgpack.packb(load_page(ctx, args[:-1], reply.resp, msgpack.unpackb(args[-1]))))
