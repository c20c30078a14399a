"""One client connection, sans-IO: bytes in, commands out, replies in order. See session.pxd."""

import logging
from collections import deque

from actors.system.redaction import redacted
from protocol.commands import F, Place
from protocol.errors import INTERNAL_ERROR, CommandError
from protocol.version import REPORTED
from sessions.stats.disconnections import DISCONNECTIONS

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint32_t, uint8_t
from libc.string cimport memset
from posix.strings cimport strncasecmp

from protocol.buffer cimport buffer_append, buffer_reserve
from protocol.envelope cimport CANCEL_ENDED, RUN_REPLY_OFF
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, unlikely
from protocol.reply cimport Reply
from protocol.resp cimport SCAN_COMMAND, Progress, Scan, scan
from protocol.table cimport CommandSpec
from sessions.buffers.input cimport (
    input_data, input_detach, input_free, input_insert, input_settle, input_size,
)
from sessions.buffers.output cimport output_free
from sessions.buffers.queue cimport CommandQueue
from sessions.buffers.ring cimport ring_clear_outputs, ring_complete, ring_is_empty
from sessions.core.late_subscriptions cimport (
    limit_arrival, replay_limit, resume_replay, stop_replay,
)
from sessions.core.pushes cimport ClientPushes
from sessions.core.replies cimport SESSION_BYTES_IN_FLIGHT_MAX
from sessions.core.rules cimport ClientRules, is_short
from sessions.core.state cimport (
    ATTENTION_ASKED, ATTENTION_ASKING, ATTENTION_AUTH, ATTENTION_CACHING, ATTENTION_CLIENT,
    ATTENTION_FEED, ATTENTION_MULTI, ATTENTION_PAUSE_WRITE, ATTENTION_SKIP, ATTENTION_SKIP_NEXT,
    ATTENTION_SUBSCRIBED, HOLD, SHORT_INPUT_BYTES_MAX, STATE_BARRIER, STATE_BLOCKED, STATE_CLOSED,
    STATE_CLOSING, STATE_PAUSED, STATE_SHARD_FULL, STATE_THROTTLED, STATE_UNREAD, STATE_WAITS,
    TAKEN, TRACKING_CACHING, WAITING_INPUT_BYTES_MAX, Subscribed,
)

cdef enum:
    LOGGED_INPUT_BYTES_MAX = 64
    CONGESTED_INPUT_BYTES_MAX = 65536   # read ahead for a full shard, which all its clients await
    SPARE_INPUT_BYTES = 4096        # behind an incomplete large value
    WEIGHED_BYTES_MIN = 65536       # of input: a client with more is weighed before it is served

cdef bytes EXEC_REFUSED = b"EXECABORT Transaction discarded because of: %b"
cdef tuple REDIRECTIONS = (b"MOVED ", b"ASK ", b"CROSSSLOT ", b"CLUSTERDOWN ", b"TRYAGAIN ")

cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint32_t FLAG_BLOCKING = F.BLOCKING

logger = logging.getLogger("shardis")


