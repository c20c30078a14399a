"""Implements the FLAT (exact) vector index, and picks the nearest documents by distance."""

from __future__ import annotations

from dataclasses import dataclass

from pyroaring import AbstractBitMap

from shards.modules.search.vectors.kernels import nearest_owners
from shards.modules.search.vectors.params import Tuning
from shards.modules.search.vectors.rows import Deadline, Rows
from shards.modules.search.vectors.space import Distances, Integers, Space, Vectors


@dataclass(slots=True)
class Probe:
    """A query for the `k` documents nearest to `vector`, or all within `radius` if `k` is None.

    Only the documents in `allowed` can match. None allows all.
    """

    vector: Vectors
    k: int | None
    radius: float
    allowed: AbstractBitMap | None
    tuning: Tuning
    deadline: Deadline
    keys: list[bytes] | None = None

    def select(self, owners: Integers, distances: Distances) -> dict[int, float]:
        """Pick the query's results from candidate vectors, as {document ID: distance}.

        Candidate i belongs to the document `owners[i]`, and is `distances[i]` away from the query.
        The results are ordered nearest first, and each document counts with its nearest vector. A
        KNN query gets its `k` documents, plus any that tie for the last place. Given `keys`, the
        key of each document, it may leave out those whose keys lose the tie.
        """
        if self.k is None:
            return nearest_owners(owners, distances, 0, self.radius)
        rows = self.k
        while True:
            found = nearest_owners(owners, distances, rows, self.radius, self.keys)
            if len(found) >= self.k or rows >= len(distances):
                break
            self.deadline.check()
            rows *= 4
        if len(found) <= self.k:
            return found
        bound = list(found.values())[self.k - 1]
        return {document: distance for document, distance in found.items() if distance <= bound}


class Flat:
    """The FLAT vector index, which stores vectors without gaps and searches by brute force."""

    backlog = 0

    def __init__(self, space: Space) -> None:
        self._rows = Rows(space)

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Store a document's vectors. Amortized O(their size)."""
        self._rows.add(document, blobs)

    def remove(self, document: int) -> None:
        """Remove all of a document's vectors. See `Rows.remove` for the complexity."""
        self._rows.remove(document)

    def work(self) -> bool:
        """Return False, because a FLAT index has no background work."""
        return False

    def search(self, probe: Probe) -> dict[int, float]:
        """Run the vector query `probe` by brute force, and return {document ID: distance}.

        O(N) for the N vectors that pass the query's filter.
        """
        return probe.select(*self._rows.scan(probe.vector, probe.allowed, probe.deadline))

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        return self._rows.memory()

    def check(self) -> None:
        """Assert the invariants. O(rows)."""
        self._rows.check()
        assert not self._rows.dead
