"""Prefetching that survives the optimizer.

GCC takes a function that only prefetches for one without effects, and drops the calls to it, even
if it is inline. Such a function must therefore end in `keep_call`.
"""

from libc.stdint cimport uint32_t

from protocol.native cimport prefetch

cdef extern from *:
    """
    #define shardis_keep_call() __asm__ volatile("")
    """
    void keep_call "shardis_keep_call"() noexcept nogil


cdef inline void prefetch_lines(const void *start, uint32_t lines) noexcept nogil:
    """Their cache misses would otherwise follow each other."""
    cdef uint32_t line
    for line in range(lines):
        prefetch(<const char *>start + line * 64)
    keep_call()
