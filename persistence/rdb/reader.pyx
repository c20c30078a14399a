"""RDB lengths, strings and scores; see reader.pxd."""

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


cdef uint64_t length_or_form(Reader *reader, bint *form) noexcept nogil:
    """A length; or the number of a string's special form, as which `form` says."""
    cdef const uint8_t *p = take(reader, 1)
    cdef uint8_t first
    form[0] = False
    if p == NULL:
        return 0
    first = p[0]
    cdef size_t size = length_size(first)
    if size:
        return length_get(p, size) if size == 1 or take(reader, size - 1) != NULL else 0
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


cdef bint read_string(Reader *reader, Text *text) noexcept nogil:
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
