"""RDB lengths, strings and scores; see reader.pxd."""

import os

from libc.math cimport INFINITY, NAN
from libc.stdint cimport int8_t, int16_t, int32_t, int64_t, uint8_t, uint64_t
from libc.stdlib cimport free, malloc, strtod
from libc.string cimport memcpy

from persistence.files.rdb_length cimport length_get, length_size
from persistence.rdb.encode cimport STRING_INT8, STRING_INT16, STRING_INT32, STRING_LZF
from protocol.native cimport load16, load32
from protocol.numbers cimport format_int64
from shards.types.lzf cimport lzf_decompress


cdef enum:
    LZF_RATIO_MAX = 264         # bytes that 3 bytes of LZF can stand for; no fewer do as much
    LZF_WHOLE_BYTES_MAX = 32 << 10      # with a Feed, more is decompressed as it arrives
    LZF_LITERALS_MAX = 32
    LZF_LONG_MATCH = 7

cdef uint64_t STRING_BYTES_MAX = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


cdef uint64_t length_or_form(Reader *reader, bint *form) noexcept nogil:
    """A length; or the number of a string's special form, as which `form` says."""
    cdef const uint8_t *p = take(reader, 1)
    cdef uint8_t first
    form[0] = False
    if p == NULL:
        return 0
    first = p[0]
    cdef size_t size = length_size(first)
    if size > 1:
        reader.p = p        # so that a Feed keeps the bytes together
        p = take(reader, size)
        if p == NULL:
            reader.p += 1
            return 0
    if size:
        return length_get(p, size)
    if first >= STRING_INT8:
        form[0] = True
        return first
    reader.failed = True
    return 0


cdef uint64_t read_length(Reader *reader) noexcept nogil:
    cdef bint form
    cdef uint64_t length = length_or_form(reader, &form)
    return length & 63 if form else length      # as Redis takes it


cdef void text_of_integer(Text *text, int64_t number) noexcept nogil:
    text.n = <size_t>format_int64(text.digits, number)
    text.data = <const uint8_t *>text.digits


cdef void read_bytes(Reader *reader, uint8_t *out, uint64_t n) noexcept nogil:
    cdef size_t size
    reader.claimed = max(reader.claimed, n)
    while n and not reader.failed and has_input(reader, 1):
        size = min(n, <uint64_t>(reader.end - reader.p))
        if out != NULL:
            memcpy(out, reader.p, size)
            out += size
        reader.p += size
        n -= size
    if n:
        take(reader, 1)         # fails, and notes that the input ended early


cdef bint decompress_chunks(Reader *reader, uint64_t packed, uint8_t *out,
                            uint64_t n) noexcept nogil:
    """Like `lzf_decompress`, one token at a time. Return whether exactly `n` bytes came out."""
    cdef uint64_t written = 0, length, distance, size, i
    cdef const uint8_t *p
    cdef bint is_literal
    while packed and has_input(reader, 1):
        is_literal = reader.p[0] < LZF_LITERALS_MAX
        length = reader.p[0] + 1 if is_literal else reader.p[0] >> 5
        size = 1 + length if is_literal else 2 + (length == LZF_LONG_MATCH)
        p = take(reader, size) if size <= packed else NULL
        if p == NULL:
            return False
        distance = 0
        if not is_literal:
            length += 2 + (p[1] if length == LZF_LONG_MATCH else 0)
            distance = ((p[0] & 31) << 8 | p[size - 1]) + 1
        if distance > written or length > n - written:
            return False
        if out != NULL:
            p = p + 1 if is_literal else out + written - distance
            for i in range(length):     # a match may overlap its own output
                out[written + i] = p[i]
        written += length
        packed -= size
    return packed == 0 and written == n


cdef bint has_bytes(Reader *reader) noexcept nogil:
    return has_input(reader, 1) and (reader.p[0] < STRING_INT8 or reader.p[0] == STRING_LZF)


