"""The replicator's part in min-sync-replicas; see actors/ipc/confirmations.

One confirmation is in flight at a time, and covers all writes that were made before it began. Every
piece of the stream ends with GETACK, so a replica acknowledges as soon as it has applied it. If
that takes long, its *receipts* (router/worker/replica/acks) confirm what it has received.

A confirmation also renews the *lease*, without which no data is served. It counts from when the
acknowledged GETACK was sent, because an acknowledgement can be delayed for any time.

A GETACK can be stuck behind a large write, and none is sent while the stream is frozen. Receipts
then extend the lease. Each has the time of the replica's last input, from which an election counts.
That is by the replica's clock, so only the time between two receipts is used.
"""

from replication.history import HEARTBEAT

cimport cython
from libc.stdint cimport int64_t

from actors.ipc.confirmations cimport Confirmations, word_add, word_load
from replication.primary.connection cimport Replica

cdef int64_t RENEWALS = 4       # of the lease per sync-replicas-timeout, without writes
cdef int64_t DRIFT = 1000       # two clocks' rates differ by less than one part in so many
# The window adapts, so that a confirmation takes up to one part in so many of the timeout.
cdef int64_t WINDOWS = 16
cdef int64_t WINDOW_BYTES_MIN = 256 << 10, WINDOW_BYTES_MAX = 16 << 20


cdef struct Mark:               # a replica that acknowledges `offset` has `written` writes
    int64_t written
    int64_t offset
    int64_t time_us             # that replica was still following after this time
    int64_t begun_us


