"""FT.SEARCH."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Place, command
from protocol.strategies import FanOut, Request
from shards.modules.search.index.access import open_index

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


def merge_search(args: list[bytes], replies: list[bytes]) -> bytes:
    """Rank the shards' candidates, and format the requested page."""
    from shards.modules.search.query.merge import merge_replies

    return merge_replies(replies)


def shard_part(ctx: Context, args: list[bytes], resp: int) -> bytes:
    """This shard's total and candidates."""
    from shards.modules.search.query.search import Search

    return Search(open_index(ctx, args[1]), args, resp).part()


@command(
    "FT.SEARCH",
    arity=-3,
    flags=F.READONLY,
    cross=FanOut(merge_search, Request.DEFAULT, partial="SHARDIS.FT.SEARCH"),
)
def search(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the documents that match a query. O(M) for M matches of the most selective clause."""
    from shards.modules.search.query.merge import merge

    reply.raw(merge([shard_part(ctx, args, reply.resp)]))


@command("SHARDIS.FT.SEARCH", arity=-3, flags=F.READONLY | F.INTERNAL, place=Place.FANOUT)
def search_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's part of an FT.SEARCH: see query/merge."""
    reply.bulk(shard_part(ctx, args, reply.resp))
