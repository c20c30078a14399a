"""Lets the clients of one batch track keys, although its transaction is no single client's.

The worker sends a tag with each command. Where it matters whose command a write came from, a
SHARDIS.BEHALF goes in front of it: a read is tracked for that client, and NOLOOP spares it.
"""

from libc.stdint cimport uint32_t, uint64_t

from protocol.envelope cimport CommandHeader
from protocol.table cimport NativeTable
from sessions.buffers.queue cimport CommandQueue, add_command

cdef enum:                      # a tag is a client ID and these bits
    TAG_TRACKS = 1
    TAG_NOLOOP = 2
    TAG_BITS = 2


cdef inline CommandQueue with_callers(CommandQueue writes, NativeTable table, list ends,
                                      const uint64_t *tags, uint32_t untracked):
    """Insert the markers. `ends` has the number of writes after each command. O(bytes)

    A write with one of the `untracked` flags needs no marker, except for NOLOOP.
    """
    cdef CommandQueue marked = CommandQueue.__new__(CommandQueue)
    cdef const CommandHeader *header
    cdef const char *raw = writes.raw.data
    cdef uint32_t at = 0, end, flags
    cdef Py_ssize_t i
    cdef int slot
    for i, end in enumerate(ends):
        slot = -1
        while at < min(end, writes.count):
            header = writes.header(at)
            flags = table.specs[header.id].flags
            if header.slot != slot and (tags[i] & TAG_NOLOOP or not flags & untracked):
                slot = header.slot
                add_command(marked, table, [b"SHARDIS.BEHALF", b"%d" % tags[i]], 0)
                (<CommandHeader *>marked.header(marked.count - 1)).slot = header.slot
            marked.add(header, raw, flags, 0)
            raw += header.length
            at += 1
    return marked
