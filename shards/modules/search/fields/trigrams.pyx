"""The index behind WITHSUFFIXTRIE: finds the few terms that may contain a string.

A term is listed under the three bytes at each of its positions, or fewer at its end.
"""

from pyroaring import BitMap

cimport cython
from cpython.array cimport array, clone
from libc.stdint cimport SIZE_MAX, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from shards.memory.allocation cimport Pool
from shards.modules.search.fields.dictionary cimport Dictionary
from shards.modules.search.fields.postings cimport (
    Postings, postings_add, postings_check, postings_clear, postings_copy_ids, postings_remove,
)

cdef enum:
    GRAM_BYTES = 3
    TERM_BYTES_MAX = 1024       # longer terms are listed under b"", and are always candidates

cdef array NO_NUMBERS = array("I")


cdef set grams_of(bytes text):
    cdef Py_ssize_t at, size = len(text)
    if size > TERM_BYTES_MAX:
        return {b""}
    return {(<const char *>text)[at:min(at + GRAM_BYTES, size)] for at in range(size)}


@cython.final
cdef class Trigrams:
    """Terms are identified by their numbers in a Vocabulary."""

    cdef Pool pool
    cdef uint64_t pool_total
    cdef Dictionary grams
    cdef Buffer lists           # Postings, by the number of a gram. Number 0 stays empty.

    def __cinit__(self):
        self.pool.total = &self.pool_total
        self.grams = Dictionary(has_patterns=True)
        self.append_list()

    def __dealloc__(self):
        self.free_lists(SIZE_MAX)
        buffer_free(&self.lists)

    cdef inline Postings *terms(self, uint32_t gram) noexcept:
        return <Postings *>self.lists.data + gram

    cdef void append_list(self) noexcept:
        memset(buffer_reserve(&self.lists, sizeof(Postings)), 0, sizeof(Postings))
        self.lists.used += sizeof(Postings)

    def add(self, uint32_t number, bytes text not None):
        """O(log N) per byte"""
        cdef uint32_t gram
        for part in grams_of(text):
            gram = self.grams.find(part, 0) or self.grams.add(part, 0)
            if gram * sizeof(Postings) == self.lists.used:
                self.append_list()
            postings_add(&self.pool, self.terms(gram), number, 1)

    def remove(self, uint32_t number, bytes text not None):
        """O(log N) per byte"""
        cdef uint32_t gram
        for part in grams_of(text):
            gram = self.grams.find(part, 0)
            postings_remove(&self.pool, self.terms(gram), number)
            if self.terms(gram).count == 0:
                self.grams.remove(gram)

    def candidates(self, list segments not None, size_t limit, check):
        """A superset of the terms that match a pattern, or None if it exceeds `limit`. O(limit)"""
        cdef list grams = self.rarest(max([max(one, key=len) for one in segments], key=len), check)
        if grams is None:
            return None
        if self.grams.find(b"", 0):
            grams.append(self.grams.find(b"", 0))
        cdef size_t count = 0
        for gram in grams:
            count += self.terms(gram).count
        if count > limit:
            return None
        cdef array numbers = clone(NO_NUMBERS, count, False)
        count = 0
        for gram in grams:
            postings_copy_ids(self.terms(gram), numbers.data.as_uints + count)
            count += self.terms(gram).count
        return BitMap(numbers).to_array() if len(grams) > 1 else numbers

    cdef list rarest(self, bytes literal, check):
        """Grams of which every term that contains the literal has one. None if it is too short."""
        cdef Py_ssize_t at
        cdef uint32_t gram, best = 0
        if len(literal) < GRAM_BYTES - 1:
            return None
        if len(literal) < GRAM_BYTES:
            return self.grams.matching([[literal], [b""]], self.grams.count, check, None)
        for at in range(len(literal) - GRAM_BYTES + 1):
            gram = self.grams.find(literal[at:at + GRAM_BYTES], 0)
            if at == 0 or self.terms(gram).count < self.terms(best).count:
                best = gram
        return [best]

    def memory(self):
        """Bytes in use. O(1)"""
        return self.pool.bytes + self.grams.memory() + self.grams.count * sizeof(Postings)

    def dispose(self, size_t steps):
        """Free about so many allocations, and return whether more remain."""
        return self.free_lists(steps) or self.grams.dispose(steps)

    cdef bint free_lists(self, size_t steps) noexcept:
        cdef size_t done = 0
        cdef Postings *postings
        while self.lists.used and done < steps:
            self.lists.used -= sizeof(Postings)
            postings = <Postings *>(self.lists.data + self.lists.used)
            done += 1 + postings.block_count
            postings_clear(&self.pool, postings)
        return done >= steps

    def check(self, dict texts not None):
        """Assert that it has exactly these terms, which are given by number. O(N log N)"""
        cdef dict expected = {}
        cdef Postings *postings
        cdef array listed
        self.grams.check()
        for number in sorted(texts):
            for part in grams_of(texts[number]):
                expected.setdefault(part, []).append(number)
        assert self.grams.count == len(expected)
        for part, numbers in expected.items():
            postings = self.terms(self.grams.find(part, 0))
            postings_check(postings)
            listed = clone(NO_NUMBERS, postings.count, False)
            postings_copy_ids(postings, listed.data.as_uints)
            assert listed.tolist() == numbers
