"""The time of each position in the global order (actors/ipc/rounds), kept in shared memory.

    time(position) = the time of the first pin at or after it; without one, the system clock

A request that runs on several shards without locks is *pinned* by the first shard to reach it.
See docs/internals/decisions/one-clock.md.

Contract
1. Once a position is pinned, all shards get the same time for it.
2. Unless the system clock steps back, a result is never below an earlier result for the same or an
   earlier position, and never above the time of a pin at or after its position.
3. A position's time was read from the system clock after that position was taken.
4. All operations are lock-free: a process may stop or die at any instruction.
5. The pins of one millisecond share a span. Positions before the last SPANS_MAX - 1 spans get the
   time of the oldest one.
"""

from libc.stdint cimport int64_t

from actors.ipc.delegations cimport delegations_in

cdef enum:
    SPANS_MAX = 1 << 15         # a power of two; at least 32 seconds

cdef struct TimeSpan:           # the positions after the previous span's last
    int64_t end                 # its last position << 1 | whether it is closed to further pins
    int64_t time                # Unix ms << LAP_BITS | the ring's lap; another lap: not set yet

cdef struct TimeSpans:
    int64_t newest              # the index of the newest span, or of the one before it
    char padding[56]
    TimeSpan ring[SPANS_MAX]

cdef class Timeline:
    cdef object rounds          # owns the mapping
    cdef object clock           # returns Unix ms; None: the system clock
    cdef TimeSpans *spans
    cdef readonly int64_t fixed_until   # the last result is final up to this position; 0: it is not

    # The caller has just read `now_ms` from the clock. O(1); O(log spans) for older spans.
    cpdef int64_t time_of(self, int64_t position, int64_t now_ms, bint pins) except -1


cdef inline TimeSpans *time_spans_in(char *base, size_t size) noexcept nogil:
    """They precede the delegations."""
    return <TimeSpans *>delegations_in(base, size) - 1
