"""See request_stats.pxd."""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.histogram cimport histogram_record
from protocol.native cimport unlikely
from router.worker.dispatch.keyless cimport LOCAL, Item, Slice
from router.worker.dispatch.split_request cimport Participant, SplitRequest, is_error
from sessions.buffers.queue cimport split_command
from sessions.core.session cimport Session


cdef class CountedRequest(SplitRequest):
    cdef int note_slow(self, const Participant *participant, dict slow) except -1:
        cdef const Item *item = participant.first
        cdef uint32_t index = 0
        self.slow = self.slow or {}
        while item != NULL:
            if index in slow:
                self.slow[item.offset] = self.slow.get(item.offset, 0) + slow[index]
            item = item.next
            index += 1
        return 0

    cdef int record_times(self, uint64_t elapsed) except -1:
        """The command stats get its execution time, and the histogram includes its waiting."""
        self.batches.counts.microseconds[self.command] += self.executed_ns // 1000
        if self.batches.counts.latency_tracking:
            histogram_record(self.batches.counts.histograms, self.command, elapsed)
        if unlikely(<int64_t>(elapsed // 1000) >= self.batches.slow_us):
            self.batches.monitor.note_wait((elapsed - min(elapsed, self.executed_ns)) // 1000)
        return 0

    cdef int record(self, Session session, Slice reply, uint64_t elapsed) except -1:
        self.batches.counts.calls[self.command] += 1
        self.batches.counts.commands += 1
        self.record_times(elapsed)
        if unlikely(is_error(reply)):
            self.batches.counts.count_failure(self.command, reply.data[1:reply.size - 2])
        if unlikely(<int64_t>(self.duration_ns // 1000) >= self.batches.slow_us):
            self.batches.note_slow(
                session, self.command, split_command(self.request.data), self.duration_ns // 1000)
        return 0

    cdef int record_commands(self, Session session) except -1:
        """Those of an EXEC that no shard has singled out share the rest of its time."""
        cdef uint64_t share = self.executed_ns, nanoseconds
        cdef Item *item
        if unlikely(self.slow is not None):
            share -= min(share, sum(self.slow.values()))
        share //= max(<Py_ssize_t>self.item_count - (len(self.slow) if self.slow else 0), 1)
        for item in self.items[:self.item_count]:
            if unlikely(self.is_planned) and item.shard == LOCAL:
                continue                    # it has counted itself
            nanoseconds = share if self.slow is None else self.slow.get(item.offset, share)
            self.batches.record(session, item.header.id, self.request.data + item.offset,
                                item.reply.data, item.reply.size, nanoseconds)
        return 0
