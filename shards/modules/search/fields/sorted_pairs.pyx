"""A sorted set of (number, document id) pairs in packed blocks: about 13 bytes per pair."""

cimport cython
from cpython.array cimport array
from libc.stdint cimport UINT32_MAX, int64_t, uint32_t

from protocol.knobs import knob

BLOCK_MAX = knob("search-block-pairs", 1024, lowest=8)
PAIR_BYTES = 13

cdef int64_t BEYOND_ALL_IDS = <int64_t>UINT32_MAX + 1

ctypedef struct Position:
    Py_ssize_t block, at


@cython.final
cdef class SortedPairs:
    """Block i holds `values[i]` and `ids[i]`. Only a sole block can be empty."""

    cdef list values, ids
    cdef readonly Py_ssize_t count

    def __cinit__(self):
        self.values, self.ids = [array("d")], [array("I")]

    def __iter__(self):
        for values, ids in zip(self.values, self.ids):
            yield from zip(values, ids)

    cdef inline bint precedes(self, Py_ssize_t block, Py_ssize_t at, double value,
                              int64_t doc_id) noexcept:
        cdef double stored = (<array>self.values[block]).data.as_doubles[at]
        if stored != value:
            return stored < value
        return (<array>self.ids[block]).data.as_uints[at] < doc_id

    cdef Position find(self, double value, int64_t doc_id) except *:
        """Where a pair is, or belongs."""
        cdef Py_ssize_t block, middle, low = 1, high = len(self.ids)
        while low < high:
            middle = (low + high) // 2
            if self.precedes(middle, 0, value, doc_id + 1):
                low = middle + 1
            else:
                high = middle
        block = low - 1
        low, high = 0, len(self.ids[block])
        while low < high:
            middle = (low + high) // 2
            if self.precedes(block, middle, value, doc_id):
                low = middle + 1
            else:
                high = middle
        return Position(block, low)

    def add(self, double value, uint32_t doc_id):
        """Insert a new pair. O(log N + BLOCK_MAX)"""
        cdef Position found = self.find(value, doc_id)
        self.ids[found.block].insert(found.at, doc_id)
        self.values[found.block].insert(found.at, value)
        self.count += 1
        self.split(found.block)

    def remove(self, double value, uint32_t doc_id):
        """Delete an existing pair. O(log N + BLOCK_MAX)"""
        cdef Position found = self.find(value, doc_id)
        cdef Py_ssize_t block = found.block
        del self.values[block][found.at], self.ids[block][found.at]
        self.count -= 1
        if len(self.ids[block]) <= BLOCK_MAX // 4 and len(self.ids) > 1:
            block = max(block - 1, 0)
            self.values[block].extend(self.values.pop(block + 1))
            self.ids[block].extend(self.ids.pop(block + 1))
            self.split(block)

    cdef split(self, Py_ssize_t block):
        values, ids = self.values[block], self.ids[block]
        if len(ids) > BLOCK_MAX:
            half = len(ids) // 2
            self.values[block:block + 1] = values[:half], values[half:]
            self.ids[block:block + 1] = ids[:half], ids[half:]

    def estimate(self, double low, double high):
        """Roughly how many pairs are in an inclusive range. O(log N)"""
        if not low <= high:     # also if either is NaN
            return 0
        cdef Position start = self.find(low, 0), end = self.find(high, BEYOND_ALL_IDS)
        if start.block == end.block:
            return end.at - start.at
        inner = (end.block - start.block - 1) * self.count // len(self.ids)
        return len(self.ids[start.block]) - start.at + inner + end.at

    def between(self, double low, double high):
        """The ids of the pairs in an inclusive range. O(log N + M) for M pairs"""
        if not low <= high:
            return array("I")
        cdef Position start = self.find(low, 0), end = self.find(high, BEYOND_ALL_IDS)
        if start.block == end.block:
            return self.ids[start.block][start.at:end.at]
        found = self.ids[start.block][start.at:]
        for ids in self.ids[start.block + 1:end.block]:
            found += ids
        found += self.ids[end.block][:end.at]
        return found

    def check(self):
        """Raise AssertionError on a broken invariant. O(N log N)"""
        pairs, lengths = list(self), list(map(len, self.ids))
        if len(pairs) != self.count or pairs != sorted(set(pairs)):
            raise AssertionError("the pairs are miscounted or out of order")
        if lengths != list(map(len, self.values)) or max(lengths) > BLOCK_MAX:
            raise AssertionError("a block has the wrong size")
        if len(lengths) > 1 and not all(lengths):
            raise AssertionError("a block is empty")