@cython.final
cdef class Confirmer:
    cdef Confirmations board
    cdef object settings, replicas, history, stream, waits, is_changing, is_frozen
    cdef object on_drained, take_waiting
    cdef public object is_member, poller
    cdef readonly bint is_on
    cdef int64_t on_until_us, timeout_us, leased_us
    cdef int64_t leased_offset  # of the last confirmation; -1: none since `restart`
    cdef int64_t marked_us      # `asked_us` at the last mark
    cdef list members           # the replicas whose acknowledgements count
    cdef Mark mark              # while `is_draining`, as of the drain's start and without an offset
    cdef bint has_mark, is_draining, is_advancing
    cdef bint has_asked         # in this history, and since it was turned on

    def __init__(self, Confirmations board not None, settings, replicas, stream, waits, *,
                 is_changing, is_frozen):
        self.board, self.settings = board, settings
        self.replicas, self.history = replicas, replicas.history
        self.stream, self.waits = stream, waits
        self.is_changing, self.is_frozen = is_changing, is_frozen
        self.on_drained, self.take_waiting = self._drained, (<object>board).take_waiting
        self.is_member = lambda replica: True
        self.marked_us = self.leased_offset = -1
        self.members = []
        board.replicas, board.window = 0, WINDOW_BYTES_MIN
        waits.clock, waits.on_nudge = (<object>board).now_us, self._nudged

    def refresh(self):
        cdef Replica one
        cdef int64_t timeout_us = self.settings["sync-replicas-timeout"] * 1000, count = 0
        board = self.board
        if timeout_us != self.timeout_us and board.has_lease:
            board.confirm(board.confirmed, self.leased_us + timeout_us)
        self.timeout_us = timeout_us
        if self.settings["min-sync-replicas"]:  # replies held when it is turned off need confirming
            self.on_until_us = board.now_us() + 2 * timeout_us
        if (board.now_us() < self.on_until_us) != self.is_on:
            self.is_on = not self.is_on
            self.waits.always_asks = self.is_on
            self.stream.set_on_poll(self.advance if self.is_on else None)
            self.restart()
        self.members = []
        for one in self.replicas.online:
            # Only a replica that takes part in elections keeps its writes beyond this primary.
            if one.acknowledges and one.request.handshake.sync and self.is_member(one):
                self.members.append(one)
        for one in self.members if self._is_whole() else ():
            count += one.acked >= 0
            if self.is_on and one.acked >= 0 and self.poller is not None:
                one.read_directly(self.poller)
            is_idle = one.input_us and one.acked == self.history.offset
            if self.is_on and is_idle and self.is_frozen():
                one.send(HEARTBEAT)
        if not (self.is_on and count and self.replicas.fastest in self.members):
            self.replicas.fastest = None
        if count != board.replicas:
            board.replicas = count
            self.waits.wake_holders(None)
        is_slow = self.is_draining and self.has_asked and self.stream.cursors is not None
        if is_slow and self.is_on and self._is_whole():
            self._ask_if_due(board.now_us())    # a large write takes long to leave its shard
        self.advance()

    def restart(self):
        self.has_mark, self.marked_us, self.has_asked = False, -1, False
        self.leased_offset, self.leased_us = -1, 0
        self.board.revoke_lease()
        self.waits.wake_holders(None)

    def history_changed(self):
        if not self.history.resumable:  # perhaps because a shard has lost writes
            self.board.end_generation()
        self.restart()

    def confirmed_offset(self):
        return self.leased_offset if self.leased_offset >= 0 and self.board.has_lease else None

    def acknowledged(self, Replica replica not None):
        if len(self.members) != word_load(&self.board.words.replicas):
            self.refresh()      # it may be a replica's first
        if self.has_mark:
            self.advance()
        if replica.input_us != replica.seen_input_us:
            self._take_receipt(replica)
        self.waits.recount()

    cdef _take_receipt(self, Replica one):
        cdef int64_t now_us = self.board.now_us(), elapsed_us = one.input_us - one.seen_input_us
        if one.heard_us:
            one.heard_us = min(one.heard_us + elapsed_us - elapsed_us // DRIFT, now_us)
        one.seen_input_us = one.input_us
        if one.received >= self.waits.asked_offset:
            one.probe_offset, one.probe_us = self.waits.asked_offset, self.waits.asked_us
        if one.received >= one.probe_offset:
            one.heard_us = max(one.heard_us, one.probe_us)
            one.probe_offset, one.probe_us = self.history.offset + 1, now_us
        is_needed = self.has_mark or self.is_draining or self.is_frozen()
        if one in self.members and is_needed and self.leased_offset >= 0 and self._is_whole():
            self._confirm(word_load(&self.board.words.confirmed), one.heard_us)

    cdef _confirm(self, int64_t written, int64_t heard_us):
        cdef bint had_lease = self.board.now_us() < word_load(&self.board.words.lease_us)
        self.leased_us = max(self.leased_us, heard_us)
        self.board.confirm(written, self.leased_us + self.timeout_us)
        self.waits.wake_holders(self.take_waiting if had_lease else None)

    cdef _adapt_window(self):
        cdef int64_t window = word_load(&self.board.words.window)
        if self.mark.written - word_load(&self.board.words.confirmed) < window // 2:
            return
        cdef int64_t taken_us = self.board.now_us() - self.mark.begun_us
        if taken_us > self.timeout_us // WINDOWS:
            self.board.window = max(window // 2, WINDOW_BYTES_MIN)
        elif taken_us < self.timeout_us // WINDOWS // 2:
            self.board.window = min(window + window // 2, WINDOW_BYTES_MAX)

    cdef bint _is_whole(self) except -1:
        """Whether this is a primary whose history covers its dataset."""
        collector = self.stream.collector
        return not (collector is None or collector.has_gap or self.replicas.is_chained
                    or self.history.backlog is None or self.is_changing())

    cdef Replica _voter_with(self, int64_t offset):
        cdef Replica one
        for one in self.members:
            if one.received >= offset:
                return one
        return None

    cpdef advance(self):
        if self.is_advancing or not self.is_on:
            return
        self.is_advancing = True
        try:
            while not self.is_draining and self._finish() and self._begin():
                pass
        finally:
            self.is_advancing = False

    cdef bint _finish(self) except -1:
        """Return whether no confirmation is in flight any more."""
        if not self.has_mark:
            return True
        cdef Replica voter = self._voter_with(self.mark.offset)
        if voter is None or not self._is_whole():
            return False
        self.replicas.fastest = voter
        self.has_mark, self.leased_offset = False, self.mark.offset
        self._adapt_window()
        self._confirm(self.mark.written, max(self.mark.time_us, voter.heard_us))
        return True

    cdef inline int64_t _written(self) noexcept:
        return word_add(&self.board.words.written, 0)   # a fence, after a request for wake-ups

    cdef int _ask_if_due(self, int64_t now_us) except -1:
        cdef int64_t age_us = now_us - <int64_t>self.waits.asked_us
        if (not self.has_asked or age_us > self.timeout_us // RENEWALS) and not self.is_frozen():
            self.has_asked = True
            self.waits.ask()
        return 0

    cdef bint _begin(self) except -1:
        # Without cursors, a transaction has been deferred, and a drain would not cover it.
        if not self.members or not self._is_whole() or self.stream.cursors is None:
            return False
        cdef int64_t now_us = self.board.now_us()
        cdef int64_t confirmed = word_load(&self.board.words.confirmed)
        collector = self.stream.collector
        self._ask_if_due(now_us)
        cdef int64_t asked_us = self.waits.asked_us
        if not self.has_asked:
            return False
        if asked_us == self.marked_us and self._written() == confirmed:
            collector.request_wakeups()
            if self._written() == confirmed:    # else that write may have missed the request
                return False
        self.is_draining, self.mark.written, self.mark.time_us = True, self._written(), now_us
        self.mark.begun_us = now_us
        collector.after_drain(self.on_drained)
        if self.is_draining:
            self._nudged()
        return True

    cpdef _nudged(self):
        if self.is_draining:
            self.board.request_nudge(True)
            self.stream.poll()
        else:
            self.advance()

    def _drained(self):
        self.is_draining = False
        self.board.request_nudge(False)
        if self.has_asked and self._is_whole() and self.stream.cursors is not None:
            self.marked_us = self.waits.asked_us
            self.mark.offset = max(self.waits.asked_offset, self.waits.write_offset)
            self.mark.time_us = min(self.marked_us, self.mark.time_us)
            self.has_mark = True
