"""RDB lengths, which are big-endian: 00nnnnnn | 01nnnnnn n | 10000000 nnnn | 10000001 nnnnnnnn"""

from libc.stdint cimport uint8_t, uint64_t

cdef enum:
    LENGTH_14_BITS = 0x40
    LENGTH_32_BITS = 0x80
    LENGTH_64_BITS = 0x81
    LENGTH_BYTES_MAX = 9


cdef inline size_t length_size(uint8_t first) noexcept nogil:
    """The size of the length that starts with this byte, or 0 if none does."""
    if first < LENGTH_32_BITS:
        return 1 if first < LENGTH_14_BITS else 2
    return 5 if first == LENGTH_32_BITS else 9 if first == LENGTH_64_BITS else 0


cdef inline uint64_t length_get(const uint8_t *p, size_t size) noexcept nogil:
    cdef uint64_t length = p[0] & 0x3F if size <= 2 else 0
    cdef size_t i
    for i in range(1, size):
        length = length << 8 | p[i]
    return length


cdef inline size_t length_put(uint8_t *p, uint64_t length) noexcept nogil:
    """Write the shortest form, and return its size."""
    if length < 1 << 6:
        p[0] = <uint8_t>length
        return 1
    if length < 1 << 14:
        p[0] = <uint8_t>(LENGTH_14_BITS | length >> 8)
    else:
        p[0] = LENGTH_64_BITS if length >> 32 else LENGTH_32_BITS
    cdef size_t i, size = length_size(p[0])
    for i in range(1, size):
        p[i] = <uint8_t>(length >> 8 * (size - 1 - i))
    return size
