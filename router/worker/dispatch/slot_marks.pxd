"""Publishes which slots a round uses, for delegated blocking commands (actors/ipc/delegations).

    begin_marks     before the round has a position
    end_marks       afterwards

A mark may be too wide or too late, which only costs a wake-up its shortcut.
"""

from libc.stdint cimport int64_t

from router.worker.dispatch.state cimport WorkerState

# Both cover the batches that leave. O(shards); while commands are delegated, O(arguments).
cdef void begin_marks(WorkerState worker) noexcept
cdef void end_marks(WorkerState worker, int64_t position, int64_t span) noexcept
