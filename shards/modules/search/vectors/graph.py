"""Implements the HNSW graph for approximate vector search.

New vectors reuse the storage and graph nodes of deleted ones.
"""

from __future__ import annotations

import os
from functools import cached_property

import numpy as np
from pyroaring import BitMap
from usearch.compiled import Index, MetricKind, MetricSignature, ScalarKind

from shards.modules.search.vectors.flat import Probe
from shards.modules.search.vectors.kernels import graph_metric
from shards.modules.search.vectors.rows import DEAD, Rows, allowed_positions
from shards.modules.search.vectors.space import Distances, Integers, Space

# On 8,000 clustered vectors, recall was 0.85 with 10 candidates and 1.0 with 64.
WIDTH_MIN = 64  # a narrower search loses recall and saves little of a query's total time
WIDTH_MAX = 4096  # a traversal cannot be interrupted, so wider searches scan instead
WIDTH_COST = 16  # one more candidate costs about as much as scanning this many rows
LOOKUPS_PER_REUSE = 3
NODE_OVERHEAD_BYTES = 88
GRAPH_OVERHEAD_BYTES = 64 << 10  # USearch allocates about this much for its first few nodes
CONTEXT_BYTES = 256
CPUS = os.cpu_count() or 1

METRICS = {"L2": MetricKind.L2sq, "IP": MetricKind.IP, "COSINE": MetricKind.Cos}
SCALARS = {
    "FLOAT32": ScalarKind.F32,
    "FLOAT64": ScalarKind.F64,
    "FLOAT16": ScalarKind.F16,
    "BFLOAT16": ScalarKind.BF16,
    "INT8": ScalarKind.I8,
    "UINT8": ScalarKind.U8,
}


