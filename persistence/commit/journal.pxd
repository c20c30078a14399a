"""What a worker is about to send, for whoever finds it dead; see journal.pyx."""

from libc.stdint cimport int16_t, int32_t, int64_t, uint16_t, uint32_t, uint64_t

cdef extern from *:
    """
    #include <stdint.h>
    #define JOURNAL_PUBLISH(p, v) __atomic_store_n((p), (v), __ATOMIC_RELEASE)
    """
    void publish "JOURNAL_PUBLISH"(uint64_t *at, uint64_t value) noexcept nogil

cdef struct Entry:
    int64_t position            # of its round; 0: not stamped yet
    uint32_t length             # of its bytes, which follow
    int16_t shard               # whom they are for; -1: it only fills the end of the ring
    uint16_t open

cdef class Journal:
    cdef char *mapping          # owned, shared with every process forked later
    cdef size_t mapped
    cdef uint64_t *head         # in the mapping: how many bytes were ever added,
    cdef uint64_t *tail         # and how many of them, from the first on, are not needed any more
    cdef uint64_t *sealed       # the head when the round now being numbered was complete; else 0
    cdef uint64_t stamped       # the head at the last `stamp`
    cdef char *ring
    cdef size_t reserved        # bytes of entries that will be added without asking for room
    cdef readonly uint64_t size

    # Whether so many entries can be added, which have so many bytes together.
    cdef bint has_room(self, size_t bytes, uint32_t entries) noexcept
    # Where the new entry is, for `end`.
    cdef uint64_t add(self, int32_t shard, const char *data, size_t n) noexcept
    cpdef void end(self, uint64_t at) noexcept
    # Before and after the round that has all new entries is numbered.
    cpdef void seal(self) noexcept
    cpdef void stamp(self, int64_t position) noexcept
