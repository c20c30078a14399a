"""Ends blocked commands, and cancels the runs of disconnected clients."""

from libc.stdint cimport uint8_t

from router.worker.dispatch.state cimport WorkerState
from sessions.core.session cimport Session

cdef int cancel_blocked(WorkerState worker, Session session, uint8_t action) except -1
cdef object unblock_client(WorkerState worker, Session session, bint error)
cdef int resolve_unblocks(WorkerState worker, Session session, bint done) except -1
cdef int cancel_runs(WorkerState worker, Session session) except -1
