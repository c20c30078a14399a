"""Implements the HNSW vector index, and rebuilds its graph after many deletions.

A deleted vector keeps its memory until a new one reuses it. Once more than half of a graph's
vectors are deleted, the graph is *retired*: its documents move to a new graph a few at a time, and
then it is freed. Meanwhile, queries search both graphs.
"""

from __future__ import annotations

import numpy as np
from pyroaring import BitMap

from shards.modules.search.vectors.flat import Probe
from shards.modules.search.vectors.graph import Graph
from shards.modules.search.vectors.rows import Rows
from shards.modules.search.vectors.space import Distances, Integers, Space

DEAD_ROWS_MIN = 64  # fewer deleted vectors are not worth building a new graph
MOVES_PER_REMOVAL = 2
BACKLOG_ROWS_PER_LINK = 4096  # scanning this many rows takes about as long as one insertion
LINKS_PER_QUERY_MAX = 16


class Hnsw:
    """An approximate (HNSW) vector index, whose graph is built in the background.

    `add` only stores and queues a vector, and `work` later inserts it into the graph. Queries also
    scan the queue, so a new vector can be found at once.

    With L2, zero vectors, which are common placeholders, stay out of the graph. The origin is often
    every vector's nearest neighbour, and links to it would displace all others.
    """

    def __init__(self, space: Space) -> None:
        self._space = space
        self._current = Graph(space)
        self._retired: Graph | None = None
        self._zero = bytes(space.blob_bytes) if space.params.metric == "L2" else None
        self._at_origin = BitMap()  # the documents that have a zero vector
        self._origin = Rows(space)  # holds one copy for them all

    @property
    def backlog(self) -> int:
        """The number of vectors that await insertion into the graph."""
        return 0 if self._current.is_small else len(self._current.unlinked)

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Store a document's vectors, and queue them for insertion into the graph.

        Amortized O(their size).
        """
        if self._zero and self._zero in blobs:
            if not self._origin.count:
                self._origin.add(0, [self._zero])
            self._at_origin.add(document)
            blobs = [blob for blob in blobs if blob != self._zero]
        if blobs:
            self._current.add(document, blobs)

    def remove(self, document: int) -> None:
        """Remove a document's vectors from the index. O(vectors removed or moved)

        If the graph is being rebuilt, this also moves a few other documents to the new graph.
        """
        self._at_origin.discard(document)
        graph = self._current
        if self._retired and document in self._retired.rows.documents:
            graph = self._retired
        elif document not in graph.rows.documents:
            return
        removed = len(graph.rows.documents[document])
        graph.remove(document)
        # Advance the rebuild here too, so that memory stays bounded on a shard that is never idle.
        budget = removed * MOVES_PER_REMOVAL
        while budget > 0 and self._retired:
            budget -= self._drain(self._retired)
        self._retire_if_sparse()

    def work(self) -> bool:
        """Do one step of building or repairing the graph. Return whether more work remains."""
        if self.backlog:
            self._current.link_next()
        elif self._retired:
            self._drain(self._retired)
            self._retire_if_sparse()
        elif self._current.repairs_due:
            self._current.repair_next()
        elif self._current.lookups_due:
            self._current.look_up_next()
        graph = self._current
        return bool(self.backlog or self._retired or graph.repairs_due or graph.lookups_due)

    def search(self, probe: Probe) -> dict[int, float]:
        """Run the KNN or range query `probe`, and return {document ID: distance}.

        If many vectors await insertion into the graph (the backlog), this also inserts some. About
        O(log vectors + backlog).
        """
        for _ in range(min(self.backlog // BACKLOG_ROWS_PER_LINK, LINKS_PER_QUERY_MAX)):
            probe.deadline.check()
            self._current.link_next()
        found = [self._current.candidates(probe)]
        if self._retired and self._retired.rows.documents:
            found.append(self._retired.candidates(probe))
        if self._at_origin:
            found.append(self._zero_candidates(probe))
        if len(found) == 1:
            return probe.select(*found[0])
        owners, distances = zip(*found, strict=True)
        return probe.select(np.concatenate(owners), np.concatenate(distances))

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        retired = self._retired.memory() if self._retired else 0
        return self._current.memory() + retired + self._origin.memory()

    def check(self) -> None:
        """Assert the invariants. O(rows)."""
        self._current.check()
        rows = self._current.rows
        if self._retired:
            self._retired.check()
            assert rows.documents.keys().isdisjoint(self._retired.rows.documents)
        else:
            assert rows.dead <= max(rows.live, DEAD_ROWS_MIN)

    def _zero_candidates(self, probe: Probe) -> tuple[Integers, Distances]:
        ids = self._at_origin if probe.allowed is None else self._at_origin & probe.allowed
        _, distance = self._origin.scan(probe.vector, None, probe.deadline)
        return np.asarray(ids.to_array(), np.int64), distance.repeat(len(ids))

    def _retire_if_sparse(self) -> None:
        rows = self._current.rows
        if not self._retired and rows.dead > max(rows.live, DEAD_ROWS_MIN):
            self._retired, self._current = self._current, Graph(self._space)

    def _drain(self, retired: Graph) -> int:
        """Move one document from the old graph `retired` to the current graph.

        If no document is left, free one page of the old graph's memory instead. Return the work
        done, measured in vectors moved.
        """
        rows = retired.rows
        if rows.documents:
            document, owned = rows.documents.popitem()  # O(1), unlike next(iter()) after deletions
            rows.documents[document] = owned
            self._current.add(document, [rows.blob(row) for row in owned])
            retired.remove(document)
            return len(owned)
        retired.unlink()
        rows.drop_page()
        if not rows.count:
            self._retired = None
        return MOVES_PER_REMOVAL
