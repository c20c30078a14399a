"""MAXCOUNT and MAXSIZE, which limit the whole reply of an XREAD or XREADGROUP."""

from libc.stdint cimport uint64_t


cdef inline bint is_within(uint64_t entries, uint64_t size, uint64_t entries_max,
                           uint64_t bytes_max) noexcept nogil:
    """Whether a reply with so many entries and bytes may get another entry."""
    return entries == 0 or (entries < entries_max and size < bytes_max)
