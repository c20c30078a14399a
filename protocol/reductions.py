"""Plans how to run a command such as SUNION on several shards without copying all of its keys.

Each shard first combines its own keys into a partial result. A final command then combines the
partial results. For example, if a and b are on one shard, SUNION a b c becomes:

    SUNIONSTORE tmp a b
    SUNION tmp c

Each public function takes a command's arguments and returns such a plan. It returns None if the
arguments are invalid, or if splitting could change the result. A command selects its function with
`Compute(reduce=...)` in its declaration.
"""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from protocol.numbers import parse_int64
from protocol.probes import FOLD_OR, FOLD_REGISTERS, FOLD_XOR

Args = list[bytes]

# The key kinds that SHARDIS.SIZES reports. A valid HyperLogLog is a SKETCH.
MISSING, OTHER, STRING, SKETCH, SET, ZSET = range(6)
KINDS: Final = {b"set": frozenset({MISSING, SET}), b"zset": frozenset({MISSING, SET, ZSET})}
"""The kinds of source key that are valid for each result type."""

WEIGHT_SUM_MAX: Final = 1 << 20
"""The largest sum of weights.

It keeps weighted sums of the scores that SHARDIS.INTEGRAL accepts below 2^53, and therefore exact.
"""
PLAIN_NUMBER: Final = re.compile(rb"[0-9]{1,9}(\.[0-9]{1,20})?")


@dataclass(frozen=True, slots=True)
class Reduction:
    """A plan for running a multi-key command, such as SUNION, in two steps.

    Each shard first combines its own source keys into a partial result. A final command then
    combines the partial results.
    """

    kinds: frozenset[int]
    """The plan applies only if every source key has one of these types, so that it cannot fail."""
    store: Args
    """The command that stores a partial result: its arguments before the destination key."""
    head: Args
    sources: Args
    tail: Args = field(default_factory=list)
    is_counted: bool = False
    """Whether the number of sources follows `head`."""
    keeps_first: bool = False
    """Whether the first source has a special role, as in a difference."""
    weights: Args = field(default_factory=list)
    options: Args = field(default_factory=list)
    """Options for both the partial and the final command."""
    second: Args = field(default_factory=list)
    """Like `store`, for a second partial result if one is not enough (BITOP ONE).

    The `remainder` command then overwrites that result, taking it as its first source.
    """
    remainder: Args = field(default_factory=list)
    needs_integers: bool = False
    """Whether the command sums scores. They must be integers, or rounding would depend on order."""
    limit: int = 0
    """The LIMIT of SINTERCARD or ZINTERCARD, or 0 for none."""
    fold: int = 0
    """The FOLD_* operation with which a shard may combine its sources for a batch, or 0 for none.

    See protocol/probes.
    """

    def partials(self, scratch: bytes, indexes: Sequence[int]) -> list[list[Args]]:
        """Return the commands with which one shard combines its source keys into the key `scratch`.

        `indexes` selects those keys from `self.sources`. The result has one list of commands per
        partial result: normally one list, but two for BITOP ONE.
        """
        count = [b"%d" % len(indexes)] if ZSET in self.kinds else []
        operands = [*count, *self._operands(indexes, ())]
        results = [[[*self.store, scratch, *operands]]]
        if self.second:
            results.append(
                [[*self.second, scratch, *operands], [*self.remainder, scratch, scratch, *operands]]
            )
        return results

    def final(self, indexes: Sequence[int], partials: Container[int]) -> Args:
        """Return the command that combines the keys `self.sources[i]`, for each i in `indexes`.

        `partials` has the indexes of the keys that now hold a shard's partial result. With WEIGHTS,
        those get weight 1, because they are already weighted.
        """
        count = [b"%d" % len(indexes)] if self.is_counted else []
        return [*self.head, *count, *self._operands(indexes, partials), *self.tail]

    def _operands(self, indexes: Sequence[int], weighted: Container[int]) -> Args:
        args = [self.sources[at] for at in indexes]
        if self.weights:
            args += b"WEIGHTS", *(b"1" if at in weighted else self.weights[at] for at in indexes)
        return args + self.options


def sketches(args: Args, first: int, store: bytes) -> Reduction:
    """Return a plan for PFCOUNT or PFMERGE in which each shard merges its own keys first.

    The source keys are `args[first:]`. `store` names the command that merges them on each shard.
    """
    kinds = frozenset({MISSING, SKETCH})
    return Reduction(kinds, [store], args[:first], args[first:], fold=FOLD_REGISTERS)


