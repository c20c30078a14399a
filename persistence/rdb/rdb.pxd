"""An RDB file as Redis 7.2 writes it; the values in it are in encode.pxd.

    "REDIS0011"
    AUX name value ...
    FUNCTION2 text ...                          libraries
    SELECTDB number [RESIZEDB keys keys-with-a-TTL]
        [EXPIRETIME_MS ms] [IDLE seconds | FREQ counter] type key value ...
    EOF checksum                                8 bytes; zeros: there is none

SELECTDB may come as often as it likes, also for a database that was there before. Everything here
appends to the writer's buffer and cannot fail.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from persistence.rdb.encode cimport Compression, MarkedBuffer
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Store

cdef enum RdbOpcode:
    OPCODE_FUNCTION2 = 245
    OPCODE_FUNCTION_PRE_GA = 246
    OPCODE_MODULE_AUX = 247
    OPCODE_IDLE = 248
    OPCODE_FREQ = 249
    OPCODE_AUX = 250
    OPCODE_RESIZEDB = 251
    OPCODE_EXPIRETIME_MS = 252
    OPCODE_EXPIRETIME = 253
    OPCODE_SELECTDB = 254
    OPCODE_EOF = 255

cdef enum:
    SIGNATURE_BYTES = 9
    CHECKSUM_BYTES = 8

cdef struct RdbWriter:
    MarkedBuffer text           # written and not taken away yet
    Compression compress        # rdbcompression
    bint idle                   # how long a key was not used is written: the policy is an LRU one
    int64_t database            # the one selected last, logical; -1: none

# Version 11, or 12 if the store has hashes with field TTLs.
cdef void write_signature(RdbWriter *writer, const Store *store) noexcept nogil
cdef void write_aux(RdbWriter *writer, const char *name, size_t name_n, const char *value,
                    size_t value_n) noexcept nogil
cdef void write_library(RdbWriter *writer, const char *text, size_t n) noexcept nogil
cdef void write_select(RdbWriter *writer, uint32_t database) noexcept nogil
cdef void write_sizes(RdbWriter *writer, uint64_t keys, uint64_t expiring) noexcept nogil
# All that comes before a key's value: its database, expiry, use, type and name.
cdef void write_label(RdbWriter *writer, const Store *store, uint32_t database,
                      const Entry *entry) noexcept nogil
cdef void write_key(RdbWriter *writer, const Store *store, uint32_t database,
                    const Entry *entry) noexcept nogil
# The mark of the end; the checksum, which covers it, is the caller's.
cdef void write_end(RdbWriter *writer) noexcept nogil
