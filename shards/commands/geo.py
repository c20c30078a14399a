"""Geospatial commands. Positions are stored in sorted sets, with the geohash as the score."""

from __future__ import annotations

from protocol.commands import F, Keys, command
from protocol.strategies import Compute, Selection
from shards.lane.native_only import native_only

READ = Keys(1, flags="RO access")


@command(
    "GEOADD",
    arity=-5,
    flags=F.WRITE | F.DENYOOM,
    keys=Keys(1, flags="RW update"),
)
@native_only
def geoadd() -> None:
    """Add members at positions, or move them. O(log n) for each."""


@command(
    "GEOPOS",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def geopos() -> None:
    """Return the positions of members. O(1) for each."""


@command(
    "GEOHASH",
    arity=-2,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def geohash() -> None:
    """Return the positions of members as standard geohash strings. O(1) for each."""


@command(
    "GEODIST",
    arity=-4,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def geodist() -> None:
    """Return the distance between two members. O(1)."""


# Searches


def has_count(args: list[bytes]) -> bool:
    return b"COUNT" in map(bytes.upper, args[5:])


@command(
    "GEOSEARCH",
    arity=-7,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def geosearch() -> None:
    """Return the members within a circle or a box. O(n + log m) for n members near the area."""


@command(
    "GEOSEARCHSTORE",
    arity=-8,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=(Keys(1, flags="OW update"), Keys(2, flags="RO access")),
    cross=Compute(selective=Selection.RANGE, may_tie=has_count),
)
@native_only
def geosearchstore() -> None:
    """Find the members within a circle or a box, and store them in another key.

    O(n log n + log m) for n members near the area and m in the set.
    """


def stored_at(index: int) -> tuple[Keys, ...]:
    """Return the key specs of a GEORADIUS variant: its source, STORE and STOREDIST keys.

    `index` is the first argument position at which the STORE or STOREDIST keyword may appear.
    """
    return (
        READ,
        Keys(index, keyword="STORE", flags="OW update"),
        Keys(index, keyword="STOREDIST", flags="OW update"),
    )


@command(
    "GEORADIUS",
    arity=-6,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=stored_at(6),
    cross=Compute(selective=Selection.RANGE, event=b"georadiusstore", may_tie=has_count),
)
@native_only
def georadius() -> None:
    """Return or store the members around a position. O(n + log m) for n nearby members of m."""


@command(
    "GEORADIUS_RO",
    arity=-6,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def georadius_ro() -> None:
    """Return the members within a radius. O(n + log m) for n members near the area, out of m."""


@command(
    "GEORADIUSBYMEMBER",
    arity=-5,
    flags=F.WRITE | F.DENYOOM,
    verbatim=True,
    keys=stored_at(5),
    cross=Compute(selective=Selection.RANGE, event=b"georadiusstore", may_tie=has_count),
)
@native_only
def georadiusbymember() -> None:
    """Return or store the members within a radius of a given member.

    O(n + log m) for n members near the area and m in the set.
    """


@command(
    "GEORADIUSBYMEMBER_RO",
    arity=-5,
    flags=F.READONLY,
    keys=READ,
)
@native_only
def georadiusbymember_ro() -> None:
    """Return the members within a radius of a given member.

    O(n + log m) for n members near that area, and m in the set.
    """
