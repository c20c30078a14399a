"""Copies a large module value to another shard in pieces, each of which is decoded on arrival.

Its key must be locked, since there is no copy-on-write. A type that registers no Sender and
Receiver is decoded in one step.
"""

from protocol.buffer cimport Buffer
from shards.memory.allocation cimport Pool
from shards.types.kinds cimport EntryType

cdef class Sender:
    cdef EntryType type
    cdef const void *value
    # Append the next piece, about as costly as `size` bytes of a collection; at the end nothing.
    cdef int write(self, Buffer *out, size_t size) except -1

cdef class Receiver:
    cdef EntryType type
    cdef void *value            # the caller's; its footprint and free hooks work after each piece
    # Take a piece, and return whether more must follow.
    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1

cdef int register_streaming(EntryType type, sender, receiver) except -1
# For a type whose `encode` passes only its tables to `save_string`, and whose `decode` passes them
# only to `fill_table` (persistence/rdb/module_io).
cdef int register_table_streaming(EntryType type) except -1

cdef Sender new_sender(EntryType type, const void *value)       # None if the type has none
cdef Receiver new_receiver(EntryType type)
