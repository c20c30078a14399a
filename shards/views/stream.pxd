"""Streams for handlers: the view of Python's, and how entries are written to a reply."""

from libc.stdint cimport uint64_t

from protocol.buffer cimport Buffer
from shards.keyspace.store cimport Key
from shards.keyspace.keyspace cimport Keyspace
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id
from shards.types.stream cimport Consumer, Group, Stream, StreamCursor
from shards.views.view cimport View


# `ms-sequence`, or `ms` with the sequence `missing`. With `is_partial`, also `ms-*`, which sets it.
cdef bint parse_id(const char *text, size_t n, uint64_t missing, Id *id,
                   bint *is_partial) noexcept nogil
# These raise CommandError. A bound may also be `-`, `+`, or `(` and an ID to exclude.
cdef int require_id(const char *text, size_t n, Id *id) except -1
cdef int require_bound(const char *text, size_t n, bint is_start, Id *id) except -1

cdef int format_number(char *out, uint64_t value) noexcept nogil    # how many bytes
cdef int format_id(char *out, Id id) noexcept nogil                 # likewise
cdef void reply_id(Buffer *out, Id id) noexcept nogil
cdef void reply_entry(Buffer *out, const StreamCursor *cursor) noexcept nogil   # its id and fields
# The entries low..high, at most `count` of them (0: all), as an array; how many there are.
cdef uint64_t reply_entries(Buffer *out, const Stream *stream, Id low, Id high, uint64_t count,
                            bint reverse) noexcept nogil


cdef class StreamView(View):

    cdef Stream *stream(self) except NULL
    cdef Stream *changing(self) except NULL
    cdef Pool *pool(self) noexcept
    cdef Group *group(self, Stream *stream, bytes name) except NULL
    cdef Consumer *consumer(self, Group *group, bytes name) except NULL

# The view of a stream that is already open. No access is counted.
cdef StreamView view_of(Keyspace keyspace, const Key *key)
