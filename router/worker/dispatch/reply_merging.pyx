"""See reply_merging.pxd."""

from protocol.errors import LOADING, OVERSIZE_ERROR
from protocol.instants import instant_us, time_reply
from sessions.stats.disconnections import close_for_output

from libc.stdint cimport UINT32_MAX, int64_t, uint16_t, uint64_t
from libc.string cimport memchr, memcmp

from protocol.buffer cimport buffer_append, buffer_consume, buffer_reserve
from protocol.envelope cimport BULK_BYTES_MIN
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, unlikely
from protocol.numbers cimport parse_int64
from protocol.oversize cimport OVERSIZE_BYTES_MIN
from protocol.replies cimport skip
from protocol.reply cimport reply_error, reply_header, reply_integer, reply_null_array
from protocol.timestamps cimport expiry_time, latest, wall_time
from router.worker.dispatch.keyless cimport LOCAL, Item, Slice, item_count_of, items_of
from router.worker.dispatch.long_replies cimport LongReply
from router.worker.dispatch.request_stats cimport CountedRequest
from router.worker.dispatch.split_request cimport (
    PHASE_LOCK, PHASE_ONLY, POLICY_EXEC, POLICY_SINGLE, POLICY_STREAMS, POLICY_SUCCEEDED,
    POLICY_SUM, POLICY_SUMMARY, Participant, has_commands, is_error, is_merged,
)
from router.worker.dispatch.stream_reads cimport match_streams
from router.worker.dispatch.weighing cimport weigh_reply
from sessions.buffers.output cimport (
    Output, output_append, output_bytes, output_free, output_pop_block, output_seal, output_splice,
)
from sessions.buffers.queue cimport split_command
from sessions.buffers.ring cimport Pending, ring_at
from sessions.core.session cimport STATE_CLOSED, Session

cdef bytes REFUSED = b"-REFUSED\r\n"
cdef bytes EXEC_ABORTED = b"EXECABORT Transaction discarded because of: "


class EnvelopeError(Exception):
    """A shard sent a malformed message. Nothing more is read from its link."""


cdef inline Slice consume(Slice *rest, size_t size) noexcept:
    rest.data += size
    rest.size -= size
    return Slice(rest.data - size, size)


cdef inline Slice read_reply(Slice *rest) except *:
    cdef Py_ssize_t size = skip(rest.data, rest.size, 0)
    if unlikely(size < 0):
        raise EnvelopeError("missing or malformed reply")
    return consume(rest, size)


cdef int64_t read_number(Slice *rest, char kind) except? -1:
    """Consume an integer reply or an array header."""
    cdef const char *end = <const char *>memchr(rest.data, c"\n", rest.size) if rest.size else NULL
    cdef int64_t number = 0
    if (
        end == NULL or rest.data[0] != kind or (end - 1)[0] != c"\r"
        or not parse_int64(rest.data + 1, end - rest.data - 2, &number)
    ):
        raise EnvelopeError(f"expected '{kind:c}' and a number")
    consume(rest, end + 1 - rest.data)
    return number


cdef Slice flatten(Output *output, bint is_last) noexcept:
    """Join a reply's blocks and its tail. The last reply may stay in its only block."""
    if unlikely(output.first != NULL):
        if is_last and output.first.next == NULL and output.tail.used == 0:
            return Slice(output.first.data, output.first.size)
        output_seal(output)
        buffer_reserve(&output.tail, output_bytes(output))
        while output.first != NULL:
            buffer_append(&output.tail, output.first.data, output.first.size)
            output_pop_block(output)
    return Slice(output.tail.data, output.tail.used)


cdef void drop_reply(Participant *participant) noexcept:
    """Free a shard's reply. None of its blocks may be in flight."""
    cdef Item *item = participant.first
    output_free(&participant.output)
    participant.reply = Slice(b"_\r\n", 3)      # for the stats
    while item != NULL:
        item.reply = participant.reply
        item = item.next


