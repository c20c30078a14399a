"""Sends batches to the shards, in rounds that have a position in the global order."""

from libc.stdint cimport int32_t

from protocol.envelope cimport ReplyHeader
from router.worker.dispatch.batches cimport ShardState
from router.worker.dispatch.state cimport WorkerState
from sessions.core.session cimport Session

cdef bint send_batches(WorkerState worker) except -1
cdef int limit_round(WorkerState worker, Session session) except -1
cdef bint send_round(WorkerState worker, bint urgent) except -1
cdef int note_synced(WorkerState worker, ShardState *state, const ReplyHeader *header) except -1
cdef int send_control(WorkerState worker, int32_t shard, const void *message, size_t n) except -1
