"""SipHash-1-3 (Aumasson and Bernstein) with a 128-bit key: clients who choose keys can't choose
collisions. Inline, because a hash is taken for each command."""

from libc.stdint cimport uint64_t, uint8_t

from protocol.native cimport load32, load64


cdef extern from *:
    """
    #include <stdint.h>
    #define SHARDIS_ROTL(x, b) (((x) << (b)) | ((x) >> (64 - (b))))
    #define SHARDIS_SIPROUND(a, b, c, d) do { \\
        a += b; b = SHARDIS_ROTL(b, 13); b ^= a; a = SHARDIS_ROTL(a, 32); \\
        c += d; d = SHARDIS_ROTL(d, 16); d ^= c; \\
        a += d; d = SHARDIS_ROTL(d, 21); d ^= a; \\
        c += b; b = SHARDIS_ROTL(b, 17); b ^= c; c = SHARDIS_ROTL(c, 32); } while (0)
    """
    void sip_round "SHARDIS_SIPROUND"(uint64_t, uint64_t, uint64_t, uint64_t) noexcept nogil


cdef inline uint64_t tail_bytes(const char *data, size_t n) noexcept nogil:
    """The bytes after the last whole word, little-endian. Overlapping loads replace a loop, whose
    end would be mispredicted."""
    cdef const uint8_t *bytes = <const uint8_t *>data
    if n >= 8:
        return load64(data + n - 8) >> 8 >> (56 - 8 * (n & 7))
    if n >= 4:
        return load32(data) | <uint64_t>load32(data + n - 4) << 8 * (n - 4)
    if n == 0:
        return 0
    return (bytes[0] | <uint64_t>bytes[n >> 1] << 8 * (n >> 1)
            | <uint64_t>bytes[n - 1] << 8 * (n - 1))


cdef inline uint64_t siphash13(const uint64_t *seed, const char *data, size_t n) noexcept nogil:
    """The 64-bit hash of data[0:n]. O(n), about 1 ns a byte."""
    cdef uint64_t a = seed[0] ^ <uint64_t>0x736f6d6570736575
    cdef uint64_t b = seed[1] ^ <uint64_t>0x646f72616e646f6d
    cdef uint64_t c = seed[0] ^ <uint64_t>0x6c7967656e657261
    cdef uint64_t d = seed[1] ^ <uint64_t>0x7465646279746573
    cdef uint64_t word, last = <uint64_t>n << 56 | tail_bytes(data, n)
    cdef const char *end = data + (n & ~<size_t>7)
    while data < end:
        word = load64(data)
        d ^= word
        sip_round(a, b, c, d)
        a ^= word
        data += 8
    d ^= last
    sip_round(a, b, c, d)
    a ^= last
    c ^= 0xff
    sip_round(a, b, c, d)
    sip_round(a, b, c, d)
    sip_round(a, b, c, d)
    return a ^ b ^ c ^ d
