"""Declares the commands that move several elements. Their handlers are in moves_native.pyx.

They are propagated as a write to each key, which Redis 7.2 can run too.
"""

from __future__ import annotations

from typing import Final

from protocol.commands import F, Keys, command
from protocol.numbers import parse_int64
from protocol.replies import elements
from protocol.strategies import Args, MoveMany
from shards.arguments.options import word
from shards.commands.list import MOVED, side
from shards.lane.native_only import native_only

WRITES: Final = F.WRITE | F.DENYOOM
SCORED: Final = (Keys(1, flags="RW access delete"), Keys(2, flags="RW update"))


def texts(reply: bytes) -> list[bytes]:
    """Return the contents of a raw array of bulk strings and doubles."""
    return [
        one[1:-2] if one[:1] == b"," else one[one.index(b"\n") + 1 : -2]
        for one in elements(reply) or ()
    ]


def list_writes(args: Args, reply: bytes) -> list[Args]:
    moved = texts(reply)  # in the order that they have in the target
    push = [b"RPUSH", args[2], *moved] if side(args[4]) else [b"LPUSH", args[2], *moved[::-1]]
    return [push, [b"RPOP" if side(args[3]) else b"LPOP", args[1], b"%d" % len(moved)]]


def exact_count(args: Args) -> int:
    """Return the count of BLMOVEM ... EXACTLY, or 0."""
    is_exact = len(args) > 7 and word(args[6]) == b"EXACTLY"
    return max(parse_int64(args[7]) or 0, 0) if is_exact else 0


def scored_writes(args: Args, reply: bytes) -> list[Args]:
    pairs = [texts(pair) for pair in elements(reply) or ()]
    if (end := word(args[3])) in (b"MIN", b"MAX"):
        take = [b"ZPOP" + end, args[1], b"%d" % len(pairs)]
    else:
        take = [b"ZREM", args[1], *(member for member, _ in pairs)]
    return [take, [b"ZADD", args[2], *(text for pair in pairs for text in pair[::-1])]]


def condition_of(args: Args) -> tuple[bytes, Args]:
    """Return the NX or XX of a ZMOVEMEMBER, or b"", and its members. Any result fits bad input."""
    first = 5 if word(args[3]) == b"MEMBERS" else 6
    end = first + max(parse_int64(args[first - 1]) or 0, 0)
    return b"".join(map(word, args[3 : first - 2] + args[end:])), args[first:end]


def target_scores(args: Args) -> Args | None:
    """Return the read that tells which members of a ZMOVEMEMBER meet its condition."""
    condition, members = condition_of(args)
    return [b"ZMSCORE", args[2], *members] if condition and members else None


def movable_members(args: Args, found: list[bytes]) -> list[bytes]:
    """Drop repeated members from a peek at ZMOVEMEMBER, and those that fail its condition."""
    pairs = list(dict.fromkeys(elements(found[0]) or ()))
    condition, members = condition_of(args)
    if not condition:
        return pairs
    scores = zip(members, elements(found[1]) or (), strict=True)
    present = {member for member, score in scores if score not in (b"$-1\r\n", b"_\r\n")}
    return [pair for pair in pairs if (texts(pair)[0] in present) == (condition == b"XX")]


@command(
    "LMOVEM",
    arity=-5,
    flags=WRITES,
    keys=MOVED,
    group="list",
    cross=MoveMany(b"list", list_writes),
)
@native_only
def lmovem() -> None:
    """Move elements from an end of one list to an end of another. O(N) for N elements."""


@command(
    "BLMOVEM",
    arity=-6,
    flags=WRITES | F.BLOCKING,
    keys=MOVED,
    group="list",
    cross=MoveMany(b"list", list_writes, length_min=exact_count),
)
@native_only
def blmovem() -> None:
    """Move elements as LMOVEM does, and wait until there are enough. O(N) for N elements."""


@command(
    "ZMOVE",
    arity=-4,
    flags=WRITES,
    keys=SCORED,
    group="zset",
    cross=MoveMany(b"zset", scored_writes),
)
@native_only
def zmove() -> None:
    """Move members from an end or a score range to another sorted set. O(log(N)) for each."""


@command(
    "BZMOVE",
    arity=-5,
    flags=WRITES | F.BLOCKING,
    keys=SCORED,
    group="zset",
    cross=MoveMany(b"zset", scored_writes),
)
@native_only
def bzmove() -> None:
    """Move members as ZMOVE MIN or MAX does, and wait if there are none. O(log(N)) for each."""


@command(
    "ZMOVEMEMBER",
    arity=-6,
    flags=WRITES,
    keys=SCORED,
    group="zset",
    cross=MoveMany(b"zset", scored_writes, check=target_scores, narrow=movable_members),
)
@native_only
def zmovemember() -> None:
    """Move the given members to another sorted set. O(log(N)) for each."""


@command("SHARDIS.PEEK", arity=-6, flags=F.READONLY | F.INTERNAL, keys=Keys(1, flags="RO ACCESS"))
@native_only
def peek() -> None:
    """Reply as one of the commands above would if its target were empty, but change nothing.

        SHARDIS.PEEK source command source target [arg ...]

    It never blocks. For ZMOVEMEMBER, it ignores NX and XX, and repeats repeated members.
    """
