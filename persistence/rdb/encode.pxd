"""Values in Redis's RDB format, as Redis 7.2 writes them. Lengths are big-endian, all else little.

    length      00nnnnnn | 01nnnnnn n | 10000000 nnnn | 10000001 nnnnnnnn
    string      length bytes | 11000000 int8 | 11000001 int16 | 11000010 int32
                | 11000011 length-compressed length LZF

Everything here appends to a buffer and cannot fail. O(bytes)

Compressing a string takes a hundred times as long as copying it. Who can't wait has it marked, and
`compress_marked` is for another thread.
"""

from libc.stdint cimport uint64_t

from protocol.buffer cimport Buffer
from shards.types.listpack cimport Listpack

cdef enum RdbType:
    RDB_STRING = 0
    RDB_LIST = 1
    RDB_SET = 2
    RDB_ZSET = 3
    RDB_HASH = 4
    RDB_ZSET_2 = 5
    RDB_HASH_ZIPMAP = 9
    RDB_LIST_ZIPLIST = 10
    RDB_SET_INTSET = 11
    RDB_ZSET_ZIPLIST = 12
    RDB_HASH_ZIPLIST = 13
    RDB_LIST_QUICKLIST = 14
    RDB_STREAM_LISTPACKS = 15
    RDB_HASH_LISTPACK = 16
    RDB_ZSET_LISTPACK = 17
    RDB_LIST_QUICKLIST_2 = 18
    RDB_STREAM_LISTPACKS_2 = 19
    RDB_SET_LISTPACK = 20
    RDB_STREAM_LISTPACKS_3 = 21

cdef enum:
    RDB_VERSION = 11
    RDB_VERSION_70 = 10         # of Redis 7.0
    STRING_INT8 = 0xC0
    STRING_INT16 = 0xC1
    STRING_INT32 = 0xC2
    STRING_LZF = 0xC3
    NODE_PLAIN = 1
    NODE_PACKED = 2

cdef enum Compression:          # of strings that get smaller by it
    COMPRESS_NOT = 0
    COMPRESS_NOW = 1
    COMPRESS_LATER = 2          # `out` is the first member of a MarkedBuffer

cdef struct Mark:               # a string that was encoded as it is
    uint64_t at
    uint64_t length

cdef struct MarkedBuffer:
    Buffer out
    Buffer marks                # Mark[], ascending

cdef struct Gain:               # of the strings that were compressed last, in bytes; zeros at first
    uint64_t tried
    uint64_t saved
    uint64_t passed             # strings

# Move what is in one behind what is in the other.
cdef void append_marked(MarkedBuffer *target, MarkedBuffer *source) noexcept nogil
# While the strings hardly get smaller by it, most are left as they are.
cdef void compress_marked(const MarkedBuffer *source, Buffer *out, Gain *gain) noexcept nogil

# `n` bytes of LZF data that expand to `length`.
cdef void encode_compressed(Buffer *out, const void *data, size_t n, size_t length) noexcept nogil
cdef void encode_length(Buffer *out, uint64_t length) noexcept nogil
cdef void encode_string(Buffer *out, const void *data, size_t n,
                        Compression compress) noexcept nogil


cdef inline void encode_pack(Buffer *out, const void *pack, Compression compress) noexcept nogil:
    encode_string(out, pack, (<const Listpack *>pack).bytes, compress)
