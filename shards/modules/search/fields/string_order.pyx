"""An ordered index of distinct strings that are stored elsewhere: about 5 bytes for each.

It is much smaller than a dict, and never pauses to rehash.
"""

from itertools import chain, islice, pairwise

from protocol.knobs import knob
from shards.modules.search.arrays.columns import Coded, take
from shards.modules.search.arrays.selection import leading

cimport cython
from cpython.array cimport array
from libc.stdint cimport uint8_t

from protocol.native cimport compare_bytes

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void *)

BLOCK_MAX = knob("search-block-strings", 1024, lowest=4)
ID_BYTES = 5
WALK_COST = 3                   # of one step of a walk, relative to one id of a selection

ctypedef struct Position:
    Py_ssize_t block, at
    bint is_found


cdef inline int compare(bytes one, bytes other) noexcept:
    return compare_bytes(<const uint8_t *>one, len(one), <const uint8_t *>other, len(other))


@cython.final
cdef class StringOrder:
    """Maps `strings[id]` to its id. The string must not change between `add` and `remove`."""

    cdef list strings
    cdef list blocks            # arrays of ids
    cdef list bounds            # bound i is above block i, and at most the first string of the next
    cdef Py_ssize_t count

    def __cinit__(self, list strings not None):
        # Strings form no cycles, and a garbage collection would otherwise visit each one.
        PyObject_GC_UnTrack(<void *>strings)
        self.strings, self.blocks, self.bounds = strings, [array("I")], []

    def __len__(self):
        return self.count

    def __iter__(self):
        return map(self.strings.__getitem__, self.values())

    def __contains__(self, bytes string not None):
        return self.locate(string).is_found

    def __getitem__(self, string):
        string_id = self.get(string)
        if string_id is None:
            raise KeyError(string)
        return string_id

    def get(self, bytes string not None):
        """The id of a string, or None. O(log N)"""
        cdef Position found = self.locate(string)
        return (<array>self.blocks[found.block]).data.as_uints[found.at] if found.is_found else None

    def values(self):
        """The ids in the order of their strings."""
        return chain.from_iterable(self.blocks)

    cdef Position locate(self, bytes string) except *:
        """Where a string is, or belongs."""
        cdef Py_ssize_t middle, block = 0, low = 0, high = len(self.bounds)
        cdef int order
        while block < high:
            middle = (block + high) // 2
            if compare(self.bounds[middle], string) <= 0:
                block = middle + 1
            else:
                high = middle
        cdef array ids = self.blocks[block]
        high = len(ids)
        while low < high:
            middle = (low + high) // 2
            order = compare(self.strings[ids.data.as_uints[middle]], string)
            if order == 0:
                return Position(block, middle, True)
            if order < 0:
                low = middle + 1
            else:
                high = middle
        return Position(block, low, False)

    def add(self, string_id):
        """O(log N + BLOCK_MAX)"""
        cdef Position found = self.locate(self.strings[string_id])
        self.blocks[found.block].insert(found.at, string_id)
        self.count += 1
        self.split(found.block)

    def remove(self, string_id):
        """O(log N + BLOCK_MAX)"""
        cdef Position found = self.locate(self.strings[string_id])
        cdef Py_ssize_t block = found.block
        del self.blocks[block][found.at]
        self.count -= 1
        if len(self.blocks[block]) <= BLOCK_MAX // 4 and self.bounds:
            block = max(block - 1, 0)
            self.blocks[block].extend(self.blocks.pop(block + 1))
            del self.bounds[block]
            self.split(block)

    cdef split(self, Py_ssize_t block):
        ids = self.blocks[block]
        if len(ids) > BLOCK_MAX:
            half = len(ids) // 2
            self.blocks[block:block + 1] = ids[:half], ids[half:]
            self.bounds.insert(block, self.strings[ids[half]])

    def first(self, ids, count, bytes after=None):
        """The first of some ids whose strings follow `after`, in order.

        O(count) if they are dense, and never more than O(len(ids) + count log count).
        """
        cdef Position start
        steps = len(ids) // WALK_COST
        if count * self.count <= steps * len(ids):
            start = self.locate(b"" if after is None else after + b"\0")
            later = chain.from_iterable(islice(self.blocks, start.block + 1, None))
            walk = chain(self.blocks[start.block][start.at:], later)
            found = array("I", islice(filter(ids.__contains__, islice(walk, steps)), count))
            if len(found) == count or next(walk, None) is None:
                return found
        rest = ids.to_array()
        if after is not None:
            rest = array("I", [one for one in rest if compare(self.strings[one], after) > 0])
        return take(rest, leading([(Coded(rest, self.strings), False)], count))

    def memory(self):
        """Estimated bytes. O(1)"""
        return ID_BYTES * self.count

    def check(self):
        """Assert the invariants. O(N log N)"""
        ordered = list(self)
        assert len(ordered) == self.count
        for before, after in pairwise(ordered):
            assert before < after
        assert len(self.blocks) == len(self.bounds) + 1
        for ids in self.blocks:
            assert min(len(self.bounds), 1) <= len(ids) <= BLOCK_MAX
        assert list(map(self.get, ordered)) == list(self.values())
