"""The 32-bit MurmurHash2, which the formats of count-min and Top-K sketches prescribe."""

from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memcpy


cdef inline uint32_t murmur32(const char *data, size_t n, uint32_t seed) noexcept nogil:
    cdef uint32_t m = 0x5bd1e995U, h = seed ^ <uint32_t>n, k = 0
    cdef size_t i
    while n >= 4:
        memcpy(&k, data, 4)
        k *= m
        h = (h * m) ^ ((k ^ (k >> 24)) * m)
        data += 4
        n -= 4
    if n:
        for i in range(n):
            h ^= <uint32_t><uint8_t>data[i] << (8 * i)
        h *= m
    h = (h ^ (h >> 13)) * m
    return h ^ (h >> 15)
