"""Sums, serializes and formats hash table statistics for DEBUG HTSTATS."""

from __future__ import annotations

from collections.abc import Iterable

from protocol.replies import elements
from protocol.reply import Reply

Figures = tuple[int, int, int, int, list[int]]
"""Buckets, elements, used buckets, the longest chain, and the number of chains of each length.

The last count includes all longer chains. Without FULL, only the first two fields are set.
"""
Pair = tuple[Figures, Figures]
"""The statistics of the main tables and of their rehashing targets."""

LENGTHS = 50
NOTHING: Figures = (0, 0, 0, 0, [0] * LENGTHS)
NAMES = (b"main hash table", b"rehashing target")


def add(first: Figures, second: Figures) -> Figures:
    """Combine two hash tables' statistics: sum the counts, and keep the longest chain."""
    return (
        first[0] + second[0],
        first[1] + second[1],
        first[2] + second[2],
        max(first[3], second[3]),
        [one + other for one, other in zip(first[4], second[4], strict=True)],
    )


def pack(reply: Reply, tables: Iterable[Figures]) -> None:
    """Write the statistics of `tables` to `reply`, for another process to `unpack`."""
    reply.bulks([b" ".join(b"%d" % number for number in (*one[:4], *one[4])) for one in tables])


def unpack(reply: bytes) -> list[Figures]:
    """Parse the hash table statistics in a shard's raw SHARDIS.HTSTATS reply.

    The reply must not be an error.
    """
    found: list[Figures] = []
    for item in elements(reply) or []:
        size, members, used, longest, *lengths = map(int, item.partition(b"\r\n")[2].split())
        found.append((size, members, used, longest, lengths))
    return found


def text(tables: Pair, full: bool) -> bytes:
    """Format hash table statistics as DEBUG HTSTATS does.

    `tables` has the statistics of the main table and of its rehashing target, which is shown only
    during a rehash. `full` adds the chain length statistics.
    """
    main, target = tables
    return _text(0, main, full) + (_text(1, target, full) if target[0] else b"")


def _text(number: int, figures: Figures, full: bool) -> bytes:
    size, members, used, longest, lengths = figures
    title = b"Hash table %d stats (%b):\n" % (number, NAMES[number])
    if not members:
        return title + b"No stats available for empty dictionaries\n"
    lines = [b" table size: %d" % size, b" number of elements: %d" % members]
    if full:
        counted = sum(length * count for length, count in enumerate(lengths))
        # The last count covers chains of any greater length, so the sum is not exact then.
        counted = members if lengths[-1] else counted
        lines += [
            b" different slots: %d" % used,
            b" max chain length: %d" % longest,
            b" avg chain length (counted): %.2f" % (counted / used),
            b" avg chain length (computed): %.2f" % (members / used),
            b" Chain length distribution:",
        ]
        lines += [
            b"   %d: %d (%.2f%%)" % (length, count, count / size * 100)
            for length, count in enumerate(lengths[:-1])
            if count
        ]
    return title + b"".join(line + b"\n" for line in lines)
