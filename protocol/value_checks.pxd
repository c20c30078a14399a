"""Applies the rules of value_use.py to a call."""

from libc.stdint cimport uint8_t, uint32_t

cdef enum:
    READS_NONE = 255
    READS_BY_OPTION = 254


cdef inline bint reads_value(uint8_t rule, uint32_t position, const char *options,
                             const char *end) noexcept nogil:
    """Whether a call reads the key at a position. `options` is its RESP after three arguments."""
    if rule != READS_BY_OPTION:
        return rule != READS_NONE and rule != position
    while options < end:
        if options[0] in b"GgIi":       # only GET and the IF... conditions have these letters
            return True
        options += 1
    return False
