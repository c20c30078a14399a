"""A memcpy for loops over short strings, in which a call would cost more than the copy."""

from libc.string cimport memcpy


cdef inline void copy_bytes(char *target, const char *source, size_t n) noexcept nogil:
    """Two overlapping words cover any length from one word to two."""
    if n > 32 or n < 4:
        memcpy(target, source, n)
    elif n > 16:
        memcpy(target, source, 16)
        memcpy(target + n - 16, source + n - 16, 16)
    elif n >= 8:
        memcpy(target, source, 8)
        memcpy(target + n - 8, source + n - 8, 8)
    else:
        memcpy(target, source, 4)
        memcpy(target + n - 4, source + n - 4, 4)
