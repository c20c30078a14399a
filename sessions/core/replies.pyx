"""A session's output: replies in request order, and client-output-buffer-limit."""

from protocol.commands import F
from sessions.stats.disconnections import close_for_output

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint32_t, uint64_t
from posix.uio cimport iovec

from actors.ipc.pressure_level cimport client_budget
from protocol.envelope cimport RUN_REPLY_OFF
from protocol.native cimport likely, unlikely
from sessions.buffers.input cimport input_size
from sessions.buffers.output cimport (
    Output, output_append, output_bytes, output_consume, output_empty, output_has_arrived,
    output_peek,
)
from sessions.buffers.ring cimport Pending, ring_at, ring_has, ring_is_empty, ring_last, ring_open
from sessions.core.client_list cimport OUTPUT_FREE_BYTES, ClientListEntry
from sessions.core.rules cimport CLASS_NORMAL, CLASS_REPLICA, ClientRules, is_short, note_traffic
from sessions.core.state cimport (
    ATTENTION_REFUSE,
    ATTENTION_AUTH, STATE_BARRIER, STATE_BLOCKED, STATE_CLOSED, STATE_CLOSING, STATE_THROTTLED,
    STATE_UNREAD, STATE_WAITS,
)

cdef uint32_t FLAGS_WRITING = F.WRITE | F.NO_MANDATORY_KEYS     # the latter marks scripts

cdef enum:
    # Beyond it, so much is for a client that has never said AUTH: as Redis since April 2025.
    OUTPUT_UNAUTHENTICATED_BYTES_MAX = 1024
    OUTPUT_UNCHECKED_BYTES_MAX = 65536  # of replies made here between two looks at the limits
    EARLY_INPUT_BYTES_MAX = 1 << 20     # with more waiting input, backpressure needs a shortage


