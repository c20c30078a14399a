"""Sorted set commands. Members are ordered by score, and then lexicographically."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from protocol import reductions
from protocol.commands import F, Keys, command
from protocol.strategies import Compute, FirstNonEmpty, InPlace, Selection
from shards.lane.native_only import native_only

READ = Keys(1, flags="RO access")
REMOVE = Keys(1, flags="RW delete")
POP = Keys(1, flags="RW access delete")
STORE = Keys(1, flags="OW update")
READ_MANY = Keys(2, count_at=1, flags="RO access")
STORE_MANY = (STORE, Keys(3, count_at=2, flags="RO access"))


# Adding


@command(
    "ZADD",
    arity=-4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW update"),
)
@native_only
def zadd() -> None:
    """Add members with scores to a sorted set, or change their scores. O(log n) for each."""


@command(
    "ZINCRBY",
    arity=4,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW access update"),
)
@native_only
def zincrby() -> None:
    """Increment a member's score. A new member starts at 0. O(log n)."""


# Lookups


@command(
    "ZCARD",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def zcard() -> None:
    """Count the members of a sorted set. O(1)."""


@command(
    "ZSCORE",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def zscore() -> None:
    """Return the score of a member. O(1)."""


@command(
    "ZMSCORE",
    arity=-3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def zmscore() -> None:
    """Return the scores of members. O(1) for each."""


@command(
    "ZRANK",
    arity=-3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def zrank() -> None:
    """Return a member's rank, counting from the lowest score. O(log n)."""


@command(
    "ZREVRANK",
    arity=-3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def zrevrank() -> None:
    """Return a member's rank, counting from the highest score. O(log n)."""


@command(
    "ZCOUNT",
    arity=4,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def zcount() -> None:
    """Count the members with scores in a range. O(log n)."""


@command(
    "ZLEXCOUNT",
    arity=4,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def zlexcount() -> None:
    """Count the members in a lexicographic range. O(log n)."""


# Ranges


@command(
    "ZRANGE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def zrange() -> None:
    """Return the members in a range by rank, by score or in lexicographic order.

    O(log n + m) to return m of n members.
    """


@command(
    "ZREVRANGE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def zrevrange() -> None:
    """Return the members of a range by rank, the highest first. O(log n + m)."""


@command(
    "ZRANGEBYSCORE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def zrangebyscore() -> None:
    """Return the members with scores in a range. O(log n + m) for m of n members."""


@command(
    "ZREVRANGEBYSCORE",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def zrevrangebyscore() -> None:
    """Return the members of a range by score, the highest first. O(log n + m)."""


@command(
    "ZRANGEBYLEX",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def zrangebylex() -> None:
    """Return the members in a lexicographic range. O(log n + m) for m of n members."""


@command(
    "ZREVRANGEBYLEX",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def zrevrangebylex() -> None:
    """Return the members in a lexicographic range, in reverse order.

    O(log n + m) to return m of n members.
    """


@command(
    "ZRANGESTORE",
    arity=-5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(STORE, Keys(2, flags="RO access")),
    cross=Compute(selective=Selection.RANGE),
)
@native_only
def zrangestore() -> None:
    """Store the members of a range in another key. O(log n + m log m)."""


# Removing


@command(
    "ZREM",
    arity=-3,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=REMOVE,
)
@native_only
def zrem() -> None:
    """Remove members from a sorted set. O(log n) for each."""


@command(
    "ZREMRANGEBYRANK",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=REMOVE,
)
@native_only
def zremrangebyrank() -> None:
    """Remove the members of a range by rank. O(log n + m)."""


@command(
    "ZREMRANGEBYSCORE",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=REMOVE,
)
@native_only
def zremrangebyscore() -> None:
    """Remove the members with scores in a range. O(log n + m) for m of n members."""


@command(
    "ZREMRANGEBYLEX",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=REMOVE,
)
@native_only
def zremrangebylex() -> None:
    """Remove the members in a lexicographic range. O(log n + m) to remove m of n members."""


# Popping


@command(
    "ZPOPMIN",
    arity=-2,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=POP,
)
@native_only
def zpopmin() -> None:
    """Remove and return the members with the lowest scores. O(log n) for each."""


@command(
    "ZPOPMAX",
    arity=-2,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=POP,
)
@native_only
def zpopmax() -> None:
    """Remove and return the members with the highest scores. O(log n) for each."""


@command(
    "ZMPOP",
    arity=-4,
    flags=F.WRITE,
    keys=Keys(2, count_at=1, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"zset"),
)
@native_only
def zmpop() -> None:
    """Pop members from one end of the first non-empty sorted set.

    O(k + m log n) for k keys, m members popped, and n members in the set.
    """


@command(
    "BZMPOP",
    arity=-5,
    flags=F.WRITE | F.BLOCKING,
    keys=Keys(3, count_at=2, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"zset"),
)
@native_only
def bzmpop() -> None:
    """Like ZMPOP, but block while all the sorted sets are empty.

    O(k + m log n) for k keys, with m of n members popped.
    """


@command(
    "BZPOPMIN",
    arity=-3,
    flags=F.WRITE | F.BLOCKING | F.FAST,
    keys=Keys(1, -2, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"zset"),
)
@native_only
def bzpopmin() -> None:
    """Pop the lowest member of the first non-empty sorted set, or block for one. O(log n)."""


@command(
    "BZPOPMAX",
    arity=-3,
    flags=F.WRITE | F.BLOCKING | F.FAST,
    keys=Keys(1, -2, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"zset"),
)
@native_only
def bzpopmax() -> None:
    """Pop the highest-scoring member of the first non-empty sorted set, or block if all are empty.

    O(log n) for n members in the set.
    """


# Random members and scans


@command(
    "ZRANDMEMBER",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
)
@native_only
def zrandmember() -> None:
    """Return random members of a sorted set. O(count), or O(n) if count is close to n."""


@command(
    "ZSCAN",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
    cross=InPlace(),
)
@native_only
def zscan() -> None:
    """Iterate over members and scores in small steps. O(1) for each call.

    As in Redis, invalid options are not reported for a missing key.
    """


# Several sorted sets


UNITES = Compute(reduce=partial(reductions.scored, store=b"ZUNIONSTORE"))
INTERSECTS = Compute(
    selective=Selection.INTERSECTION,
    type=b"zset",
    reduce=partial(reductions.scored, store=b"ZINTERSTORE"),
)
SUBTRACTS = Compute(
    selective=Selection.DIFFERENCE, type=b"zset", reduce=reductions.scored_difference
)


@command(
    "ZUNION",
    arity=-3,
    flags=F.READONLY,
    keys=READ_MANY,
    cross=UNITES,
)
@native_only
def zunion() -> None:
    """Return the union of sorted sets. O(n log n)."""


@command(
    "ZUNIONSTORE",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=STORE_MANY,
    cross=UNITES,
)
@native_only
def zunionstore() -> None:
    """Store the union of sorted sets. O(n log n)."""


@command(
    "ZINTER",
    arity=-3,
    flags=F.READONLY,
    keys=READ_MANY,
    cross=INTERSECTS,
)
@native_only
def zinter() -> None:
    """Return the intersection of sorted sets. O(n k) for k sets, the smallest with n members."""


@command(
    "ZINTERSTORE",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=STORE_MANY,
    cross=INTERSECTS,
)
@native_only
def zinterstore() -> None:
    """Store the intersection of sorted sets. O(n k) for k sets, the smallest with n members."""


@command(
    "ZINTERCARD",
    arity=-3,
    flags=F.READONLY,
    keys=READ_MANY,
    cross=replace(INTERSECTS, reduce=partial(reductions.common_count, type=b"zset")),
)
@native_only
def zintercard() -> None:
    """Return the size of the intersection of sorted sets.

    O(n k) for k sets, with n members in the smallest.
    """


@command(
    "ZDIFF",
    arity=-3,
    flags=F.READONLY,
    keys=READ_MANY,
    cross=SUBTRACTS,
)
@native_only
def zdiff() -> None:
    """Return the first sorted set minus the others. O(n) for n members in all the sets."""


@command(
    "ZDIFFSTORE",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=STORE_MANY,
    cross=SUBTRACTS,
)
@native_only
def zdiffstore() -> None:
    """Store the first sorted set minus the others. O(n log n)."""
