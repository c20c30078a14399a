"""A worker's cells in shared memory, one for each delegated command (actors/ipc/delegations).

The shard that serves a command forgets it at once. The others forget it when the cell is next used
there, which usually saves a message. After STALE_SECONDS they are told.
"""

from libc.stdint cimport int64_t

from actors.ipc.delegations cimport WorkerRow
from router.worker.dispatch.dispatch cimport WorkerDispatcher

cdef class Cells:
    cdef WorkerDispatcher dispatcher
    cdef object loop
    cdef list free              # indexes, the latest last
    cdef public int count_max   # CELLS_MAX, or less for a test
    cdef int count              # of the indexes ever used
    cdef dict stale             # (index, shard) -> ID of a finished command
    cdef bint has_timer

    cdef WorkerRow *row(self) noexcept
    # The index of a free cell; -1 if there is none.
    cdef int allocate(self) except -2
    # Give the cell a new tag, which is returned.
    cdef int64_t arm(self, int index, shards) except -1
    # `shards` have yet to forget the command.
    cdef int release(self, int index, id, list shards) except -1
