"""Numbers distinct terms, and finds them by text, pattern or edit distance.

Numbers start at 1 and are reused. One text can have several variants, each with its own number.
The hash table grows by linear hashing, one bucket at a time, so no write rehashes it.
"""

cimport cython
from cpython.array cimport array
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.buffer cimport Buffer
from shards.memory.allocation cimport Pool

cdef enum:
    INLINE_TEXT_BYTES = 11

cdef struct Entry:
    uint32_t hash
    uint32_t next               # in its bucket, or in the free list
    uint32_t length
    uint8_t variant
    uint8_t text[INLINE_TEXT_BYTES]     # or a pointer to a longer one


@cython.final
cdef class Dictionary:
    cdef Pool pool
    cdef uint64_t pool_total
    cdef Buffer entries         # Entry, by number
    cdef Buffer buckets         # uint32_t
    cdef uint32_t mask          # the lowest 2^n - 1 that covers all buckets
    cdef uint32_t first_free
    cdef uint32_t count
    cdef bint has_patterns      # whether it keeps the next two, for `matching` and `similar`
    cdef Buffer pages           # pointers to sorted pages of numbers
    cdef Buffer signatures      # uint64_t, by number

    cdef uint32_t find(self, bytes text, uint8_t variant) except? 0     # 0 if absent. O(1)
    cdef int warm(self, list texts) except -1       # prefetch what `find` will read for these
    cdef list variants(self, bytes text)                                # O(1)
    cdef uint32_t add(self, bytes text, uint8_t variant) except 0       # a new one. O(log N)
    cdef void remove(self, uint32_t number) noexcept                    # O(log N)
    cdef bytes text(self, uint32_t number)
    cdef list ordered(self)
    # Both return at most `limit` numbers, never that of the empty text, and call `check` regularly.
    # `matching` returns them in order, and tests only the `candidates` unless those are None.
    cdef list matching(self, list segments, Py_ssize_t limit, check, array candidates)
    cdef list similar(self, bytes word, int distance, Py_ssize_t limit, check)
    cdef size_t memory(self) noexcept               # without the slots of free numbers
    # Free up to so many allocations, and return whether more remain. Nothing else may follow.
    cdef bint dispose(self, size_t steps) noexcept
    cdef int check(self) except -1


cdef inline Entry *entry_of(Dictionary self, uint32_t number) noexcept:
    return <Entry *>self.entries.data + number


cdef inline const uint8_t *bytes_of(const Entry *entry) noexcept:
    cdef const uint8_t *data = &entry.text[0]
    if entry.length > INLINE_TEXT_BYTES:
        memcpy(&data, entry.text, sizeof(data))
    return data
