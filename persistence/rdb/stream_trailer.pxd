"""Encodes what follows a stream's nodes in an RDB file: its counters and consumer groups.

A Trailer is that encoding as of one moment, written later and in pieces. Names and short lists of
pending entries are encoded at once. A long list is noted as ranges of IDs, and a range is encoded
when its turn comes, or just before an ID in it changes.

Contract
1. A zeroed Trailer is empty.
2. The owner passes each PendingChange of the stream to `trailer_touch`, and calls `trailer_leave`
   before the stream is freed.
"""

from libc.stdint cimport uint64_t

from persistence.rdb.encode cimport Compression
from protocol.buffer cimport Buffer
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id, IdTree
from shards.types.stream cimport PendingChange, Stream

cdef struct Trailer:
    Buffer text                 # all but the ranges
    Buffer ranges               # in the order of the output
    IdTree lists                # (a tree's address, the index of its first range) -> their number
    Pool pool                   # of `lists`
    uint64_t pool_total
    size_t text_written
    size_t ranges_written
    size_t copied_bytes         # of ranges that are not written yet

# The 16 bytes that stand for an ID.
cdef void raw_id(Id id, char *out) noexcept nogil
# All of it at once. `active`: with the times when consumers were last active. O(n)
cdef void encode_stream_trailer(Buffer *out, const Stream *stream, Compression compress,
                                bint active) noexcept nogil

# O(consumers + pending entries / IDTREE_FANOUT)
cdef void trailer_freeze(Trailer *trailer, const Stream *stream) noexcept nogil
# These two return how many bytes they have copied. O(log n), and O(n)
cdef size_t trailer_touch(Trailer *trailer, const PendingChange *change) noexcept nogil
cdef size_t trailer_leave(Trailer *trailer) noexcept nogil
# Write until `out` has about `limit` bytes. True: all is written.
cdef bint trailer_write(Trailer *trailer, Buffer *out, size_t limit) noexcept nogil
cdef void trailer_free(Trailer *trailer) noexcept nogil
# Every invariant. O(n). AssertionError.
cdef int trailer_check(const Trailer *trailer) except -1
