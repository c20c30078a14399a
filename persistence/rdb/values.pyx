"""Encodes values of any type; see values.pxd."""

from libc.stdint cimport uint8_t

from persistence.rdb.core_types cimport CoreType, core_type
from persistence.rdb.encode cimport RDB_STRING, Compression, encode_length, encode_string
from persistence.rdb.exact cimport RDB_MODULE_EXACT
from persistence.rdb.module_format cimport MODULE_END, RDB_MODULE
from persistence.rdb.module_ids cimport value_id
from protocol.buffer cimport Buffer, buffer_append
from shards.keyspace.entry cimport Entry, entry_encoding, entry_pointer, entry_string, entry_type
from shards.types.datatype cimport DataType, Encoder
from shards.types.kinds cimport TYPE_STRING
from shards.types.registry cimport data_types

cdef const DataType *TYPES = data_types()


cdef uint8_t rdb_type(const Entry *entry) noexcept nogil:
    if entry_type(entry) == TYPE_STRING:
        return RDB_STRING
    cdef const CoreType *core = <const CoreType *>TYPES[<int>entry_type(entry)].core
    if core == NULL:
        return RDB_MODULE
    return core.rdb_type(entry_encoding(entry), entry_pointer(entry))


cdef void encode_as(Buffer *out, const Entry *entry, uint8_t type,
                    Compression compress) noexcept nogil:
    cdef Encoder encoder = Encoder(out, compress, entry_encoding(entry), type)
    cdef bint is_module = type == RDB_MODULE or type == RDB_MODULE_EXACT
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    if type == RDB_STRING:
        data = entry_string(entry, scratch, &n)
        encode_string(out, data, n, compress)
        return
    if is_module:
        encode_length(out, value_id(entry_type(entry), entry_pointer(entry)))
    TYPES[<int>entry_type(entry)].encode(&encoder, entry_pointer(entry))
    if is_module:
        encode_length(out, MODULE_END)


cdef void encode_value(Buffer *out, const Entry *entry, Compression compress) noexcept nogil:
    encode_as(out, entry, rdb_type(entry), compress)


cdef void encode_for_70(Buffer *out, const Entry *entry, Compression compress) noexcept nogil:
    cdef const CoreType *core = core_type(entry_type(entry))
    cdef uint8_t type = rdb_type(entry)
    if core != NULL and core.rdb_type_for_70 != NULL:
        type = core.rdb_type_for_70(type)
    buffer_append(out, &type, 1)
    encode_as(out, entry, type, compress)
