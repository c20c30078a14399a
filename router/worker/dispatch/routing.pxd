"""Chooses the shard of a command."""

from libc.stdint cimport int32_t, uint16_t, uint32_t

from protocol.envelope cimport CommandHeader
from protocol.table cimport CommandSpec
from router.worker.dispatch.state cimport WorkerState
from sessions.core.session cimport Session

cdef enum:                      # in place of a shard
    ANY_SHARD = 0
    SEVERAL_SHARDS = -1
    KEYLESS = -2                # it may publish, and no key says where: see `route_keyless`

cdef int32_t route(WorkerState worker, Session session, const CommandSpec *spec, const char *raw,
                   size_t length, CommandHeader *header) noexcept
cdef int32_t route_keyless(WorkerState worker, Session session, const CommandSpec *spec,
                           const char *raw) noexcept
cdef int32_t script_home(WorkerState worker, const char *raw) noexcept
cdef bint waits_to_publish(WorkerState worker, Session session, int32_t shard,
                           uint32_t flags) except -1
cdef bint refuse_if_unavailable(WorkerState worker, Session session, uint16_t id, int32_t shard,
                                bint if_busy) except -1
cdef bint must_wait(WorkerState worker, Session session, int32_t shard) noexcept
