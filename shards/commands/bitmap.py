"""Bitmap commands: strings treated as bit arrays, or as packed integers of any width."""

from __future__ import annotations

from protocol import reductions
from protocol.commands import F, Keys, command
from protocol.strategies import Compute
from shards.lane.native_only import native_only

READ = Keys(1, flags="RO access")
UPDATE = Keys(1, flags="RW access update")


@command(
    "SETBIT",
    arity=4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=UPDATE,
)
@native_only
def setbit() -> None:
    """Set or clear a bit, growing the string if needed. O(1)."""


@command(
    "GETBIT",
    arity=3,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def getbit() -> None:
    """Return a bit of a string. Bits past the end are 0. O(1)."""


@command(
    "BITCOUNT",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def bitcount() -> None:
    """Count the bits that are set in a string or a range of it. O(N) for N bytes.

    With a `redis-version` below 7.4, a missing key returns 0 even if the other arguments are
    invalid.
    """


@command(
    "BITPOS",
    arity=-3,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def bitpos() -> None:
    """Find the first bit that is set, or clear. O(N) for N bytes.

    Without an end index, the string is treated as padded with zeros. A missing key is all zeros.
    """


@command(
    "BITRANGEINTARRAY",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def bitrangeintarray() -> None:
    """Return the offsets of the set, or clear, bits in a range. O(N+M) for N bytes and M bits."""


@command(
    "BITOP",
    arity=-4,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(Keys(2, flags="OW update"), Keys(3, -1, flags="RO access")),
    cross=Compute(reduce=reductions.bitmaps),
)
@native_only
def bitop() -> None:
    """Combine strings bit by bit and store the result. O(N) for N bytes."""


@command(
    "BITFIELD",
    arity=-2,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=Keys(
        1,
        flags="RW update access variable_flags",
        notes="This command allows both access and modification of the key",
    ),
)
@native_only
def bitfield() -> None:
    """Get, set and increment integers of any width in a string. O(1) per operation."""


@command(
    "BITFIELD_RO",
    arity=-2,
    flags=F.READONLY | F.FAST,
    keys=READ,
)
@native_only
def bitfield_ro() -> None:
    """Read integers of any width inside a string. O(1) for each operation."""
