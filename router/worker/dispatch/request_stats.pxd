"""Counts a cross-shard request in the command stats, the latency histograms and the slow log."""

from libc.stdint cimport uint64_t

from router.worker.dispatch.keyless cimport Slice
from router.worker.dispatch.split_request cimport Participant, SplitRequest
from sessions.core.session cimport Session

cdef class CountedRequest(SplitRequest):
    cdef int note_slow(self, const Participant *participant, dict slow) except -1
    cdef int record_times(self, uint64_t elapsed) except -1
    cdef int record(self, Session session, Slice reply, uint64_t elapsed) except -1
    cdef int record_commands(self, Session session) except -1
