"""The initial value of every 32-bit counter that keeps growing while a server runs.

It is just below the wrap, so every test crosses it. Such counters have no reserved value, and are
compared by their difference.
"""

from libc.stdint cimport uint32_t

cdef extern from * nogil:
    const uint32_t COUNTER_START "0xFFFFFFFDu"
