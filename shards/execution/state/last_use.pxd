"""The position (actors/ipc/rounds) at which each key was last used.

A script that finds an undeclared key takes it long after its own admission. That keeps the global
order only if no request with a later position has used the key in the meantime.

If the script has read TIME, no request that has used the key may have read a later one either.

The tables have a fixed size. They may report a use that did not happen, but never miss one.
"""

from libc.stdint cimport int64_t, uint64_t

cdef enum:
    USES = 8192                 # a power of two
    READINGS = 4096             # likewise

cdef struct Use:
    uint64_t hash               # of the last key that fell here
    int64_t position            # of that key
    int64_t others              # the latest position of those that it has displaced

cdef struct Reading:           # of TIME
    int64_t position
    int64_t time_us

cdef class LastUse:
    cdef Use uses[USES]
    cdef int64_t start          # uses up to this position were not recorded
    cdef Reading readings[READINGS]     # a ring, ascending by both position and time
    cdef uint64_t first, end            # its bounds, which never wrap

    cpdef void note(self, uint64_t hash, int64_t position) noexcept
    cpdef int64_t of(self, uint64_t hash) noexcept
    cpdef void note_time(self, int64_t position, int64_t time_us) noexcept
    cpdef int64_t time_until(self, int64_t position) noexcept
