"""Commands that a shard returns: scripts that need other shards, and moved blocked commands."""

from libc.stdint cimport int32_t

from protocol.envelope cimport PartHeader
from protocol.table cimport CommandSpec
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.ring cimport Pending
from sessions.core.session cimport Session

cdef bint stops_pipeline(WorkerState worker, Session session, int32_t shard,
                         const CommandSpec *spec, const char *raw, size_t length) except -1
cdef bint in_backoff(WorkerState worker, Session session) except -1
cdef bint may_follow_script(WorkerState worker, Session session, const CommandSpec *spec,
                            const char *raw) except -1
cdef bint runs_in_worker(WorkerState worker, Session session, int32_t shard) noexcept
cdef int take_returned(WorkerState worker, Session session, const Pending *pending,
                       const PartHeader *part, const char *raw) except -1
cdef int take_returned_pipeline(WorkerState worker, Session session, const char *raw,
                                size_t n) except -1
cdef int reroute(WorkerState worker, Session session) except -1
