"""Streams and their consumer groups in RDB values; see decode.pxd for the contract."""

from libc.stdint cimport uint8_t, uint32_t

from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.reader cimport Reader
from shards.keyspace.store cimport Store
from shards.memory.allocation cimport Pool


cdef bint decode_stream(Store *store, uint32_t database, uint8_t type, Reader *reader,
                        Decoded *decoded) noexcept nogil
cdef bint decode_stream_piece(Pool *pool, Growing *growing, Reader *reader) noexcept nogil
