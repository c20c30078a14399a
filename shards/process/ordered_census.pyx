"""A Census that also publishes how far transactions have got (actors/ipc/live_counts, rule 3)."""

cimport cython
from libc.stdint cimport int64_t, uint32_t

from actors.ipc.live_counts cimport LiveCounts, counts_fence
from actors.ipc.page cimport atomic_store
from shards.execution.batch.executor cimport Executor
from shards.execution.state.locks cimport MODE_ALONE, MODE_CHANGES
from shards.keyspace.census cimport Census


cdef inline bint has_writers(const uint32_t *by_mode) noexcept:
    return by_mode[<int>MODE_CHANGES] or by_mode[<int>MODE_ALONE]


@cython.final
cdef class OrderedCensus(Census):
    """The executor must have joined the rounds."""

    cdef Executor executor
    cdef const int64_t *admitted

    def __init__(self, Executor executor not None, LiveCounts counts not None, int shard):
        Census.__init__(self, executor.runner.keyspace, counts, shard)
        self.executor = executor
        self.admitted = &executor.inbox.rounds.progress[shard].admitted

    cpdef void publish(self) noexcept:
        cdef Executor executor = self.executor
        cdef int64_t written = executor.parked.written
        # A script or an EXEC may send a message before it ends.
        if executor.locks.position > self.admitted[0] or executor.answers.running is not None:
            written = executor.locks.position
        if written > self.row.written:
            atomic_store(&self.row.written, written)
            counts_fence()
        Census.publish(self)
        atomic_store(&self.row.used_memory, (
            executor.store.used_memory + executor.runner.memory_limit.search_bytes
            + executor.tracking.table.bytes))
        if not has_writers(executor.locks.holding) and not has_writers(executor.locks.wanting):
            counts_fence()
            atomic_store(&self.row.settled, self.admitted[0])
