"""Stores vectors as rows in fixed-size pages, and scans them for exact searches."""

from __future__ import annotations

import mmap
from collections import deque
from typing import Protocol

import numpy as np
from pyroaring import AbstractBitMap

from shards.modules.search.vectors.kernels import gather, graph_metric, measure_float32, owned_by
from shards.modules.search.vectors.space import Distances, Integers, Space, Vectors

PAGE_BYTES_MAX = 4 << 20
PAGE_ROWS_MAX = 1 << 16
GATHER_BYTES_MAX = 256 << 10  # scattered rows are copied in pieces that stay in the CPU's cache
LOOKUP_COST = 32  # looking up one document costs about as much as filtering this many in bulk
GATHER_COST = 2  # reading a scattered row costs about as much as scanning this many
ROW_OVERHEAD_BYTES = 150  # a row's entry in `owners`, and its document's entry in `documents`
DEAD = -1


class Deadline(Protocol):
    """The time limit of a query."""

    def check(self) -> None:
        """Raise an error if the time is up."""


def allowed_positions(owners: Integers, allowed: AbstractBitMap) -> Integers:
    """Return each index i for which the document ID `owners[i]` is in `allowed`. O(owners)."""
    if len(owners) * LOOKUP_COST < len(allowed):
        listed = enumerate(owners.tolist())
        return np.array([at for at, one in listed if one != DEAD and one in allowed], np.int64)
    return np.frombuffer(owned_by(owners, allowed.to_array()), np.int64)


