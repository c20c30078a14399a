"""The BF.* commands. Like RedisBloom's, they publish no keyspace events."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Keys, command
from protocol.errors import CommandError, wrong_count
from protocol.numbers import parse_int64
from shards.lane.effects import NO_EVENT
from shards.lane.native_only import native_only
from shards.modules.bloom.filter import Filter
from shards.modules.bloom.layout import unpack
from shards.modules.bloom.options import parse_insert, parse_reserve

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

WRITES: Final[dict[str, Any]] = {
    "flags": F.WRITE | F.DENYOOM,
    "keys": Keys(1, flags="RW access update"),
    "verbatim": True,
}
READS: Final[dict[str, Any]] = {"flags": F.READONLY | F.FAST, "keys": Keys(1, flags="RO access")}
CHUNK_BYTES_MAX: Final = 16 << 20
NOT_FOUND: Final = b"ERR not found"
BAD_DATA: Final = b"ERR received bad data"
# The overhead that RedisBloom adds to the bitmaps in BF.INFO's size.
CHAIN_OVERHEAD: Final = 32
LAYER_OVERHEAD: Final = 64


def existing(ctx: Context, key: bytes) -> Filter:
    view = Filter.open(ctx, key)
    if not view.exists:
        raise CommandError(NOT_FOUND)
    return view


@command("BF.RESERVE", arity=-4, flags=F.WRITE | F.DENYOOM | F.FAST, keys=WRITES["keys"])
def bf_reserve(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Create an empty Bloom filter. O(1)"""
    options = parse_reserve(ctx.settings, args)
    view = Filter.open(ctx, args[1], write=True)
    if view.exists:
        raise CommandError(b"ERR item exists")
    view.create(ctx, options)
    ctx.changed(args[1], NO_EVENT)
    scaling = [b"EXPANSION", b"%d" % options.expansion] if options.scales else [b"NONSCALING"]
    ctx.propagate([*args[:4], *scaling])
    reply.ok()


@command("BF.ADD", arity=3, **WRITES)
@native_only
def bf_add() -> None:
    """Add an item, and return whether it was new. O(layers x hashes)"""


@command("BF.MADD", arity=-3, **WRITES)
@native_only
def bf_madd() -> None:
    """Add items to a Bloom filter, and return which were new. O(sub-filters x hashes) per item."""


@command("BF.INSERT", arity=-4, **WRITES)
def bf_insert(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Add items to a Bloom filter, creating it with the given options if it is missing.

    O(sub-filters x hash functions) per item.
    """
    options, items = parse_insert(ctx.settings, args)
    view = Filter.open(ctx, args[1], write=True)
    if not (view.exists or options.creates):
        raise CommandError(NOT_FOUND)
    view.insert(ctx, options, items, reply)


@command("BF.EXISTS", arity=3, **READS)
@command("BF.MEXISTS", arity=-3, **READS)
@native_only
def bf_exists() -> None:
    """Return whether items may be in a Bloom filter. O(sub-filters x hashes) per item."""


@command("BF.CARD", arity=2, **READS)
def bf_card(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Estimate the number of distinct items added to a Bloom filter. O(sub-filters)"""
    view = Filter.open(ctx, args[1])
    reply.integer(view.shape.items if view.exists else 0)


@command("BF.INFO", arity=-2, tips=("dont_cache",), **READS)
def bf_info(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe a Bloom filter. O(layers)"""
    if len(args) > 3:
        raise wrong_count(b"bf.info")
    shape = existing(ctx, args[1]).shape
    size = CHAIN_OVERHEAD + sum(LAYER_OVERHEAD + layer.size for layer in shape.layers)
    fields = {
        b"CAPACITY": (b"Capacity", sum(layer.capacity for layer in shape.layers)),
        b"SIZE": (b"Size", size),
        b"FILTERS": (b"Number of filters", len(shape.layers)),
        b"ITEMS": (b"Number of items inserted", shape.items),
        b"EXPANSION": (b"Expansion rate", shape.growth if shape.scales else None),
    }
    if len(args) == 3 and args[2].upper() not in fields:
        raise CommandError(b"Invalid information value")
    chosen = [fields[args[2].upper()]] if len(args) == 3 else list(fields.values())
    has_names = len(args) == 2 or reply.resp == 3
    if has_names:
        reply.map(len(chosen))
    else:
        reply.array(1)
    for name, value in chosen:
        if has_names:
            reply.status(name)
        if value is None:
            reply.null()
        else:
            reply.integer(value)


@command("BF.DEBUG", arity=2, tips=("dont_cache",), **READS)
def bf_debug(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe each layer of a Bloom filter. O(layers)"""
    shape = existing(ctx, args[1]).shape
    layers = [
        b"bytes:%d bits:%d hashes:%d hashwidth:64 capacity:%d size:%d ratio:%g"
        % (layer.size, layer.bits, layer.hashes, layer.capacity, layer.items, layer.error)
        for layer in shape.layers
    ]
    reply.bulks([b"size:%d" % shape.items, *layers])


@command("BF.SCANDUMP", arity=3, tips=("dont_cache",), **READS)
def bf_scandump(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reply with the next cursor and the next chunk of a serialized Bloom filter. O(chunk)

    The first chunk holds the filter's dimensions. Later chunks hold its bitmaps.
    """
    view = existing(ctx, args[1])
    shape, cursor = view.shape, parse_int64(args[2])
    if cursor is None:
        raise CommandError(b"Second argument must be numeric")
    if cursor == 0:
        cursor, chunk = 1, shape.pack()
    elif found := shape.locate(cursor - 1):  # a cursor is 1 + the bitmap bytes sent so far
        layer, offset = found
        chunk = view.read(layer, offset, min(shape.layers[layer].size - offset, CHUNK_BYTES_MAX))
        cursor += len(chunk)
    else:
        cursor, chunk = 0, b""
    reply.array(2)
    reply.integer(cursor)
    reply.bulk(chunk)


@command("BF.LOADCHUNK", arity=4, **WRITES)
def bf_loadchunk(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load one chunk of a Bloom filter, as returned by BF.SCANDUMP. O(chunk)"""
    cursor, chunk = parse_int64(args[2]), args[3]
    if cursor is None:
        raise CommandError(b"ERR Second argument must be numeric")
    view = Filter.open(ctx, args[1], write=True)
    if view.exists:
        load_bitmap(view, cursor, chunk)
    elif cursor != 1:
        raise CommandError(NOT_FOUND)
    elif (shape := unpack(chunk)) is None or not view.create_like(ctx, shape):
        raise CommandError(BAD_DATA)
    ctx.changed(args[1], NO_EVENT)
    reply.ok()


def load_bitmap(view: Filter, cursor: int, chunk: bytes) -> None:
    if cursor <= 0 or cursor < len(chunk):
        raise CommandError(BAD_DATA)
    shape = view.shape
    found = shape.locate(cursor - len(chunk) - 1)
    if found is None:
        raise CommandError(b"ERR invalid offset - no link found")
    layer, offset = found
    if offset + len(chunk) > shape.layers[layer].size:
        raise CommandError(b"ERR invalid chunk - Too big for current filter")
    view.write(layer, offset, chunk)
