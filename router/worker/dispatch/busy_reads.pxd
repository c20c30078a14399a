"""Answers BUSY to reads that were sent to a shard before its script passed busy-reply-threshold.

1. The shard still executes such an *abandoned* run after the script, so only reads qualify.
2. The run leaves its session's ring at once, so that the client can send SCRIPT KILL.
3. Its late reply is dropped. Until then, no other session gets that slot.
"""

from libc.stdint cimport int32_t

from protocol.envelope cimport PartHeader
from router.worker.dispatch.state cimport WorkerState
from sessions.core.session cimport Session

cdef int abandon_reads(WorkerState worker) except -1
cdef bint drop_late_reply(WorkerState worker, Session session, const PartHeader *part) except -1
cdef int forget_abandoned(WorkerState worker, int32_t shard) except -1
