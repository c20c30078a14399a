"""A chunk: samples with ascending timestamps, in RedisTimeSeries's encodings.

A plain chunk is an array of Sample. A compressed one has its first sample in the header, and the
others in a bit stream that fills 64-bit words from their lowest bit, after Facebook's Gorilla:

    timestamp   the change in the interval: 0 for none, or k ones, a zero and a signed number of
                5, 8, 11, 15 or 32 bits; after six ones, 64 bits
    value       XOR with the previous one: 0 for none; 10 and the bits in the previous window; or
                11, the leading zeros (5 bits), the length minus one (6 bits) and the bits

Contract
1. All bits from `bits` on are zero, and at least SPARE_WORDS words follow the one that holds it.
2. `size` is only what Redis would have allocated. It decides when the chunk is full.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.native cimport likely, load64

cdef extern from *:
    int leading_zeros "__builtin_clzll"(uint64_t) noexcept nogil
    int trailing_zeros "__builtin_ctzll"(uint64_t) noexcept nogil

cdef enum:
    SPARE_WORDS = 4             # hold one more sample, which takes at most 147 bits
    NO_WINDOW = 32              # leading and trailing zeros, before any value has changed
    PLAIN_BITS = 128

cdef struct Sample:
    int64_t time
    double value

cdef struct Coder:              # the state after a sample, for writing and reading alike
    int64_t time
    int64_t interval
    uint64_t value
    uint32_t bits
    uint8_t leading
    uint8_t trailing

cdef struct Chunk:              # followed by its words
    Coder last
    int64_t first_time
    uint64_t first_value
    uint32_t count
    uint32_t size
    uint32_t words              # allocated
    bint is_plain


cdef inline uint64_t *words_of(const Chunk *chunk) noexcept nogil:
    return <uint64_t *>(chunk + 1)


cdef inline uint32_t words_needed(uint32_t bits) noexcept nogil:
    return bits // 64 + 1 + SPARE_WORDS


cdef inline size_t chunk_bytes(uint32_t words) noexcept nogil:
    return sizeof(Chunk) + <size_t>words * 8


cdef inline double as_double(uint64_t bits) noexcept nogil:
    cdef double value
    memcpy(&value, &bits, 8)
    return value


cdef inline uint64_t low_bits(uint64_t word, uint32_t n) noexcept nogil:
    return word if n == 64 else word & ((<uint64_t>1 << n) - 1)


# Writing

cdef inline void put_bits(uint64_t *words, Coder *coder, uint64_t field, uint32_t n) noexcept nogil:
    cdef uint32_t at = coder.bits // 64, shift = coder.bits % 64
    words[at] |= field << shift
    words[at + 1] |= field >> 1 >> (63 - shift)
    coder.bits += n


cdef inline uint32_t interval_bits(uint32_t ones) noexcept nogil:
    return (<uint64_t>0x40200F0B080500 >> 8 * ones) & 0xFF


cdef inline void put_time(uint64_t *words, Coder *coder, int64_t time) noexcept nogil:
    cdef int64_t interval = time - coder.time, change = interval - coder.interval
    cdef uint64_t magnitude = ~change if change < 0 else change
    cdef uint32_t ones = 1
    coder.time, coder.interval = time, interval
    if likely(change == 0):
        coder.bits += 1
        return
    while magnitude >> (interval_bits(ones) - 1):
        ones += 1
    put_bits(words, coder, (1 << ones) - 1, min(ones + 1, <uint32_t>6))
    put_bits(words, coder, low_bits(change, interval_bits(ones)), interval_bits(ones))


cdef inline void put_value(uint64_t *words, Coder *coder, uint64_t value) noexcept nogil:
    cdef uint64_t change = value ^ coder.value
    if change == 0:
        coder.bits += 1
        return
    cdef uint32_t leading = min(leading_zeros(change), 31), trailing = trailing_zeros(change)
    cdef uint32_t length = 64 - leading - trailing, window = 64 - coder.leading - coder.trailing
    coder.value = value
    if leading >= coder.leading and trailing >= coder.trailing and length + 11 > window:
        put_bits(words, coder, 1, 2)
        put_bits(words, coder, change >> coder.trailing, window)
    else:
        put_bits(words, coder, 3 | leading << 2 | (length - 1) << 7, 13)
        put_bits(words, coder, change >> trailing, length)
        coder.leading, coder.trailing = leading, trailing


cdef inline void chunk_append(Chunk *chunk, const Sample *sample) noexcept nogil:
    """Write into the spare words, whatever the chunk's size. O(1)"""
    cdef uint64_t value = load64(&sample.value)
    if chunk.count == 0:
        chunk.first_time, chunk.first_value = sample.time, value
        chunk.last = Coder(sample.time, 0, value, 0, NO_WINDOW, NO_WINDOW)
    elif not chunk.is_plain:
        put_time(words_of(chunk), &chunk.last, sample.time)
        put_value(words_of(chunk), &chunk.last, value)
    if chunk.is_plain:
        memcpy(words_of(chunk) + 2 * chunk.count, sample, sizeof(Sample))
        chunk.last.time, chunk.last.value = sample.time, value
        chunk.last.bits += PLAIN_BITS
    chunk.count += 1


