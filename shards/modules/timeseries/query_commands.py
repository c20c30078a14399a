"""Implements the commands that select time series by their labels, such as TS.MRANGE.

All shards answer, and the worker that holds the client's connection merges their replies.
"""

from __future__ import annotations

import marshal
from collections.abc import Callable
from functools import cache, partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Place, command
from protocol.errors import CommandError
from protocol.reply import Reply
from protocol.search_settings import SEARCH
from protocol.strategies import Exchange, FanOut, Request, Rounds
from shards.modules.search.index.access import ON_ONE_NODE, is_at_shard_port
from shards.modules.search.index.acl import ALL_KEYS, READ, permitted_keys
from shards.modules.timeseries import peers, selection
from shards.modules.timeseries.commands import write_pairs
from shards.modules.timeseries.model import AGGREGATORS, error

if TYPE_CHECKING:
    from shards.lane.context import Context

Part = tuple[int, int, list[Any]]
"""A shard's result: the client's RESP version, the query's COUNT, and a list of matches.

The list holds keys or labels for the commands in LISTINGS, and otherwise what `reads.read_all`
returns.
"""

INTERNAL: Final[dict[str, Any]] = {"flags": F.READONLY | F.INTERNAL, "place": Place.FANOUT}
LISTINGS: Final = (b"ts.queryindex", b"ts.querylabels")
NO_ACCESS: Final = (
    b"NOPERM TSDB: current user doesn't have read permission to one or more keys that match the "
    b"specified filter"
)
AT_SHARD_PORT: Final = b"ERR TSDB: a filter needs all shards: use the server's main port"


@cache
def _reads() -> Any:
    """Import the native code on first use. An import in each call would slow small queries."""
    from shards.modules.timeseries import reads

    return reads


def _select(ctx: Context, name: bytes, request: selection.Request) -> list[bytes]:
    """Return the keys of this shard's series that match a request's label filter.

    `name` is the running command. If ACLs forbid reading a matching series, TS.QUERYINDEX and
    TS.QUERYLABELS omit that series, and other commands raise CommandError.
    """
    if is_at_shard_port(ctx):
        raise CommandError(AT_SHARD_PORT)
    gate = ctx.runner.gate
    if gate is not None and SEARCH.cluster_queries != "LOCAL" and gate.refresh().view.is_shared():
        raise CommandError(ON_ONE_NODE)
    keys: list[bytes] = _reads().matching_keys(ctx, request.matchers)
    may_read = permitted_keys(ctx, READ, (name.upper().decode(),))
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
    ctx: Context, name: bytes, args: list[bytes], resp: int, links_of: Callable[[bytes], bytes]
) -> Part:
    request, count = selection.parse_request(name, args), 0
    if request.range is not None:
        count, aggregators, _ = _reads().check_range(request.range)
        if len(aggregators) > 1 and request.grouped_by is not None:
            raise error(b"GROUPBY is not allowed when multiple aggregators are specified")
    keys = _select(ctx, name, request)
    if name == b"ts.queryindex" or not keys:
        return resp, count, keys
    if name == b"ts.querylabels":
        return resp, count, list(_labels_of(ctx, keys, request.listed_label))
    found = _reads().read_all(ctx, keys, request, resp, links_of if request.wants_latest else None)
    if request.excludes_empty:
        found = [one for one in found if (one[2] if len(one) == 3 else one[1][-4:] != b"*0\r\n")]
    found.sort()  # presorted lists make the worker's sort a cheap merge
    return resp, count, found


def _write_group(
    reply: Reply, request: selection.Request, value: bytes, keys: list[bytes], rows: bytes
) -> None:
    label, reducer = request.grouped_by or b"", AGGREGATORS[request.reducer]
    known = {label: value, b"__reducer__": reducer, b"__source__": b",".join(keys)}
    shown = request.selected_labels
    if request.shows_labels:
        shown = list(known) if reply.resp == 2 else [label]
    if reply.resp == 2:
        reply.array(3)
    reply.bulk(b"%b=%b" % (label, value))
    if reply.resp == 3:
        reply.array(4)
    write_pairs(reply, [(name, known.get(name)) for name in shown])
    if reply.resp == 3:
        for name, words in ((b"reducers", [reducer]), (b"sources", keys)):
            reply.map(1)
            reply.bulk(name)
            reply.bulks(words)
    reply.raw(rows)


