"""The index of one VECTOR field on one shard."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pyroaring import AbstractBitMap

from protocol.errors import CommandError
from shards.modules.search.vectors.flat import Flat, Probe
from shards.modules.search.vectors.params import VectorParams, parse_tuning
from shards.modules.search.vectors.rows import Deadline
from shards.modules.search.vectors.space import Space, Vectors

if TYPE_CHECKING:
    from shards.modules.search.vectors.hnsw import Hnsw


class VectorIndex:
    """The index of a VECTOR field, which finds the documents nearest to a query vector.

    A document with several vectors has the distance of its nearest one.
    """

    def __init__(self, params: VectorParams) -> None:
        self.params = params
        self._space = Space(params)
        self._attributes: Mapping[str, bytes] | None = None  # the last KNN query's attributes
        self._tuning = parse_tuning(params, {}, knn=True)
        self._algorithm: Flat | Hnsw
        if params.algorithm == "HNSW":
            from shards.modules.search.vectors import hnsw  # only this loads usearch

            self._algorithm = hnsw.Hnsw(self._space)
        else:
            self._algorithm = Flat(self._space)

    @property
    def backlog(self) -> int:
        """The number of vectors that queries must scan because they are not in the graph yet."""
        return self._algorithm.backlog

    def prepare(self, values: list[Any]) -> list[bytes] | None:
        """Convert a hash field's value or a JSON path's arrays to validated binary vectors.

        Return None if there is no vector. Raises ValueError for an invalid one.
        """
        blobs = []
        for value in values:
            if isinstance(value, bytes):
                blobs.append(self._space.validate(value))
            elif isinstance(value, list) and value and isinstance(value[0], list):
                blobs += [self._space.encode(inner) for inner in value if inner is not None]
            else:
                blobs.append(self._space.encode(value))
        return blobs or None

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Index a document's vectors. Amortized O(their size)."""
        self._algorithm.add(document, blobs)

    def remove(self, document: int) -> None:
        """Remove a document's vectors. O(their size)."""
        self._algorithm.remove(document)

    def work(self) -> bool:
        """Do a short step of background work on the HNSW graph. Return whether more remains."""
        return self._algorithm.work()

    def sort_value(self, document: int) -> None:
        """Return None, because vectors cannot be sorted."""

    def knn(
        self,
        blob: bytes,
        k: int,
        allowed: AbstractBitMap | None,
        deadline: Deadline,
        attributes: Mapping[str, bytes] | None = None,
        keys: list[bytes] | None = None,
    ) -> list[tuple[int, float]]:
        """Return (document ID, distance) for the `k` documents nearest to the vector `blob`.

        The result can exceed `k`, because it includes all ties for the last place. Only documents
        in `allowed` are considered, or all if it is None. `attributes` are the query's tuning
        options, such as EF_RUNTIME. Given each document's key in `keys`, it may omit losing ties.
        """
        vector = self._query(blob)
        if attributes != self._attributes:
            self._tuning = parse_tuning(self.params, attributes or {}, knn=True)
            self._attributes = attributes
        if k <= 0:
            return []
        probe = Probe(vector, k, math.inf, allowed, self._tuning, deadline, keys)
        # The caller breaks ties by key, so that the result does not depend on the shard count.
        return list(self._algorithm.search(probe).items())

    def within(
        self,
        blob: bytes,
        radius: float,
        allowed: AbstractBitMap | None,
        deadline: Deadline,
        attributes: Mapping[str, bytes] | None = None,
    ) -> dict[int, float]:
        """Return {document: distance} for the documents within `radius` of the vector `blob`.

        The radius is inclusive. Only documents in `allowed` are considered, or all if it is None.
        `attributes` are the query's tuning options, such as EPSILON.
        """
        vector = self._query(blob)
        tuning = parse_tuning(self.params, attributes or {}, knn=False)
        if not radius >= 0:
            raise CommandError(b"ERR Error parsing vector similarity query: negative radius")
        return self._algorithm.search(Probe(vector, None, radius, allowed, tuning, deadline))

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        return self._algorithm.memory()

    def check(self) -> None:
        """Assert the invariants. O(vectors)."""
        self._algorithm.check()

    def _query(self, blob: bytes) -> Vectors:
        try:
            vector: Vectors = self._space.matrix(self._space.validate(blob))[0]
        except ValueError as error:
            message = f"ERR Error parsing vector similarity query: query {error}."
            raise CommandError(message.encode()) from None
        return vector
