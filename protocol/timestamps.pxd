"""A transaction's two times in one integer (docs/internals/decisions/one-clock.md).

The low bits are its expiry time in Unix ms. The high bits say how much later its wall time is, so a
plain Unix time is a timestamp whose two times are equal. Lock grants return timestamps, and
`time_ms` of a transaction or a debt is one.
"""

from libc.stdint cimport int64_t

cpdef int64_t timestamp_of(int64_t expiry_ms, int64_t wall_ms) noexcept
cpdef int64_t expiry_time(int64_t timestamp) noexcept
cpdef int64_t wall_time(int64_t timestamp) noexcept
# The later expiry time, with the later wall time.
cpdef int64_t latest(int64_t first, int64_t second) noexcept
