"""Bounds-checked reading of RDB lengths, strings and scores; see decode.pxd for the contract."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from shards.types.quicklist cimport ListRules


cdef extern from *:
    uint32_t swapped32 "__builtin_bswap32"(uint32_t) noexcept nogil
    uint64_t swapped64 "__builtin_bswap64"(uint64_t) noexcept nogil

cdef enum:
    SCORE_TEXT_MAX = 128

cdef struct Feed:               # supplies a value in chunks; see chunked.pxd
    # Suspend the decoder until `n` bytes are buffered. False: they will never come.
    bint (*wait)(Feed *feed, size_t n) noexcept nogil
    # Set only in a dry run, which validates without storing: note a member that must be unique.
    void (*note_member)(Feed *feed, const uint8_t *data, size_t n) noexcept nogil

cdef struct Reader:
    const uint8_t *p
    const uint8_t *end
    bint failed                 # something was missing, or wrong; nothing more is read
    bint starved                # out: it failed only because the input ended
    uint64_t claimed            # out: the most bytes that one length or count has called for
    bint empty                  # out: the value was refused only for having no elements
    bint exact                  # keep the encoding that was written, whatever the limits ask for
    const ListRules *rules      # exact, and of a quicklist: what it was made with; else NULL
    Feed *feed                  # NULL: the input ends at `end`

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

# With a Feed, a string that `has_bytes` can be read straight to its place. `packed` is its
# compressed size, or 0. With NULL for `out`, it is only validated.
cdef bint has_bytes(Reader *reader) noexcept nogil      # it is not stored as an integer
cdef uint64_t begin_string(Reader *reader, uint64_t *packed) noexcept nogil
cdef bint fill_string(Reader *reader, uint64_t packed, uint8_t *out, uint64_t n) noexcept nogil
cdef void read_bytes(Reader *reader, uint8_t *out, uint64_t n) noexcept nogil   # NULL skips them


cdef inline bint has_input(Reader *reader, size_t n) noexcept nogil:
    return <size_t>(reader.end - reader.p) >= n or (
        reader.feed != NULL and not reader.failed and reader.feed.wait(reader.feed, n))


cdef inline void pause_reading(Reader *reader) noexcept nogil:
    """Let other work run, during long work that needs no input."""
    if reader.feed != NULL and not reader.feed.wait(reader.feed, 0):
        reader.failed = True


cdef inline bint is_dry_run(const Reader *reader) noexcept nogil:
    return reader.feed != NULL and reader.feed.note_member != NULL


cdef inline bint stores_member(Reader *reader, const Text *member) noexcept nogil:
    """False in a dry run, which looks for duplicates itself."""
    if not is_dry_run(reader):
        return True
    reader.feed.note_member(reader.feed, member.data, member.n)
    return False


cdef inline uint64_t read_claim(Reader *reader) noexcept nogil:
    """A count of elements, or a size after decompression: each unit takes at least one byte."""
    cdef uint64_t count = read_length(reader)
    reader.claimed = max(reader.claimed, count)
    return count


cdef inline const uint8_t *take(Reader *reader, size_t n) noexcept nogil:
    """The next n bytes, or NULL if there are not so many. The next read may invalidate them."""
    if reader.failed or not has_input(reader, n):
        if not reader.failed:
            reader.starved = True
            reader.claimed = max(reader.claimed, <uint64_t>n)
        reader.failed = True
        return NULL
    reader.p += n
    return reader.p - n