class Graph:
    """Stores vectors, and links them in an HNSW graph for approximate search.

    A new vector is queued until `link_next` inserts it into the graph. Searches scan the queue too.

    A new vector reuses the node of a deleted one, if there is any. That breaks the paths through
    the node, and can make other vectors unreachable. To repair the graph, call `repair_next` while
    `repairs_due` is positive, and `look_up_next` while `lookups_due` is.
    """

    def __init__(self, space: Space) -> None:
        params = space.params
        # The graph's nodes point into these rows, which must stay in place until `unlink`.
        self.rows = Rows(space)
        self.unlinked = BitMap()  # the rows that are queued for insertion
        self.repairs_due = 0
        self.lookups_due = 0
        self._hand = self._lookup_hand = 0
        self._rewritten = BitMap()  # rows reused since `repair_next` last visited them
        self._scalar = SCALARS[params.type]
        self._node_bytes = NODE_OVERHEAD_BYTES + 8 * params.m
        # USearch keeps a buffer of one vector, and a search context, for each CPU of the machine.
        self._fixed_bytes = GRAPH_OVERHEAD_BYTES + CPUS * (space.blob_bytes + CONTEXT_BYTES)

    @cached_property
    def _index(self) -> Index:
        """Created on first use, so that a small index does not pay for it."""
        params = self.rows.space.params
        return Index(
            ndim=params.dim,
            dtype=self._scalar,
            metric_kind=METRICS[params.metric],
            connectivity=params.m,
            expansion_add=max(params.ef_construction, params.m),
            metric_signature=MetricSignature.ArrayArraySize,
            metric_pointer=graph_metric(params.metric) if params.type == "FLOAT32" else 0,
            enable_key_lookups=True,  # required for removing nodes
        )

    @property
    def is_small(self) -> bool:
        """Whether there are too few vectors for any traversal, so that they need no links."""
        return self.rows.count < WIDTH_MIN

    def memory(self) -> int:
        """Return the bytes used by the vectors and their graph nodes. O(1).

        A vector that is still queued for insertion counts as if it already had its node.
        """
        nodes = 0 if self.is_small else self._fixed_bytes + self.rows.count * self._node_bytes
        return self.rows.memory() + nodes

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Store a document's vectors, and queue them for insertion into the graph.

        Amortized O(their size).
        """
        count = self.rows.count
        self.rows.add(document, blobs)
        for row in self.rows.documents[document]:
            self.unlinked.add(row)
            if row < count and not self.is_small:  # it reuses a deleted vector's row and node
                self._rewritten.add(row)
                self.repairs_due = min(self.repairs_due + 1, count)
                self.lookups_due = min(self.lookups_due + LOOKUPS_PER_REUSE, 2 * count)

    def remove(self, document: int) -> None:
        """Remove a document's vectors from the graph, and make their storage reusable.

        Amortized O(the document's vectors).
        """
        for row in self.rows.documents[document]:
            if row in self.unlinked:
                self.unlinked.remove(row)
            else:
                self._index.remove_one(row, False, 1)
        self.rows.mark_dead(document)  # searches pass through the nodes until they are reused

    def link_next(self) -> None:
        """Insert one queued vector into the graph. O(EF_CONSTRUCTION log rows)."""
        self.unlinked.remove(row := self.unlinked.min())
        key, vector = np.array([row], np.uint64), self.rows.view(row, row + 1)
        self._index.add_many(key, vector, copy=False, threads=1, dtype=self._scalar)

    def repair_next(self) -> None:
        """Queue one vector for reinsertion into the graph, which gives it fresh links. O(1)

        Successive calls cycle through all stored vectors.
        """
        self.repairs_due -= 1
        row = self._hand = (self._hand + 1) % self.rows.count
        if row in self._rewritten:  # its new vector gets fresh links anyway
            self._rewritten.remove(row)
        elif self._index.remove_one(row, False, 1):
            self.unlinked.add(row)

    def look_up_next(self) -> None:
        """Search for one stored vector, and queue it for reinsertion if it is not found.

        Successive calls cycle through all N vectors. O(log N)
        """
        self.lookups_due -= 1
        row = self._lookup_hand = (self._lookup_hand + 1) % self.rows.count
        if not self._index.contains_one(row):
            return
        self._index.expansion_search = WIDTH_MIN
        keys, _, counts, *_ = self._index.search_many(
            self.rows.view(row, row + 1), WIDTH_MIN, threads=1, dtype=self._scalar
        )
        if row not in keys[0, : counts[0]].tolist():
            self._index.remove_one(row, False, 1)
            self.unlinked.add(row)

    def unlink(self) -> None:
        """Free all nodes of the graph. Call this only once all its vectors have been removed."""
        self._index.reset()

    def candidates(self, probe: Probe) -> tuple[Integers, Distances]:
        """Return the vectors near the query `probe`, as arrays of document IDs and distances.

        All of them pass the query's filter. The search is approximate, so it may miss some of the
        nearest vectors.
        """
        rows = self.rows
        found = self._traverse(probe) if probe.tuning.policy != "ADHOC_BF" else None
        if found is None:
            return rows.scan(probe.vector, probe.allowed, probe.deadline)
        if self.unlinked:
            waiting = np.asarray(self.unlinked.to_array(), np.int64)
            found = np.concatenate((found, self._allowed(waiting, probe)))
        # The graph only proposes candidates. Their distances are computed as in a FLAT index.
        return rows.owners[found], rows.measure(found, probe.vector, probe.deadline)

    def check(self) -> None:
        """Assert that every live vector is in the graph or is queued for insertion. O(vectors)."""
        self.rows.check()
        live = BitMap((self.rows.owners[: self.rows.count] != DEAD).nonzero()[0].tolist())
        assert self.unlinked <= live
        assert self._index.size == len(live) - len(self.unlinked)
        assert all(map(self._index.contains_one, live - self.unlinked))

    def _allowed(self, rows: Integers, probe: Probe) -> Integers:
        if probe.allowed is not None:
            rows = rows[allowed_positions(self.rows.owners[rows], probe.allowed)]
        return rows

    def _traverse(self, probe: Probe) -> Integers | None:
        """Widen a graph search until enough rows pass the query's filter, and return those rows.

        Return None if a brute-force scan is cheaper.
        """
        rows, allowed, tuning = self.rows, probe.allowed, probe.tuning
        live = rows.live
        linked = live - len(self.unlinked)
        eligible = live if allowed is None else min(len(allowed), live)
        if not eligible or linked <= len(self.unlinked):
            return None
        wanted = tuning.batch_size or (probe.k or WIDTH_MIN) * live // eligible
        if eligible < live and not tuning.batch_size:
            wanted *= 2
        affordable = linked
        if tuning.policy != "BATCHES":  # removed nodes lengthen a traversal
            affordable = min(linked, eligible) * linked // rows.count // WIDTH_COST
        while (width := max(wanted, tuning.ef_runtime, WIDTH_MIN)) <= min(affordable, WIDTH_MAX):
            probe.deadline.check()
            self._index.expansion_search = width
            keys, _, counts, *_ = self._index.search_many(
                probe.vector[None], wanted, threads=1, dtype=self._scalar
            )
            found = keys[0, : counts[0]].view(np.int64)
            kept = self._allowed(found, probe)
            if probe.k is not None:
                owners = kept if live == len(rows.documents) else np.unique(rows.owners[kept])
                enough = len(owners) >= probe.k
            else:
                farthest = rows.measure(found[-1:], probe.vector, probe.deadline)
                enough = bool((farthest > probe.radius + abs(probe.radius) * tuning.epsilon).any())
            if enough:
                return kept
            wanted *= 4
        return None
