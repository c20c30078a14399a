"""Knobs (knobs.py) for C code. A comparison costs two loads and one predictable branch more.

    cdef Knob DIRECT_BYTES_MIN = knob("aof-direct-bytes", 4 << 20, lowest=64)
    if at_least(record.length, DIRECT_BYTES_MIN): ...
"""

from protocol.native cimport unlikely

ctypedef struct Knob:
    size_t value
    const char **markers    # NULL without a report; otherwise a path for each unreported side


cdef Knob knob(str name, size_t default, size_t lowest) except *
cdef void report_side(const char **marker) noexcept nogil


cdef inline bint observed(bint is_above, Knob threshold) noexcept nogil:
    """Report and return the outcome of a comparison with a copy of `threshold.value`."""
    if unlikely(threshold.markers != NULL):
        report_side(&threshold.markers[is_above != 0])
    return is_above


cdef inline bint exceeds(size_t size, Knob threshold) noexcept nogil:
    return observed(size > threshold.value, threshold)


cdef inline bint at_least(size_t size, Knob threshold) noexcept nogil:
    return observed(size >= threshold.value, threshold)
