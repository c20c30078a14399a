"""Implements the commands that select time series by their labels, such as TS.MRANGE.

All shards answer, and the worker that holds the client's connection merges their replies. A query
that may take long runs in shards/execution/batch/series_reading instead of these handlers.
"""

from __future__ import annotations

import marshal
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Place, command
from protocol.errors import CommandError
from protocol.strategies import Exchange, FanOut, LongRead, Request, Rounds
from shards.modules.search.index.access import ON_ONE_NODE, is_at_shard_port
from shards.modules.search.index.acl import ALL_KEYS, READ, KeyPatterns, permitted_keys
from shards.modules.search.index.settings import SEARCH
from shards.modules.timeseries import peers, selection
from shards.modules.timeseries.merging import LISTINGS, Part, merge_parts, merge_streams
from shards.modules.timeseries.model import error
from shards.series_tables.label_weights import reads_much, selects_many

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

Query = tuple[bytes, list[bytes]]
"""A command's name in lower case, and its arguments."""

INTERNAL: Final[dict[str, Any]] = {"flags": F.READONLY | F.INTERNAL, "place": Place.FANOUT}
NO_ACCESS: Final = (
    b"NOPERM TSDB: current user doesn't have read permission to one or more keys that match the "
    b"specified filter"
)
LONG_IF: Final = {
    "TS.QUERYINDEX": selects_many,
    "TS.MGET": selects_many,
    "TS.MRANGE": reads_much,
    "TS.MREVRANGE": reads_much,
}
AT_SHARD_PORT: Final = b"ERR TSDB: a filter needs all shards: use the server's main port"


@cache
def _results() -> Any:
    """Import the native code on first use. An import in each call would slow small queries."""
    from shards.modules.timeseries import results

    return results


def parse(name: bytes, args: list[bytes]) -> tuple[selection.Request, int]:
    """Return the request in the arguments after `name`, and its COUNT. Raises CommandError."""
    request, count = selection.parse_request(name, args), 0
    if request.range is not None:
        count, aggregators, _ = _results().check_range(request.range)
        if len(aggregators) > 1 and request.grouped_by is not None:
            raise error(b"GROUPBY is not allowed when multiple aggregators are specified")
    return request, count


def admit(ctx: Context, name: bytes) -> KeyPatterns:
    """Return the keys that the query `name` may read. Raises CommandError if it cannot run here."""
    if is_at_shard_port(ctx):
        raise CommandError(AT_SHARD_PORT)
    gate = ctx.runner.gate
    if gate is not None and SEARCH.cluster_queries != "LOCAL" and gate.refresh().view.is_shared():
        raise CommandError(ON_ONE_NODE)
    return permitted_keys(ctx, READ, (name.upper().decode(),))


def _select(ctx: Context, name: bytes, request: selection.Request) -> list[bytes]:
    """Return the keys of this shard's series that match a request's label filter.

    `name` is the running command. If ACLs forbid reading a matching series, TS.QUERYINDEX and
    TS.QUERYLABELS omit that series, and other commands raise CommandError.
    """
    may_read = admit(ctx, name)
    keys: list[bytes] = _results().matching_keys(ctx, request)
    if may_read is ALL_KEYS:
        return keys
    if name not in LISTINGS and not all(map(may_read, keys)):
        raise CommandError(NO_ACCESS)
    return list(filter(may_read, keys))


def _labels_of(ctx: Context, keys: list[bytes], label: bytes | None) -> set[bytes]:
    """Return the label names of the series at `keys` or, given `label`, that label's values."""
    from shards.modules.timeseries.view import SeriesView

    found: set[bytes] = set()
    for series in filter(None, (SeriesView.find(ctx, key) for key in keys)):
        words = series.labels
        pairs = zip(words[::2], words[1::2], strict=True)
        found.update(words[::2] if label is None else (v for name, v in pairs if name == label))
    return found


def _query(
    ctx: Context, name: bytes, args: list[bytes], resp: int, links: dict[bytes, bytes] | None = None
) -> Part:
    """Return this shard's results. `links` has those of the sources, unless they are all here."""
    request, count = parse(name, args)
    keys = _select(ctx, name, request)
    if name == b"ts.queryindex" or not keys:
        return resp, count, keys
    if name == b"ts.querylabels":
        return resp, count, list(_labels_of(ctx, keys, request.listed_label))
    links_of = None
    if request.wants_latest:
        links_of = partial(peers.local_links, ctx) if links is None else links.get
    found = _results().read_all(ctx, keys, request, resp, links_of)
    found.sort()  # presorted lists make the worker's sort a cheap merge
    return resp, count, found


def _load(reply: bytes) -> Any:
    return marshal.loads(memoryview(reply)[reply.index(b"\n") + 1 : -2])


def _merge(name: bytes, args: list[bytes], replies: list[bytes]) -> bytes:
    return merge_parts(name, args[1:], list(map(_load, replies)))


def _wants_latest(args: list[bytes]) -> bool:
    return b"LATEST" in map(bytes.upper, args)


