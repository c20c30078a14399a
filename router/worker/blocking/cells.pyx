"""See cells.pxd."""

cimport cython
from libc.stdint cimport int64_t

from actors.ipc.delegations cimport CELLS_MAX, Delegations, WorkerRow, delegations_in, shared_store
from actors.ipc.page cimport atomic_add, atomic_load
from router.worker.dispatch.dispatch cimport WorkerDispatcher

STALE_SECONDS = 0.005


cdef inline Delegations *shared_of(WorkerDispatcher dispatcher) noexcept:
    return delegations_in(dispatcher.sequencer.base, dispatcher.sequencer.size)


cdef void set_counted(WorkerDispatcher dispatcher, bint is_counted) noexcept:
    cdef Delegations *shared = shared_of(dispatcher)
    cdef WorkerRow *row = &shared.workers[dispatcher.outbox.worker]
    if row.is_counted != is_counted:
        row.is_counted = is_counted
        atomic_add(&shared.active, 1 if is_counted else -1)


@cython.final
cdef class Cells:
    def __init__(self, WorkerDispatcher dispatcher not None, loop):
        self.dispatcher = dispatcher
        self.loop = loop
        self.count_max = CELLS_MAX
        self.free = []
        self.stale = {}

    cdef WorkerRow *row(self) noexcept:
        return &shared_of(self.dispatcher).workers[self.dispatcher.outbox.worker]

    cdef int allocate(self) except -2:
        set_counted(self.dispatcher, True)
        if self.free:
            return self.free.pop()
        if self.count >= self.count_max:
            return -1
        self.count += 1
        return self.count - 1

    cdef int64_t arm(self, int index, int confirmations, shards) except -1:
        cdef WorkerRow *row = self.row()
        row.last_tag += 1
        shared_store(&row.cells[index], row.last_tag << 16 | confirmations)
        for shard in shards if self.stale else ():
            self.stale.pop((index, shard), None)
        return row.last_tag

    cdef bint has_listeners(self, int shard) noexcept:
        return atomic_load(&shared_of(self.dispatcher).shards[shard].has_listeners) != 0

    cdef int release(self, int index, id, list shards) except -1:
        shared_store(&self.row().cells[index], 0)
        self.free.append(index)
        for shard in shards:
            self.stale[index, shard] = id
        if not self.has_timer and (self.stale or len(self.free) == self.count):
            self.has_timer = True
            self.loop.call_later(STALE_SECONDS, self._clean_up)
        return 0

    def _clean_up(self):
        self.has_timer = False
        stale, self.stale = self.stale, {}
        for (_, shard), id in stale.items():
            self.dispatcher.send_turn(shard, id, True)
        set_counted(self.dispatcher, len(self.free) < self.count)