cdef uint64_t begin_string(Reader *reader, uint64_t *packed) noexcept nogil:
    cdef bint is_compressed
    cdef uint64_t n = length_or_form(reader, &is_compressed)
    packed[0] = 0
    if is_compressed:
        packed[0] = read_claim(reader)
        n = read_length(reader)
        reader.failed |= not 0 < n <= packed[0] * LZF_RATIO_MAX
    reader.claimed = max(reader.claimed, n)
    reader.failed |= n > STRING_BYTES_MAX
    return 0 if reader.failed else n


cdef bint fill_string(Reader *reader, uint64_t packed, uint8_t *out, uint64_t n) noexcept nogil:
    cdef const uint8_t *p
    if packed == 0:
        read_bytes(reader, out, n)
    elif out != NULL and packed <= LZF_WHOLE_BYTES_MAX:
        p = take(reader, packed)
        if p != NULL and lzf_decompress(p, packed, out, n) != n:
            reader.failed = True
    elif not decompress_chunks(reader, packed, out, n):
        reader.failed = True
    return not reader.failed


cdef bint read_copy(Reader *reader, Text *text) noexcept nogil:
    """Read a string that must outlive the chunk that it arrives in."""
    cdef uint64_t packed
    cdef uint8_t *out = <uint8_t *>text.digits
    text.n = begin_string(reader, &packed)
    text.owned = NULL
    if text.n > sizeof(text.digits):
        out = text.owned = <uint8_t *>malloc(text.n)
    text.data = out
    if out == NULL or not fill_string(reader, packed, out, text.n):
        reader.failed = True
        text_free(text)
    return not reader.failed


cdef bint read_string(Reader *reader, Text *text) noexcept nogil:
    if reader.feed != NULL and has_bytes(reader):
        return read_copy(reader, text)
    cdef bint form
    cdef uint64_t n = length_or_form(reader, &form)
    cdef uint64_t length
    cdef const uint8_t *p
    text.owned = NULL
    text.data = NULL
    text.n = 0
    if reader.failed:
        return False
    if not form:
        text.data = take(reader, n)
        text.n = n
    elif n == STRING_INT8:
        p = take(reader, 1)
        if p != NULL:
            text_of_integer(text, <int8_t>p[0])
    elif n == STRING_INT16:
        p = take(reader, 2)
        if p != NULL:
            text_of_integer(text, <int16_t>load16(p))
    elif n == STRING_INT32:
        p = take(reader, 4)
        if p != NULL:
            text_of_integer(text, <int32_t>load32(p))
    elif n == STRING_LZF:
        n = read_length(reader)
        length = read_claim(reader)
        p = take(reader, n)
        if p != NULL and 0 < length <= n * LZF_RATIO_MAX:
            text.owned = <uint8_t *>malloc(length)
            if text.owned != NULL and lzf_decompress(p, n, text.owned, length) == length:
                text.data = text.owned
                text.n = length
    if text.data == NULL:
        reader.failed = True
        text_free(text)
        return False
    return True


cdef void text_free(Text *text) noexcept nogil:
    free(text.owned)
    text.owned = NULL


cdef double read_double_text(Reader *reader) noexcept nogil:
    """A score as the oldest format has it: a length of one byte and a text, or a special length."""
    cdef char text[SCORE_TEXT_MAX * 2]
    cdef char *behind
    cdef double value
    cdef const uint8_t *p = take(reader, 1)
    cdef size_t n
    if p == NULL or p[0] == 253:
        reader.failed = True
        return NAN
    if p[0] >= 254:
        return INFINITY if p[0] == 254 else -INFINITY
    n = p[0]
    p = take(reader, n)
    if p == NULL:
        return NAN
    memcpy(text, p, n)
    text[n] = 0
    value = strtod(text, &behind)
    if behind == text or value != value:
        reader.failed = True
    return value
