"""Decides when a shard returns a script to its worker without trying it.

An attempt is wasted if the script needs another shard. But a returned call costs several times as
much as a local one, so calls are skipped only while most attempts fail.
"""

from libc.stdint cimport uint8_t

cdef enum:
    LEVEL_MAX = 6

cdef struct Backoff:
    uint8_t level               # failed attempts minus successful ones, from 0 to LEVEL_MAX
    uint8_t skips               # calls until the next attempt


cdef inline bint skip_attempt(Backoff *backoff) noexcept nogil:
    if backoff.skips == 0:
        return False
    backoff.skips -= 1
    return True


cdef inline void note_attempt(Backoff *backoff, bint has_failed) noexcept nogil:
    if has_failed:
        backoff.skips = (1 << backoff.level) - 1
        backoff.level += backoff.level < LEVEL_MAX
    elif backoff.level:
        backoff.level -= 1
