"""Implements SORT and SORT_RO, which sort a collection by its elements or by other keys' values."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from protocol.strategies import Compute, Selection
from shards.commands.sorting import sort_key

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context


def stores_without_patterns(args: list[bytes]) -> bool:
    return b"STORE" in map(bytes.upper, args[2:]) and not any(b"*" in arg for arg in args[2:])


def sorts_by_text(args: list[bytes]) -> bool:
    return {b"BY", b"ALPHA"} <= {*map(bytes.upper, args[2:])}


def sort_nothing(key: bytes) -> list[bytes]:
    """Return a command whose only effect is to convert the sorted set `key` to a skiplist.

    As in Redis, SORT does that to any sorted set that it reads. A cross-shard SORT may read only a
    copy, so this command is run on the original.
    """
    return [b"SORT_RO", key, b"BY", b"nosort", b"LIMIT", b"0", b"0"]


@command(
    "SORT",
    arity=-2,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(
        Keys(1, flags="RO access"),
        Keys(
            0,
            flags="RO access",
            notes="For the optional BY/GET keyword. It is marked 'unknown' because the key names"
            " derive from the content of the key we sort",
        ),
        Keys(
            0,
            flags="OW update",
            notes="For the optional STORE keyword. It is marked 'unknown' because the keyword can"
            " appear anywhere in the argument array",
        ),
    ),
    acl=("set", "sortedset", "list", "dangerous"),
    group="generic",
    cross=Compute(
        selective=Selection.RANGE,
        only_if=stores_without_patterns,
        event=b"sortstore",
        may_tie=sorts_by_text,
        converts=sort_nothing,
    ),
)
def sort(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Sort a list, set or sorted set, and optionally store the result. O(N*log(N))."""
    sort_key(ctx, args, may_store=True, reply=reply)


@command(
    "SORT_RO",
    arity=-2,
    flags=F.READONLY,
    keys=(
        Keys(1, flags="RO access"),
        Keys(
            0,
            flags="RO access",
            notes="For the optional BY/GET keyword. It is marked 'unknown' because the key names"
            " derive from the content of the key we sort",
        ),
    ),
    acl=("set", "sortedset", "list", "dangerous"),
    group="generic",
    cross=Compute(converts=sort_nothing),
)
def sort_ro(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Sort a list, set or sorted set. O(N*log(N))."""
    sort_key(ctx, args, may_store=False, reply=reply)
