"""The replicator's part in min-sync-replicas; see actors/ipc/confirmations.

One confirmation is in flight at a time, and covers all writes that were made before it began. Every
piece of the stream ends with GETACK, so a replica acknowledges as soon as it has applied it.

A confirmation also renews the *lease*, without which no data is served. It counts from when the
acknowledged GETACK was sent, because an acknowledgement can be delayed for any time.
"""

cimport cython
from libc.stdint cimport int64_t

from actors.ipc.confirmations cimport Confirmations, word_add, word_load
from replication.primary.connection cimport Replica

cdef int64_t RENEWALS = 4       # of the lease per sync-replicas-timeout, without writes


cdef struct Mark:               # a replica that acknowledges `offset` has `written` writes
    int64_t written
    int64_t offset
    int64_t time_us             # that replica was still following after this time


@cython.final
cdef class Confirmer:
    cdef Confirmations board
    cdef object settings, replicas, history, stream, waits, is_changing, is_frozen
    cdef object on_drained, take_waiting
    cdef public object counts_all, is_member, poller
    cdef readonly bint is_on
    cdef int64_t on_until_us, timeout_us, leased_us
    cdef int64_t marked_us      # `asked_us` at the last mark
    cdef list members           # the replicas whose acknowledgements count
    cdef list stand_ins         # the others, while `counts_all`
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
        self.counts_all, self.is_member = bool, lambda replica: True
        self.marked_us = -1
        self.members, self.stand_ins = [], []
        board.replicas = 0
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
        self.members, self.stand_ins = [], []
        for one in self.replicas.online:
            if not one.acknowledges:
                continue
            # Only a replica that takes part in elections keeps its writes beyond this primary.
            if one.request.handshake.sync and self.is_member(one):
                self.members.append(one)
            elif self.counts_all():
                self.stand_ins.append(one)
        voters = self.members + self.stand_ins
        for one in voters if self._is_whole() else ():
            count += one.acked >= 0
            if self.is_on and one.acked >= 0 and self.poller is not None:
                one.read_directly(self.poller)
        if not (self.is_on and count and self.replicas.fastest in voters):
            self.replicas.fastest = None
        if count != board.replicas:
            board.replicas = count
            self.waits.wake_holders(None)
        self.advance()

    def restart(self):
        self.has_mark, self.marked_us, self.has_asked = False, -1, False
        self.board.revoke_lease()
        self.waits.wake_holders(None)

    def history_changed(self):
        if not self.history.resumable:  # perhaps because a shard has lost writes
            self.board.end_generation()
        self.restart()

    def acknowledged(self):
        if len(self.members) + len(self.stand_ins) != word_load(&self.board.words.replicas):
            self.refresh()      # it may be a replica's first
        if self.has_mark:
            self.advance()
        elif self.is_frozen() and self._voter_with(self.waits.asked_offset) is not None:
            self.waits.asked_us = self.board.now_us()   # no GETACK can be sent
            self.advance()
        self.waits.recount()

    cdef bint _is_whole(self) except -1:
        """Whether this is a primary whose history covers its dataset."""
        collector = self.stream.collector
        return not (collector is None or collector.has_gap or self.replicas.is_chained
                    or self.history.backlog is None or self.is_changing())

    cdef Replica _voter_with(self, int64_t offset):
        cdef Replica one
        for one in self.members:
            if one.acked >= offset:
                return one
        for one in self.stand_ins:
            if one.acked >= offset and self.counts_all():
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
        cdef bint had_lease = self.board.now_us() < word_load(&self.board.words.lease_us)
        self.replicas.fastest = voter
        self.has_mark, self.leased_us = False, self.mark.time_us
        self.board.confirm(self.mark.written, self.mark.time_us + self.timeout_us)
        self.waits.wake_holders(self.take_waiting if had_lease else None)
        return True

    cdef inline int64_t _written(self) noexcept:
        return word_add(&self.board.words.written, 0)   # a fence, after a request for wake-ups

    cdef bint _begin(self) except -1:
        # Without cursors, a transaction has been deferred, and a drain would not cover it.
        if not (self.members or self.stand_ins) or not self._is_whole() or (
                self.stream.cursors is None):
            return False
        cdef int64_t now_us = self.board.now_us(), asked_us = self.waits.asked_us
        cdef int64_t confirmed = word_load(&self.board.words.confirmed)
        cdef bint is_due = not self.has_asked or now_us - asked_us > self.timeout_us // RENEWALS
        collector = self.stream.collector
        if is_due and not self.is_frozen():
            self.has_asked = True
            self.waits.ask()
            asked_us = self.waits.asked_us
        if not self.has_asked:
            return False
        if asked_us == self.marked_us and self._written() == confirmed:
            collector.request_wakeups()
            if self._written() == confirmed:    # else that write may have missed the request
                return False
        self.is_draining, self.mark.written, self.mark.time_us = True, self._written(), now_us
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
