"""The state of a stream's idempotent producers (XADD IDMP), kept in a reserved consumer group.

RDB 11 has no place for this state, but every format, replica and undo log can carry a group. It has
no pending entries and has read beyond any realistic ID, so it never holds back trimming.

    last ID     2^63 + duplicates refused - records ever added
    consumer    "r" length producer length idempotent-ID entry-ID     a record
    consumer    "s" duration maxsize                                  set by XCFGSET

Lengths and settings take 4 bytes and entry IDs 16, all big-endian. Consumers are sorted by name, so
a producer's records are adjacent. Names of any other form are ignored.
"""

from libc.stdint cimport uint64_t

from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id
from shards.types.stream cimport Group, Stream

cdef enum:
    DEFAULT_DURATION = 100      # seconds
    DEFAULT_MAXSIZE = 100


# The reserved group; NULL if the stream has none. O(log groups)
cdef Group *producers_find(const Stream *stream) noexcept nogil

# For loading Redis's own format. Each creates the group if it is missing. O(log n)
cdef void producers_add_record(Pool *pool, Stream *stream, const void *producer, size_t producer_n,
                               const void *token, size_t token_n, Id id) noexcept nogil
cdef void producers_add_settings(Pool *pool, Stream *stream, uint64_t duration,
                                 uint64_t maxsize) noexcept nogil
cdef void producers_set_counters(Pool *pool, Stream *stream, uint64_t added,
                                 uint64_t duplicates) noexcept nogil
