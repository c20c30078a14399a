"""The sessions of one process: opened and closed, looked after, measured; see dispatcher.pxd."""

import logging
import time

from protocol.envelope cimport CANCEL_DEMOTED
from protocol.errors import DEMOTED
from protocol.commands import F, Place

from actors.ipc.page cimport (
    PROCESS_CLIENT_BYTES, PROCESS_LARGEST_CLIENT, SharedPage, atomic_store, page_largest_client,
    page_sum,
)
from cpython.bytes cimport PyBytes_AS_STRING
from cpython.ref cimport PyObject
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, realloc
from libc.string cimport memset

from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, out_of_memory
from protocol.resp cimport Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport KEYS_NONE, KEYS_RANGE, CommandSpec, NativeTable
from sessions.buffers.input cimport INPUT_KEEP_BYTES, input_compact, input_free, input_size
from sessions.buffers.ring cimport Pending, ring_at, ring_count, ring_is_empty
from sessions.core.parser cimport consume
from sessions.core.session cimport (
    ATTENTION_ACL, ATTENTION_AUTH, ATTENTION_FEED, ATTENTION_HELD, ATTENTION_MULTI, ATTENTION_PAUSE,
    ATTENTION_PAUSE_ALL, ATTENTION_PAUSE_WRITE, ATTENTION_REFUSE, STATE_BLOCKED,
    STATE_CLOSED, STATE_BARRIER, STATE_PAUSED, DispatcherBase, Session,
)

cdef extern from "strings.h" nogil:
    int strncasecmp(const char *, const char *, size_t)

cdef extern from "malloc.h" nogil:
    int malloc_trim(size_t)

cdef enum:
    COMMAND_BYTES_MAX = 0x7FFFFFFF  # an envelope's lengths are 32 bits
    INPUT_SHRINK_MS = 2000          # a client that is idle for longer gets no spare input buffer
    LARGE_CLIENT_BYTES = 256 << 10
    CLIENT_SLACK = 4                # see `must_evict`: a fraction of maxmemory-clients
    TRIMMED_BYTES_MAX = 4 << 20
    VERBOSE = 15                    # redis-server's log level, as a number of Python's
    KEYS_LOOKED_AT_MAX = 64         # a command with more waits while slots change their shard

SHARD_AWAY = 2                      # in `hold_slots`
WRITES_HELD = 3

cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_MAY_WRITE = F.WRITE | F.NO_MANDATORY_KEYS
cdef uint8_t PLACE_SESSION = Place.SESSION.value
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_ADMIN = Place.ADMIN.value
cdef uint8_t PLACE_HOST = Place.HOST.value

logger = logging.getLogger("shardis")


cdef bint awaits_write(DispatcherBase dispatcher, Session session) noexcept:
    """Whether a reply that is still to come may acknowledge a write."""
    cdef const Pending *pending
    cdef uint32_t i
    cdef int32_t last = session.last_command
    if session.state & STATE_CLOSED or session.is_link:
        return False
    for i in range(ring_count(&session.ring)):
        pending = ring_at(&session.ring, session.ring.head + i)
        if pending.writes or pending.shard < -1:    # a cross-shard command does not say
            return True
    if session.waits_for_barrier or not session.state & (STATE_BARRIER | STATE_BLOCKED) or last < 0:
        return False
    return last == dispatcher.exec_id or dispatcher.table.specs[last].flags & FLAGS_MAY_WRITE != 0


