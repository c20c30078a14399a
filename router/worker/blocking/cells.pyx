"""See cells.pxd."""

cimport cython
from libc.stdint cimport int64_t

from actors.ipc.delegations cimport (
    CELL_ARMED, CELL_CLOSED, CELL_TAKEN, CELLS_MAX, Delegations, WorkerRow, delegations_in,
    shared_store,
)
from actors.ipc.page cimport atomic_add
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

    cdef int64_t arm(self, int index, shards) except -1:
        cdef WorkerRow *row = self.row()
        row.last_tag += 1
        shared_store(&row.cells[index], row.last_tag << 16 | CELL_ARMED)
        for shard in shards if self.stale else ():
            self.stale.pop((index, shard), None)
        return row.last_tag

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

    def __len__(self):
        """The cells in use."""
        return self.count - len(self.free)

    def check(self):
        """Raise AssertionError if a cell or a slot mark of this worker is invalid. O(slots)"""
        cdef WorkerRow *row = self.row()
        cdef int64_t mark, state, tag, latest = self.dispatcher.sequencer.latest()
        cdef set free = set(self.free), tags = set()
        cdef int index
        assert len(free) == len(self.free) and free <= set(range(self.count))
        for index in range(self.count):
            tag, state = row.cells[index] >> 16, row.cells[index] & 0xFFFF
            if index in free:
                assert tag == state == 0
            else:
                assert 0 < tag <= row.last_tag and tag not in tags
                assert state == <int>CELL_CLOSED or not <int>CELL_ARMED < state < <int>CELL_TAKEN
                tags.add(tag)
        assert all([0 <= key[0] < self.count for key in self.stale])
        assert self.has_timer or not self.stale
        assert self.has_timer or row.is_counted == (len(tags) > 0)
        assert len(tags) == 0 or 0 < row.is_counted <= shared_of(self.dispatcher).active
        for mark in row.any_slot:       # MARKING is set only while a round is being sent
            assert 0 <= mark <= latest
        for mark in row.slots:
            assert 0 <= mark <= latest
