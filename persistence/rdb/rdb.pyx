"""Writing RDB files; see rdb.pxd."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdio cimport snprintf

from persistence.rdb.encode cimport RDB_VERSION, encode_length, encode_string
from persistence.rdb.hash_ttls cimport RDB_VERSION_FIELD_TTLS
from persistence.rdb.values cimport encode_as, rdb_type
from protocol.buffer cimport buffer_append, buffer_reserve
from protocol.native cimport store64
from shards.keyspace.entry cimport EXPIRE_NONE, Entry, entry_expire_ms, entry_key
from shards.keyspace.store cimport Store, store_frequency, store_idle_seconds


cdef inline void append_byte(RdbWriter *writer, uint8_t byte) noexcept nogil:
    buffer_append(&writer.text.out, &byte, 1)


cdef void write_signature(RdbWriter *writer, const Store *store) noexcept nogil:
    cdef char signature[24]
    cdef int version = RDB_VERSION
    cdef uint32_t i
    for i in range(store.database_count):
        if store.databases[i] != NULL and store.databases[i].field_index != NULL:
            version = RDB_VERSION_FIELD_TTLS
    snprintf(signature, sizeof(signature), "REDIS%04d", version)
    buffer_append(&writer.text.out, signature, SIGNATURE_BYTES)


cdef void write_aux(RdbWriter *writer, const char *name, size_t name_n, const char *value,
                    size_t value_n) noexcept nogil:
    append_byte(writer, OPCODE_AUX)
    encode_string(&writer.text.out, name, name_n, writer.compress)
    encode_string(&writer.text.out, value, value_n, writer.compress)


cdef void write_library(RdbWriter *writer, const char *text, size_t n) noexcept nogil:
    append_byte(writer, OPCODE_FUNCTION2)
    encode_string(&writer.text.out, text, n, writer.compress)


cdef void write_select(RdbWriter *writer, uint32_t database) noexcept nogil:
    if writer.database != database:
        writer.database = database
        append_byte(writer, OPCODE_SELECTDB)
        encode_length(&writer.text.out, database)


cdef void write_sizes(RdbWriter *writer, uint64_t keys, uint64_t expiring) noexcept nogil:
    append_byte(writer, OPCODE_RESIZEDB)
    encode_length(&writer.text.out, keys)
    encode_length(&writer.text.out, expiring)


cdef inline void write_label_as(RdbWriter *writer, const Store *store, uint32_t database,
                                const Entry *entry, uint8_t type) noexcept nogil:
    cdef int64_t expire_ms = entry_expire_ms(entry)
    cdef const char *key
    cdef char *at
    cdef size_t n
    write_select(writer, database)
    if expire_ms != EXPIRE_NONE:
        at = buffer_reserve(&writer.text.out, 9)
        at[0] = <char><uint8_t>OPCODE_EXPIRETIME_MS
        store64(at + 1, <uint64_t>expire_ms)
        writer.text.out.used += 9
    if writer.idle:
        append_byte(writer, OPCODE_IDLE)
        encode_length(&writer.text.out, store_idle_seconds(store, entry))
    elif store.lfu:
        append_byte(writer, OPCODE_FREQ)
        append_byte(writer, <uint8_t>store_frequency(store, entry))
    append_byte(writer, type)
    key = entry_key(entry, &n)
    encode_string(&writer.text.out, key, n, writer.compress)


cdef void write_label(RdbWriter *writer, const Store *store, uint32_t database,
                      const Entry *entry) noexcept nogil:
    write_label_as(writer, store, database, entry, rdb_type(entry))


cdef void write_key(RdbWriter *writer, const Store *store, uint32_t database,
                    const Entry *entry) noexcept nogil:
    cdef uint8_t type = rdb_type(entry)
    write_label_as(writer, store, database, entry, type)
    encode_as(&writer.text.out, entry, type, writer.compress)


cdef void write_end(RdbWriter *writer) noexcept nogil:
    append_byte(writer, OPCODE_EOF)
