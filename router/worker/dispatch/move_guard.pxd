"""Stops a client in front of a command that could overtake a woken cross-shard move.

router/worker/blocking/fences resumes it. Call the guards only if `some_move_is_blocked`.
"""

from actors.ipc.move_targets cimport MoveTargets, move_targets_in
from actors.ipc.page cimport atomic_load
from protocol.table cimport CommandSpec
from router.worker.dispatch.state cimport WorkerState
from sessions.core.session cimport Session

cdef enum:
    ALL_SLOTS = -1              # in place of a slot

# Whether the session has been stopped in front of the scanned command, or of its EXEC.
cdef bint guard_command(WorkerState worker, Session session, const CommandSpec *spec,
                        const char *raw) except -1
cdef bint guard_watch(WorkerState worker, Session session, const CommandSpec *spec,
                      const char *raw) except -1
cdef bint guard_exec(WorkerState worker, Session session) except -1
# Publish the order of a transaction's writes, for the moves that it wakes.
cdef int publish_write_order(WorkerState worker, const char *headers, size_t count) except -1
# The slots for which the scanned command needs a fence; None if there are none.
cdef list targets_used(WorkerState worker, const CommandSpec *spec, const char *raw)
# Publish the slots of the scanned command, which may block in one shard, until its reply.
cdef int link_command(WorkerState worker, Session session, const CommandSpec *spec,
                      const char *raw) except -1
cdef int unlink_command(WorkerState worker, Session session) except -1
# A blocked command links these slots (1), or no longer does (-1).
cdef int count_links(WorkerState worker, slots, int change) except -1


cdef inline MoveTargets *move_targets(WorkerState worker) noexcept:
    return move_targets_in(worker.sequencer.base, worker.sequencer.size)


cdef inline bint some_move_is_blocked(WorkerState worker) noexcept:
    return atomic_load(&move_targets(worker).used_rows) != 0
