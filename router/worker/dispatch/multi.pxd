"""MULTI, EXEC and WATCH: queues commands, and decides where a block runs."""

from protocol.table cimport CommandSpec
from router.worker.dispatch.state cimport WorkerState
from sessions.core.session cimport Session

cdef int queue_command(WorkerState worker, Session session, const CommandSpec *spec,
                       const char *raw, size_t length) except -1
cdef int route_exec(WorkerState worker, Session session, const char *raw) except -1
cdef int route_watch(WorkerState worker, Session session, const CommandSpec *spec,
                     const char *raw) except -1
cdef int route_unwatch(WorkerState worker, Session session) except -1
# Whether the coordinator has yet to answer one of the client's requests. O(runs in flight)
cdef bint awaits_coordinator(Session session) noexcept
