"""Writes rows of samples as replies, and reduces those of several series. Workers use it too."""

from protocol.buffer cimport Buffer

# A row is an int64_t timestamp and `width` doubles.
cdef void reply_row(Buffer *out, int resp, const char *row, size_t width) noexcept
# These consume the rows: a large buffer's memory is returned as they go, and it must be freed next.
cdef void reply_rows(Buffer *out, int resp, Buffer *rows, size_t width) noexcept
# The rows between two offsets, without an array header.
cdef void reply_some_rows(Buffer *out, int resp, Buffer *rows, size_t start, size_t end,
                          size_t width) noexcept
cdef void release_rows(Buffer *rows, size_t start, size_t end) noexcept
