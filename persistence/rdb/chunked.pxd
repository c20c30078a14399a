"""Reads one long RDB value of any type in chunks, so that it needs no long step and no full copy.

The type's ordinary `decode` or `skip` hook runs in a greenlet, with a Reader whose Feed suspends it
at the end of each chunk.

Contract
1. A chunk is copied, so the caller may reuse it as soon as `feed` returns.
2. The value is allocated in its database, which must not be flushed before `done` or `close`.
3. CHECK accepts what DECODE does, but keeps only 8 bytes per member and 40 per pending entry. The
   exceptions are JSON documents and vector sets, which it builds.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from persistence.rdb.decoded cimport Decoded
from persistence.rdb.reader cimport Feed, Reader
from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.memory.allocation cimport Pool
from shards.memory.blob cimport Blob

cdef enum Purpose:
    SKIP
    CHECK
    DECODE

cdef enum:
    HASH_LISTS = 64

cdef struct Task:               # all that the greenlet sees, so that it keeps no object alive
    Feed feed                   # first, so that its address is the task's
    Reader reader
    Store *store
    uint32_t database
    uint8_t type
    Purpose purpose
    size_t wanted               # the bytes that the suspended decoder waits for
    bint is_closed
    bint is_valid
    Decoded decoded             # owned until the caller takes it, as is `blob`
    Blob *blob                  # instead of `decoded.text`; or NULL
    uint64_t seed[2]
    Buffer hashes[HASH_LISTS]   # CHECK: of the members

cdef class ChunkedValue:
    cdef Task task
    cdef Keyspace keyspace
    cdef object fiber
    cdef Buffer window          # the unread rest of the earlier chunks, and the current one
    cdef Pool *pool
    cdef uint64_t pool_bytes    # as the decoder last saw them
    cdef uint64_t consumed
    cdef bint done

    # Do a short step of work, and return how many of the `n` bytes it has used.
    cdef size_t feed(self, const uint8_t *data, size_t n) except? 0
    # Free whatever has been decoded and not taken. O(value)
    cdef int close(self) except -1

cdef ChunkedValue chunked_value(Keyspace keyspace, uint32_t database, uint8_t type, Purpose purpose)
# Whether the value at the reader should be read in chunks. `if_cut`: the answer if the input ends
# before that is clear. O(1), as it looks at a bounded part
cdef bint is_long_value(const Reader *reader, uint8_t type, bint if_cut) noexcept
