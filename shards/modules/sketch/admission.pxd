"""Checks a size that a client has chosen against maxmemory, before it is allocated."""

from libc.stdint cimport uint64_t

cdef extern from *:
    const char *NO_ROOM "\"OOM not enough memory below 'maxmemory' for the filter or sketch\""

cdef enum:
    UNCHECKED_BYTES_MAX = 1 << 20       # may exceed the limit, as any other write does


cdef inline bint has_room(ctx, uint64_t size) except -1:
    return size <= UNCHECKED_BYTES_MAX or ctx.runner.may_allocate(size)