@cython.no_gc_clear
cdef class ClientOutput(ClientListEntry):
    """The layer of Session that queues replies; see session.pxd."""

    cdef void reply_here(self, const char *data, size_t n) noexcept:
        """Queue a reply that was made in this process, after all that is still open."""
        cdef Pending *last
        if unlikely(n == 0 or self.run_flags & RUN_REPLY_OFF):
            return
        self.unchecked += n
        if ring_is_empty(&self.ring):
            output_append(&self.output, data, n)
            self.mark_dirty()
            return
        last = ring_last(&self.ring)
        if last.shard >= 0 or not last.done:
            last = self.open_pending(-1, 0, 0, False)
            last.done = True
        output_append(&last.output, data, n)

    cdef int _fail(self, int32_t id, bytes message) except -1:
        """Answer with an error of a command that has run here."""
        cdef bytes data = b"-%b\r\n" % message
        self.rules.counts.calls[id] += 1
        self.rules.counts.commands += 1
        self.rules.counts.count_failure(id, message)
        self.note_error(id, message)
        self.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        return 0

    def note_error(self, int32_t id, bytes message not None):
        """If a write has found its shard away, refuse the client's writes until all are back.

        The client may have sent them before it saw this error, and Redis would refuse them too.
        """
        if (id >= 0 and self.id and self.pinned < 0 and message.startswith((b"BUSY ", b"LOADING "))
                and (self.rules.table.specs[id].flags & FLAGS_WRITING
                     or self.rules.table.table.by_id[id].name == "EXEC")):
            self.attention |= ATTENTION_REFUSE

    cdef Pending *open_pending(self, int32_t shard, uint32_t commands, uint32_t bytes,
                               bint writes) noexcept:
        """Append a ring entry. Its sequence number is `ring.tail` before the call."""
        cdef Pending *pending = ring_open(&self.ring, shard, commands, bytes, writes)
        pending.muted = self.run_flags & RUN_REPLY_OFF != 0
        if unlikely(self.ring.bytes > SESSION_BYTES_IN_FLIGHT_MAX) and self.pinned < 0:
            self.state |= STATE_THROTTLED
        return pending

    cdef Output *output_for(self, uint32_t sequence) noexcept:
        """The buffer for this entry's replies: the socket's if it is the oldest, else its own."""
        if likely(sequence == self.ring.head):
            if not self.is_dirty:
                self.mark_dirty()
            return &self.output
        return &ring_at(&self.ring, sequence).output

    def take_output(self, size_t bytes_max=<size_t>-1):
        """What can be sent now, up to so many bytes; for drivers in Python. O(bytes)."""
        cdef Output *output = &self.output
        cdef list parts = []
        cdef iovec part
        cdef size_t size = bytes_max
        while output_peek(output, &part, 1, &size):
            parts.append(PyBytes_FromStringAndSize(<const char *>part.iov_base, size))
            output_consume(output, size)
            size = bytes_max = bytes_max - size
        if parts:
            self.active_ms = self.rules.now_ms
        if unlikely(self.state & STATE_UNREAD):
            self.heed_unread()
        return parts[0] if len(parts) == 1 else b"".join(parts)

    cdef bint finished(self) noexcept:
        """Nothing is left to answer or to send."""
        return (
            ring_is_empty(&self.ring)
            and output_empty(&self.output)
            and not self.state & STATE_BLOCKED
            and not (self.state & STATE_BARRIER and not self.waits_for_barrier)
        )

    cdef bint ends(self) noexcept:
        """Whether to close now: nothing more will come, and everything is answered and sent."""
        if self.input_ended and not self.state & STATE_WAITS:
            self.state |= STATE_CLOSING
        return self.state & STATE_CLOSING and self.finished()

    @property
    def ended(self):
        """Whether a driver should close the connection; see `ends`."""
        return bool(self.ends())

    # -- limits

    cpdef bint close_over_limit(self) except -1:
        """Close the connection if it exceeds client-output-buffer-limit; whether it did."""
        if likely(not self.exceeds_output_limit()):
            return False
        close_for_output(self)
        return True

    cdef bint exceeds_output_limit(self) noexcept:
        """Whether unsent replies exceed the hard limit, or the soft limit for too long."""
        cdef ClientRules rules = self.rules
        cdef uint64_t hard = rules.output_hard[self.output_class]
        cdef uint64_t soft = rules.output_soft[self.output_class]
        cdef bint stranger = self.attention & ATTENTION_AUTH and not self.ever_authenticated
        cdef size_t unsent
        if likely(hard == 0 and soft == 0 and not stranger) or self.output_class == CLASS_REPLICA:
            return False
        unsent = self.unsent()
        if unsent <= OUTPUT_FREE_BYTES:
            unsent = 0
        if unlikely(stranger and unsent > OUTPUT_UNAUTHENTICATED_BYTES_MAX):
            return True
        if hard and unsent >= hard:
            return True
        if soft == 0 or unsent < soft:
            self.over_soft_ms = 0
        elif self.over_soft_ms == 0:
            self.over_soft_ms = rules.now_ms
        else:
            return rules.now_ms - self.over_soft_ms > rules.output_soft_ms[self.output_class]
        return False

    cdef int _check_output(self) except -1:
        """Check the output limits after a local reply, because one read can produce many.

        An unauthenticated client is checked after each reply, others periodically.
        """
        if unlikely(self.attention & ATTENTION_AUTH or self.unchecked > OUTPUT_UNCHECKED_BYTES_MAX):
            self.unchecked = 0
            if not self.close_over_limit() and self.rules.client_limit and self.id:
                self.weigh()
            note_traffic(self.rules, 0)
            self.heed_unread()
        return 0

    # -- backpressure

    cdef bint is_behind(self) noexcept:
        """Whether to run no more of its commands until it has read. O(1) with ample memory

        Its requests are read meanwhile, because many clients write a whole pipeline before they
        read. So once those take more memory than its replies, backpressure saves nothing.
        """
        if (self.id == 0 or self.state & STATE_CLOSED or self.output_class != CLASS_NORMAL
                or self.monitoring is not None):
            return False        # pushes do not stop when their receiver's commands do
        if not is_short(self.rules) and input_size(&self.input) > <size_t>EARLY_INPUT_BYTES_MAX:
            return False        # it may still be writing, and its requests would pile up
        cdef size_t allowed = max(client_budget(self.rules.level), input_size(&self.input))
        cdef size_t unread = output_bytes(&self.output)
        if likely(not is_short(self.rules) and self.suspended_shard < 0):
            return unread > allowed     # what is still in flight is limited by its window
        if not output_has_arrived(&self.output):
            return True
        cdef uint32_t sequence = self.ring.head
        # What is behind a suspended run cannot be read before that has continued.
        cdef uint32_t end = (
            self.ring.tail if self.suspended_shard < 0 else self.suspended_sequence + 1)
        while ring_has(&self.ring, sequence) and sequence != end:
            unread += output_bytes(&ring_at(&self.ring, sequence).output)
            sequence += 1
        return unread > allowed

    cdef int heed_unread(self) except -1:
        """Apply backpressure if the client is behind. If it no longer is, let it continue soon."""
        cdef bint is_behind = self.is_behind()
        if is_behind:
            self.state |= STATE_UNREAD
        if self.state & STATE_UNREAD and not self.is_continuing and (not is_behind or (
                self.suspended_shard >= 0 and ring_has(&self.ring, self.awaited_sequence))):
            self.is_continuing = True
            self.rules.host.loop.call_soon(self.continue_unread)    # others have their turn first
        return 0

    cdef int finish_in_flight(self) except -1:
        """Have the commands in flight executed even if it does not read: others wait for that."""
        self.awaited_sequence = self.ring.tail - 1
        return self.heed_unread() if self.suspended_shard >= 0 else 0
