"""Writes JSON text as Redis does: raw UTF-8, and the shortest numbers that round-trip."""

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from shards.modules.json.node cimport Item


cdef class Layout:
    """The whitespace of formatted text."""
    cdef bytes indent
    cdef bytes newline
    cdef bytes space

cdef void write_string(Buffer *out, const char *text, size_t length) noexcept nogil
cdef int write_item(Buffer *out, const Item *item) except -1
# Raises CommandError when `out` exceeds the reply limit.
cdef int write_formatted(Buffer *out, const Item *item, Layout layout, uint32_t depth) except -1
cdef int write_break(Buffer *out, Layout layout, uint32_t depth) except -1
cdef int check_reply_size(size_t size) except -1
