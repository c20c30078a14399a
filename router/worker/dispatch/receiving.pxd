"""Reads the shards' messages, and passes replies to sessions and transactions."""

from router.worker.dispatch.state cimport WorkerState

cdef int receive_replies(WorkerState worker) except -1
cdef int resume_throttled(WorkerState worker) except -1