def bitmaps(args: Args, first: int) -> Reduction | None:
    operator = args[1].upper()
    keeps_first = operator in (b"DIFF", b"DIFF1", b"ANDOR") and len(args) > first + 1
    kinds = frozenset({MISSING, STRING, SKETCH})
    union = Reduction(kinds, [b"BITOP", b"OR"], args[:first], args[first:], keeps_first=keeps_first)
    if operator == b"ONE":  # two partials: the bits set at least once, and at least twice
        return replace(union, second=[b"BITOP", b"ONE"], remainder=[b"BITOP", b"DIFF1"])
    if operator in (b"AND", b"XOR"):
        return replace(union, store=[b"BITOP", operator], fold=FOLD_XOR * (operator == b"XOR"))
    return replace(union, fold=FOLD_OR) if keeps_first or operator == b"OR" else None


def sets(args: Args, first: int, store: bytes, *, keeps_first: bool = False) -> Reduction:
    return Reduction(KINDS[b"set"], [store], args[:first], args[first:], keeps_first=keeps_first)


def common_count(args: Args, first: int, type: bytes) -> Reduction | None:
    """Return a plan for SINTERCARD or ZINTERCARD in which each shard intersects its own keys.

    The keys start at `args[first]`, and `type` is b"set" or b"zset". Return None if the arguments
    are invalid.
    """
    if (parts := _counted(args, first)) is None:
        return None
    limit: int | None = 0
    if tail := parts[2]:
        limit = parse_int64(tail[1]) if len(tail) == 2 and tail[0].upper() == b"LIMIT" else None
    if limit is None or limit < 0:
        return None
    store = b"SINTERSTORE" if type == b"set" else b"ZINTERSTORE"
    return Reduction(KINDS[type], [store], *parts, is_counted=True, limit=limit)


def set_count(args: Args, first: int, *, keeps_first: bool = False) -> Reduction | None:
    """Return a plan for SUNIONCARD, or for SDIFFCARD, in which each shard unites its own keys."""
    if (parts := _counted(args, first)) is None:
        return None
    options = rb"( LIMIT (0|[1-9][0-9]{0,17})%b)*" % (b"" if keeps_first else b"| APPROX")
    if not re.fullmatch(options, b" ".join([b"", *parts[2]]).upper()):
        return None
    store = [b"SUNIONSTORE"]
    return Reduction(KINDS[b"set"], store, *parts, is_counted=True, keeps_first=keeps_first)


def scored_difference(args: Args, first: int) -> Reduction | None:
    if (parts := _counted(args, first)) is None or not _is_reply_option(parts[2], first):
        return None
    return Reduction(KINDS[b"zset"], [b"ZUNIONSTORE"], *parts, is_counted=True, keeps_first=True)


def scored(args: Args, first: int, store: bytes) -> Reduction | None:
    """Return a plan for ZUNION, ZINTER or their STORE forms, with a partial result per shard.

    The source keys start at `args[first]`. Each shard combines its own with `store`, which is
    ZUNIONSTORE or ZINTERSTORE. Return None if the arguments are invalid, or if splitting could
    change a score.
    """
    if (parts := _counted(args, first)) is None:
        return None
    head, sources, rest = parts
    weights: Args = []
    aggregate = b"SUM"
    for _ in range(2):  # WEIGHTS and AGGREGATE may come in either order
        if len(rest) > len(sources) and rest[0].upper() == b"WEIGHTS" and not weights:
            weights, rest = rest[1 : 1 + len(sources)], rest[1 + len(sources) :]
        elif len(rest) > 1 and rest[0].upper() == b"AGGREGATE":
            aggregate, rest = rest[1].upper(), rest[2:]
            if aggregate not in (b"SUM", b"MIN", b"MAX"):
                return None
    # Accept only plain positive weights. Others can produce NaN or -0, and Redis's result then
    # depends on the order of the sources.
    factors = [float(weight) if PLAIN_NUMBER.fullmatch(weight) else 0.0 for weight in weights]
    if not (all(factors) and _is_reply_option(rest, first)):
        return None
    adds = aggregate == b"SUM"
    total = sum(factors) or len(sources)
    if adds and (total > WEIGHT_SUM_MAX or not all(map(float.is_integer, factors))):
        return None
    return Reduction(
        KINDS[b"zset"],
        [store],
        head,
        sources,
        rest,
        is_counted=True,
        weights=weights,
        options=[b"AGGREGATE", aggregate],
        needs_integers=adds,
    )


def _counted(args: Args, first: int) -> tuple[Args, Args, Args] | None:
    """Split `args` into (arguments before numkeys, keys, arguments after the keys).

    The keys start at `args[first]`, right after numkeys. Return None if numkeys is invalid.
    """
    end = first + (parse_int64(args[first - 1]) or 0)
    return (args[: first - 1], args[first:end], args[end:]) if first < end <= len(args) else None


def _is_reply_option(tail: Args, first: int) -> bool:
    """Whether `tail`, the arguments after the keys, is empty or just a valid WITHSCORES.

    `first` is the argument index of the first source key.
    """
    # Only commands without a destination key accept WITHSCORES, and their keys start at index 2.
    return not tail or (first == 2 and [arg.upper() for arg in tail] == [b"WITHSCORES"])
