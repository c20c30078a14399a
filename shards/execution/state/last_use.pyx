"""When keys were last used; see last_use.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint64_t


@cython.final
cdef class LastUse:
    def __cinit__(self, int64_t start):
        self.start = start

    cpdef void note(self, uint64_t hash, int64_t position) noexcept:
        """Record a use. O(1)"""
        cdef Use *use = &self.uses[hash & (USES - 1)]
        if use.hash == hash:
            use.position = max(use.position, position)
        else:
            use.others = max(use.others, use.position)
            use.hash = hash
            use.position = position

    cpdef int64_t of(self, uint64_t hash) noexcept:
        """The latest position at which the key may have been used. O(1)"""
        cdef const Use *use = &self.uses[hash & (USES - 1)]
        return max(self.start, use.others, use.position if use.hash == hash else 0)
