"""The RDB loader, declared here so that a replica can reuse its parser; see loader.pyx."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from persistence.rdb.chunked cimport ChunkedValue, Purpose
from persistence.rdb.decoded cimport Decoded
from persistence.rdb.dialect cimport OPCODE_NO_EVICT
from persistence.rdb.rdb cimport OPCODE_EXPIRETIME, OPCODE_EXPIRETIME_MS, OPCODE_FREQ, OPCODE_IDLE
from persistence.rdb.reader cimport Reader
from shards.keyspace.keyspace cimport Key, Keyspace

cdef class RdbLoader:
    cdef Keyspace keyspace
    cdef Py_buffer view
    cdef Reader reader
    cdef const uint8_t *start
    cdef const uint8_t *summed          # up to here `checksum` covers the file
    cdef uint64_t checksum
    cdef bytes slots
    cdef bint preamble
    cdef bint replace
    cdef bint checked
    cdef bint relaxed
    cdef dict templates                 # see templates.pxd
    cdef bint has_no_evict              # a key has had that flag
    cdef bint is_blessed                # the next key has the flag NO-EVICT
    cdef uint32_t selected              # the logical database
    cdef uint32_t database              # physical
    cdef int64_t expire_ms              # of the next key
    cdef int64_t idle_seconds
    cdef int frequency
    cdef bint chunked
    cdef bint partial
    cdef bint drops_long
    cdef ChunkedValue long_value        # the one that is being read, or None
    cdef bytes long_key
    cdef uint8_t long_type              # as in the file
    cdef readonly dict spans            # of the long module values
    cdef readonly int version           # of the file; 0: not known yet
    cdef readonly bint done
    cdef readonly uint64_t loaded       # keys
    cdef readonly uint64_t expired      # keys that had, and were left out
    cdef readonly list empty            # keys without elements, which are left out
    cdef readonly set blessed           # (database, has a TTL) of the keys with that flag
    cdef readonly list aux              # (name, value)
    cdef readonly list libraries        # of functions: their texts
    cdef readonly list remarks          # for the log

    cdef void sum_up(self) noexcept
    cdef void forget_label(self) noexcept
    cdef const uint8_t *take(self, size_t n) except NULL
    cdef uint64_t length(self) except? 0x5348
    cdef bytes string(self)
    cdef int read_signature(self) except -1
    cdef int read_next(self) except -1
    cdef int read_end(self) except -1
    cdef int drop_no_evict(self) except -1
    # `type` is the byte in the file. False: the value is broken, unsupported or empty.
    cdef bint skip(self, uint8_t type) except -1
    cdef bint decode(self, uint8_t type, uint32_t database, Decoded *decoded) except -1
    cdef int read_key(self, uint8_t type) except -1
    cdef int read_value(self, uint8_t type, const Key *key) except -1
    cdef int begin_long_value(self, uint8_t type, const Key *key, Purpose purpose) except -1
    # Read its next chunk. False: the input has run out.
    cdef bint read_chunk(self) except -1
    cdef int end_long_value(self) except -1
    cdef int refuse_key_metadata(self) except -1
    cdef int refuse(self, uint8_t type, const Key *key) except -1


cdef inline bint is_label(uint8_t opcode) noexcept nogil:
    """Whether an opcode describes the next key."""
    return opcode in (
        OPCODE_EXPIRETIME_MS, OPCODE_EXPIRETIME, OPCODE_FREQ, OPCODE_IDLE, OPCODE_NO_EVICT)
