"""See timestamps.pxd."""

from libc.stdint cimport int64_t

cdef int TIME_BITS = 43                 # until the year 2248
cdef int64_t LAG_MS_MAX = (1 << 20) - 1     # 17 minutes


cpdef int64_t timestamp_of(int64_t expiry_ms, int64_t wall_ms) noexcept:
    return expiry_ms | min(max(wall_ms - expiry_ms, 0), LAG_MS_MAX) << TIME_BITS


cpdef int64_t expiry_time(int64_t timestamp) noexcept:
    return timestamp & ((<int64_t>1 << TIME_BITS) - 1)


cpdef int64_t wall_time(int64_t timestamp) noexcept:
    return expiry_time(timestamp) + (timestamp >> TIME_BITS)


cpdef int64_t latest(int64_t first, int64_t second) noexcept:
    return timestamp_of(
        max(expiry_time(first), expiry_time(second)), max(wall_time(first), wall_time(second)))
