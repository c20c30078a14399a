"""The fields of module values, for a type's `encode` and `decode` hooks.

A load fails if the input ends or the next field is of another kind. It then returns 0, as do all
later ones, so check `load_failed` before relying on a number.
"""

from libc.stdint cimport int64_t, uint64_t

from persistence.rdb.reader cimport Text
from shards.types.datatype cimport Decoder, Encoder

cdef void save_unsigned(Encoder *encoder, uint64_t number) noexcept nogil
cdef void save_double(Encoder *encoder, double number) noexcept nogil
cdef void save_string(Encoder *encoder, const void *data, size_t n) noexcept nogil
# An uncompressed string that spans parts: its header, then exactly `n` bytes in several calls.
cdef void save_string_header(Encoder *encoder, size_t n) noexcept nogil
cdef void save_bytes(Encoder *encoder, const void *data, size_t n) noexcept nogil

cdef uint64_t load_unsigned(Decoder *decoder) noexcept nogil
cdef double load_double(Decoder *decoder) noexcept nogil
# True: the caller calls text_free afterwards.
cdef bint load_string(Decoder *decoder, Text *text) noexcept nogil
cdef bint load_failed(const Decoder *decoder) noexcept nogil
# Load a string that is valid whatever its bytes are, and then move it to its place in the value.
cdef bint load_table_string(Decoder *decoder, Text *text) noexcept nogil
cdef void fill_table(Decoder *decoder, void *table, const Text *text) noexcept nogil

# Until the next call, `save_string` and `fill_table` copy no bytes for this Encoder or Decoder.
# They append each table's memory to the Buffer `tables` instead, as an empty Buffer.
cdef void omit_tables(const void *coder, void *tables) noexcept nogil