def _merge_groups(request: selection.Request, resp: int, count: int, found: list[Any]) -> bytes:
    from shards.modules.timeseries.rows import reduce_rows

    groups: dict[bytes, dict[bytes, bytes]] = {}
    for key, value, rows in found:
        groups.setdefault(value, {})[key] = rows
    reply = Reply(resp)
    (reply.array if resp == 2 else reply.map)(len(groups))
    for value, series in sorted(groups.items()):
        rows = reduce_rows(list(series.values()), request.reducer, request.is_reversed, count, resp)
        _write_group(reply, request, value, list(series), rows)
    return reply.take()


def _merge_parts(name: bytes, args: list[bytes], parts: list[Part]) -> bytes:
    """Merge the shards' results into the reply of the command `name`.

    Series are sorted by key, so that the reply does not depend on the number of shards.
    """
    resp, count, _ = parts[0]
    found = sorted(chain.from_iterable(part[2] for part in parts))
    if name in LISTINGS:
        reply, words = Reply(resp), dict.fromkeys(found)
        reply.set(len(words))
        for word in words:
            reply.bulk(word)
        return reply.take()
    if found and len(found[0]) == 3:
        return _merge_groups(selection.parse_request(name, args), resp, count, found)
    header = b"%c%d\r\n" % (b"*" if resp == 2 else b"%", len(found))
    return b"".join([header, *[entry for _, entry in found]])


def _load(reply: bytes) -> Any:
    return marshal.loads(memoryview(reply)[reply.index(b"\n") + 1 : -2])


def _merge(name: bytes, args: list[bytes], replies: list[bytes]) -> bytes:
    return _merge_parts(name, args[1:], list(map(_load, replies)))


def _wants_latest(args: list[bytes]) -> bool:
    return b"LATEST" in map(bytes.upper, args)


def _with_latest(name: bytes, args: list[bytes], resp: int) -> Exchange:
    """Run a query such as TS.MRANGE with LATEST on all shards, and return its reply.

    This generator yields each request for the shards, and receives their replies.
    """
    # LATEST needs each compacted series' unfinished bucket. That is stored in a rule of its source
    # series, which may be on another shard. So first find the sources and fetch their rules.
    replies = yield [b"SHARDIS.TS.SOURCES", name, *args[1:]], False
    links: dict[bytes, bytes] = {}
    if sources := set(chain.from_iterable(map(_load, replies))):
        for reply in (yield [b"SHARDIS.TS.PEERS", *sources], False):
            links.update(_load(reply))
    replies = yield [b"SHARDIS.TS.LATEST", marshal.dumps(links), name, *args[1:]], False
    return _merge(name, args, replies)


def _everywhere(name: str) -> FanOut:
    lower = name.lower().encode()
    rounds = Rounds(_wants_latest, partial(_with_latest, lower))
    return FanOut(partial(_merge, lower), Request.DEFAULT, f"SHARDIS.{name}", rounds=rounds)


def _declare(name: str, arity: int, summary: str) -> tuple[Callable[..., None], ...]:
    """Declare a multi-series command, and return its two handlers.

    The first runs the whole command on a single-shard server. The second, `SHARDIS.<name>`, returns
    one shard's results for merging.
    """
    lower = name.lower().encode()

    def whole(ctx: Context, args: list[bytes], reply: Reply) -> None:
        part = _query(ctx, lower, args[1:], reply.resp, partial(peers.local_links, ctx))
        reply.raw(_merge_parts(lower, args[1:], [part]))

    def in_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
        part = _query(ctx, lower, args[1:], reply.resp, partial(peers.local_links, ctx))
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


@command("SHARDIS.TS.SOURCES", arity=-3, **INTERNAL)
def sources(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the compaction source of each selected series that has one. O(matches)

    `args[1:]` is the command that selects the series, such as TS.MRANGE. The reply is a set of key
    names, serialized with `marshal`.
    """
    keys = _select(ctx, args[1], selection.parse_request(args[1], args[2:]))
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


@command("SHARDIS.TS.LATEST", arity=-4, **INTERNAL)
def latest(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with this shard's results for a query such as TS.MRANGE with LATEST.

    `args[2:]` is the query. LATEST needs the compaction rules of source series that may be on other
    shards, so `args[1]` supplies them: it is the merged replies to SHARDIS.TS.PEERS.
    """
    links = marshal.loads(args[1])
    part = _query(ctx, args[2], args[3:], reply.resp, lambda key: links.get(key, b""))
    reply.bulk(marshal.dumps(part))
