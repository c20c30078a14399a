from __future__ import annotations

from typing import final

STEPS_MAX: int

def encode(longitude: float, latitude: float) -> int:
    """Encode a position as a 52-bit geohash, which is its sorted set score."""

def decode(score: float) -> tuple[float, float]:
    """Return the longitude and latitude of the centre of a score's cell."""

def distance(
    longitude: float, latitude: float, other_longitude: float, other_latitude: float
) -> float:
    """Return the great-circle distance between two positions, in metres."""

def text(longitude: float, latitude: float) -> bytes:
    """Return the standard 11-character geohash. The last character is always 0."""

def coordinate(value: float) -> bytes:
    """Format a coordinate for a reply, with at most 17 decimals."""

@final
class Shape:
    """A search area: a circle or an axis-aligned box. Sizes are in multiples of `unit` metres."""

    unit: float

    def __init__(
        self, longitude: float, latitude: float, width: float, height: float, unit: float, box: bool
    ) -> None:
        """Create a box, or a circle whose radius is `width`."""

    def areas(self) -> list[tuple[int, int]]:
        """Return up to nine half-open score ranges that cover the shape."""

    def within(self, score: float) -> tuple[float, float, float] | None:
        """Test whether the position that `score` encodes is inside the shape.

        Return (metres from the centre, longitude, latitude) if it is, and None otherwise.
        """
