"""The index of a GEO field. Positions are 52-bit geohashes, as in GEOADD."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import compress
from typing import Any

from pyroaring import BitMap

from protocol.numbers import parse_double
from shards.kernels import geohash
from shards.modules.search.arrays.columns import gather
from shards.modules.search.fields.columns import scalars
from shards.modules.search.fields.points import PointIndex, Points
from shards.modules.search.schema.definition import Definition, Field

POSITION = re.compile(rb"\s*+([^\s,]++)(?:\s*+,\s*+|\s++)([^\s,]++)\s*+")
LATITUDE_MAX = 85.05112878
STEP = 4096
"""The number of documents to test between two checks of the query's deadline."""


def position(value: object) -> float:
    """Parse "longitude,latitude" and return its geohash. Raises ValueError."""
    text = value.encode(errors="replace") if isinstance(value, str) else value
    if isinstance(text, bytes) and (found := POSITION.fullmatch(text)):
        longitude, latitude = parse_double(found[1]), parse_double(found[2])
        if longitude is not None and latitude is not None:
            if abs(longitude) > 180 or abs(latitude) > LATITUDE_MAX:
                raise ValueError(f"Invalid geo coordinates: {longitude}, {latitude}")
            return float(geohash.encode(longitude, latitude))
    raise ValueError('Invalid geo string: expected "longitude,latitude"')


class GeoIndex(PointIndex):
    """The index of a GEO field. It finds the documents within a given radius of a point."""

    def __init__(self, field: Field, definition: Definition) -> None:
        super().__init__()

    def prepare(self, values: list[Any]) -> Points:
        """Parse a field's values into distinct geohashes. Raises ValueError for an invalid one."""
        if len(values) == 1 and not isinstance(values[0], list):
            return (position(values[0]),)
        return tuple(dict.fromkeys(map(position, scalars(values))))

    def near(
        self, centre: tuple[float, float], metres: float, among: BitMap, check: Callable[[], None]
    ) -> BitMap:
        """Return the documents in `among` that have a position within `metres` of `centre`.

        `check` is called periodically, and may raise to stop a query that has timed out.

        O(log N + M) for M positions in the surrounding geohash cells
        """
        shape = geohash.Shape(*centre, metres, 0, 1, False)
        areas = shape.areas()
        if sum(self.pairs.estimate(start, end - 1) for start, end in areas) <= len(among) * 16:
            among = among & BitMap().union(
                *(BitMap(self.pairs.between(start, end - 1)) for start, end in areas)
            )
        found, ids = BitMap(), (among & self.docs).to_array()
        for start in range(0, len(ids), STEP):
            check()
            some = ids[start : start + STEP]
            found.update(list(compress(some, map(shape.within, gather(self.first, some)))))
        for count, doc_id in enumerate((among & self.several_ids) - found):
            if not count % STEP:
                check()
            if any(map(shape.within, self.points(doc_id))):
                found.add(doc_id)
        return found