cdef inline void chunk_retract(Chunk *chunk, const Coder *before) noexcept nogil:
    """Take back the last sample, which is not the only one. O(1)"""
    cdef uint32_t at = before.bits // 64
    words_of(chunk)[at] = low_bits(words_of(chunk)[at], before.bits % 64)
    for at in range(at + 1, chunk.last.bits // 64 + 1):
        words_of(chunk)[at] = 0
    chunk.last = before[0]
    chunk.count -= 1


# Reading. Malformed bits give wrong samples, but move at most 147 bits on.

cdef inline uint64_t peek_bits(const uint64_t *words, uint32_t bits) noexcept nogil:
    cdef uint32_t at = bits // 64, shift = bits % 64
    return words[at] >> shift | words[at + 1] << 1 << (63 - shift)


cdef inline Coder first_of(const Chunk *chunk) noexcept nogil:
    return Coder(chunk.first_time, 0, chunk.first_value, PLAIN_BITS if chunk.is_plain else 0,
                 NO_WINDOW, NO_WINDOW)


cdef inline void read_next(const Chunk *chunk, Coder *coder) noexcept nogil:
    cdef const uint64_t *words = words_of(chunk)
    cdef uint64_t ahead, field
    cdef uint32_t ones, n
    if chunk.is_plain:
        coder.time, coder.value = words[coder.bits // 64], words[coder.bits // 64 + 1]
        coder.bits += PLAIN_BITS
        return
    ahead = peek_bits(words, coder.bits)
    if ahead & 1:
        ones = trailing_zeros(~ahead | 64)
        n = interval_bits(ones)
        coder.bits += min(ones + 1, <uint32_t>6)
        field = <int64_t>(peek_bits(words, coder.bits) << (64 - n)) >> (64 - n)
        coder.interval = <uint64_t>coder.interval + field
        coder.bits += n
        ahead = peek_bits(words, coder.bits)
    else:
        coder.bits += 1
        ahead >>= 1
    coder.time = <uint64_t>coder.time + <uint64_t>coder.interval
    if not ahead & 1:
        coder.bits += 1
        return
    coder.bits += 2
    if ahead & 2:
        coder.leading = ahead >> 2 & 31
        n = min(<uint32_t>(ahead >> 7 & 63) + 1, <uint32_t>(64 - coder.leading))
        coder.trailing = 64 - coder.leading - n
        coder.bits += 11
    n = 64 - coder.leading - coder.trailing
    coder.value ^= low_bits(peek_bits(words, coder.bits), n) << coder.trailing
    coder.bits += n
