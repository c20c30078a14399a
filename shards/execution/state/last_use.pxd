"""The position (actors/ipc/rounds) at which each key was last used.

A script that finds an undeclared key takes it long after its own admission. That keeps the global
order only if no request with a later position has used the key in the meantime.

The table has a fixed size. It may report a use that did not happen, but never misses one.
"""

from libc.stdint cimport int64_t, uint64_t

cdef enum:
    USES = 8192                 # a power of two

cdef struct Use:
    uint64_t hash               # of the last key that fell here
    int64_t position            # of that key
    int64_t others              # the latest position of those that it has displaced

cdef class LastUse:
    cdef Use uses[USES]
    cdef int64_t start          # uses up to this position were not recorded

    cpdef void note(self, uint64_t hash, int64_t position) noexcept
    cpdef int64_t of(self, uint64_t hash) noexcept
