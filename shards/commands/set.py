"""Declares the set commands. Their handlers are written in Cython."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from protocol import reductions
from protocol.commands import F, Keys, command
from protocol.replies import elements
from protocol.strategies import Compute, InPlace, Move, Nondeterministic, Selection
from shards.lane.native_only import native_only

READ = Keys(1, flags="RO access")
SOURCES = Keys(1, -1, flags="RO access")
STORED_SOURCES = Keys(2, -1, flags="RO access")
REPLACED = Keys(1, flags="OW update")


@command(
    "SADD",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW insert"),
)
@native_only
def sadd() -> None:
    """Add members to a set, creating it if needed. O(N) for N members."""


@command(
    "SREM",
    arity=-3,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=Keys(1, flags="RW delete"),
)
@native_only
def srem() -> None:
    """Remove members from a set, and delete the key if none remain. O(N) for N members."""


@command(
    "SISMEMBER",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def sismember() -> None:
    """Return whether a set contains a member. O(1)."""


@command(
    "SMISMEMBER",
    arity=-3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def smismember() -> None:
    """Return, for each member, whether the set contains it. O(N) for N members."""


@command(
    "SCARD",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def scard() -> None:
    """Return how many members a set has, 0 for a missing key. O(1)."""


@command(
    "SMEMBERS",
    arity=2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output_order",),
)
@native_only
def smembers() -> None:
    """Return all members of a set. O(N) for N members."""


def remove_popped(args: list[bytes], reply: bytes) -> list[bytes]:
    """Return an SREM command that removes the members in `reply`, the raw reply to SPOP `args`."""
    popped = [reply] if len(args) == 2 else elements(b"*" + reply[1:]) or []
    return [b"SREM", args[1], *(bulk.partition(b"\n")[2][:-2] for bulk in popped)]


@command(
    "SPOP",
    arity=-2,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW access delete"),
    tips=("nondeterministic_output",),
    cross=Nondeterministic(effect=remove_popped),
)
@native_only
def spop() -> None:
    """Remove and return random members of a set. O(N) for N members.

    It is propagated as its effect: the removal of those members, or the deletion of the key.
    """


@command(
    "SRANDMEMBER",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
)
@native_only
def srandmember() -> None:
    """Return random members of a set. O(N) for N members.

    A positive count returns distinct members. A negative count may repeat them.
    """


@command(
    "SMOVE",
    arity=4,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=(Keys(1, flags="RW access delete"), Keys(2, flags="RW insert")),
    cross=Move(
        type=b"set",
        peek=lambda args: [b"SISMEMBER", args[1], args[3]],
        take=lambda args: [b"SREM", args[1], args[3]],
        give=lambda args: [b"SADD", args[2]],
        element_at=3,
    ),
)
@native_only
def smove() -> None:
    """Move a member from one set to another. O(1).

    If the source is missing, the destination's type is not checked.
    """


# Several sets

UNITES = Compute(reduce=partial(reductions.sets, store=b"SUNIONSTORE"))
INTERSECTS = Compute(
    selective=Selection.INTERSECTION,
    type=b"set",
    reduce=partial(reductions.sets, store=b"SINTERSTORE"),
)
SUBTRACTS = Compute(
    selective=Selection.DIFFERENCE,
    type=b"set",
    reduce=partial(reductions.sets, store=b"SUNIONSTORE", keeps_first=True),
)


@command(
    "SINTER",
    arity=-2,
    flags=F.READONLY,
    keys=SOURCES,
    tips=("nondeterministic_output_order",),
    cross=INTERSECTS,
)
@native_only
def sinter() -> None:
    """Return the intersection of sets. O(N*M) for M sets, the smallest with N members."""


@command(
    "SINTERCARD",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(2, count_at=1, flags="RO access"),
    cross=replace(INTERSECTS, reduce=partial(reductions.common_count, type=b"set")),
)
@native_only
def sintercard() -> None:
    """Return the size of an intersection. O(N*M) for M sets, the smallest with N members."""


@command(
    "SINTERSTORE",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(Keys(1, flags="RW update"), STORED_SOURCES),
    cross=INTERSECTS,
)
@native_only
def sinterstore() -> None:
    """Store the intersection of sets. O(N*M) for M sets, the smallest with N members."""


@command(
    "SUNION",
    arity=-2,
    flags=F.READONLY,
    keys=SOURCES,
    tips=("nondeterministic_output_order",),
    cross=UNITES,
)
@native_only
def sunion() -> None:
    """Return the union of sets. O(N) for N members in total."""


@command(
    "SUNIONSTORE",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(REPLACED, STORED_SOURCES),
    cross=UNITES,
)
@native_only
def sunionstore() -> None:
    """Store the union of sets. O(N) for N members in total."""


@command(
    "SDIFF",
    arity=-2,
    flags=F.READONLY,
    keys=SOURCES,
    tips=("nondeterministic_output_order",),
    cross=SUBTRACTS,
)
@native_only
def sdiff() -> None:
    """Return the first set minus the others. O(N) for N members in total."""


@command(
    "SDIFFSTORE",
    arity=-3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(REPLACED, STORED_SOURCES),
    cross=SUBTRACTS,
)
@native_only
def sdiffstore() -> None:
    """Store the first set minus the others. O(N) for N members in total."""


@command(
    "SUNIONCARD",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(2, count_at=1, flags="RO access"),
    cross=Compute(reduce=reductions.set_count),
)
@native_only
def sunioncard() -> None:
    """Return the size of a union, or with APPROX an estimate. O(N) for N members in total."""


@command(
    "SDIFFCARD",
    arity=-3,
    flags=F.READONLY,
    keys=Keys(2, count_at=1, flags="RO access"),
    cross=replace(SUBTRACTS, reduce=partial(reductions.set_count, keeps_first=True)),
)
@native_only
def sdiffcard() -> None:
    """Return the size of the first set minus the others. O(N) for N members in total."""


# Iterating


@command(
    "SSCAN",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
    tips=("nondeterministic_output",),
    cross=InPlace(),
)
@native_only
def sscan() -> None:
    """Iterate over the members of a set in small steps. O(1) for each call.

    As in Redis, the key is looked up first, so invalid options are not reported for a missing key.
    """
