"""Implements the HNSW vector index, which inserts new vectors into its graph in the background.

When more than half of the graph's vectors have been deleted, the rest gradually move to a new
graph.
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
    """The HNSW vector index, which inserts into its graph in the background.

    Adding a vector only stores and queues it. `work` inserts the queued vectors into the graph, and
    until then queries scan them.

    When more than half of a graph's vectors have been deleted, the graph is retired, and its
    documents move to a new graph a few at a time. Queries search both graphs. Both `work` and
    `remove` move documents, so memory stays bounded even on a shard that is never idle.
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

        After many deletions, the remaining vectors gradually move to a new graph. While that is in
        progress, this also moves about MOVES_PER_REMOVAL vectors for each one that it removes. A
        document's vectors always move together.
        """
        graph = self._current
        if self._retired and document in self._retired.rows.documents:
            graph = self._retired
        removed = len(graph.rows.documents[document])
        graph.remove(document)
        budget = removed * MOVES_PER_REMOVAL
        while budget > 0 and self._retired:
            budget -= self._drain(self._retired)
        self._retire_if_sparse()

    def work(self) -> bool:
        """Do one step of background work on the graph, and return whether more remains.

        In order of priority, a step inserts a queued vector, moves a document to the new graph
        during a rebuild, or maintains the graph. Maintenance queues stored vectors for reinsertion,
        to repair their links and keep them reachable.
        """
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
        """Do one step of emptying `retired`, the old graph that the current one replaces.

        Move one document to the current graph or, if none is left, free one page of the old graph's
        memory. Return the cost of the step, as an equivalent number of vectors moved.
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
