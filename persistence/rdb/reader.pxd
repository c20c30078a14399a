"""Bounds-checked reading of RDB lengths, strings and scores; see decode.pxd for the contract."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from shards.types.quicklist cimport ListRules


cdef extern from *:
    uint32_t swapped32 "__builtin_bswap32"(uint32_t) noexcept nogil
    uint64_t swapped64 "__builtin_bswap64"(uint64_t) noexcept nogil

cdef enum:
    SCORE_TEXT_MAX = 128

cdef struct Reader:
    const uint8_t *p
    const uint8_t *end
    bint failed                 # something was missing, or wrong; nothing more is read
    bint starved                # out: it failed only because the input ended
    uint64_t claimed            # out: the most bytes that one length or count has called for
    bint empty                  # out: the value was refused only for having no elements
    bint exact                  # keep the encoding that was written, whatever the limits ask for
    const ListRules *rules      # exact, and of a quicklist: what it was made with; else NULL

cdef struct Text:               # a string
    const uint8_t *data         # in the reader's bytes, `owned` or `digits`
    size_t n
    uint8_t *owned              # or NULL; freed by text_free
    char digits[24]

cdef uint64_t read_length(Reader *reader) noexcept nogil
cdef bint read_string(Reader *reader, Text *text) noexcept nogil    # False: failed, nothing to free
cdef void text_free(Text *text) noexcept nogil                      # more than once does no harm
cdef uint64_t length_or_form(Reader *reader, bint *form) noexcept nogil
cdef void text_of_integer(Text *text, int64_t number) noexcept nogil
cdef double read_double_text(Reader *reader) noexcept nogil


cdef inline uint64_t read_claim(Reader *reader) noexcept nogil:
    """A count of elements, or a size after decompression: each unit takes at least one byte."""
    cdef uint64_t count = read_length(reader)
    reader.claimed = max(reader.claimed, count)
    return count


cdef inline const uint8_t *take(Reader *reader, size_t n) noexcept nogil:
    """The next n bytes, or NULL if there are not so many."""
    cdef const uint8_t *p = reader.p
    if reader.failed or <size_t>(reader.end - p) < n:
        if not reader.failed:
            reader.starved = True
            reader.claimed = max(reader.claimed, <uint64_t>n)
        reader.failed = True
        return NULL
    reader.p = p + n
    return p
