"""Implements the HNSW vector index, and rebuilds its graph after many deletions.

A deleted vector keeps its memory until a new one reuses it. Once more than half of a graph's
vectors are deleted, the graph is *retired*: its documents move to a new graph a few at a time, and
then it is freed. Meanwhile, queries search both graphs.
"""

from __future__ import annotations

import numpy as np

from shards.modules.search.vectors.flat import Probe
from shards.modules.search.vectors.graph import Graph
from shards.modules.search.vectors.space import Space

DEAD_ROWS_MIN = 64  # fewer deleted vectors are not worth building a new graph
MOVES_PER_REMOVAL = 2
BACKLOG_ROWS_PER_LINK = 4096  # scanning this many rows takes about as long as one insertion
LINKS_PER_QUERY_MAX = 16


class Hnsw:
    """An approximate (HNSW) vector index, whose graph is built in the background.

    `add` only stores and queues a vector, and `work` later inserts it into the graph. Queries also
    scan the queue, so a new vector can be found at once.
    """

    def __init__(self, space: Space) -> None:
        self._space = space
        self._current = Graph(space)
        self._retired: Graph | None = None

    @property
    def backlog(self) -> int:
        """The number of vectors that await insertion into the graph."""
        return len(self._current.unlinked)

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Store a document's vectors, and queue them for insertion into the graph.

        Amortized O(their size).
        """
        self._current.add(document, blobs)

    def remove(self, document: int) -> None:
        """Remove a document's vectors from the index. O(vectors removed or moved)

        If the graph is being rebuilt, this also moves a few other documents to the new graph.
        """
        graph = self._current
        if self._retired and document in self._retired.rows.documents:
            graph = self._retired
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
        found = self._current.candidates(probe)
        if not (self._retired and self._retired.rows.documents):
            return probe.select(*found)
        owners, distances = zip(found, self._retired.candidates(probe), strict=True)
        return probe.select(np.concatenate(owners), np.concatenate(distances))

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        return self._current.memory() + (self._retired.memory() if self._retired else 0)

    def check(self) -> None:
        """Assert the invariants. O(rows)."""
        self._current.check()
        rows = self._current.rows
        if self._retired:
            self._retired.check()
            assert rows.documents.keys().isdisjoint(self._retired.rows.documents)
        else:
            assert rows.dead <= max(rows.live, DEAD_ROWS_MIN)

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
