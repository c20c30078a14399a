"""The shard's executor: batches of runs in, batches of replies out, one command at a time."""

from libc.stdint cimport int64_t, uint16_t, uint32_t

from actors.ipc.unread cimport UnreadInput
from protocol.envelope cimport ReadHeader, RunHeader
from shards.execution.batch.answers cimport Answers
from shards.execution.batch.bundles cimport Bundles
from shards.execution.batch.inbox cimport Inbox, Source
from shards.execution.batch.parked cimport ParkedRuns
from shards.execution.call.runner cimport Runner
from shards.execution.call.serving cimport Serving
from shards.execution.state.locks cimport Locks
from shards.execution.state.tracking cimport Tracking
from shards.execution.state.watches cimport Watches
from shards.keyspace.keyspace cimport Store

cdef class Executor:
    cdef readonly Runner runner
    cdef readonly Answers answers
    cdef readonly Serving serving
    cdef readonly Watches watches
    cdef readonly Tracking tracking
    cdef readonly Locks locks
    cdef readonly dict transactions     # id -> Transaction whose locks were granted
    cdef ParkedRuns parked
    cdef readonly Bundles bundles
    cdef Store *store                   # the runner's
    cdef readonly uint32_t epoch
    cdef Inbox inbox
    cdef UnreadInput unread             # None: requests have no positions
    cdef int64_t round_position         # of the message being executed
    cdef int64_t round_last             # of its latest run
    cdef uint32_t round_first           # its RequestHeader.first
    cdef list orphans                   # (position, run) of dead workers to admit, in order
    cdef int64_t marker                 # see `set_marker`; 0: there is none
    cdef object on_marker

    cdef int _admit_orphans(self, int64_t before) except -1
    cpdef int wake(self, uint32_t link) except -1
    cpdef int wake_bulk(self, uint32_t link) except -1
    cpdef int serve_ready(self) except -1
    cdef int _poll_again(self) except -1
    cdef bint _is_at_marker(self, Source next) noexcept
    cdef int _serve(self, int64_t ms_max=*) except -1
    cdef int _reply(self, uint32_t link, uint16_t answered) except -1
    cdef bint _take(self, uint32_t link, const char *data, size_t n, int64_t position) except -1
    cpdef void take_position(self) noexcept
    cdef void _reach(self, const RunHeader *run) noexcept
    cdef int _note_read(self, uint32_t link, const ReadHeader *header) except -1
    cdef set awaited                    # links that have yet to say what their clients hear

    cdef int _heard_from(self, uint32_t link) except -1
    cdef int _subscribe(self, uint32_t link, const char *data, size_t n) except -1
    cdef int _execute_runs(self, uint32_t link, const char *data, const char *end) except -1
