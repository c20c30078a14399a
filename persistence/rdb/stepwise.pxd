"""Decodes a large module value of an RDB file in short steps, so that clients are served meanwhile.

A type that registers no subclass of Steps is decoded at once. The input must stay where it is.
"""

from libc.stdint cimport uint32_t, uint64_t

from persistence.rdb.decoded cimport Decoded
from persistence.rdb.reader cimport Reader
from shards.keyspace.store cimport Store
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport Decoder
from shards.types.kinds cimport EntryType

cdef class Steps:
    cdef Reader reader
    cdef Pool pool              # its own, since the database may go away between steps
    cdef uint64_t total
    cdef Decoder decoder
    cdef EntryType type
    cdef void *value            # set when it is complete and valid; the subclass frees it
    # Work for a few milliseconds, and return whether more remains.
    cdef bint step(self) except -1

cdef int register_steps(EntryType type, kind) except -1
# For the module value at the reader, which stays as it is. None if its type has no steps.
cdef Steps steps_for(const Reader *reader)
# Like `decode_value`, after the last step. False: it is invalid, and the reader has not moved.
cdef bint take_value(Steps steps, Store *store, uint32_t database, Reader *reader,
                     Decoded *decoded) noexcept
