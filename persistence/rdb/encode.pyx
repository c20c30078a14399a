"""Writing values in Redis's RDB format; see encode.pxd."""

from libc.stdint cimport (
    INT8_MAX, INT8_MIN, INT16_MAX, INT16_MIN, INT32_MAX, INT32_MIN, int64_t, uint8_t, uint64_t,
)
from libc.string cimport memcpy, memmove

from persistence.files.rdb_length cimport LENGTH_BYTES_MAX, length_put
from protocol.buffer cimport Buffer, buffer_append, buffer_reserve
from shards.types.listpack cimport string_is_integer
from shards.types.lzf cimport lzf_compress


cdef enum:
    INTEGER_TEXT_MAX = 11       # bytes of a string that may be written as an int32
    COMPRESS_BYTES_MIN = 21     # nothing shorter gets smaller
    HEAD_BYTES_MAX = 32         # of a compressed string
    GAIN_MIN = 8                # strings that get smaller by less than an eighth are passed over
    TRIED_EACH = 16             # but for one in so many
    GAIN_BYTES = 64 << 10       # of those that were tried last
    ALWAYS_BYTES_MIN = 16 << 10     # longer ones are always tried


cdef inline void append_byte(Buffer *out, uint8_t byte) noexcept nogil:
    buffer_append(out, &byte, 1)


cdef void encode_length(Buffer *out, uint64_t length) noexcept nogil:
    cdef uint8_t packed[LENGTH_BYTES_MAX]
    cdef size_t size = length_put(packed, length)
    if size == 1:       # a constant size needs no call of memcpy
        append_byte(out, packed[0])
    else:
        buffer_append(out, packed, size)


cdef inline size_t length_bytes(uint64_t length) noexcept nogil:
    """How many `encode_length` writes."""
    cdef uint8_t packed[LENGTH_BYTES_MAX]
    return length_put(packed, length)


cdef bint encode_integer(Buffer *out, int64_t number) noexcept nogil:
    """A number as a string in 2, 3 or 5 bytes; False if it takes more."""
    if INT8_MIN <= number <= INT8_MAX:
        append_byte(out, STRING_INT8)
        buffer_append(out, &number, 1)
    elif INT16_MIN <= number <= INT16_MAX:
        append_byte(out, STRING_INT16)
        buffer_append(out, &number, 2)
    elif INT32_MIN <= number <= INT32_MAX:
        append_byte(out, STRING_INT32)
        buffer_append(out, &number, 4)
    else:
        return False
    return True


cdef void encode_compressed(Buffer *out, const void *data, size_t n, size_t length) noexcept nogil:
    append_byte(out, STRING_LZF)
    encode_length(out, n)
    encode_length(out, length)
    buffer_append(out, data, n)


cdef void encode_string(Buffer *out, const void *data, size_t n,
                        Compression compress) noexcept nogil:
    cdef int64_t number
    cdef size_t packed, at
    cdef Mark mark
    if n <= INTEGER_TEXT_MAX and string_is_integer(<const char *>data, n, &number):
        if encode_integer(out, number):
            return
    if compress == COMPRESS_LATER and n >= COMPRESS_BYTES_MIN:
        mark.at = out.used
        mark.length = n
        buffer_append(&(<MarkedBuffer *>out).marks, &mark, sizeof(mark))
    elif compress and n >= COMPRESS_BYTES_MIN:
        # Written after the room for what is before it, whose lengths depend on it.
        at = out.used + HEAD_BYTES_MAX
        buffer_reserve(out, HEAD_BYTES_MAX + n)
        packed = lzf_compress(<const uint8_t *>data, n, <uint8_t *>out.data + at, n - 4)
        if packed:
            append_byte(out, STRING_LZF)
            encode_length(out, packed)
            encode_length(out, n)
            memmove(out.data + out.used, out.data + at, packed)
            out.used += packed
            return
    encode_length(out, n)
    buffer_append(out, data, n)


cdef void append_marked(MarkedBuffer *target, MarkedBuffer *source) noexcept nogil:
    cdef Mark *mark = <Mark *>buffer_reserve(&target.marks, source.marks.used)
    cdef size_t i
    if source.marks.used:
        memcpy(mark, source.marks.data, source.marks.used)
    for i in range(source.marks.used // sizeof(Mark)):
        mark[i].at += target.out.used
    target.marks.used += source.marks.used
    source.marks.used = 0
    buffer_append(&target.out, source.out.data, source.out.used)
    source.out.used = 0


cdef inline bint is_tried(Gain *gain, uint64_t length) noexcept nogil:
    """Whether a string is worth the time that compressing it takes."""
    if length >= ALWAYS_BYTES_MIN or gain.saved * GAIN_MIN >= gain.tried:
        return True
    gain.passed += 1
    return gain.passed % TRIED_EACH == 0


cdef inline void note_gain(Gain *gain, uint64_t length, uint64_t written) noexcept nogil:
    gain.tried += length
    gain.saved += length - written if written < length else 0
    if gain.tried > GAIN_BYTES:
        gain.tried //= 2
        gain.saved //= 2


cdef void compress_marked(const MarkedBuffer *source, Buffer *out, Gain *gain) noexcept nogil:
    cdef const Mark *mark = <const Mark *>source.marks.data
    cdef const char *data = source.out.data
    cdef size_t at = 0, start, before, i
    for i in range(source.marks.used // sizeof(Mark)):
        if not is_tried(gain, mark[i].length):
            continue
        start = mark[i].at + length_bytes(mark[i].length)
        buffer_append(out, data + at, mark[i].at - at)
        before = out.used
        encode_string(out, data + start, mark[i].length, COMPRESS_NOW)
        note_gain(gain, mark[i].length, out.used - before)
        at = start + mark[i].length
    buffer_append(out, data + at, source.out.used - at)
