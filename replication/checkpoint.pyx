"""The checkpoint from which a primary's replicator resumes the history after a crash.

It holds the end of the backlog, and each ring's merged position at that offset. Both are in shared
memory, and are saved before the data is sent to any replica. The shards keep their rings.
"""

import marshal
from collections import namedtuple

from replication.backlog import Backlog

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport int64_t
from libc.string cimport memcpy
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

from actors.ipc.confirmations cimport word_swap

cdef extern from "marshal.h":
    bytes PyMarshal_WriteObjectToString(object, int)

cdef enum:
    TAIL = 4 << 20              # of the backlog; a replica that is further behind needs a full sync
    BUFFER_BYTES = 8 << 20      # twice that, so an interrupted append cannot overwrite the tail
    SLOT_BYTES = 256 << 10
    MARSHAL_VERSION = 2         # later ones look for shared references, which takes twice as long

cdef struct Shared:
    int64_t slot                # the valid one + 1
    int64_t is_used
    char slots[2][SLOT_BYTES]
    char buffer[BUFFER_BYTES]

TAIL_BYTES = TAIL
Saved = namedtuple("Saved", "replid replid2 second_offset start offset cursors")


@cython.final
cdef class Checkpoint:
    cdef Shared *shared         # owned mapping
    cdef int64_t start, end     # of the tail

    def __cinit__(self):
        cdef void *shared = mmap(
            NULL, sizeof(Shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0)
        if shared == MAP_FAILED:
            raise MemoryError("cannot map shared memory for the replication checkpoint")
        self.shared = <Shared *>shared

    def __dealloc__(self):
        if self.shared != NULL:
            munmap(self.shared, sizeof(Shared))

    @property
    def is_used(self):
        return self.shared.is_used != 0

    def use(self, bint is_used):
        word_swap(&self.shared.is_used, is_used)
        if not is_used:
            word_swap(&self.shared.slot, 0)

    def save(self, history, tuple cursors not None, bytes data not None=b""):
        cdef int64_t offset = history.offset, length = len(data)
        cdef bint has_backlog = history.backlog is not None
        if not has_backlog or length > TAIL:
            self.start, length = offset, 0
        elif self.end != offset - length:
            self.start = offset - length
        self.end, self.start = offset, max(self.start, offset - <int64_t>TAIL)
        cdef int64_t at = <size_t>(offset - length) % <size_t>BUFFER_BYTES
        cdef int64_t first = min(length, <int64_t>BUFFER_BYTES - at)
        memcpy(self.shared.buffer + at, PyBytes_AS_STRING(data), first)
        memcpy(self.shared.buffer, PyBytes_AS_STRING(data) + first, length - first)
        cdef bytes record = PyMarshal_WriteObjectToString(
            (history.replid, history.replid2, history.second_offset, self.start, offset, cursors),
            MARSHAL_VERSION)
        cdef int64_t slot = self.shared.slot % 2
        if not has_backlog or len(record) > SLOT_BYTES:
            word_swap(&self.shared.slot, 0)
        else:
            memcpy(self.shared.slots[slot], PyBytes_AS_STRING(record), len(record))
            word_swap(&self.shared.slot, slot + 1)

    def forget(self):
        word_swap(&self.shared.slot, 0)
        self.end = -1

    def load(self):
        if not self.shared.slot:
            return None
        return Saved._make(marshal.loads(self.shared.slots[self.shared.slot - 1][:SLOT_BYTES]))

    def restore(self, saved, history):
        self.start, self.end = saved.start, saved.offset
        cdef int64_t at = <size_t>self.start % <size_t>BUFFER_BYTES, length = self.end - self.start
        cdef int64_t first = min(length, <int64_t>BUFFER_BYTES - at)
        backlog = Backlog(self.start)
        backlog.append(self.shared.buffer[at:at + first])
        backlog.append(self.shared.buffer[:length - first])
        history.replid, history.replid2 = saved.replid, saved.replid2
        history.second_offset, history.offset = saved.second_offset, saved.offset
        history.backlog = backlog
