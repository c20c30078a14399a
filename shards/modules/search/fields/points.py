"""Provides the base class of NUMERIC and GEO indexes, which map documents to sets of doubles."""

from __future__ import annotations

import numpy as np
from pyroaring import BitMap

from shards.modules.search.arrays.columns import GAP
from shards.modules.search.fields.columns import Floats, grown
from shards.modules.search.fields.sorted_pairs import PAIR_BYTES, SortedPairs

Points = tuple[float, ...]
MULTI_VALUE_BYTES = 60
"""The estimated extra memory for each value of a document that has more than one."""


class PointIndex:
    """Indexes the numbers in one NUMERIC or GEO field.

    `pairs` finds documents by value. `first` holds each document's first value, and `several` holds
    all values of the documents that have more than one.
    """

    def __init__(self) -> None:
        self.pairs = SortedPairs()
        self.docs = BitMap()
        self.first: Floats = np.zeros(0)
        self.several: dict[int, Points] = {}
        self.several_ids = BitMap()

    def add(self, doc_id: int, prepared: Points) -> None:
        """Index a document under each of its distinct values. O(log N) per value"""
        if not prepared:
            return
        self.docs.add(doc_id)
        if doc_id >= len(self.first):
            self.first = grown(self.first, doc_id, GAP)
        self.first[doc_id] = prepared[0]
        if len(prepared) > 1:
            self.several[doc_id] = prepared
            self.several_ids.add(doc_id)
        for value in prepared:
            self.pairs.add(value, doc_id)

    def remove(self, doc_id: int) -> None:
        """Remove a document. O(log N) per value"""
        for value in self.points(doc_id):
            self.pairs.remove(value, doc_id)
            self.first[doc_id] = GAP
        self.docs.discard(doc_id)
        if self.several.pop(doc_id, None):
            self.several_ids.remove(doc_id)

    def points(self, doc_id: int) -> Points:
        """Return a document's numbers or geohashes in this field, or () if it has none. O(1)"""
        if doc_id not in self.docs:
            return ()
        return self.several.get(doc_id) or (self.first.item(doc_id),)

    def sort_value(self, doc_id: int) -> float | None:
        """Return the document's value in this field for SORTBY, or None if it has none. O(1)

        If the field has several values, the first is used.
        """
        return self.first.item(doc_id) if doc_id in self.docs else None

    def memory(self) -> int:
        """Return the estimated memory usage in bytes. O(1)"""
        in_several = self.pairs.count - len(self.docs) + len(self.several)
        return self.pairs.count * PAIR_BYTES + self.first.nbytes + in_several * MULTI_VALUE_BYTES

    def check(self) -> None:
        """Assert the invariants. O(N log N)"""
        self.pairs.check()
        assert np.flatnonzero(~np.isnan(self.first)).tolist() == list(self.docs)
        assert BitMap(self.several) == self.several_ids <= self.docs
        assert all(self.first[doc_id] == points[0] for doc_id, points in self.several.items())
        forward = [(value, doc_id) for doc_id in self.docs for value in self.points(doc_id)]
        assert sorted(forward) == list(self.pairs)
