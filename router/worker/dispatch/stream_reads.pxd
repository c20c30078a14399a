"""Splits a nonblocking XREAD of many streams by shard, as the coordinator does with MGET.

Each stream is an Item. Until the request is sent, its `reply` points to its ID argument.
"""

from libc.stdint cimport uint16_t, uint32_t

from protocol.resp cimport Scan
from protocol.table cimport NativeTable
from router.worker.dispatch.keyless cimport Item, Slice
from sessions.buffers.queue cimport CommandQueue

# The number of streams in a scanned command, or 0 if it is not to be split. O(streams)
cdef uint32_t count_streams(NativeTable table, uint16_t id, const Scan *scan,
                            const char *raw) except? 0
cdef void list_streams(Item *items, uint32_t count, uint16_t id, const Scan *scan,
                       const char *raw) noexcept
# Add the command for a list of `count` items. `head` is the RESP of the `argc` first arguments.
cdef void add_stream_read(CommandQueue queue, const Item *first, uint32_t count,
                          const char *request, Slice head, uint32_t argc) noexcept
# Point each item at its part of a reply, which may be empty. Return how many have one, or -1.
cdef Py_ssize_t match_streams(Item *item, const char *request, Slice reply) noexcept
