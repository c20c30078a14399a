"""Shards that start, die, or are added or removed."""

from libc.stdint cimport int32_t, uint32_t

from actors.ipc.mailbox cimport Link
from router.worker.dispatch.state cimport WorkerState

cdef int resize(WorkerState worker, int32_t count) except -1
cdef int attach_shard(WorkerState worker, int32_t shard, uint32_t epoch, Link link,
                      Link bulk_link) except -1
cdef tuple detach_shard(WorkerState worker, int32_t shard)
