"""Vector storage in fixed pages, with the exact scan over it."""

from __future__ import annotations

import mmap
from typing import Protocol

import numpy as np
from pyroaring import AbstractBitMap

from shards.modules.search.vectors.space import Distances, Integers, Space, Vectors

PAGE_BYTES_MAX = 4 << 20
PAGE_ROWS_MAX = 1 << 16
GATHER_BYTES_MAX = 256 << 10  # scattered rows are copied in pieces that stay in the CPU's cache
GATHER_COST = 6  # reading a scattered row costs about as much as scanning this many
ROW_OVERHEAD_BYTES = 150  # its owner, and the document's entry in `documents`
DEAD = -1


class Deadline(Protocol):
    """The time limit of a query."""

    def check(self) -> None:
        """Raise an error if the time is up."""


class Rows:
    """Numbered rows, each owned by a document.

    Pages are memory mappings that never move: growing copies no vector, a graph can point into
    them, and an unused page goes back to the kernel.
    """

    def __init__(self, space: Space) -> None:
        self.space = space
        self.count = 0
        self.dead = 0
        self.documents: dict[int, tuple[int, ...]] = {}  # the rows of each
        self.owners: Integers = np.empty(16, np.int64)
        self.page_rows = max(1, min(PAGE_BYTES_MAX // space.blob_bytes, PAGE_ROWS_MAX))
        self._pages: list[mmap.mmap] = []

    @property
    def live(self) -> int:
        """The number of rows that have an owner."""
        return self.count - self.dead

    def memory(self) -> int:
        """Bytes in use. O(1)."""
        return self.count * (self.space.blob_bytes + ROW_OVERHEAD_BYTES)

    def add(self, document: int, blobs: list[bytes]) -> None:
        """Append a document's vectors. Amortized O(their size)."""
        first = self.count
        for blob in blobs:
            if self.count == len(self._pages) * self.page_rows:
                size = self.page_rows * self.space.blob_bytes
                self._pages.append(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE))
            if self.count == len(self.owners):
                self.owners = np.concatenate((self.owners, np.empty_like(self.owners)))
            self._write(self.count, document, blob)
            self.count += 1
        self.documents[document] = tuple(range(first, self.count))

    def remove(self, document: int) -> None:
        """Fill a document's rows with the last ones. O(their size + the moved documents' rows)."""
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
        """Remove a document but leave its vectors in place. O(its rows)."""
        for row in self.documents.pop(document):
            self.owners[row] = DEAD
            self.dead += 1

    def drop_page(self) -> None:
        """Free the last page, once all rows are dead. O(a page)."""
        assert not self.documents
        self.count = self.dead = max(0, self.count - self.page_rows)
        self._trim()

    def blob(self, row: int) -> bytes:
        """A copy of one vector."""
        page, at = divmod(row, self.page_rows)
        size = self.space.blob_bytes
        return self._pages[page][at * size : (at + 1) * size]

    def view(self, start: int, stop: int) -> Vectors:
        """The rows from `start` to `stop` or to the end of its page, without copying them."""
        page, at = divmod(start, self.page_rows)
        return self.space.matrix(self._pages[page])[at : at + stop - start]

    def measure(self, rows: list[int], query: Vectors, deadline: Deadline) -> Distances:
        """The distances of scattered rows. O(their size)."""
        space = self.space
        step = max(1, min(GATHER_BYTES_MAX // space.blob_bytes, 4096))
        measured = np.empty(len(rows))
        for at in range(0, len(rows), step):
            deadline.check()
            gathered = space.matrix(b"".join(map(self.blob, rows[at : at + step])))
            measured[at : at + step] = space.measure(gathered, query)
        return space.distances(measured)

    def scan(
        self, query: Vectors, allowed: AbstractBitMap | None, deadline: Deadline, start: int = 0
    ) -> tuple[Integers, Distances]:
        """The owners and distances of the allowed rows from `start` on.

        O(those rows) for a selective filter, and O(all rows) otherwise.
        """
        if allowed is not None and len(allowed) * GATHER_COST < self.count - start:
            find = self.documents.get
            rows = [row for document in allowed for row in find(document, ()) if row >= start]
            return self.owners[rows], self.measure(rows, query, deadline)
        measured = np.empty(self.count - start)
        at = start
        while at < self.count:
            deadline.check()
            page = self.view(at, self.count)
            measured[at - start : at - start + len(page)] = self.space.measure(page, query)
            at += len(page)
        owners, distances = self.owners[start : self.count], self.space.distances(measured)
        if allowed is None and not self.dead:
            return owners, distances
        if allowed is None:
            kept = owners != DEAD
        elif len(owners) * GATHER_COST < len(allowed):
            kept = np.array([owner != DEAD and owner in allowed for owner in owners.tolist()], bool)
        else:
            kept = np.isin(owners, np.asarray(allowed.to_array(), np.int64))
        return owners[kept], distances[kept]

    def check(self) -> None:
        """Assert that rows and documents refer to each other. O(rows)."""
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
        """Keep at most one spare page, so that updates at a page boundary do not remap it."""
        del self._pages[self.count // self.page_rows + 1 :]
        if len(self.owners) > 4 * max(self.count, 16):
            self.owners = self.owners[: len(self.owners) // 2].copy()
