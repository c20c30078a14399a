"""A large value in a log, piece by piece: commands that add what is in each to its key.

One record for all of it would hold up the shard for seconds, and whoever loads it. The key is not
there before the first piece, and not used before the last one.
"""

from libc.stdint cimport int64_t, uint32_t

from persistence.rdb.reader cimport Reader
from shards.keyspace.keyspace cimport Keyspace
from shards.types.idtree cimport Id
from shards.types.stream cimport Stream

cdef class PieceLog:
    cdef Keyspace keyspace
    cdef uint32_t database      # logical
    cdef bytes key
    cdef Id last                # of a stream's entries that are logged

    # Elements: `type` is one of RDB's that `decode_piece` takes. O(the piece)
    cdef void add(self, int type, Reader *reader) noexcept
    # The next bytes of a string.
    cdef void append(self, const char *data, size_t n) noexcept
    # A stream: its groups, from what follows the nodes in RDB's format; entries as far as they have
    # come; the rest.
    cdef void begin_stream(self, Reader *reader) noexcept
    cdef void add_entries(self, const Stream *stream) noexcept
    cdef void end_stream(self, const Stream *stream) noexcept
    cdef void expire(self, int64_t expire_ms) noexcept

    cdef void _begin(self, uint32_t argc, const char *name) noexcept
    cdef void _log_id(self, Id id) noexcept
