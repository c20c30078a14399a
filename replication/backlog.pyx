"""The most recent bytes of the replication stream, shared by all replicas.

A block is a bytearray, or the start of a view of large data that was appended without a copy.
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.memoryview cimport PyMemoryView_GET_BUFFER
from libc.stdint cimport int64_t
from libc.string cimport memcpy

from protocol.native_knobs cimport Knob, at_least, knob

cdef int64_t BLOCK = 16 * 1024
BLOCK_BYTES = BLOCK
cdef Knob SHARED_MIN = knob("backlog-shared-bytes", 4 << 20, lowest=16 << 10)
SHARED_BYTES_MIN = SHARED_MIN.value
# Shared data stays whole until it is this many times as large as what is needed of it.
cdef int64_t SHARED_WASTE_MAX = 8


cdef inline const char *data_of(block) noexcept:
    if type(block) is bytearray:
        return PyByteArray_AS_STRING(block)
    return <const char *>PyMemoryView_GET_BUFFER(block).buf


@cython.final
cdef class Backlog:
    """Holds the stream between two offsets. An offset counts the bytes that precede it."""

    cdef readonly int64_t start, end
    cdef dict blocks            # by the offset at which they start
    cdef bytearray last

    def __init__(self, int64_t offset):
        self.start = self.end = offset
        self.blocks = {}

    @property
    def size(self):
        return self.end - self.start

    def append(self, bytes data not None):
        """O(len(data))"""
        cdef int64_t done = 0, used, n
        view = memoryview(data) if at_least(len(data), SHARED_MIN) else None
        while done < len(data):
            used = (self.end - self.start) % BLOCK
            if view is not None and used == 0 and len(data) - done >= BLOCK:
                self.blocks[self.end] = view[done:]
                self.end += BLOCK
                done += BLOCK
                continue
            if used == 0:
                self.last = self.blocks[self.end] = PyByteArray_FromStringAndSize(NULL, BLOCK)
            n = min(BLOCK - used, len(data) - done)
            memcpy(PyByteArray_AS_STRING(self.last) + used, PyBytes_AS_STRING(data) + done, n)
            self.end += n
            done += n

    def read(self, int64_t offset, int64_t bytes_max):
        """Up to `bytes_max` bytes that follow `offset`. O(bytes)"""
        cdef int64_t done = 0, at, n
        if not self.start <= offset <= self.end:
            raise IndexError("the offset is outside the backlog")
        cdef bytes data = PyBytes_FromStringAndSize(NULL, min(self.end - offset, bytes_max))
        while done < len(data):
            at = (offset + done - self.start) % BLOCK
            block = self.blocks[offset + done - at]
            n = min(BLOCK - at, len(data) - done)
            memcpy(PyBytes_AS_STRING(data) + done, data_of(block) + at, n)
            done += n
        return data

    def trim(self, int64_t offset):
        """Free the whole blocks that precede `offset`."""
        cdef int64_t before = self.start, at
        while self.start + BLOCK <= min(offset, self.end):
            del self.blocks[self.start]
            self.start += BLOCK
        first = self.blocks.get(self.start) if self.start > before else None
        if type(first) is memoryview and len(first) * SHARED_WASTE_MAX <= len(first.obj):
            for at in range(len(first) // BLOCK):
                self.blocks[self.start + at * BLOCK] = bytearray(first[at * BLOCK:][:BLOCK])

    def check(self):
        assert list(self.blocks) == list(range(self.start, self.end, BLOCK))
