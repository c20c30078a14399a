"""Encoding a module value for another shard or the AOF, which no Redis reads.

A type whose RDB format loses part of its state writes a format of its own then. Its `decode`
accepts both.
"""

from libc.stdint cimport uint8_t

from persistence.rdb.module_format cimport RDB_MODULE
from shards.types.datatype cimport Encoder

cdef enum:
    RDB_MODULE_EXACT = 0xFF     # only for `encode_as`; the value's type is still RDB_MODULE


cdef inline uint8_t exact_type(uint8_t type) noexcept nogil:
    return RDB_MODULE_EXACT if type == RDB_MODULE else type


cdef inline bint is_exact(const Encoder *encoder) noexcept nogil:
    return encoder.rdb_type == RDB_MODULE_EXACT
