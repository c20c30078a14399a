"""Declares the hash commands. Their handlers are written in Cython."""

from __future__ import annotations

from protocol.commands import F, Keys, command
from protocol.strategies import InPlace
from shards.lane.native_only import native_only

READ = Keys(1, flags="RO access")
LOOK = Keys(1, flags="RO")
UPDATE = Keys(1, flags="RW update")
CHANGE = Keys(1, flags="RW access update")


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

    The result is propagated as an HSET, because another machine may round or format it differently.
    """


@command(
    "HRANDFIELD",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
)
@native_only
def hrandfield() -> None:
    """Return random fields of a hash. O(N) for N fields returned.

    A negative count may repeat fields. A positive count returns distinct fields, in no guaranteed
    order.
    """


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

    A small hash is returned in one call. The options are not parsed if the key is missing.
    """
