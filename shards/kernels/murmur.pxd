"""MurmurHash64A, which the formats of HyperLogLogs and Bloom filters prescribe."""

from libc.stdint cimport uint8_t, uint64_t

from protocol.native cimport load64


cdef inline uint64_t murmur64a(const uint8_t *data, size_t n, uint64_t seed) noexcept nogil:
    cdef uint64_t m = 0xc6a4a7935bd1e995U
    cdef uint64_t h = seed ^ (n * m)
    cdef const uint8_t *end = data + (n & ~<size_t>7)
    cdef uint64_t k
    cdef int i
    while data != end:
        k = load64(data) * m
        k ^= k >> 47
        h = (h ^ (k * m)) * m
        data += 8
    if n & 7:
        k = 0
        for i in range(<int>(n & 7)):
            k |= <uint64_t>data[i] << (8 * i)
        h = (h ^ k) * m
    h = (h ^ (h >> 47)) * m
    return h ^ (h >> 47)
