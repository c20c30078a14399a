"""The checksum of RDB data; see crc64.pxd.

Bytes are looked up eight at a time, in a table for each. Where the processor multiplies polynomials
(PCLMULQDQ), many bytes are first *folded* to 16 that have the same checksum: a lane of 16 bytes may
be added to the one that begins d bits later, once it is multiplied by x^d.
"""

from libc.stdint cimport uint8_t, uint64_t

from protocol.native cimport load64

cdef extern from *:
    """
    #define LANES 4
    #if defined(__x86_64__)
    #include <immintrin.h>
    #define FOLDS __attribute__((target("pclmul,sse2")))

    static int can_fold(void) { return __builtin_cpu_supports("pclmul"); }

    FOLDS static __m128i folded(__m128i lane, __m128i by, __m128i onto) {
        __m128i first = _mm_clmulepi64_si128(lane, by, 0x00);
        __m128i second = _mm_clmulepi64_si128(lane, by, 0x11);
        return _mm_xor_si128(onto, _mm_xor_si128(first, second));
    }

    /* `blocks` of LANES lanes, at least one, become one lane. */
    FOLDS static void fold(uint64_t crc, const char *data, size_t blocks, const uint64_t *far,
                           const uint64_t *near, char *lane) {
        const __m128i *next = (const __m128i *)data;
        __m128i by = _mm_loadu_si128((const __m128i *)far);
        __m128i lanes[LANES];
        for (int i = 0; i < LANES; i++) lanes[i] = _mm_loadu_si128(next++);
        lanes[0] = _mm_xor_si128(lanes[0], _mm_cvtsi64_si128((long long)crc));
        while (--blocks)
            for (int i = 0; i < LANES; i++)
                lanes[i] = folded(lanes[i], by, _mm_loadu_si128(next++));
        by = _mm_loadu_si128((const __m128i *)near);
        for (int i = 1; i < LANES; i++) lanes[i] = folded(lanes[i - 1], by, lanes[i]);
        _mm_storeu_si128((__m128i *)lane, lanes[LANES - 1]);
    }
    #else
    static int can_fold(void) { return 0; }
    static void fold(uint64_t crc, const char *data, size_t blocks, const uint64_t *far,
                     const uint64_t *near, char *lane) {}
    #endif
    """
    const int LANES
    bint can_fold() noexcept nogil
    void fold(uint64_t crc, const char *data, size_t blocks, const uint64_t *far,
              const uint64_t *near, char *lane) noexcept nogil

cdef enum:
    TABLES = 8
    LANE_BYTES = 16
    FOLDED_BYTES_MIN = 256

cdef uint64_t table[TABLES][256]
cdef uint64_t far[2]                # what a lane is multiplied by to be added to the next block's,
cdef uint64_t near[2]               # and to the next one
cdef bint folds = can_fold()


cdef inline uint64_t times_x(uint64_t polynomial) noexcept nogil:
    """Modulo the checksum's; the highest bit is the coefficient of x^0."""
    return polynomial >> 1 ^ (0x95ac9329ac4bc9b5U if polynomial & 1 else 0)


cdef uint64_t power_of_x(int exponent) noexcept:
    cdef uint64_t power = <uint64_t>1 << 63
    while exponent:
        power = times_x(power)
        exponent -= 1
    return power


cdef void fill() noexcept:
    cdef uint64_t crc
    cdef int i, j
    for i in range(256):
        crc = i
        for j in range(8):
            crc = times_x(crc)
        table[0][i] = crc
    for i in range(256):
        crc = table[0][i]
        for j in range(1, TABLES):
            crc = table[0][crc & 0xFF] ^ crc >> 8
            table[j][i] = crc
    # The product of two such numbers has one power more than it should; half a lane has 64 bits.
    near[1] = power_of_x(LANE_BYTES * 8 - 1)
    near[0] = power_of_x(LANE_BYTES * 8 - 1 + 64)
    far[1] = power_of_x(LANES * LANE_BYTES * 8 - 1)
    far[0] = power_of_x(LANES * LANE_BYTES * 8 - 1 + 64)


fill()


cdef uint64_t crc64(uint64_t crc, const void *data, size_t n) noexcept nogil:
    cdef const uint8_t *p = <const uint8_t *>data
    cdef const uint8_t *end = p + n
    cdef char lane[LANE_BYTES]
    cdef size_t blocks
    if folds and n >= FOLDED_BYTES_MIN:
        blocks = n // <size_t>(LANES * LANE_BYTES)
        fold(crc, <const char *>p, blocks, far, near, lane)
        p += blocks * <size_t>(LANES * LANE_BYTES)
        crc = crc64(0, lane, LANE_BYTES)
    while end - p >= 8:
        crc ^= load64(p)
        crc = (table[7][crc & 0xFF] ^ table[6][crc >> 8 & 0xFF] ^ table[5][crc >> 16 & 0xFF]
               ^ table[4][crc >> 24 & 0xFF] ^ table[3][crc >> 32 & 0xFF]
               ^ table[2][crc >> 40 & 0xFF] ^ table[1][crc >> 48 & 0xFF] ^ table[0][crc >> 56])
        p += 8
    while p < end:
        crc = table[0][(crc ^ p[0]) & 0xFF] ^ crc >> 8
        p += 1
    return crc


def checksum(bytes data not None, uint64_t before=0) -> int:
    """The CRC-64 of RDB data; `before` is that of what comes before it. O(n)"""
    return crc64(before, <const char *>data, len(data))


cdef uint64_t product(uint64_t one, uint64_t other) noexcept nogil:
    cdef uint64_t result = 0
    while one:
        if one >> 63:
            result ^= other
        one <<= 1
        other = times_x(other)
    return result


cdef uint64_t after_zeros(uint64_t crc, size_t n) noexcept nogil:
    """The checksum after n more zero bytes. O(log n)"""
    cdef uint64_t power = <uint64_t>1 << 55     # x^8
    while n:
        if n & 1:
            crc = product(crc, power)
        power = product(power, power)
        n >>= 1
    return crc


def checksums(const uint8_t[::1] data not None, uint64_t one, uint64_t other):
    """Continue two checksums over the same data, which is read only once. O(n)"""
    cdef size_t n = data.shape[0]
    cdef uint64_t crc = crc64(one, &data[0], n) if n else one
    return crc, crc ^ after_zeros(one ^ other, n)
