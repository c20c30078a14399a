"""Where out-of-band output goes among the replies: messages, invalidations and MONITOR lines."""

from operator import itemgetter

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint32_t

from protocol.native cimport unlikely
from sessions.buffers.output cimport Output, output_append
from sessions.buffers.ring cimport Pending, ring_at
from sessions.core.exposure cimport EXPOSED_BY_PUSH, expose
from sessions.core.replies cimport ClientOutput
from sessions.core.rules cimport note_traffic
from sessions.core.state cimport ATTENTION_SUBSCRIBED, STATE_BARRIER, STATE_CLOSED


cdef inline bint has_replied(const Pending *pending, int32_t shard) noexcept:
    """Whether this shard (-1: any) has answered at least part of a ring entry."""
    return (pending.shard == shard or shard < 0) and (
        pending.output.first != NULL or pending.output.tail.used or pending.done)


@cython.no_gc_clear
cdef class ClientPushes(ClientOutput):
    """The layer of Session that queues pushes; see session.pxd."""

    cdef int push_after_reads(self, int32_t shard, const char *head, size_t n, const char *rest,
                              size_t m) except -1:
        cdef Output *output
        if self.state & STATE_CLOSED:
            return 0
        if self.state & STATE_BARRIER and not self.waits_for_barrier and not self.waits_for_keys:
            if self.after_barrier is None:
                self.after_barrier = []
            self.after_barrier.append(head[:n] + (rest[:m] if m else b""))
            return 0
        if unlikely(self.attention & ATTENTION_SUBSCRIBED):
            self.rules.subscriptions.settle()
        output = self.push_output(shard)
        output_append(output, head, n)
        output_append(output, rest, m)
        return 0

    cdef Output *push_output(self, int32_t shard) noexcept:
        """The buffer for a push: behind all earlier pushes, and this shard's (-1: any) replies.

        An entry that has received data ends at a reply boundary, so the push can be appended
        there, and the shard's later replies follow it.
        """
        cdef uint32_t sequence = self.ring.tail
        cdef Pending *pending
        expose(self, EXPOSED_BY_PUSH)
        while sequence != self.ring.head:
            sequence -= 1
            pending = ring_at(&self.ring, sequence)
            if pending.shard < 0 and not pending.done:
                # A cross-shard command, which may have read from this shard already; or a change
                # of subscriptions, whose confirmation a redirected invalidation must follow.
                sequence += 1
                if sequence == self.ring.tail:
                    self.open_pending(-1, 0, 0, False).done = True
                pending = ring_at(&self.ring, sequence)
            elif not (pending.has_push or pending.shard < -1 or has_replied(pending, shard)):
                continue
            pending.has_push = True
            break
        return self.output_for(sequence)

    def show(self, bytes lines not None):
        """Append lines of the feed to its output; after the reply of a command that still runs."""
        self.push_after_reads(-1, PyBytes_AS_STRING(lines), PyBytes_GET_SIZE(lines), NULL, 0)
        self.close_over_limit()
        note_traffic(self.rules, 0)

    def say(self, bytes data not None):
        """Send something ahead of the reply of the barrier that runs."""
        if not self.state & STATE_CLOSED:
            output_append(&self.output, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
            self.mark_dirty()

    def release_pushes(self):
        """Send the pushes held for the running barrier ahead of its reply."""
        if self.after_barrier is not None and not self.state & STATE_CLOSED:
            self.release_after_barrier()
            self.mark_dirty()

    def begin_waiting(self):
        """Mark the running command as blocked, and release the pushes held for it. Flush after."""
        self.waits_for_keys = True
        self.arrived_ns = 0
        self.release_pushes()
        if self.input.buffer.used:
            self.mark_dirty()       # its driver may have stopped reading

    cdef int _release_pushes(self) except -1:
        """Send the messages that were held back for the current reply."""
        cdef list pushes = self.subscribed.after_reply
        cdef bytes push
        if pushes is not None:
            self.subscribed.after_reply = None
            if self.subscribed.catches_up:
                self.subscribed.catches_up = False
                pushes.sort(key=itemgetter(0))
            for time_ns, push in pushes:
                if time_ns:     # else it confirms a subscription
                    if self.after_barrier is not None:
                        self.release_after_barrier()    # no message overtakes an invalidation
                    expose(self, EXPOSED_BY_PUSH)
                output_append(&self.output, PyBytes_AS_STRING(push), PyBytes_GET_SIZE(push))
        return 0

    cdef int release_after_barrier(self) except -1:
        """Send the pushes that had to wait for a barrier."""
        pushes = b"".join(self.after_barrier)
        self.after_barrier = None
        expose(self, EXPOSED_BY_PUSH)
        output_append(&self.output, PyBytes_AS_STRING(pushes), PyBytes_GET_SIZE(pushes))
        return 0
