"""Merges the shards' results of a query by labels, such as TS.MRANGE, into its reply.

Series are sorted by key, so that the reply does not depend on the number of shards.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

import msgpack

from protocol.checkpoints import checkpoint
from protocol.reply import Reply
from shards.modules.timeseries import selection
from shards.modules.timeseries.commands import write_pairs
from shards.modules.timeseries.model import AGGREGATORS

Part = tuple[int, int, list[Any]]
"""A shard's result: the client's RESP version, the query's COUNT, and a list of matches.

The list holds keys for TS.QUERYINDEX, labels for TS.QUERYLABELS, and otherwise one record
(results.pxd) for each series.
"""
Write = Callable[[bytes], None]

LISTINGS: Final = (b"ts.queryindex", b"ts.querylabels")
STEP_BYTES: Final = 16 << 10
"""How much of a stream is decoded between two checkpoints."""


def _header(name: bytes, resp: int, length: int) -> bytes:
    return b"%c%d\r\n" % (b"*" if resp == 2 else b"~" if name in LISTINGS else b"%", length)


def _describe_group(
    request: selection.Request, resp: int, value: bytes, keys: list[bytes]
) -> bytes:
    """Return a group's element of the reply, up to its samples."""
    reply, label, reducer = Reply(resp), request.grouped_by or b"", AGGREGATORS[request.reducer]
    known = {label: value, b"__reducer__": reducer, b"__source__": b",".join(keys)}
    shown = request.selected_labels
    if request.shows_labels:
        shown = list(known) if resp == 2 else [label]
    if resp == 2:
        reply.array(3)
    reply.bulk(b"%b=%b" % (label, value))
    if resp == 3:
        reply.array(4)
    write_pairs(reply, [(name, known.get(name)) for name in shown])
    if resp == 3:
        for name, words in ((b"reducers", [reducer]), (b"sources", keys)):
            reply.map(1)
            reply.bulk(name)
            reply.bulks(words)
    return reply.take()


def _write_groups(
    request: selection.Request, resp: int, count: int, records: Iterable[Any], write: Write
) -> int:
    """Reduce the sorted records of a query with GROUPBY. Return the number of groups."""
    from shards.modules.timeseries.rows import reduce_rows

    length = 0
    for value, members in groupby(records, itemgetter(0)):
        keys: list[bytes] = []
        series = []
        for _, key, rows in members:
            if not keys or keys[-1] != key:
                keys.append(key)
            series.append(rows)
        write(_describe_group(request, resp, value, keys))
        reduce_rows(series, request.reducer, request.is_reversed, count, resp, write)
        length += 1
    return length


def merge_parts(name: bytes, args: list[bytes], parts: list[Part]) -> bytes:
    """Return the reply of the command `name`, whose other arguments are `args`."""
    resp, count, _ = parts[0]
    found = []
    for part in parts:
        found += part[2]
    found.sort()
    if name in LISTINGS:
        pieces = [b"$%d\r\n%b\r\n" % (len(word), word) for word in dict.fromkeys(found)]
        length = len(pieces)
    elif found and len(found[0]) == 3:
        pieces = []
        request = selection.parse_request(name, args)
        length = _write_groups(request, resp, count, found, pieces.append)
    else:
        pieces, length = [entry for _, entry in found], len(found)
    return b"".join([_header(name, resp, length), *pieces])


def _decode(stream: Iterator[bytes]) -> Iterator[Any]:
    unpacker = msgpack.Unpacker(use_list=False, max_buffer_size=0)
    for piece in stream:
        for at in range(0, len(piece), STEP_BYTES):
            checkpoint()
            unpacker.feed(piece[at : at + STEP_BYTES])
            yield from unpacker


def merge_streams(
    name: bytes, args: list[bytes], resp: int, streams: list[Iterator[bytes]], write: Write
) -> bytes:
    """Merge the replies to a long read, as `LongRead.merge` describes.

    A stream is in MessagePack: the query's COUNT in an array, and then sorted records.
    """
    request, shards = selection.parse_request(name, args[1:]), list(map(_decode, streams))
    (count,), *_ = map(next, shards)
    # A key is on one shard only, so the merge never compares, or reorders, the pieces of a series.
    records = heapq.merge(*shards)
    if request.grouped_by is not None:
        return _header(name, resp, _write_groups(request, resp, count, records, write))
    length, previous = 0, None
    for key, piece in records:
        length += key != previous
        previous = key
        write(piece)
    return _header(name, resp, length)
