"""Names the RDB values that this server cannot hold, for error messages."""

from libc.stdint cimport uint8_t

from persistence.rdb.reader cimport Reader


# What the value at the reader is, such as "an array"; None unless its type is an unsupported one.
cdef str unsupported_value(uint8_t type, Reader *reader)
# Skip the rest of such a value, after `unsupported_value`. False: its layout is unknown.
cdef bint skip_unsupported(uint8_t type, Reader *reader) noexcept nogil
# Skip what modules have attached to the next key.
cdef void skip_key_metadata(Reader *reader) noexcept nogil
