"""The most recent bytes of the replication stream, shared by all replicas.

    start            memory_start                 end
      | in a spill file | in memory, as segments    |

A segment is an anonymous mapping, so its pages return to the kernel when it is freed; or the start
of a view of large data that was appended without a copy, whose pages return too once nobody else
refers to it. Freed mappings are reused until `free_spares`, because new pages cost page faults.
replication/spill.py keeps the part before `memory_start`.
"""

import mmap

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.memoryview cimport PyMemoryView_GET_BUFFER
from cpython.ref cimport PyObject
from libc.stdint cimport int64_t
from libc.string cimport memcpy

from protocol.native_knobs cimport Knob, at_least, knob, observed
from shards.memory.moves cimport release_range

cdef extern from "Python.h":
    Py_ssize_t reference_count "Py_REFCNT"(PyObject *)

# The unit of trimming, as in Redis.
cdef int64_t BLOCK = 16 * 1024
BLOCK_BYTES = BLOCK
cdef Knob SEGMENT = knob("backlog-segment-bytes", 256 << 10, lowest=8 << 10)
SEGMENT_BYTES = SEGMENT.value
cdef Knob SHARED_MIN = knob("backlog-shared-bytes", 4 << 20, lowest=16 << 10)
SHARED_BYTES_MIN = SHARED_MIN.value
# Shared data stays whole until it is this many times as large as what is needed of it.
cdef int64_t SHARED_WASTE_MAX = 8
cdef int64_t SPILLED_WASTE_MAX = 2
cdef int64_t SPARE_BYTES_MAX = 16 << 20


cdef inline char *data_of(segment) noexcept:
    return <char *>PyMemoryView_GET_BUFFER(segment).buf


cdef inline bint is_shared(segment) noexcept:
    return PyMemoryView_GET_BUFFER(segment).readonly


@cython.final
cdef class Backlog:
    """Holds the stream between two offsets. An offset counts the bytes that precede it."""

    cdef readonly int64_t start, end
    cdef int64_t first          # the offset of the first segment
    cdef int64_t released       # shared data has returned its pages before this offset
    cdef dict segments          # memoryviews, by the offset at which they start
    cdef object last
    cdef list spares

    def __init__(self, int64_t offset):
        self.start = self.end = self.first = self.released = offset
        self.segments = {}
        self.spares = []

    @property
    def size(self):
        return self.end - self.start

    @property
    def memory_start(self):
        """The lowest offset that `read` accepts."""
        return max(self.start, self.first)

    def append(self, bytes data not None):
        """O(len(data))"""
        cdef int64_t done = 0, size = SEGMENT.value, used, n
        view = memoryview(data) if at_least(len(data), SHARED_MIN) else None
        while done < len(data):
            used = (self.end - self.first) % size
            if view is not None and used == 0 and len(data) - done >= size:
                self.segments[self.end] = view[done:]
                self.end += size
                done += size
                continue
            if observed(used == 0, SEGMENT):
                self.last = self.segments[self.end] = self._new_segment()
            n = min(size - used, len(data) - done)
            memcpy(data_of(self.last) + used, PyBytes_AS_STRING(data) + done, n)
            self.end += n
            done += n

    cdef _new_segment(self):
        if self.spares:
            return self.spares.pop()
        return memoryview(mmap.mmap(-1, SEGMENT.value, mmap.MAP_PRIVATE))

    def read(self, int64_t offset, int64_t bytes_max):
        """Up to `bytes_max` bytes that follow `offset`. O(bytes)"""
        cdef int64_t done = 0, size = SEGMENT.value, at, n
        if not max(self.start, self.first) <= offset <= self.end:
            raise IndexError("the offset is outside the backlog's memory")
        cdef bytes data = PyBytes_FromStringAndSize(NULL, min(self.end - offset, bytes_max))
        while done < len(data):
            at = (offset + done - self.first) % size
            segment = self.segments[offset + done - at]
            n = min(size - at, len(data) - done)
            memcpy(PyBytes_AS_STRING(data) + done, data_of(segment) + at, n)
            done += n
        return data

    def oldest(self, int64_t until):
        """The first segment's offset, and the full segments that end by `until`. O(segments)

        Another thread may read them. A segment changes only after all of it has been trimmed.
        """
        cdef int64_t size = SEGMENT.value
        offsets = range(self.first, min(until, self.end) - size + 1, size)
        return self.first, [self.segments[offset][:size] for offset in offsets]

    def trim(self, int64_t offset):
        """Discard the whole blocks that precede `offset`. O(segments freed)"""
        self.start += max(min(offset, self.end) - self.start, 0) // BLOCK * BLOCK
        self._free_before(self.start, SPARE_BYTES_MAX, SHARED_WASTE_MAX)

    def release(self, int64_t offset):
        """Free the segments that precede `offset`, which a file now has. O(segments freed)"""
        self._free_before(min(offset, self.end), 0, SPILLED_WASTE_MAX)

    cdef _free_before(self, int64_t offset, int64_t spare_bytes_max, int64_t waste_max):
        cdef int64_t before = self.first, size = SEGMENT.value, at
        if offset - before >= SHARED_MIN.value:
            spare_bytes_max = 0     # the data that takes its place is probably shared
        while self.first + size <= offset:
            segment = self.segments.pop(self.first)
            self.first += size
            if is_shared(segment):
                self._release_pages(segment, size)
            elif len(self.spares) * size < spare_bytes_max:
                self.spares.append(segment)
        view = self.segments.get(self.first) if self.first > before else None
        if view is not None and is_shared(view) and len(view) * waste_max <= len(view.obj):
            for at in range(len(view) // size):
                segment = self.segments[self.first + at * size] = self._new_segment()
                memcpy(data_of(segment), data_of(view) + at * size, size)

    cdef _release_pages(self, view, int64_t size):
        """Return the pages of shared data up to the end of this segment, which precedes `first`."""
        cdef bytes data = view.obj
        cdef const char *floor = PyBytes_AS_STRING(data)
        cdef const char *last = data_of(view) + size
        cdef int64_t length = min(self.first - self.released, <int64_t>(last - floor))
        if reference_count(<PyObject *>data) == 2:      # `data`, and all views together
            release_range(floor, last - length, last)
            self.released = self.first

    def free_spares(self, int64_t kept_bytes):
        del self.spares[kept_bytes // SEGMENT.value:]

    def check(self):
        cdef int64_t size = SEGMENT.value
        assert list(self.segments) == list(range(self.first, self.end, size))
        assert self.start - size < self.first <= self.end and self.start <= self.end
        assert (len(self.spares) - 1) * size < SPARE_BYTES_MAX
        assert not {id(one) for one in self.spares} & {id(one) for one in self.segments.values()}