class Rows:
    """Stores vectors as numbered rows, and records which document each row belongs to.

    Adding rows never moves the existing ones, so an HNSW graph can hold pointers to them.
    """

    def __init__(self, space: Space) -> None:
        self.space = space
        self.count = 0
        self._dead: deque[int] = deque()  # reused oldest first, as USearch reuses their nodes
        self.documents: dict[int, tuple[int, ...]] = {}  # each document's row numbers
        self.owners: Integers = np.empty(16, np.int64)
        self.page_rows = max(1, min(PAGE_BYTES_MAX // space.blob_bytes, PAGE_ROWS_MAX))
        self._gather_rows = max(1, min(GATHER_BYTES_MAX // space.blob_bytes, 4096))
        self._reads_in_place = space.params.type == "FLOAT32" and graph_metric("L2") != 0
        # Memory-mapped, so that a page never moves, and goes back to the OS when it is freed.
        self._pages: list[mmap.mmap] = []

    @property
    def dead(self) -> int:
        """The number of rows whose vectors were deleted, and that await reuse."""
        return len(self._dead)

    @property
    def live(self) -> int:
        """The number of rows in use, not counting those whose vectors were deleted."""
        return self.count - self.dead

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        touched = -(-self.count * self.space.blob_bytes // mmap.PAGESIZE)
        return max(touched, len(self._pages)) * mmap.PAGESIZE + self.count * ROW_OVERHEAD_BYTES

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Store a document's vectors. Amortized O(their size)."""
        rows = tuple(self._dead.popleft() if self._dead else self._append() for _ in blobs)
        for row, blob in zip(rows, blobs, strict=True):
            self._write(row, document, blob)
        self.documents[document] = rows

    def _append(self) -> int:
        if self.count == len(self._pages) * self.page_rows:
            size = self.page_rows * self.space.blob_bytes
            self._pages.append(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE))
        if self.count == len(self.owners):
            self.owners = np.concatenate((self.owners, np.empty_like(self.owners)))
        self.count += 1
        return self.count - 1

    def remove(self, document: int) -> None:
        """Remove a document's vectors, and move the last rows into the gaps.

        O(bytes removed + number of vectors in the documents whose rows move)
        """
        moved: dict[int, dict[int, int]] = {}
        for row in sorted(self.documents.pop(document), reverse=True):
            last = self.count - 1
            if row != last:
                owner = int(self.owners[last])
                self._write(row, owner, self.blob(last))
                if owner not in moved:
                    moved[owner] = dict.fromkeys(self.documents[owner], 0)
                moved[owner][row] = moved[owner].pop(last)
            self.count = last
        for owner, rows in moved.items():
            self.documents[owner] = tuple(rows)
        self._trim()

    def mark_dead(self, document: int) -> None:
        """Remove a document, and mark the storage of its vectors (one row each) as reusable.

        The vectors stay in memory until their rows are reused. O(the document's vectors)
        """
        for row in self.documents.pop(document):
            self.owners[row] = DEAD
            self._dead.append(row)

    def drop_page(self) -> None:
        """Free the last page of rows, as one step in discarding the whole store. O(a page).

        All documents must have been removed, and no row may be added afterwards.
        """
        assert not self.documents
        for _ in range(min(self.count, self.page_rows)):
            self._dead.pop()
        self.count = self.dead
        self._trim()

    def blob(self, row: int) -> bytes:
        """Return a copy of the vector in `row`."""
        page, at = divmod(row, self.page_rows)
        size = self.space.blob_bytes
        return self._pages[page][at * size : (at + 1) * size]

    def view(self, start: int, stop: int) -> Vectors:
        """Return the rows from `start` to `stop` without copying them.

        Rows are stored in pages, and a view cannot span two. If the range does, only the rows in
        the first page are returned.
        """
        page, at = divmod(start, self.page_rows)
        return self.space.matrix(self._pages[page])[at : at + stop - start]

    def measure(self, rows: Integers, query: Vectors, deadline: Deadline) -> Distances:
        """Return the distance from `query` to the vector in each of `rows`. O(rows * dimension)"""
        space, step = self.space, self.page_rows if self._reads_in_place else self._gather_rows
        if len(rows) > step:
            pieces = (rows[at : at + step] for at in range(0, len(rows), step))
            return np.concatenate([self.measure(piece, query, deadline) for piece in pieces])
        deadline.check()
        if not len(rows):
            return np.empty(0)
        if self._reads_in_place:
            measured, metric = np.empty(len(rows)), space.params.metric
            measure_float32(self._pages, self.page_rows, rows, query.tobytes(), metric, measured)
            return space.distances(measured)
        gathered = gather(self._pages, self.page_rows, space.blob_bytes, rows)
        return space.distances(space.measure(space.matrix(gathered), query))

    def scan(
        self, query: Vectors, allowed: AbstractBitMap | None, deadline: Deadline
    ) -> tuple[Integers, Distances]:
        """Measure every vector's distance to `query`. Return (document IDs, distances).

        Both arrays have one entry per vector. Unless `allowed` is None, only the vectors of those
        documents are included. O(those vectors) if `allowed` is small, and O(all vectors)
        otherwise.
        """
        owners = self.owners[: self.count]
        if allowed is None and not self._dead:
            return owners, self._measure_all(query, deadline)
        if allowed is None:
            rows = (owners != DEAD).nonzero()[0]
        elif len(allowed) * LOOKUP_COST < self.count:
            find = self.documents.get
            rows = np.array([row for document in allowed for row in find(document, ())], np.int64)
        else:
            rows = allowed_positions(owners, allowed)
        if self._reads_in_place or len(rows) * GATHER_COST < self.count:
            return owners[rows], self.measure(rows, query, deadline)
        return owners[rows], self._measure_all(query, deadline)[rows]

    def _measure_all(self, query: Vectors, deadline: Deadline) -> Distances:
        if self._reads_in_place:
            return self.measure(np.arange(self.count), query, deadline)
        measured = np.empty(self.count)
        for at in range(0, self.count, self.page_rows):
            deadline.check()
            page = self.view(at, self.count)
            measured[at : at + len(page)] = self.space.measure(page, query)
        return self.space.distances(measured)

    def check(self) -> None:
        """Assert that the document-to-rows and row-to-document mappings agree. O(rows)."""
        expected = [DEAD] * self.count
        for document, rows in self.documents.items():
            assert rows
            for row in rows:
                assert expected[row] == DEAD
                expected[row] = document
        assert self.owners[: self.count].tolist() == expected
        assert expected.count(DEAD) == self.dead
        assert 0 <= len(self._pages) * self.page_rows - self.count < 2 * self.page_rows

    def _write(self, row: int, document: int, blob: bytes) -> None:
        page, at = divmod(row, self.page_rows)
        self._pages[page][at * len(blob) : (at + 1) * len(blob)] = blob
        self.owners[row] = document

    def _trim(self) -> None:
        """Free unused pages.

        The page that the next row would go into is kept even if it is empty, so that updates at a
        page boundary do not keep unmapping and mapping it.
        """
        del self._pages[self.count // self.page_rows + 1 :]
        if len(self.owners) > 4 * max(self.count, 16):
            self.owners = self.owners[: len(self.owners) // 2].copy()
