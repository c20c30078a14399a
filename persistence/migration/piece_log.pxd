"""A large value in a log, piece by piece: commands that add what is in each to its key.

One record for all of it would hold up the shard for seconds, and whoever loads it. The key is not
there before the first piece, and not used before the last one.
"""

from libc.stdint cimport int64_t, uint32_t

from persistence.rdb.reader cimport Reader
from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.types.idtree cimport Id

cdef enum:
    NUMBER_BYTES_MAX = 128

cdef struct Words:              # arguments of one command: the length of each, and its bytes
    Buffer text
    uint32_t count

# Turn the next element of a piece into arguments. False: it is invalid.
ctypedef bint (*AddWords)(Words *words, Reader *reader) noexcept nogil

cdef void add_word(Words *words, const char *data, size_t n) noexcept nogil
cdef bint add_text(Words *words, Reader *reader) noexcept nogil     # one RDB string
cdef void log_words(Store *store, const Words *words) noexcept nogil

cdef class PieceLog:
    cdef Keyspace keyspace
    cdef uint32_t database      # logical
    cdef bytes key
    cdef Id last                # of a stream's entries that are logged

    # Log a command's name and the key. The other arguments and `log_done` follow.
    cdef void begin(self, uint32_t argc, const char *name) noexcept
    # Log one command with all elements of a piece. O(the piece)
    cdef void add(self, const char *name, Reader *reader, AddWords add_words) noexcept
    # The next bytes of a string.
    cdef void append(self, const char *data, size_t n) noexcept
    cdef void expire(self, int64_t expire_ms) noexcept
