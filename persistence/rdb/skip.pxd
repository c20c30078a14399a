"""Skipping RDB values, for keys that have expired or belong to another shard."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from persistence.rdb.reader cimport Reader
from shards.types.kinds cimport EntryType


# Go past a value of which nothing but its length is looked at. False: it is broken, or unknown.
cdef bint skip_value(uint8_t type, Reader *reader) noexcept nogil
cdef void skip_bytes(Reader *reader, uint64_t n) noexcept nogil
cdef void skip_string(Reader *reader) noexcept nogil
cdef void skip_strings(Reader *reader, uint64_t count, uint64_t each) noexcept nogil
# Skip the tagged fields that a module has written, and their end mark.
cdef void skip_module_fields(Reader *reader) noexcept nogil
# Read the id of a module value. False: no type reads it, and it is left unread for the refusal.
cdef bint read_module_id(Reader *reader, EntryType *type, uint32_t *version) noexcept nogil