cdef class DispatcherBase(ClientRules):
    """The interface through which a session reaches its dispatcher."""

    cdef int parse(self, Session session, const char *data, size_t n, size_t *consumed) except -1:
        raise NotImplementedError

    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw,
                    size_t length) except -1:
        raise NotImplementedError

    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw,
                   size_t length) except -1:
        raise NotImplementedError

    def run_returned(self, Session session not None):
        """Rerun the last command, which a shard has returned. Ends with `complete_barrier`."""
        raise NotImplementedError

    cdef int submit_exec(self, Session session, const char *raw) except -1:
        return HOLD

    cdef bint follows(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        return False

    cdef bint holds(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        return False

    cdef int submit_watch(self, Session session, const CommandSpec *spec,
                          const char *raw) except -1:
        return HOLD

    cdef int unwatch(self, Session session) except -1:
        return 0

    cdef int finish(self, Session session) except -1:
        return 0

    cdef int cancel(self, Session session) except -1:
        return 0

    cdef int end_blocking(self, Session session, uint8_t action) except -1:
        return 0

    cdef int remove(self, Session session) except -1:
        raise NotImplementedError

    cdef int end_suspension(self, Session session, int32_t shard) except -1:
        return 0


cdef inline size_t argument_end(Session session) noexcept:
    """Input offset up to which the argument that the scanner stopped in has arrived."""
    cdef const Progress *progress = &session.input.progress
    if progress.bulk_left <= 0:
        return progress.taken
    return min(input_size(&session.input), progress.validated + <size_t>progress.bulk_left)


cdef inline bint is_blocked(Session session) noexcept:
    """Whether it waits for keys or replicas, or is paused in front of a command that could."""
    return session.blocked or session.waits_for_keys or (
        session.state & STATE_PAUSED and session.last_command >= 0
        and session.rules.table.specs[session.last_command].flags & FLAG_BLOCKING)


cdef inline bint exceeds_query_limit(Session session, size_t end) except -1:
    """Whether the input up to offset `end` exceeds client-query-buffer-limit.

    Only the argument being read counts, and since Redis 7.4 the queue of a MULTI. All the input
    of a blocked client counts. WAITING_INPUT_BYTES_MAX limits any other client that waits.
    """
    cdef size_t queued = session.waiting.raw.used if session.attention & ATTENTION_MULTI else 0
    return (
        unlikely(end + queued > session.dispatcher.query_buffer_max)
        and (session.state == 0 or is_blocked(session)) and session.pinned < 0
        and (end - session.input.progress.taken + (queued if session.id and REPORTED.has_74 else 0)
             > session.dispatcher.query_buffer_max)
    )


cdef int close_over_query_limit(Session session) except -1:
    """Close the connection without a reply, as redis-server does."""
    begin = PyBytes_FromStringAndSize(
        input_data(&session.input), min(input_size(&session.input), <size_t>LOGGED_INPUT_BYTES_MAX))
    logger.warning(
        "Closing client that reached max query buffer length: %s (qbuf initial bytes: %s)",
        session.description(), redacted(ascii(begin)[1:]),
    )
    DISCONNECTIONS["query_limit_disconnections"] += 1
    session.abort()
    return 0


@cython.final
@cython.no_gc_clear
cdef class Session(ClientPushes):
    """Created by Dispatcher.open_session. session.pyi lists the attributes of all layers."""

    # -- input

    cdef int feed(self, const char *data, size_t n) except -1:
        """Bytes have arrived. `data` is not kept."""
        cdef size_t consumed = 0
        self.is_active = True
        limit_arrival(self)
        if unlikely(self.attention & ATTENTION_SUBSCRIBED):
            self.dispatcher.subscriptions.speaks(self)
        if likely(self.input.buffer.used == 0 and self.state == 0):
            self.dispatcher.parse(self, data, n, &consumed)
            if consumed < n and not self.state & (STATE_CLOSING | STATE_CLOSED):
                if SPARE_INPUT_BYTES < self.wanted < n * 4:     # so that its rest does not move it
                    buffer_reserve(
                        &self.input.buffer, n - consumed + self.wanted + SPARE_INPUT_BYTES)
                buffer_append(&self.input.buffer, data + consumed, n - consumed)
        elif not self.state & (STATE_CLOSING | STATE_CLOSED):
            buffer_append(&self.input.buffer, data, n)
            if unlikely(self.dispatcher.client_limit) and self.id and (
                    self.input.buffer.used > WEIGHED_BYTES_MIN):
                self.weigh()        # a large command counts as long as it is here
                if self.state & STATE_CLOSED:
                    return 0
            if self.state == 0:
                # Parsing would consume an oversized argument that this read has completed.
                if unlikely(exceeds_query_limit(self, argument_end(self))):
                    return close_over_query_limit(self)
                self._drain_input()
            elif unlikely(self.reader is not None):
                self.reader.wake()
            elif unlikely(self.state & STATE_UNREAD):
                self.heed_unread()
        self.active_ms = self.dispatcher.now_ms
        if unlikely(exceeds_query_limit(self, input_size(&self.input))):
            close_over_query_limit(self)
        elif unlikely(self.dispatcher.client_limit) and self.id:
            self.weigh()
        return 0

    def push(self, bytes data):
        """`feed` for drivers in Python."""
        self.feed(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

    cdef int _drain_input(self) except -1:
        cdef size_t consumed
        while self.state == 0 and self.input.buffer.used > self.input.start:
            consumed = 0
            self.dispatcher.parse(self, input_data(&self.input), input_size(&self.input), &consumed)
            if unlikely(self.state & STATE_CLOSED):
                return 0            # closing has freed the buffer
            if likely(not self.input_replaced):
                self.input.start += consumed
                break
            self.input_replaced = False
        input_settle(&self.input)
        return 0

    def resume(self):
        """Parse on after a hold or a throttle has ended."""
        if self.state == 0 and self.input.buffer.used:
            self._drain_input()
            self.mark_dirty()       # the driver may want to read again

    cdef char *detach_input(self, const char *raw, size_t length) noexcept:
        """Give away the buffer that holds the command `raw`: see input_detach."""
        cdef char *data = input_detach(&self.input, raw, length)
        if data != NULL:
            self.input_replaced = True
        return data

    def put_back(self, bytes data not None):
        """Parse these commands before the rest of the input."""
        if not self.state & STATE_CLOSED:
            input_insert(&self.input, 0, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

    cdef void take_back(self, const char *data, size_t n) noexcept:
        if self.state & STATE_CLOSED:
            return              # what has not run need not
        input_insert(&self.input, self.returned, data, n)
        self.returned += n
        self.waits_for_barrier = True
        self.state |= STATE_BARRIER
        if self.input_ended:
            self.state &= ~STATE_CLOSING        # it had seemed to be at its end

    def take_input(self):
        """What has arrived after the barrier that runs; it is not parsed."""
        taken = PyBytes_FromStringAndSize(input_data(&self.input), input_size(&self.input))
        self.forget_input()
        return taken

    def forget_input(self):
        """Its client has gone while it was blocked: as in Redis, no command behind is executed."""
        input_free(&self.input)

    def end_input(self):
        """The client will send no more; it still gets the replies to what it has sent."""
        self.input_has_ended()

    cdef int input_has_ended(self) except -1:
        if not self.input_ended:
            self.input_ended = True
            if self.state & (STATE_BLOCKED | STATE_BARRIER):
                # As in Redis it is gone: nothing is taken for it. What is answered already it gets.
                self.dispatcher.end_blocking(self, CANCEL_ENDED)
            # A client that has timed out may repeat the command on a new connection.
            if self.state & STATE_PAUSED and (
                    self.attention & ATTENTION_PAUSE_WRITE or self.rules.loads_briefly):
                self.forget_postponed()
        return 0

    cdef int forget_postponed(self) except -1:
        """The client has gone while a pause held its next command, which will never run.

        What came before that is still answered, and then the connection ends.
        """
        self.state &= ~STATE_PAUSED
        self.dispatcher.paused.remove(self)
        input_free(&self.input)
        self.close_after_reply()
        return 0

    cdef bint reads_on(self) noexcept:
        """Whether to keep reading: not after EOF, nor too far ahead of a waiting session.

        A blocked client's EOF must be seen, behind any amount of input, or it takes an element.
        """
        return not self.input_ended and not (
            self.state & STATE_WAITS and not self.state & STATE_UNREAD and not is_blocked(self)
            and input_size(&self.input) > <size_t>(
                <int>SHORT_INPUT_BYTES_MAX
                if (is_short(self.rules) and not self.state & STATE_BLOCKED)
                or (self.rules.client_limit and self.waits_for_server())
                else <int>CONGESTED_INPUT_BYTES_MAX if self.state & STATE_SHARD_FULL
                else <int>WAITING_INPUT_BYTES_MAX)
        )

    cdef size_t first_subscribe(self, const char *data, size_t n) noexcept:
        """Length of the first command if it is a (P|S)(UN)SUBSCRIBE, else n. O(arguments)"""
        cdef Scan *found = &self.dispatcher.scan
        cdef Progress progress
        memset(&progress, 0, sizeof(progress))
        if scan(found, &progress, &self.dispatcher.limits, data, n) != SCAN_COMMAND:
            return n
        if found.is_inline:
            data = found.inline_.data
        if (
            found.argc and found.spans[0].length >= 9
            and strncasecmp(
                data + found.spans[0].offset + found.spans[0].length - 9, b"subscribe", 9) == 0
        ):
            return found.length
        return n

    cdef int note_arrival(self, size_t n) except -1:
        """So many bytes of a subscriber, which came at `arrived_ns`, are about to be fed."""
        cdef Subscribed mine = self.subscribed
        if self.input.buffer.used == 0 or mine.arrivals is None:
            mine.arrivals = deque()
            mine.arrived_bytes = 0
        limit_arrival(self)
        mine.arrivals.append((n, self.arrived_ns))
        mine.arrived_bytes += n
        return 0

    cdef int64_t _arrival(self, const char *end) except -1:
        """Arrival time of the first buffered command, which ends here. Amortized O(1)"""
        cdef Subscribed mine = self.subscribed
        cdef size_t behind, n
        cdef int64_t time_ns = self.arrived_ns
        if (
            time_ns == 0 or mine is None or mine.arrivals is None
            or end < self.input.buffer.data or end > self.input.buffer.data + self.input.buffer.used
        ):
            return time_ns
        behind = self.input.buffer.data + self.input.buffer.used - end
        while mine.arrivals:
            n, time_ns = mine.arrivals[0]
            if behind + n >= mine.arrived_bytes:
                break
            mine.arrivals.popleft()
            mine.arrived_bytes -= n
        return time_ns

    # -- MULTI and WATCH

    cpdef begin_multi(self):
        if self.waiting is None:
            self.waiting = CommandQueue.__new__(CommandQueue)
        self.attention |= ATTENTION_MULTI

    cdef int end_multi(self) except -1:
        """Forget what is queued, and leave MULTI."""
        self.attention &= ~ATTENTION_MULTI
        self.waiting.clear()
        if self.fieldsets is not None:
            self.fieldsets.queued = None
        return 0

    cpdef discard(self):
        """Forget what is queued, and what is watched."""
        if self.attention & ATTENTION_MULTI:
            self.end_multi()
        self.unwatch()

    cpdef unwatch(self):
        if self.watched:
            self.dispatcher.unwatch(self)
            self.end_watches()

    cdef int end_watches(self) except -1:
        """Forget the watched keys. The shards have been told already."""
        self.watched.clear()
        self.watched_changed = False
        self.dispatcher.trackers.watching.pop(self.id, None)
        return 0

    def note_watched(self, dict shards):
        """Add watched keys: {(database, key): shard}."""
        if self.watched is None:
            self.watched = {}
        self.watched.update(shards)
        self.dispatcher.trackers.watching[self.id] = self

    def take_queue(self):
        """End MULTI and WATCH. Returns the queued (id, arguments) pairs and the watched keys."""
        commands = self.waiting.take_commands()
        watched = {} if not self.watched else dict(self.watched)
        self.end_multi()
        if self.watched:
            self.end_watches()
        return commands, watched

    def run_inside(self, int32_t id, list arguments):
        """Run a command of the session's own as part of EXEC; its raw reply."""
        cdef Reply reply = Reply(self.resp)
        cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
        self._call(self.dispatcher.table.table.by_id[id], arguments, reply)
        self._count_here(id, clock_ns(CLOCK_MONOTONIC) - started, arguments)
        return reply.take()

    # -- running commands

    cdef int _call(self, command, list arguments, Reply reply) except -1:
        """Run a handler, and write its result or error to `reply`."""
        try:
            command.handler(self, arguments, reply)
        except CommandError as error:
            self.dispatcher.counts.count_failure(command.id, error.message)
            reply.error(error.message)
        except Exception:
            # A mistake of ours. The client must not wait for ever, nor the others suffer.
            logger.exception("%s failed", command.name)
            self.dispatcher.counts.count_failure(command.id, INTERNAL_ERROR)
            reply.take()
            reply.error(INTERNAL_ERROR)
        return 0

    cdef int _count_here(self, int32_t id, int64_t nanoseconds, list arguments) except -1:
        self.dispatcher.counts.count_call(id, nanoseconds)
        if nanoseconds // 1000 >= self.dispatcher.slow_us:
            self.dispatcher.note_slow(self, id, arguments, nanoseconds // 1000)
        return 0

    cdef int _refuse(self, int32_t id, bytes message) except -1:
        """Reject a command before it runs. Inside MULTI this aborts the transaction."""
        cdef bytes data
        self.note_error(id, message)
        if unlikely(self.attention & ATTENTION_FEED):
            if id == self.dispatcher.exec_id:
                self.dispatcher.feed.keep_last()    # it ends the MULTI that was shown
            else:
                self.dispatcher.feed.retract()
        if unlikely(id >= 0 and id == self.dispatcher.exec_id):
            self.discard()
            if not message.startswith(REDIRECTIONS):     # which a cluster client must recognize
                message = EXEC_REFUSED % (message[4:] if message.startswith(b"ERR ") else message)
        elif unlikely(self.attention & ATTENTION_MULTI):
            self.waiting.failed = True
        data = b"-" + message.replace(b"\r", b" ").replace(b"\n", b" ") + b"\r\n"
        if self.pinned < 0:         # an internal call's error counts for its parent command
            if id >= 0:
                self.dispatcher.counts.rejected[id] += 1
            self.dispatcher.counts.count_error(
                PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))
        self.argument_bytes = 0     # an unknown command's were looked at
        self.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        return 0

    cdef int _barrier(self, const CommandSpec *spec, const char *raw) except -1:
        """Hand a command to the host once all earlier ones are answered. Later ones wait for it.

        Returns HOLD if replies are outstanding; the command then stays in the input.
        """
        cdef list arguments
        self.dispatcher.finish(self)
        if unlikely(self.state & STATE_CLOSING):
            return HOLD         # a command in front of this one was its last
        if not ring_is_empty(&self.ring):
            self.waits_for_barrier = True
            self.state |= STATE_BARRIER
            return HOLD
        arguments = self._arguments(raw)
        self.state |= STATE_BARRIER
        if spec.place == PLACE_SHARD:
            stop_replay(self)   # the host may batch it with scripts that the parser never sees
        self.last_command = spec.id
        self.running_bytes = self.dispatcher.scan.length
        self.asked_ns = self._arrival(raw + self.dispatcher.scan.length)
        if (
            unlikely(self.subscribed is not None) and <int32_t>spec.id == self.dispatcher.exec_id
            and self.subscribed.after_reply is None
        ):
            self.subscribed.after_reply = []       # what an EXEC publishes comes after its reply
        self.dispatcher.host.run_barrier(
            self, self.dispatcher.table.table.by_id[spec.id], arguments)
        return TAKEN

    def complete_barrier(self, bytes reply):
        """The reply of the command that run_barrier was given; the session goes on."""
        if self.state & STATE_CLOSED:
            replay_limit(self)[0] = 0       # for the next session in its slot
            self.dispatcher.remove(self)
            return
        self.reply_here(PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        if self.subscribed is not None:
            self._release_pushes()
        self.state &= ~STATE_BARRIER
        if unlikely(self.after_barrier is not None):
            self.release_after_barrier()
        self.running_bytes = 0
        self.argument_bytes = 0
        resume_replay(self)
        if self.attention:
            self._command_ended()
        self.mark_dirty()
        self.resume()

    cdef int _command_ended(self) except -1:
        """Expire the modifiers that apply to one command: ASKING, CLIENT CACHING and REPLY SKIP."""
        if self.attention & ATTENTION_FEED:
            self.dispatcher.feed.settle()
        if unlikely(self.attention & ATTENTION_ASKED):
            self.attention = self.attention & ~ATTENTION_ASKED | ATTENTION_ASKING
        elif self.attention & ATTENTION_ASKING and not self.attention & ATTENTION_MULTI and not (
            self.state & STATE_BARRIER and not self.waits_for_barrier
        ):
            self.dispatcher.finish(self)    # its run carries the flag
            self.attention &= ~ATTENTION_ASKING
        if self.attention & ATTENTION_CACHING and not self.attention & ATTENTION_MULTI and not (
            self.state & STATE_BARRIER and not self.waits_for_barrier
        ):
            if not self.attention & ATTENTION_CLIENT:
                self.dispatcher.finish(self)
                self.attention &= ~ATTENTION_CACHING
                self.tracking &= ~<uint8_t>TRACKING_CACHING
                self.decide_tracks()
            self.attention &= ~ATTENTION_CLIENT
        if self.attention & (ATTENTION_SKIP | ATTENTION_SKIP_NEXT) and not (
            self.state & STATE_BARRIER and not self.waits_for_barrier
        ):
            self.dispatcher.finish(self)
            self.attention &= ~ATTENTION_SKIP
            self.run_flags &= ~RUN_REPLY_OFF
            if self.attention & ATTENTION_SKIP_NEXT:
                self.attention &= ~ATTENTION_SKIP_NEXT
                self.attention |= ATTENTION_SKIP
            if self.reply_off or self.attention & ATTENTION_SKIP:
                self.run_flags |= RUN_REPLY_OFF
        return 0

    cdef int complete_pending(self, uint32_t sequence) except -1:
        """Mark a ring entry complete, and release the replies that are now in order."""
        if ring_complete(&self.ring, sequence, &self.output):
            resume_replay(self)
            if not self.is_dirty:
                self.mark_dirty()
            if unlikely(ring_is_empty(&self.ring) and (
                    self.waits_for_barrier or self.state & (STATE_CLOSED | STATE_BLOCKED))):
                self._ring_empty()
        if unlikely(self.state & STATE_THROTTLED) and (
                self.ring.bytes <= SESSION_BYTES_IN_FLIGHT_MAX // 2):
            self.state &= ~STATE_THROTTLED
            self.resume()
        return 0

    cdef int _ring_empty(self) except -1:
        """Everything sent elsewhere has been answered."""
        cdef bint is_back = self.state & STATE_BARRIER and not self.waits_for_barrier
        if self.state & STATE_CLOSED and not is_back:
            self.dispatcher.remove(self)
            return 0
        if self.state & STATE_BLOCKED:
            if self.input_ended and self.blocked:
                self.forget_input()
            self.unblocked()
        if is_back:                 # the last command, which a shard could not run
            stop_replay(self)       # as in `_barrier`
            self.dispatcher.run_returned(self)
            return 0
        if self.waits_for_barrier:
            self.waits_for_barrier = False
            self.state &= ~STATE_BARRIER
            self.returned = 0
        self.resume()
        return 0

    cdef int unblocked(self) except -1:
        """The blocking command has been answered."""
        self.state &= ~STATE_BLOCKED
        if self.blocked:
            self.blocked = False
            self.arrived_ns = 0
        return 0

    # -- backpressure

    cdef int note_suspended(self, int32_t shard, uint32_t sequence) except -1:
        if self.suspended_shard != shard:
            self._end_suspension()
        self.suspended_shard, self.suspended_sequence = shard, sequence
        if self.state & STATE_CLOSED:
            return self._end_suspension()
        self.state |= STATE_UNREAD
        self.mark_dirty()       # its driver calls `heed_unread`
        return 0

    cdef int _end_suspension(self) except -1:
        cdef int32_t shard = self.suspended_shard
        self.suspended_shard = -1
        return self.dispatcher.end_suspension(self, shard) if shard >= 0 else 0

    def continue_unread(self):
        """Scheduled by `heed_unread`."""
        self.is_continuing = False
        if self.state & STATE_CLOSED:
            return
        self._end_suspension()
        if not self.is_behind():
            self.state &= ~STATE_UNREAD
            self.resume()
        self.mark_dirty()
        self.dispatcher.host.schedule_flush()

    # -- RESET and closing

    def reset(self):
        """RESET: back to the state after connecting. The library's name stays."""
        self.resp = 2
        self.database = 0
        self.name = b""
        self.permissions = self.dispatcher.accounts.default.permissions
        self.authenticated = not self.dispatcher.attention & ATTENTION_AUTH
        self.attention &= ~(ATTENTION_SKIP_NEXT | ATTENTION_ASKED | ATTENTION_ASKING)
        self.discard()
        if self.subscribed is not None:
            self.dispatcher.subscriptions.leave(self)
            stop_replay(self)
        self.heed_user()
        self.reply_off = False
        self.run_flags = RUN_REPLY_OFF if self.attention & ATTENTION_SKIP else 0
        self.no_evict = False
        self.reads_replica = False
        self.monitoring = self.fieldsets = None
        if self.tracker is not None:
            self.dispatcher.trackers.leave(self)

    def closed_by_driver(self):
        """The connection has gone; the slot stays taken until all that is open is answered.

        Nothing of its output stays: a large reply that arrives later finds that its block is an
        orphan, and so never looks for the session, whose slot may be another's by then.
        """
        if self.state & STATE_CLOSED:
            return
        self.state |= STATE_CLOSED
        if self.state & STATE_PAUSED:
            self.state &= ~STATE_PAUSED
            self.dispatcher.paused.remove(self)
        input_free(&self.input)
        output_free(&self.output)
        ring_clear_outputs(&self.ring)
        self.after_barrier = None
        self._end_suspension()
        if self.tracker is not None:
            self.dispatcher.trackers.leave(self, True)
        if self.id and self.dispatcher.trackers is not None:
            self.dispatcher.trackers.targets.pop(self.id, None)
        if self.weighed:
            self.weigh()
        self.dispatcher.host.closed(self)
        if self.subscribed is not None:
            self.dispatcher.subscriptions.leave(self)
        if not ring_is_empty(&self.ring) or self.state & STATE_BLOCKED:
            self.dispatcher.cancel(self)
        if ring_is_empty(&self.ring) and (not self.state & STATE_BARRIER or self.waits_for_barrier):
            self.dispatcher.remove(self)
