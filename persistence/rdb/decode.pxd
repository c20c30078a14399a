"""Values read from Redis's RDB formats, old ones included: bytes that anybody may have made.

Contract
1. Nothing is read outside of the reader's bytes. No length is believed: what is allocated is
   limited by the bytes that are there.
2. What is decoded is sound in depth, as all structures take for granted: every listpack is walked,
   members and fields are unique, scores are numbers, entries of streams ascend.
3. False means that the value is broken, or empty where Redis keeps none (`reader.empty`, and all
   of it has been read); nothing of it stays.
4. The encoding is the one that the limits ask for, as in Redis, unless the reader is `exact`.
"""

from libc.stdint cimport uint8_t, uint32_t

from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.reader cimport Reader
from shards.keyspace.store cimport Store


cdef bint decode_value(Store *store, uint32_t database, uint8_t type, Reader *reader,
                       Decoded *decoded) noexcept
# Take the next piece of a hash, set or sorted set without a small encoding, of a quicklist, or of a
# stream, whose first one has all but the nodes; the
# reader is `exact`, and nothing but zeros comes before the first piece. False: it is broken.
cdef bint decode_piece(Store *store, uint32_t database, uint8_t type, Reader *reader,
                       Growing *growing) noexcept nogil
# Free what was not taken over.
cdef void decoded_free(Store *store, uint32_t database, Decoded *decoded) noexcept
