"""An append-only HNSW graph over stored rows."""

from __future__ import annotations

import numpy as np
from usearch.compiled import Index, MetricKind, ScalarKind

from shards.modules.search.vectors.flat import Probe
from shards.modules.search.vectors.rows import DEAD, Rows
from shards.modules.search.vectors.space import Distances, Integers, Space

WIDTH_MIN = 64  # a narrower search loses recall and saves little of a query's total time
WIDTH_MAX = 4096  # a traversal cannot be interrupted, so wider searches scan instead
WIDTH_COST = 16  # one more candidate costs about as much as scanning this many rows
NODE_OVERHEAD_BYTES = 48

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
    """Links the first `linked` rows; a search scans the rest.

    The nodes point into the rows' pages, so rows must not move or be freed before `unlink`.
    Dead rows remain as waypoints. The graph only proposes rows: their distances are measured
    as for FLAT.
    """

    def __init__(self, space: Space) -> None:
        params = space.params
        self.rows = Rows(space)
        self.linked = 0
        self._scalar = SCALARS[params.type]
        self._node_bytes = NODE_OVERHEAD_BYTES + 8 * params.m
        self._index = Index(
            ndim=params.dim,
            dtype=self._scalar,
            metric_kind=METRICS[params.metric],
            connectivity=params.m,
            expansion_add=max(params.ef_construction, params.m),
            enable_key_lookups=False,
        )

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        return self.rows.memory() + self.linked * self._node_bytes

    def link_next(self) -> None:
        """Insert the first unlinked row, unless it is dead. O(EF_CONSTRUCTION log rows)."""
        row = self.linked
        if self.rows.owners[row] != DEAD:
            key, vector = np.array([row], np.uint64), self.rows.view(row, row + 1)
            self._index.add_many(key, vector, copy=False, threads=1, dtype=self._scalar)
        self.linked += 1

    def unlink(self) -> None:
        """Free all nodes."""
        self._index.reset()
        self.linked = 0

    def candidates(self, probe: Probe) -> list[tuple[Integers, Distances]]:
        """The owners and distances of allowed rows that probably include the matches."""
        rows = self.rows
        proposed = self._traverse(probe) if probe.tuning.policy != "ADHOC_BF" else None
        if proposed is None:
            return [rows.scan(probe.vector, probe.allowed, probe.deadline)]
        if self.linked == rows.count:
            return [proposed]
        return [proposed, rows.scan(probe.vector, probe.allowed, probe.deadline, self.linked)]

    def check(self) -> None:
        """Assert that every live row before `linked` has a node. O(rows)."""
        self.rows.check()
        assert self.linked <= self.rows.count
        live = np.count_nonzero(self.rows.owners[: self.linked] != DEAD)
        assert live <= self._index.size <= self.linked

    def _traverse(self, probe: Probe) -> tuple[Integers, Distances] | None:
        """Widen the search until it has enough allowed rows. None if a scan is cheaper."""
        rows, allowed, tuning = self.rows, probe.allowed, probe.tuning
        eligible = rows.live if allowed is None else min(len(allowed), rows.live)
        if not eligible or not self._index.size:
            return None
        wanted = tuning.batch_size or (probe.k or WIDTH_MIN) * rows.count // eligible
        if eligible < rows.count and not tuning.batch_size:
            wanted *= 2
        affordable = self.linked if tuning.policy == "BATCHES" else self.linked // WIDTH_COST
        if allowed is not None and tuning.policy != "BATCHES":
            affordable = min(affordable, eligible // 4)
        while (width := max(wanted, tuning.ef_runtime, WIDTH_MIN)) <= min(affordable, WIDTH_MAX):
            probe.deadline.check()
            self._index.expansion_search = width
            keys, _, counts, *_ = self._index.search_many(
                probe.vector[None], wanted, threads=1, dtype=self._scalar
            )
            found = keys[0, : counts[0]]
            owners = rows.owners[found]
            kept = owners != DEAD
            if allowed is not None:
                kept &= [owner != DEAD and owner in allowed for owner in owners.tolist()]
            owners = owners[kept]
            if probe.k is not None:
                enough = len(set(owners.tolist())) >= probe.k
            else:
                farthest = rows.measure(found[-1:].tolist(), probe.vector, probe.deadline)
                enough = bool((farthest > probe.radius + abs(probe.radius) * tuning.epsilon).any())
            if enough:
                return owners, rows.measure(found[kept].tolist(), probe.vector, probe.deadline)
            wanted *= 4
        return None
