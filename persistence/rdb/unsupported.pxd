"""Names the RDB values that this server cannot hold, for error messages."""

from libc.stdint cimport uint8_t, uint64_t

from persistence.rdb.reader cimport Reader


cdef str module_name(uint64_t id)
# What the value at the reader is, such as "an array"; None unless its type is an unsupported one.
cdef str unsupported_value(uint8_t type, Reader *reader)
# Skip the tagged fields that a module has written, and their end mark.
cdef void skip_module_fields(Reader *reader) noexcept nogil
# Skip what modules have attached to the next key.
cdef void skip_key_metadata(Reader *reader) noexcept nogil
