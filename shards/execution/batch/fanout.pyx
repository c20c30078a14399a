"""Shared replies; see fanout.pxd."""

cimport cython
from libc.string cimport memcmp, memcpy

from shards.memory.blob cimport blob_new, blob_release


@cython.final
cdef class SharedReply:
    """Holds one reference to its blob."""

    def __dealloc__(self):
        if self.blob != NULL:
            blob_release(self.blob)


cdef SharedReply share_reply(SharedReply earlier, const char *data, size_t n):
    if earlier is not None and earlier.blob.length == n and memcmp(earlier.blob.data, data, n) == 0:
        return earlier
    cdef SharedReply reply = SharedReply()
    reply.blob = blob_new(n, n, False)
    memcpy(<char *>reply.blob.data, data, n)
    return reply
