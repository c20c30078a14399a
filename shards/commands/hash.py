"""The hash family: fields with values under one key."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from protocol.errors import SYNTAX, CommandError
from protocol.strategies import InPlace
from shards.arguments.options import INT64_MAX, INT64_MIN, int64, word
from shards.commands.drawing import NOT_A_COUNT, check_count, drawn
from shards.lane.native_only import native_only
from shards.views.hash import HashView

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

Pair = tuple[bytes, bytes]

OUT_OF_RANGE = b"ERR value is out of range"

READ = Keys(1, flags="RO access")
LOOK = Keys(1, flags="RO")
UPDATE = Keys(1, flags="RW update")
CHANGE = Keys(1, flags="RW access update")


SPARSE_SHARE = 3  # so many times fewer fields than there are: they are drawn one by one


@command(
    "HSET",
    arity=-4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def hset() -> None:
    """Set fields of a hash, and count the new ones. O(N) for N fields."""


@command(
    "HMSET",
    arity=-4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def hmset() -> None:
    """Set fields of a hash. O(N) for N fields."""


@command(
    "HSETNX",
    arity=4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW insert"),
)
@native_only
def hsetnx() -> None:
    """Set a field of a hash unless it exists. O(1)."""


@command(
    "HGET",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def hget() -> None:
    """Return the value of a field. O(1)."""


@command(
    "HMGET",
    arity=-3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def hmget() -> None:
    """Return the values of several fields; null for a missing one. O(N) for N fields."""


@command(
    "HGETALL",
    arity=2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output_order",),
)
@native_only
def hgetall() -> None:
    """Return all fields of a hash with their values. O(N) for N fields."""


@command(
    "HKEYS",
    arity=2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output_order",),
)
@native_only
def hkeys() -> None:
    """Return all fields of a hash. O(N) for N fields."""


@command(
    "HVALS",
    arity=2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output_order",),
)
@native_only
def hvals() -> None:
    """Return all values of a hash. O(N) for N fields."""


@command(
    "HLEN",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=LOOK,
)
@native_only
def hlen() -> None:
    """Return how many fields a hash has. O(1)."""


@command(
    "HSTRLEN",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=LOOK,
)
@native_only
def hstrlen() -> None:
    """Return the length of a field's value, 0 for a missing one. O(1)."""


@command(
    "HEXISTS",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=LOOK,
)
@native_only
def hexists() -> None:
    """Return whether a hash has a field. O(1)."""


@command(
    "HDEL",
    arity=-3,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW delete"),
)
@native_only
def hdel() -> None:
    """Delete fields of a hash, and count them. O(N) for N fields."""


@command(
    "HINCRBY",
    arity=4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=CHANGE,
)
@native_only
def hincrby() -> None:
    """Add a number to the integer in a field; a missing field counts as 0. O(1)."""


@command(
    "HINCRBYFLOAT",
    arity=4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    keys=CHANGE,
)
@native_only
def hincrbyfloat() -> None:
    """Add a floating point number to the number in a field. O(1).

    It is logged as the HSET of its result: another machine may round or write it differently.
    """


@command(
    "HRANDFIELD",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
)
def hrandfield(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return fields of a hash chosen by chance. O(N) for N fields returned.

    A count below zero may choose a field more than once; one above chooses different fields, in no
    order that could be relied upon.
    """
    if len(args) == 2:
        view = HashView.open(ctx, args[1])
        reply.bulk_or_null(draw(ctx, view, 1)[0][0] if len(view) else None)
        return
    count = int64(args[2])
    if count == INT64_MIN:
        raise CommandError(NOT_A_COUNT % (-INT64_MAX, INT64_MAX))
    if len(args) > 4 or (len(args) == 4 and word(args[3]) != b"WITHVALUES"):
        raise CommandError(SYNTAX)
    with_values = len(args) == 4
    if with_values and abs(count) > INT64_MAX // 2:
        raise CommandError(OUT_OF_RANGE)

    view = HashView.open(ctx, args[1])
    if count >= 0 or not len(view):
        count = min(max(count, 0), len(view))
        start_pairs(reply, count, with_values)
        write_pairs(reply, different(ctx, view, count), with_values)
        return
    check_count(ctx, count)
    start_pairs(reply, -count, with_values)
    for pairs in drawn(ctx, reply, -count, partial(draw, ctx, view), pair_bytes):
        write_pairs(reply, pairs, with_values)


def pair_bytes(pair: Pair) -> int:
    return len(pair[0]) + len(pair[1])


def draw(ctx: Context, view: HashView, count: int) -> list[Pair]:
    """So many fields of a hash that is not empty, each drawn from all of them."""
    return view.random_items([ctx.random.getrandbits(64) for _ in range(count)])


def different(ctx: Context, view: HashView, count: int) -> Iterable[Pair]:
    """So many different fields of a hash, which has at least as many. O(count)."""
    if count == 0:
        return []
    if count * SPARSE_SHARE > len(view):
        items = view.items()
        return items if count == len(items) else ctx.random.sample(items, count)
    # Drawn again if they were there already: that is less than every second time.
    found: dict[bytes, bytes] = {}
    while len(found) < count:
        found.update(draw(ctx, view, count - len(found)))
    return found.items()


def start_pairs(reply: Reply, count: int, with_values: bool) -> None:
    """Announce fields, or fields with values: flat in RESP2, each a pair of its own in RESP3."""
    reply.array(count * 2 if with_values and reply.resp == 2 else count)


def write_pairs(reply: Reply, pairs: Iterable[Pair], with_values: bool) -> None:
    for field, value in pairs:
        if with_values and reply.resp == 3:
            reply.array(2)
        reply.bulk(field)
        if with_values:
            reply.bulk(value)


@command(
    "HSCAN",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
    cross=InPlace(),
)
@native_only
def hscan() -> None:
    """Iterate over the fields of a hash in small steps. O(1) for each call.

    A small hash comes as a whole. The options are not looked at if there is no such key.
    """
