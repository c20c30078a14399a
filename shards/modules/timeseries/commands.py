"""Implements TS.MADD and the TS.* commands that work on a single time series."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from protocol.commands import F, Keys, command
from protocol.errors import wrong_count
from protocol.strategies import InPlace, PerKey
from shards.lane.native_only import native_only
from shards.modules.timeseries import creation, peers
from shards.modules.timeseries.model import AGGREGATORS, POLICIES, Links, error

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

GROWS: Final = F.WRITE | F.DENYOOM
READS: Final = F.READONLY | F.LINKED | F.LINKED_IF_LATEST
CHANGED: Final = Keys(1, flags="RW update")
READ: Final = Keys(1, flags="RO access")


@command("TS.CREATE", arity=-2, flags=GROWS | F.FAST, keys=Keys(1, flags="RW insert"))
def create(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Create a series. O(1)"""
    options, labels = creation.parse_options(args[2:], creation.default_options(ctx))
    if ctx.exists(args[1], write=True):
        raise error(b"key already exists")
    creation.create(ctx, args[1], options, labels or [])
    peers.replicate(ctx, [*args[:2], *creation.spelled_out(options, labels or [])])
    ctx.changed(args[1], b"ts.create")
    reply.ok()


@command("TS.ALTER", arity=-2, flags=GROWS, keys=CHANGED, verbatim=True)
def alter(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Change the options or labels of a series. O(labels)"""
    from shards.modules.timeseries.view import SeriesView

    creation.parse_options(args[2:], creation.default_options(ctx))
    series = SeriesView.open(ctx, args[1], write=True)
    series.options, labels = creation.parse_options(args[2:], series.options)
    if labels is not None:
        series.labels = labels
    ctx.changed(args[1], b"ts.alter")
    reply.ok()


@command("TS.ADD", arity=-4, flags=GROWS | F.LINKED, keys=CHANGED)
@native_only
def add() -> None:
    """Add a sample to a time series.

    O(compaction rules), or O(chunk size) if the sample is not the newest in the series.
    """


@command(
    "TS.MADD",
    arity=-4,
    flags=GROWS | F.LINKED,
    keys=Keys(1, -1, 3, flags="RW update"),
    cross=PerKey(),
)
@native_only
def madd() -> None:
    """Add samples to existing series. Each sample costs as much as a TS.ADD."""


@command("TS.INCRBY", arity=-3, flags=GROWS | F.LINKED, keys=CHANGED)
@native_only
def incrby() -> None:
    """Add a sample: the latest sample's value plus an increment. Costs as much as TS.ADD."""


@command("TS.DECRBY", arity=-3, flags=GROWS | F.LINKED, keys=CHANGED)
@native_only
def decrby() -> None:
    """Add a sample whose value is the latest minus an amount. Costs as much as TS.ADD."""


@command("TS.DEL", arity=4, flags=F.WRITE | F.LINKED, keys=Keys(1, flags="RW delete"))
@native_only
def delete() -> None:
    """Delete the samples in a range. O(chunks)"""


@command("TS.GET", arity=-2, flags=READS, keys=READ)
@native_only
def get() -> None:
    """Return the latest sample. O(1)"""


@command("TS.RANGE", arity=-4, flags=READS, keys=READ)
@native_only
def range_() -> None:
    """Return samples or their aggregates, oldest first. O(samples in the range)"""


@command("TS.REVRANGE", arity=-4, flags=READS, keys=READ)
@native_only
def revrange() -> None:
    """Return samples or their aggregates, newest first. O(samples in the range)"""


@command(
    "TS.INFO",
    arity=-2,
    flags=F.READONLY | F.FAST | F.LINKED,
    keys=READ,
    cross=InPlace(),
    tips=("dont_cache",),
)
def info(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe a series. O(chunk size + rules), or with DEBUG O(number of chunks)"""
    from shards.modules.timeseries.view import SeriesView

    if len(args) > 3:
        raise wrong_count(b"ts.info")
    series = SeriesView.open(ctx, args[1])
    links = peers.confirmed(ctx, args[1], Links.unpack(series.links))
    options, labels = series.options, series.labels
    count, first, last = series.retained()
    is_debug = args[-1].upper() == b"DEBUG" and len(args) == 3
    reply.map(16 if is_debug else 14)
    _write_numbers(
        reply,
        totalSamples=count,
        memoryUsage=series.memory,
        firstTimestamp=first,
        lastTimestamp=last,
        retentionTime=options.retention,
        chunkCount=series.chunk_count or 1,
        chunkSize=options.chunk_size,
    )
    reply.status(b"chunkType")
    reply.status(b"uncompressed" if options.is_plain else b"compressed")
    reply.status(b"duplicatePolicy")
    reply.status(POLICIES[options.policy or creation.default_policy(ctx)])
    reply.status(b"labels")
    write_pairs(reply, list(zip(labels[::2], labels[1::2], strict=True)))
    reply.status(b"sourceKey")
    reply.bulk_or_null(links.source)
    reply.status(b"rules")
    _write_rules(reply, links)
    _write_numbers(reply, ignoreMaxTimeDiff=options.ignored_interval)
    reply.status(b"ignoreMaxValDiff")
    reply.double(options.ignored_change)
    if is_debug:
        reply.status(b"keySelfName")
        reply.bulk(args[1])
        reply.status(b"Chunks")
        _write_chunks(reply, series.chunks() or [(-1, -1, 0, options.chunk_size)])


def write_pairs(reply: Reply, pairs: list[tuple[bytes, bytes | None]]) -> None:
    """Write labels as a map in RESP3, or as an array of [name, value] pairs in RESP2."""
    (reply.array if reply.resp == 2 else reply.map)(len(pairs))
    for name, value in pairs:
        if reply.resp == 2:
            reply.array(2)
        reply.bulk(name)
        reply.bulk_or_null(value)


def _write_numbers(reply: Reply, **numbers: int) -> None:
    for name, number in numbers.items():
        reply.status(name.encode())
        reply.integer(number)


def _write_rules(reply: Reply, links: Links) -> None:
    (reply.array if reply.resp == 2 else reply.map)(len(links.rules))
    for rule in links.rules:
        if reply.resp == 2:
            reply.array(4)
        reply.bulk(rule.destination)
        if reply.resp == 3:
            reply.array(3)
        reply.integer(rule.duration)
        reply.status(AGGREGATORS[rule.kind].upper())
        reply.integer(rule.alignment)


def _write_chunks(reply: Reply, chunks: list[tuple[int, int, int, int]]) -> None:
    reply.array(len(chunks))
    for first, last, count, size in chunks:
        reply.map(5)
        _write_numbers(reply, startTimestamp=first, endTimestamp=last, samples=count, size=size)
        reply.status(b"bytesPerSample")  # Redis computes this in single precision
        reply.double(struct.unpack("f", struct.pack("f", size / count if count else 0))[0])
