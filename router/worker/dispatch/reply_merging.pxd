"""Validates the shards' replies to a cross-shard request, and merges them into the client's."""

from libc.stdint cimport uint64_t

from router.worker.dispatch.keyless cimport Item, Planner, Slice
from router.worker.dispatch.request_stats cimport CountedRequest
from router.worker.dispatch.split_request cimport Participant
from router.worker.dispatch.spreading cimport Spreader
from sessions.buffers.output cimport Output
from sessions.core.session cimport Session

cdef class MergedRequest(CountedRequest):
    cdef Planner planner            # these two are the coordinator's
    cdef Spreader spreader

    cdef void adopt_plan(self) noexcept
    cdef bint is_time(self, const Item *item) except -1
    cdef int answer_time(self) except -1
    cdef int take_long(self, Output *output) except -1
    cdef int limit_reply(self, Participant *participant) except -1
    cdef int parse(self, Participant *participant) except -1
    cdef int parse_summary(self, Participant *participant, Slice *rest) except -1
    cdef object merge_command(self)
    cdef int answer(self, Session session, uint64_t elapsed, size_t size) except -1

cdef void drop_reply(Participant *participant) noexcept
