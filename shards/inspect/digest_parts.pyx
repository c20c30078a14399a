"""DEBUG DIGEST: one hash of the whole data set, the same as redis-server's for the same data.

What has an order is mixed into the digest one after the other, what has none is combined by xor. A
shard gives the xor of the keys of each of its databases, which whoever asked it combines and folds.
"""

from hashlib import sha1

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memcpy, memset

cdef enum:
    DIGEST_BYTES = 20
    ONE_BLOCK_BYTES_MAX = 55

EMPTY = bytes(DIGEST_BYTES)


cdef inline uint32_t rotate(uint32_t word, int bits) noexcept:
    return word << bits | word >> (32 - bits)


cdef inline void step(uint32_t *v, uint32_t *words, int i, uint32_t term) noexcept:
    if i >= 16:
        words[i] = rotate(words[i - 3] ^ words[i - 8] ^ words[i - 14] ^ words[i - 16], 1)
    term += rotate(v[0], 5) + v[4] + words[i]
    v[0], v[1], v[2], v[3], v[4] = term, v[0], rotate(v[1], 30), v[2], v[3]


cdef void sha1_of_block(const uint8_t *data, int length, uint8_t *out) noexcept:
    """SHA-1 (FIPS 180-4) of a short input, for which calling hashlib costs more than hashing."""
    cdef uint32_t[5] initial = [0x67452301U, 0xEFCDAB89U, 0x98BADCFEU, 0x10325476U, 0xC3D2E1F0U]
    cdef uint32_t[5] v
    cdef uint32_t[80] words
    cdef int i
    memcpy(v, initial, DIGEST_BYTES)
    memset(words, 0, 16 * sizeof(uint32_t))
    for i in range(length):
        words[i >> 2] |= <uint32_t>data[i] << (24 - 8 * (i & 3))
    words[length >> 2] |= 0x80U << (24 - 8 * (length & 3))
    words[15] = 8 * length
    for i in range(20):
        step(v, words, i, ((v[1] & v[2]) | (~v[1] & v[3])) + 0x5A827999U)
    for i in range(20, 40):
        step(v, words, i, (v[1] ^ v[2] ^ v[3]) + 0x6ED9EBA1U)
    for i in range(40, 60):
        step(v, words, i, ((v[1] & v[2]) | (v[3] & (v[1] | v[2]))) + 0x8F1BBCDCU)
    for i in range(60, 80):
        step(v, words, i, (v[1] ^ v[2] ^ v[3]) + 0xCA62C1D6U)
    for i in range(DIGEST_BYTES):
        out[i] = <uint8_t>((initial[i >> 2] + v[i >> 2]) >> (24 - 8 * (i & 3)))


cdef bytes hashed(object data):
    cdef uint8_t[DIGEST_BYTES] out
    if type(data) is not bytes or len(<bytes>data) > ONE_BLOCK_BYTES_MAX:
        return sha1(data, usedforsecurity=False).digest()
    sha1_of_block(<bytes>data, <int>len(<bytes>data), out)
    return PyBytes_FromStringAndSize(<char *>out, DIGEST_BYTES)


cpdef bytes xor(bytes first, bytes second):
    if len(first) != DIGEST_BYTES or len(second) != DIGEST_BYTES:
        raise ValueError("a digest has 20 bytes")
    cdef const char *left = first
    cdef const char *right = second
    cdef char[DIGEST_BYTES] out
    cdef int i
    for i in range(DIGEST_BYTES):
        out[i] = left[i] ^ right[i]
    return PyBytes_FromStringAndSize(out, DIGEST_BYTES)


def add(bytes digest, data):
    return xor(digest, hashed(data))


def mix(bytes digest, data):
    return hashed(xor(digest, hashed(data)))


def fold(databases):
    digest = EMPTY
    for number in sorted(databases):
        digest = xor(mix(digest, number.to_bytes(4)), databases[number])
    return digest
