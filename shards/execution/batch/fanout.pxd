"""One copy of a reply that many unblocked clients get, such as all readers of a stream."""

from shards.memory.blob cimport Blob

cdef class SharedReply:
    cdef Blob *blob

# The earlier reply, which may be None, if it has these bytes. Otherwise a new copy of them.
cdef SharedReply share_reply(SharedReply earlier, const char *data, size_t n)
