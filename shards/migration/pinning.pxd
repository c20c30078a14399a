"""Tells which values compaction cannot move."""

from shards.keyspace.entry cimport TYPE_STRING, Entry, entry_encoding, entry_type
from shards.types.kinds cimport ENCODING_INTSET, ENCODING_LISTPACK, ENCODING_LISTPACK_EX


cdef inline bint is_pinned(const Entry *entry) noexcept:
    return entry_type(entry) != TYPE_STRING and entry_encoding(entry) not in (
        ENCODING_LISTPACK, ENCODING_LISTPACK_EX, ENCODING_INTSET)
