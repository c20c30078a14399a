"""Writes rows of samples as replies, and reduces those of several series. Workers use it too."""

from protocol.buffer cimport Buffer

# A row is an int64_t timestamp and `width` doubles.
cdef void reply_row(Buffer *out, int resp, const char *row, size_t width) noexcept
cdef void reply_rows(Buffer *out, int resp, const char *rows, size_t n, size_t width) noexcept