cdef bint must_evict(DispatcherBase dispatcher, int64_t size, bint is_growing) noexcept:
    """Whether maxmemory-clients requires evicting this process's largest client, of this size.

    A process with a larger one may be idle until its next cron. It is waited for, unless this
    process's clients are still growing and have a real share in a large excess.
    """
    cdef int64_t limit = <int64_t>dispatcher.client_limit
    cdef int64_t excess = page_sum(dispatcher.page, PROCESS_CLIENT_BYTES) - limit
    if excess <= 0:
        return False
    return size >= page_largest_client(dispatcher.page) or (
        is_growing and size >= LARGE_CLIENT_BYTES
        and min(excess, dispatcher.client_bytes) > limit // CLIENT_SLACK)


cdef class Dispatcher(DispatcherBase):
    """Where the sessions of one process send their commands; subclasses say how.

    `host` has the slow paths: `run_barrier(session, command, args)` starts a command that needs
    more than this process and one shard (it owes `session.complete_barrier(reply)`, never before
    it returns), and `closed(session)` hears that a session has gone.
    """

    def __cinit__(self, NativeTable table, *args, **kwargs):
        self.xread_id = table.table["XREAD"].id if "XREAD" in table.table else -1
        self.xreadgroup_id = table.table["XREADGROUP"].id if "XREADGROUP" in table.table else -1
        self.sessions = []
        self.clients = {}
        self.free_slots = []

    def __dealloc__(self):
        free(self.slots)

    cdef int parse(self, Session session, const char *data, size_t n, size_t *consumed) except -1:
        return consume(session, data, n, consumed)

    cdef bint flush(self) except -1:
        return False

    cdef int receive(self) except -1:
        return 0

    cdef void link_due(self, int32_t shard) noexcept:
        pass

    def open_session(self, uint64_t client_id):
        """A new session in a free slot; `close()` gives the slot back when all is answered."""
        cdef Session session = Session.__new__(Session)
        session.slot = self.take_slot()
        self.sessions[session.slot] = session
        self.slots[session.slot] = <PyObject *>session
        session.rules = session.dispatcher = self
        session.id = client_id
        session.created_ms = time.time_ns() // 1_000_000
        session.active_ms = self.now_ms
        session.permissions = self.accounts.default.permissions
        if client_id:               # else ours: a password or a pause is not for it
            self.clients[client_id] = session
            session.attention = self.attention
            if session.permissions.limited:
                session.attention |= ATTENTION_ACL
            session.authenticated = not self.attention & ATTENTION_AUTH
            session.ever_authenticated = session.authenticated
        return session

    cdef uint32_t take_slot(self) noexcept:
        """A slot that is no session's; its place in `sessions` is None."""
        cdef PyObject **slots
        cdef uint32_t slot, size
        if self.free_slots:
            return self.free_slots.pop()
        slot = len(self.sessions)
        self.sessions.append(None)
        if slot >= self.slots_size:
            size = self.slots_size * 2 if self.slots_size else 64
            slots = <PyObject **>realloc(self.slots, size * sizeof(PyObject *))
            if slots == NULL:
                out_of_memory(size * sizeof(PyObject *))
            # An answer for a slot that was never taken is found out by its NULL.
            memset(slots + slot, 0, (size - slot) * sizeof(PyObject *))
            self.slots = slots
            self.slots_size = size
        return slot

    cdef int remove(self, Session session) except -1:
        self.slots[session.slot] = NULL
        self.sessions[session.slot] = None
        if self.clients.get(session.id) is session:
            del self.clients[session.id]
        self.free_slots.append(session.slot)
        return 0

    def trim_idle(self):
        """Give back the empty buffers of sessions that say nothing, a quarter of all in one call.

        Due a few times a second. A session must be found idle twice, so that one in use keeps its
        buffers. O(sessions / 4).
        """
        cdef Session session
        cdef Py_ssize_t n = len(self.sessions)
        cdef Py_ssize_t i
        for i in range(n // 4 + 1 if n else 0):
            if self.trim_next >= n:
                self.trim_next = 0
            if self.slots[self.trim_next] != NULL:
                session = <Session>self.slots[self.trim_next]
                if session.is_active:
                    session.is_active = False
                else:
                    self.trimmed_bytes += session.trim()
            self.trim_next += 1
        if self.trimmed_bytes > TRIMMED_BYTES_MAX:
            self.trimmed_bytes = 0
            malloc_trim(0)          # the allocator keeps what it has got for ever otherwise

    # -- what holds for all clients

    def change_users(self, dict message not None):
        """Take over what the router has changed about users (sessions/acl/accounts). O(clients)

        Clients of deleted users are disconnected. Who may run commands without having said AUTH
        still may when a password comes.
        """
        cdef Session session
        lost = self.accounts.apply(message)
        required = ATTENTION_AUTH if self.accounts.password_required else 0
        self.attention = self.attention & ~ATTENTION_AUTH | required
        for session in list(self.sessions):
            if session is None or session.id == 0 or session.state & STATE_CLOSED:
                continue
            session.heed_user()
            left = lost.get(session.permissions.number)
            if session.permissions.gone or (
                    (lost or message["removed"]) and not self.accounts.may_listen(session, left)):
                if session.id == message.get("caller"):
                    session.close_after_reply()
                else:
                    session.abort()

    def set_pause(self, bint writes, bint everything, bint retries=True):
        """Postpone the commands of clients from here on, or no longer. O(clients).

        `everything` without `writes` postpones even the commands that would be refused.
        """
        cdef Session session
        cdef uint8_t pause = ATTENTION_PAUSE_WRITE if writes else 0
        if everything:
            pause |= ATTENTION_PAUSE_ALL
        self.attention = self.attention & ~ATTENTION_PAUSE | pause
        for session in self.sessions:
            if session is not None and session.id:
                session.attention = session.attention & ~ATTENTION_PAUSE | pause
        if retries:
            self.retry_paused()

    @property
    def postponed(self):
        """The clients that a pause holds. `retry_paused` begins a new list."""
        return self.paused

    def retry_paused(self, keep=()):
        """Let each client that a pause holds look again at its command, and perhaps stop again."""
        cdef Session session
        cdef list waiting = self.paused
        self.paused = [session for session in waiting if session in keep]
        for session in waiting:
            if session not in keep:
                session.state &= ~STATE_PAUSED
                session.resume()

    def hold_slots(self, bytes slots):
        """Postpone what may need keys of these slots from here on: a byte for each, 1: it is one.

        SHARD_AWAY: its shard is about to restart, so nothing is published, either.
        WRITES_HELD, for all of them: only commands that name keys there, and may change them.
        None: no longer. O(clients)
        """
        cdef Session session
        cdef uint32_t held = ATTENTION_HELD if slots is not None else 0
        if slots is not None and len(slots) != SLOTS:
            raise ValueError("the slot mask must have one byte per slot")
        self.held = slots
        self.holds_publishing = slots is not None and SHARD_AWAY in slots
        self.holds_writes = slots is not None and WRITES_HELD in slots
        self.attention = self.attention & ~ATTENTION_HELD | held
        for session in self.sessions:
            if session is not None and session.id:
                session.attention = session.attention & ~ATTENTION_HELD | held
        self.retry_paused()

    cdef bint holds(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        """EXEC waits in any case, and so does what does not name all of its keys. O(keys)"""
        cdef const uint8_t *held = <const uint8_t *>PyBytes_AS_STRING(self.held)
        cdef const Span *spans = self.scan.spans
        cdef uint32_t indexes[KEYS_LOOKED_AT_MAX]
        cdef int32_t at, last, found
        if self.holds_writes:
            if (session.attention & ATTENTION_MULTI or spec.place != PLACE_SHARD
                    or not spec.flags & FLAGS_MAY_WRITE or spec.key_mode == KEYS_NONE):
                return False
        elif spec.place == PLACE_HOST:
            return self.holds_publishing or not spec.flags & FLAG_PUBSUB
        if session.attention & ATTENTION_MULTI or spec.place in (PLACE_SESSION, PLACE_ADMIN):
            return False
        if not self.holds_writes and (
                spec.place != PLACE_SHARD or spec.incomplete or spec.flags & FLAG_SCRIPT):
            return True
        if spec.key_mode == KEYS_NONE:
            return self.holds_publishing or not spec.flags & FLAG_PUBSUB
        if spec.key_mode == KEYS_RANGE:
            last = spec.key_last if spec.key_last >= 0 else <int32_t>self.scan.argc + spec.key_last
            at = spec.key_first
            while at <= last and at < <int32_t>self.scan.argc:
                if held[key_slot(raw + spans[at].offset, spans[at].length)]:
                    return True
                at += spec.key_step
            return False
        found = self.table.key_indexes(
            spec.id, raw, spans, self.scan.argc, indexes, KEYS_LOOKED_AT_MAX)
        if found > KEYS_LOOKED_AT_MAX:
            return True
        for at in range(found):
            if held[key_slot(raw + spans[indexes[at]].offset, spans[indexes[at]].length)]:
                return True
        return False

    def set_refusals(self, bint loading, bytes writes not None, bytes data not None=b"",
                     bytes ping not None=b"", bint loads_async=False, bint loads_briefly=False):
        """Refuse most commands while data are loaded, and others with these errors; b"": not.

        `data` is for commands without the STALE flag. O(clients)
        """
        cdef Session session
        cdef bint refuses = loading or loads_async or any((writes, data, ping))
        cdef uint32_t refuse = ATTENTION_REFUSE if refuses else 0
        self.loading = loading
        self.refused_writes = writes
        self.refused_data = data
        self.refused_ping = ping
        self.loads_async = loads_async
        cdef bint has_changed = self.attention & ATTENTION_REFUSE != refuse
        self.attention = self.attention & ~ATTENTION_REFUSE | refuse
        for session in self.sessions if has_changed else ():
            if session is not None and session.id:
                session.attention = session.attention & ~ATTENTION_REFUSE | refuse
        if self.loads_briefly != loads_briefly:
            self.loads_briefly = loads_briefly
            self.retry_paused()
            self.host.schedule_flush()

    def outage(self):
        """The error of some shard that is down or runs a slow script, or None."""
        return None

    def disconnect_writers(self):
        """Close every client that may have a write in flight. Returns how many. O(clients)"""
        cdef Session session
        writers = [
            session for session in self.sessions
            if session is not None and session.id and awaits_write(self, session)
        ]
        for session in writers:
            session.abort()
        self.host.schedule_flush()
        return len(writers)

    def set_feed(self, bint on):
        """Note in the feed what clients run from here on, or no longer. O(clients)"""
        cdef Session session
        cdef uint32_t noted = ATTENTION_FEED if on else 0
        self.feed.on = on
        self.attention = self.attention & ~ATTENTION_FEED | noted
        for session in self.sessions:
            if session is not None and session.id:
                session.attention = session.attention & ~ATTENTION_FEED | noted

    def unanswered_marks(self, int32_t shard=-1):
        """What is being executed elsewhere now, for `is_answered`. O(what is unanswered)

        shard: but for what other ones do alone
        """
        cdef Session session
        cdef uint32_t tail
        cdef int32_t where
        marks = []
        for session in self.sessions:
            if session is None:
                continue
            tail = session.ring.tail
            while tail != session.ring.head:
                where = ring_at(&session.ring, tail - 1).shard
                if shard < 0 or where < 0 or where == shard:
                    marks.append((session, tail))
                    session.finish_in_flight()
                    break
                tail -= 1
        return marks

    def is_answered(self, list marks):
        """Whether nothing of these marks is being executed any more. O(marks)."""
        cdef Session session
        cdef uint32_t tail
        for session, tail in marks:
            # Who waits in a shard executes nothing.
            if session.blocked and session.ring.tail == tail:
                tail -= 1
            if (
                <int32_t>(session.ring.head - tail) < 0
                and self.slots[session.slot] == <PyObject *>session
            ):
                return False
        return True

    def is_awaited(self, int32_t shard):
        """Whether anything is open in a shard, be it a command that waits there. O(clients)"""
        cdef Session session
        cdef const Pending *pending
        cdef uint32_t i
        for session in self.sessions:
            if session is None:
                continue
            for i in range(ring_count(&session.ring)):
                pending = ring_at(&session.ring, session.ring.head + i)
                if pending.shard == shard and not pending.done:
                    session.finish_in_flight()
                    return True
        return False

    cdef bint may_block(self, const CommandSpec *spec, const char *raw) noexcept:
        """Whether a BLOCKING command may wait: XREAD and XREADGROUP do so only when told."""
        cdef uint32_t i
        cdef const Span *span
        if likely(spec.id != self.xread_id and spec.id != self.xreadgroup_id):
            return True
        for i in range(1, self.scan.argc):
            span = &self.scan.spans[i]
            if span.length == 5 and strncasecmp(raw + span.offset, b"BLOCK", 5) == 0:
                return True
            if span.length == 7 and strncasecmp(raw + span.offset, b"STREAMS", 7) == 0:
                break
        return False

    def unblock(self, Session session not None, bint error):
        """End a client's blocked command; whether it was one, or a future of that."""
        return False

    def disconnect_if_blocked(self, Session session not None):
        """The server has become a replica, so a blocked command must not take anything."""
        if session.waits_for_keys:
            session.close_after_reply()
            self.host.end_waiting(session, b"-" + DEMOTED + b"\r\n")
        elif session.blocked:
            session.close_after_reply()
            self.end_blocking(session, CANCEL_DEMOTED)

    def set_output_limits(self, limits):
        """Apply client-output-buffer-limit: (hard bytes, soft bytes, seconds) of each class."""
        cdef int i
        for i, (hard, soft, seconds) in enumerate(limits):
            self.output_hard[i] = hard
            self.output_soft[i] = soft
            self.output_soft_ms[i] = seconds * 1000

    def sweep(self, uint32_t count, int64_t now_ms=0):
        """Look after the next `count` clients: idle ones, slow readers, spare memory. O(count).

        Called so that everybody is seen about once in a second. `now_ms` is the monotonic time, for
        tests that have their own.
        """
        cdef Session session
        cdef uint32_t n = len(self.sessions)
        cdef int64_t idle_ms
        self.now_ms = now_ms or clock_ns(CLOCK_MONOTONIC) // 1_000_000
        self.note_peaks(0, 0)
        for _ in range(min(count, n)):
            if self.sweep_at >= n:
                self.sweep_at = 0
            session = self.sessions[self.sweep_at]
            self.sweep_at += 1
            if session is None or session.id == 0 or session.state & STATE_CLOSED:
                continue
            self.note_peaks(session.input.buffer.size + session.argument_bytes, session.unsent())
            idle_ms = self.now_ms - session.active_ms
            if (
                self.idle_seconds_max
                and idle_ms >= (self.idle_seconds_max + 1) * 1000
                and not session.state & (STATE_BARRIER | STATE_PAUSED | STATE_BLOCKED)
                and ring_is_empty(&session.ring)
                and session.output_class == 0
                and session.monitoring is None
            ):
                logger.log(VERBOSE, "Closing idle client")
                session.abort()
            elif (
                not session.close_over_limit()
                and idle_ms > INPUT_SHRINK_MS
                and session.input.buffer.size > input_size(&session.input)
            ):
                if input_size(&session.input) == 0:
                    input_free(&session.input)
                elif session.input.buffer.size > INPUT_KEEP_BYTES + 2 * input_size(&session.input):
                    input_compact(&session.input)

    cdef void note_peaks(self, size_t input, size_t output) noexcept:
        cdef int64_t second = self.now_ms // 1000
        cdef int i = second % PEAK_SECONDS
        cdef int64_t gone
        if second != self.peak_second:
            gone = min(second - self.peak_second, <int64_t>PEAK_SECONDS)
            while gone > 0:
                gone -= 1
                self.input_peak[(second - gone) % PEAK_SECONDS] = 0
                self.output_peak[(second - gone) % PEAK_SECONDS] = 0
            self.peak_second = second
        if input > self.input_peak[i]:
            self.input_peak[i] = input
        if output > self.output_peak[i]:
            self.output_peak[i] = output

    def set_client_limit(self, SharedPage page not None, bint is_shard, int index, uint64_t limit):
        """Apply maxmemory-clients, in bytes; 0: none."""
        self.page = page
        self.figures = page.line(is_shard, index)
        self.client_limit = limit
        self.evict_clients()

    def evict_clients(self, bint is_growing=False):
        """Weigh all clients; while those of all processes take too much, the largest goes.

        Each process lets its own go, when none of another is larger. O(clients log clients)
        """
        cdef Session session
        cdef int64_t size = 0, total = 0
        cdef list clients = []
        self.evicts = False
        if not self.client_limit:
            return
        for session in self.sessions:
            if session is not None and session.id and not session.state & STATE_CLOSED:
                session.weighed = <int64_t>session.memory()
                total += session.weighed
                if not session.no_evict:
                    size = max(size, session.weighed)
                    clients.append(session)
        self.note_client_bytes(total - self.client_bytes)
        atomic_store(self.figures + <int>PROCESS_LARGEST_CLIENT, size)
        if page_sum(self.page, PROCESS_CLIENT_BYTES) <= <int64_t>self.client_limit:
            return
        clients = sorted([(session.weighed, session.id, session) for session in clients])
        while clients and must_evict(self, size, is_growing):
            session = clients.pop()[2]
            session.evict()         # it takes what it had off the total
            size = clients[len(clients) - 1][0] if clients else 0
            atomic_store(self.figures + <int>PROCESS_LARGEST_CLIENT, size)

    def client_figures(self):
        """Figures about all clients of this process. O(clients)."""
        cdef Session session
        cdef size_t memory = 0, input = 0, output = 0, subscribers = 0, watchers = 0
        cdef int i
        for session in self.sessions:
            if session is not None and session.id:
                memory += session.memory()
                if session.subscribed is not None and any(session.subscribed.by_kind):
                    subscribers += 1
                watchers += session.watched is not None and len(session.watched) > 0
                input = max(input, session.input.buffer.size + session.argument_bytes)
                output = max(output, session.unsent())
        self.note_peaks(input, output)
        for i in range(PEAK_SECONDS):
            input = max(input, self.input_peak[i])
            output = max(output, self.output_peak[i])
        return {
            "paused_clients": len(self.paused),
            "tracking_clients": 0 if self.trackers is None else len(self.trackers.by_id),
            "pubsub_clients": subscribers,
            "watching_clients": watchers,
            "client_bytes": memory,
            "evicted_clients": self.evicted_clients,
            "query_buffer_bytes_max": input,
            "output_buffer_bytes_max": output,
        }

    def set_monitor(self, monitor, bint latency_tracking):
        """Apply the slowlog-*, latency-monitor-threshold and latency-tracking directives."""
        self.monitor = monitor
        self.slow_us = monitor.least_us
        self.counts.latency_tracking = latency_tracking

    def set_limits(self, int64_t bulk_bytes_max, size_t query_buffer_max):
        """Apply proto-max-bulk-len and client-query-buffer-limit."""
        self.limits.bulk_bytes_max = bulk_bytes_max
        self.query_buffer_max = min(query_buffer_max, <size_t>COMMAND_BYTES_MAX)

    def count_call(self, Session session, int32_t id, uint64_t nanoseconds, list args, bytes reply,
                   bint counted=False, uint64_t elapsed_ns=0):
        """Count a command that the host has run, and its error if that is the raw reply.

        `counted`: the error itself is counted elsewhere.
        `elapsed_ns`: wall time, which is longer if it waited, or shorter if shards ran in parallel.
        """
        elapsed_ns = elapsed_ns or nanoseconds
        cdef uint64_t duration_ns = min(nanoseconds, elapsed_ns)
        cdef uint64_t waited_ns = elapsed_ns - duration_ns
        cdef int64_t microseconds = duration_ns // 1000
        self.counts.count_call(id, elapsed_ns)
        self.counts.microseconds[id] += nanoseconds // 1000 - elapsed_ns // 1000
        if <int64_t>(waited_ns // 1000) >= max(self.slow_us, 1):
            self.monitor.note_wait(waited_ns // 1000)
        if microseconds >= self.slow_us:
            self.note_slow(session, id, args, microseconds)
        if not reply.startswith(b"-"):
            return
        if counted:
            self.counts.failed[id] += 1
        else:
            self.counts.count_failure(id, reply[1:len(reply) - 2])
