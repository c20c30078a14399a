"""Declares the list commands. Their handlers are in list_native.pyx."""

from __future__ import annotations

from protocol.commands import F, Keys, command
from protocol.errors import SYNTAX, CommandError
from protocol.strategies import FirstNonEmpty, Move
from shards.arguments.options import word
from shards.lane.native_only import native_only

PUSHED = Keys(1, flags="RW insert")
POPPED = Keys(1, flags="RW access delete")
READ = Keys(1, flags="RO access")
DELETED = Keys(1, flags="RW delete")
MOVED = (Keys(1, flags="RW access delete"), Keys(2, flags="RW insert"))

SIDES = {b"LEFT": False, b"RIGHT": True}
"""Maps LEFT and RIGHT to whether they mean the tail."""


def side(argument: bytes) -> bool:
    """Parse LEFT or RIGHT, and return True for RIGHT, the tail. Raises CommandError."""
    at_tail = SIDES.get(word(argument))
    if at_tail is None:
        raise CommandError(SYNTAX)
    return at_tail


# Pushing and popping


@command(
    "LPUSH",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=PUSHED,
)
@native_only
def lpush() -> None:
    """Push elements one by one onto the head of a list. O(1) for each element."""


@command(
    "RPUSH",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=PUSHED,
)
@native_only
def rpush() -> None:
    """Push elements onto the tail of a list. O(1) for each element."""


@command(
    "LPUSHX",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=PUSHED,
)
@native_only
def lpushx() -> None:
    """Push elements onto the head of a list, only if it exists. O(1) for each element."""


@command(
    "RPUSHX",
    arity=-3,
    flags=F.WRITE | F.DENYOOM | F.FAST,
    verbatim=True,
    keys=PUSHED,
)
@native_only
def rpushx() -> None:
    """Push elements onto the tail of a list, only if it exists. O(1) for each element."""


@command(
    "LPOP",
    arity=-2,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=POPPED,
)
@native_only
def lpop() -> None:
    """Pop elements from the head of a list. O(N) for N elements popped."""


@command(
    "RPOP",
    arity=-2,
    flags=F.WRITE | F.FAST,
    verbatim=True,
    keys=POPPED,
)
@native_only
def rpop() -> None:
    """Pop elements from the tail of a list, last one first. O(N) for N elements popped."""


# Reading


@command(
    "LLEN",
    arity=2,
    flags=F.READONLY | F.FAST,
    keys=Keys(1, flags="RO"),
)
@native_only
def llen() -> None:
    """Return how many elements a list has, 0 for a missing key. O(1)."""


@command(
    "LRANGE",
    arity=4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def lrange() -> None:
    """Return the elements in an inclusive range of indexes.

    Negative indexes count from the end. O(S+N), where N is the number of elements returned, and S
    is the start's distance from the nearer end of the list.
    """


@command(
    "LINDEX",
    arity=3,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def lindex() -> None:
    """Return the element at an index. O(listpack nodes between it and the nearer end of the list)

    The key is looked up first, so an invalid index is not reported for a missing key.
    """


@command(
    "LPOS",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def lpos() -> None:
    """Return the index of an element in a list. O(N) for N elements compared."""


# Editing


@command(
    "LSET",
    arity=4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(1, flags="RW update"),
)
@native_only
def lset() -> None:
    """Replace the element at an index. O(S) for the S list nodes between it and the nearer end."""


@command(
    "LINSERT",
    arity=5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=PUSHED,
)
@native_only
def linsert() -> None:
    """Insert an element before or after the first occurrence of a pivot. O(N) to find it."""


@command(
    "LREM",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=DELETED,
)
@native_only
def lrem() -> None:
    """Delete elements that equal a value, from either end. O(N) for N elements compared.

    A positive count starts from the head, and a negative one from the tail. Zero removes all.
    """


@command(
    "LTRIM",
    arity=4,
    flags=F.WRITE,
    verbatim=True,
    keys=DELETED,
)
@native_only
def ltrim() -> None:
    """Trim a list to a range of indexes. O(N) for N elements deleted.

    As in Redis, the key counts as modified even if nothing is deleted.
    """


# Moving


BETWEEN_SIDES = Move(
    type=b"list",
    peek=lambda args: [b"LINDEX", args[1], b"-1" if side(args[3]) else b"0"],
    take=lambda args: [b"SHARDIS.POP", args[1], b"RIGHT" if side(args[3]) else b"LEFT"],
    give=lambda args: [b"RPUSH" if side(args[4]) else b"LPUSH", args[2]],
    replicated_as=b"LMOVE",
)
TAIL_TO_HEAD = Move(
    type=b"list",
    peek=lambda args: [b"LINDEX", args[1], b"-1"],
    take=lambda args: [b"SHARDIS.POP", args[1], b"RIGHT"],
    give=lambda args: [b"LPUSH", args[2]],
    replicated_as=b"RPOPLPUSH",
)


@command(
    "LMOVE",
    arity=5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=MOVED,
    cross=BETWEEN_SIDES,
)
@native_only
def lmove() -> None:
    """Move an element from an end of one list to an end of another. O(1)."""


@command(
    "RPOPLPUSH",
    arity=3,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=MOVED,
    cross=TAIL_TO_HEAD,
)
@native_only
def rpoplpush() -> None:
    """Move the last element of one list to the front of another. O(1)."""


@command(
    "BLMOVE",
    arity=6,
    flags=F.WRITE | F.DENYOOM | F.BLOCKING,
    keys=MOVED,
    cross=BETWEEN_SIDES,
)
@native_only
def blmove() -> None:
    """Move an element as LMOVE does, and wait for one if there is none. O(1)."""


@command(
    "BRPOPLPUSH",
    arity=4,
    flags=F.WRITE | F.DENYOOM | F.BLOCKING,
    keys=MOVED,
    cross=TAIL_TO_HEAD,
)
@native_only
def brpoplpush() -> None:
    """Move an element as RPOPLPUSH does, and wait for one if there is none. O(1)."""


# Popping from the first non-empty list


@command(
    "LMPOP",
    arity=-4,
    flags=F.WRITE,
    keys=Keys(2, count_at=1, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"list"),
)
@native_only
def lmpop() -> None:
    """Pop elements from the first non-empty list. O(N+M) for N keys and M elements."""


@command(
    "BLMPOP",
    arity=-5,
    flags=F.WRITE | F.BLOCKING,
    keys=Keys(3, count_at=2, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"list"),
)
@native_only
def blmpop() -> None:
    """Like LMPOP, but block while all the lists are empty. O(N+M) for N keys and M elements."""


@command(
    "BLPOP",
    arity=-3,
    flags=F.WRITE | F.BLOCKING,
    keys=Keys(1, -2, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"list"),
)
@native_only
def blpop() -> None:
    """Pop the head of the first non-empty list, or block until there is one. O(N) for N keys."""


@command(
    "BRPOP",
    arity=-3,
    flags=F.WRITE | F.BLOCKING,
    keys=Keys(1, -2, flags="RW access delete"),
    cross=FirstNonEmpty(type=b"list"),
)
@native_only
def brpop() -> None:
    """Pop the tail of the first non-empty list, or block until there is one. O(N) for N keys."""