def is_small_with_latest(name: str, args: list[bytes]) -> bool:
    """Whether a command is a query by labels that may share `with_latest` with others."""
    return name in LONG_IF and _wants_latest(args) and not LONG_IF[name](args)


def with_latest(queries: list[Query]) -> Exchange:
    """Run queries such as TS.MRANGE with LATEST on all shards. Return their replies, joined.

    This generator yields each request for the shards, and receives their replies.
    """
    # LATEST needs each compacted series' unfinished bucket. That is stored in a rule of its source
    # series, which may be on another shard. So first find the sources and fetch their rules.
    packed = marshal.dumps(queries)
    replies = yield [b"SHARDIS.TS.SOURCES", packed], False
    links: dict[bytes, bytes] = {}
    if sources := set(chain.from_iterable(map(_load, replies))):
        for reply in (yield [b"SHARDIS.TS.PEERS", *sources], False):
            links.update(_load(reply))
    replies = yield [b"SHARDIS.TS.LATEST", marshal.dumps(links), packed], False
    merged = []
    for query, *parts in zip(queries, *map(_load, replies), strict=True):
        errors = [part for part in parts if isinstance(part, bytes)]
        merged.append(b"-%b\r\n" % errors[0] if errors else merge_parts(query[0], query[1], parts))
    return b"".join(merged)


def _everywhere(name: str) -> FanOut:
    lower = name.lower().encode()
    rounds = Rounds(_wants_latest, lambda args, resp: with_latest([(lower, args[1:])]))
    long = LongRead(LONG_IF[name], partial(merge_streams, lower)) if name in LONG_IF else None
    return FanOut(
        partial(_merge, lower), Request.DEFAULT, f"SHARDIS.{name}", rounds=rounds, long=long
    )


def _declare(name: str, arity: int, summary: str) -> tuple[Callable[..., None], ...]:
    """Declare a multi-series command, and return its two handlers.

    The first runs the whole command on a single-shard server. The second, `SHARDIS.<name>`, returns
    one shard's results for merging.
    """
    lower = name.lower().encode()

    def whole(ctx: Context, args: list[bytes], reply: Reply) -> None:
        part = _query(ctx, lower, args[1:], reply.resp)
        reply.raw(merge_parts(lower, args[1:], [part]))

    def in_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
        part = _query(ctx, lower, args[1:], reply.resp)
        reply.bulk(marshal.dumps(part))

    whole.__doc__ = in_part.__doc__ = summary
    public = command(
        name, arity=arity, flags=F.READONLY, cross=_everywhere(name), tips=("dont_cache",)
    )
    return public(whole), command(f"SHARDIS.{name}", arity=arity, **INTERNAL)(in_part)


queryindex, queryindex_part = _declare("TS.QUERYINDEX", -2, "List series. O(matches)")
querylabels, querylabels_part = _declare("TS.QUERYLABELS", -2, "List labels. O(matches)")
mget, mget_part = _declare("TS.MGET", -3, "TS.GET for each series. O(matches)")
mrange, mrange_part = _declare("TS.MRANGE", -4, "TS.RANGE for each series. O(samples)")
mrevrange, mrevrange_part = _declare("TS.MREVRANGE", -4, "TS.REVRANGE for each. O(samples)")


@command("SHARDIS.TS.SOURCES", arity=2, **INTERNAL)
def sources(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the compaction source of each selected series that has one. O(matches)

    `args[1]` is a list of queries, and the reply a set of key names, both serialized with
    `marshal`.
    """
    keys: set[bytes] = set()
    for name, words in marshal.loads(args[1]):
        with suppress(CommandError):  # SHARDIS.TS.LATEST reports it
            keys.update(_select(ctx, name, selection.parse_request(name, words)))
    found = {peers.parsed(peers.local_links(ctx, key)).source for key in keys}
    reply.bulk(marshal.dumps(found - {None}))


@command("SHARDIS.TS.PEERS", arity=-2, **INTERNAL)
def peers_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the compaction source and rules of each given series on this shard.

    The reply is {key: result of `peers.local_links`}, serialized with `marshal`. Keys that this
    shard does not have are left out. O(keys)
    """
    found = ((key, peers.local_links(ctx, key)) for key in args[1:])
    reply.bulk(marshal.dumps({key: links for key, links in found if links != peers.NO_SERIES}))


@command("SHARDIS.TS.LATEST", arity=3, **INTERNAL)
def latest(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with this shard's results, or an error text, for each query with LATEST in `args[2]`.

    LATEST needs the compaction rules of source series that may be on other shards, so `args[1]`
    supplies them: it is the merged replies to SHARDIS.TS.PEERS.
    """
    links = marshal.loads(args[1])
    parts: list[Part | bytes] = []
    for name, words in marshal.loads(args[2]):
        try:
            parts.append(_query(ctx, name, words, reply.resp, links))
        except CommandError as failure:
            parts.append(failure.message)
    reply.bulk(marshal.dumps(parts))
