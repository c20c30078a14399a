"""Phrases, SLOP, INORDER and the distances between terms, computed from documents' word numbers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from shards.modules.search.fields.columns import Floats, Ids, to_array, to_bitmap
from shards.modules.search.fields.text import GAP, NUMBER_BYTES, TextIndex, Word

if TYPE_CHECKING:
    from shards.modules.search.query.limits import Deadline

Words = dict[TextIndex, list[Word]]
"""What one part of a query matches, by field."""
Positions = NDArray[np.int64]
CHUNK_WORDS = 1 << 18
VALUE_DISTANCE = 100
"""Between the values of a JSON array, as in RediSearch."""
DOCUMENT_BITS = 40
FAR = 1 << 62


def chunks(fields: list[TextIndex], ids: Ids) -> Iterator[Ids]:
    """Split documents into runs of about CHUNK_WORDS words."""
    lengths = np.ones(len(ids), np.int64)
    for field in fields:
        stored = ids[: np.searchsorted(ids, len(field.lengths))]
        lengths[: len(stored)] += field.lengths[stored]
    yield from np.split(ids, np.flatnonzero(np.diff(np.cumsum(lengths) // CHUNK_WORDS)) + 1)


class Text:
    """Some documents' words. A position is the document's row, followed by DOCUMENT_BITS bits.

    A document's fields follow each other in schema order, `field_distance` apart.
    """

    def __init__(self, fields: list[TextIndex], ids: Ids, field_distance: int) -> None:
        self.fields: dict[TextIndex, tuple[Ids, Positions]] = {}
        starts = np.arange(len(ids), dtype=np.int64) << DOCUMENT_BITS
        for field in fields:
            packed = list(map(field.numbers, ids.tolist()))
            counts = np.fromiter(map(len, packed), np.int64, len(ids)) // NUMBER_BYTES
            numbers = np.frombuffer(b"".join(packed), np.uint32)
            offsets = np.append(0, np.cumsum(np.where(numbers == GAP, VALUE_DISTANCE, 1)))
            ends = np.cumsum(counts)
            first = offsets[ends - counts]
            self.fields[field] = numbers, offsets[:-1] + np.repeat(starts - first, counts)
            starts += offsets[ends] - first + field_distance

    def positions(self, words: Words) -> Positions:
        """Where the words occur, in ascending order and followed by FAR."""
        found = [np.array([FAR])]
        for field, group in words.items():
            numbers, positions = self.fields[field]
            found.append(positions[np.isin(numbers, [word.number for word in group])])
        return np.sort(np.concatenate(found))


def close_together(
    fields: list[TextIndex],
    parts: list[Words],
    among: BitMap,
    *,
    slop: int,
    in_order: bool,
    phrase: bool,
    deadline: Deadline,
) -> BitMap:
    """The documents with a window that has all parts, and at most `slop` other words.

    A negative slop is unlimited. O(P W log W) for P parts and W words in the documents
    """
    span = min(slop + len(parts) - 1 if slop >= 0 else FAR, 1 << (DOCUMENT_BITS - 1))
    found = BitMap()
    for ids in chunks(fields, to_array(among)):
        text = Text(fields, ids, slop + 1 if phrase and slop < VALUE_DISTANCE else 0)
        occurrences = []
        for words in parts:
            deadline.check()
            occurrences.append(text.positions(words))
        starts = ends = occurrences[0] if in_order else np.unique(np.concatenate(occurrences))
        for positions in occurrences[in_order:]:
            deadline.check()
            if in_order:
                ends = positions[np.searchsorted(positions[:-1], ends, "right")]
            else:
                ends = np.maximum(ends, positions[np.searchsorted(positions, starts)])
        found |= to_bitmap(ids[starts[(ends < FAR) & (ends - starts <= span)] >> DOCUMENT_BITS])
    return found


def spread(fields: list[TextIndex], parts: list[Words], ids: Ids, deadline: Deadline) -> Floats:
    """For each document, the root of the summed squared distances of consecutive parts, or 1."""
    results = []
    for chunk in chunks(fields, ids):
        text = Text(fields, chunk, 0)
        squares = np.zeros(len(chunk))
        previous = text.positions(parts[0])
        for words in parts[1:]:
            deadline.check()
            current = text.positions(words)
            after = np.searchsorted(previous, current[:-1])
            gaps = np.minimum(
                previous[after] - current[:-1], abs(current[:-1] - previous[after - 1])
            )
            nearest = np.full(len(chunk), FAR)
            np.minimum.at(nearest, current[:-1] >> DOCUMENT_BITS, gaps)
            squares += np.where(nearest < 1 << (DOCUMENT_BITS - 1), nearest, 0.0) ** 2
            previous = current
        results.append(np.maximum(np.floor(np.sqrt(squares)), 1))
    return np.concatenate(results)