cdef class MergedRequest(CountedRequest):
    cdef void adopt_plan(self) noexcept:
        self.is_planned = True
        self.items = items_of(&self.plan)
        self.item_count = item_count_of(&self.plan)
        self.run.database = self.plan.first_database

    cdef bint is_time(self, const Item *item) except -1:
        return item.shard == LOCAL and item.header.id == self.batches.table.find(b"TIME", 4)

    cdef int answer_time(self) except -1:
        cdef Item *item
        cdef bytes reply = None
        for item in self.items[:self.item_count]:
            if self.is_time(item):
                reply = reply or time_reply(
                    self.batches.rounds.next_time(instant_us(wall_time(self.label.time_ms))))
                self.merged.append(reply)
                item.reply = Slice(reply, len(reply))
        return 0

    cdef int take_long(self, Output *output) except -1:
        """Note a long read's error. For KEYS, leave only the elements, counted in `total`."""
        cdef bint is_apart = output.first != NULL and output.first.next != NULL
        cdef Slice rest = Slice(output.first.data, output.first.size) if is_apart else flatten(
            output, False)
        if is_error(rest):
            self.error = rest.data[1:rest.size - 2]
        if is_error(rest) or self.merged is not None:
            return 0
        self.total += read_number(&rest, c"*")
        if not is_apart:
            buffer_consume(&output.tail, output.tail.used - rest.size)
        elif rest.size:
            raise EnvelopeError("elements before a bulk reply")
        else:
            output_pop_block(output)
        return 0

    cdef int limit_reply(self, Participant *participant) except -1:
        """Count one shard's reply as the client's, and apply the client's limits to it."""
        cdef Session session = <Session>self.batches.slots[self.client]
        cdef Pending *pending = ring_at(&session.ring, self.sequence)
        cdef size_t size = min(participant.reply.size, <size_t>(UINT32_MAX - pending.bytes))
        if is_merged(self.policy):      # the client gets only the result
            return 0
        self.reply_bytes += participant.reply.size
        cdef bint is_oversize = (
            self.reply_bytes > OVERSIZE_BYTES_MIN and not self.is_planned
            and 0 < session.rules.output_hard[session.output_class] < self.reply_bytes)
        self.is_oversize |= is_oversize
        if not is_oversize:
            pending.bytes += size
            session.ring.bytes += size
            if self.batches.client_limit:
                weigh_reply(session, size)
        if is_oversize or session.state & STATE_CLOSED:
            drop_reply(participant)
        return 0

    cdef int parse(self, Participant *participant) except -1:
        """Validate a reply while its sender is known, and locate its elements. O(elements)"""
        cdef Slice rest = flatten(
            &participant.output, self.phase == PHASE_ONLY and not is_merged(self.policy))
        cdef Item *item = participant.first
        cdef int64_t time_ms, found
        cdef uint16_t database = self.run.database
        if (
            self.phase != PHASE_ONLY and rest.size == <size_t>len(REFUSED)
            and memcmp(rest.data, <const char *>REFUSED, rest.size) == 0
        ):
            self.error = LOADING    # the shard has restarted
            participant.locked = self.phase != PHASE_LOCK
            return 0
        if self.phase == PHASE_LOCK:
            time_ms = read_number(&rest, c":")
            self.watch_failed |= time_ms < 0
            self.label.time_ms = latest(self.label.time_ms, max(time_ms, 0))
            if participant.watches and rest.size:
                self.watched_until_ms = min(self.watched_until_ms, read_number(&rest, c":"))
            self.watch_failed |= expiry_time(self.label.time_ms) > self.watched_until_ms
            participant.prepared = self.writes or rest.size == 0
        participant.reply = rest
        if self.phase == PHASE_LOCK and participant.prepared:
            pass                    # the commands were only prepared
        elif has_commands(self.policy):
            while item != NULL:
                if unlikely(self.is_planned) and item.database != database:
                    database = item.database
                    read_reply(&rest)       # of the subtransaction's SELECT
                item.reply = read_reply(&rest)
                item = item.next
        elif self.policy == POLICY_SUMMARY and not self.is_summarized:
            self.parse_summary(participant, &rest)
        elif self.policy in (POLICY_SUCCEEDED, POLICY_SUMMARY) or is_error(rest):
            read_reply(&rest)
        elif self.policy == POLICY_SUM:
            self.total += read_number(&rest, c":")
        elif self.policy == POLICY_STREAMS:
            found = match_streams(item, self.request.data, read_reply(&rest))
            if found < 0:
                raise EnvelopeError("reply does not match the streams")
            self.total += found
        else:
            if read_number(&rest, c"*") != participant.item_count:
                raise EnvelopeError("reply length does not match the key count")
            while item != NULL:
                item.reply = read_reply(&rest)
                if item.reply.data[0] not in b"$_" and not (
                        self.writes and item.reply.data[0] in b":-"):
                    raise EnvelopeError("expected bulk string replies")
                item = item.next
        if unlikely(rest.size != 0):
            raise EnvelopeError("more replies than commands")
        return 0

    cdef int parse_summary(self, Participant *participant, Slice *rest) except -1:
        """Keep the summary in `participant.reply`, or the earliest error in `merged`."""
        cdef Item *item = participant.first
        cdef uint64_t looked_up = 0
        if not is_error(rest[0]):
            read_number(rest, c"*")
            for _ in range(min(read_number(rest, c":"), <int64_t>participant.item_count)):
                item = item.next
            if (item != NULL) != is_error(rest[0]):
                raise EnvelopeError("summary does not match the key count")
            looked_up = 0 if item == NULL else item - self.items + 1
        cdef Slice reply = read_reply(rest)
        if not is_error(reply):
            read_number(&reply, c"$")
            participant.reply = Slice(reply.data, max(reply.size, <size_t>2) - 2)
        elif self.merged is None or looked_up < self.total:
            self.merged, self.total = reply.data[:reply.size], looked_up
        return 0

    cdef object merge_command(self):
        cdef int64_t began_ns = clock_ns(CLOCK_MONOTONIC)
        if unlikely(self.is_long):
            merged = self.merged
            self.error = (<LongReply>merged).merge(split_command(self.request.data), self.run.resp)
        else:
            merged = self.planner.merge_command(&self.plan, self.request.data)
        self.executed_ns += clock_ns(CLOCK_MONOTONIC) - began_ns
        return merged

    cdef int answer(self, Session session, uint64_t elapsed, size_t size) except -1:
        """Count the request, and merge its replies of `size` bytes into one. O(bytes)"""
        cdef Slice reply = self.participants[0].reply
        cdef Participant *participant
        cdef Item *item
        cdef bint is_exec = self.policy == POLICY_EXEC
        if unlikely(self.is_long) and self.error == OVERSIZE_ERROR:
            self.error, self.is_oversize = None, True
        if unlikely(self.error is not None):
            if is_exec:
                self.error = EXEC_ABORTED + self.error
            else:
                self.batches.counts.count_call(self.command, 0)
            self.batches.counts.count_failure(self.command, self.error)
        elif unlikely(self.is_long):
            self.record(session, Slice(NULL, 0), elapsed)
        elif is_merged(self.policy):
            reply = Slice(<bytes>self.merged, len(<bytes>self.merged))
            self.record(session, reply, elapsed)
        elif self.policy == POLICY_SINGLE:
            self.record_commands(session)
        elif not is_exec:
            for participant in self.participants[:self.count]:
                if is_error(participant.reply) and not is_error(reply):
                    reply = participant.reply
            self.record(session, reply, elapsed)
        elif not self.watch_failed:
            if unlikely(self.is_planned):
                self.merged = self.planner.complete_block(
                    &self.plan, session, self.request.data)
                self.adopt_plan()
                self.answer_time()
            elif self.spreads.used:
                self.merged = self.spreader.merge(
                    &self.spreads, self.items, &self.item_count, self.slow)
            self.record_times(elapsed)      # its session has counted the call
            self.record_commands(session)
        if ring_at(&session.ring, self.sequence).muted:
            return 0
        if unlikely(self.is_oversize):
            close_for_output(session)
            return 0
        cdef Output *output = session.output_for(self.sequence)
        if unlikely(self.error is not None):
            reply_error(&output.tail, self.error, len(self.error))
        elif self.watch_failed:
            reply_null_array(&output.tail, self.run.resp)
        elif unlikely(self.is_long) and self.merged is not None:
            (<LongReply>self.merged).move_to(output)
        elif unlikely(self.is_long):
            reply_header(&output.tail, c"*", self.total)
            for participant in self.participants[:self.count]:
                output_splice(output, &participant.output)
        elif self.policy in (POLICY_SUCCEEDED, POLICY_SINGLE) or is_merged(self.policy) or (
                not is_exec and is_error(reply)):
            output_append(output, reply.data, reply.size)
        elif self.policy == POLICY_SUM:
            reply_integer(&output.tail, <int64_t>self.total)
        elif self.policy == POLICY_STREAMS and self.total == 0:
            reply_null_array(&output.tail, self.run.resp)
        else:
            if self.policy == POLICY_STREAMS:
                reply_header(&output.tail, c"%" if self.run.resp == 3 else c"*", self.total)
            else:
                reply_header(&output.tail, c"*", self.item_count)
            for item in self.items[:self.item_count]:
                output_append(output, item.reply.data, item.reply.size)
        if size > BULK_BYTES_MIN:
            output_seal(output)         # a block is not copied again, and is freed once sent
        return 0
