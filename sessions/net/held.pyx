"""See held.pxd."""

from collections import deque

from protocol.commands import Place

cimport cython
from libc.stdint cimport INT64_MAX, SIZE_MAX, int64_t, uint8_t

from actors.ipc.confirmations cimport HOLDERS_MAX, Confirmations, word_load, word_swap
from protocol.envelope cimport TO_CHANNEL
from protocol.native cimport likely, unlikely
from sessions.buffers.input cimport input_size
from sessions.buffers.output cimport Block, Output
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.exposure cimport EXPOSED_BY_PUSH, clear_exposure, exposure
from sessions.core.session cimport (
    CLASS_REPLICA, STATE_BARRIER, STATE_BLOCKED, STATE_CLOSED, Session,
)
from sessions.core.state cimport STATE_THROTTLED

SESSION_HELD_BYTES_MAX = 1 << 20
"""With more held for a client, its input is not read."""
HELD_BYTES_MAX = 64 << 20
"""With more held in a worker, no input is read from any client that has held output."""
CONGESTED_INPUT_BYTES_MAX = 8 << 10
"""While the stream is congested, a client that has sent more waits for the next confirmation."""
SENTINEL_CHANNEL = b"__sentinel__:hello"

cdef enum:
    NO_TICKET = -1
    # After so long, rule 2 stops the input of its clients. Their writes pile up in the replicator.
    STALLED_US = 10_000

cdef uint8_t PLACE_ADMIN = Place.ADMIN.value


@cython.final
@cython.internal
@cython.no_gc
@cython.freelist(256)
cdef class Backlog:
    """The start of one session's unsent output: released bytes, then held ones."""

    cdef Session session        # None once it is forgotten
    cdef size_t released, held
    cdef Stretch last           # None if nothing is held


@cython.final
@cython.internal
@cython.no_gc
@cython.freelist(256)
cdef class Stretch:
    cdef Backlog backlog
    cdef size_t size
    cdef int64_t ticket, position, since_us


cdef size_t ready_bytes(const Output *output, bint *is_whole) noexcept:
    """The unsent bytes in front of the first block that has yet to arrive. O(blocks)"""
    cdef const Block *block = output.first
    cdef size_t total = 0
    while block != NULL and block.ready:
        total += block.size
        block = block.next
    is_whole[0] = block == NULL
    return total + (output.tail.used if block == NULL else 0) - output.sent


cdef inline bint is_idle(Session session) noexcept:
    return ring_is_empty(&session.ring) and not session.state & (STATE_BARRIER | STATE_BLOCKED)


cdef inline bint may_reveal(Session session) except -1:
    if exposure(session) == EXPOSED_BY_PUSH:
        return not (is_sentinel(session) or is_monitor(session))
    return exposure(session) != 0 and session.output_class != CLASS_REPLICA


cdef inline bint is_monitor(Session session) noexcept:
    return session.monitoring is not None and session.subscribed is None and not session.tracking


cdef bint is_sentinel(Session session) except -1:
    """Sentinels must hear each other through a primary that no replica follows."""
    if session.subscribed is None or session.tracking:
        return False
    cdef list by_kind = session.subscribed.by_kind
    return SENTINEL_CHANNEL in <dict>by_kind[<int>TO_CHANNEL] and sum(map(len, by_kind)) == 1


@cython.final
cdef class HeldReplies:
    def __init__(self, Confirmations board not None, unsigned int worker, dispatcher, on_held,
                 nudge):
        if worker >= HOLDERS_MAX:
            raise ValueError(f"invalid worker index {worker}")
        self.board, self.words = board, board.words
        self.is_waiting = &board.words.is_waiting[worker]
        self.dispatcher, self.on_held, self.nudge = dispatcher, on_held, nudge
        self.backlogs, self.inputs = {}, {}
        self.stretches = deque()
        self.session_bytes_max, self.bytes_max = SESSION_HELD_BYTES_MAX, HELD_BYTES_MAX

    # The driver's side

    cdef size_t sendable(self, Session session) except? 0:
        cdef Backlog backlog = self.backlogs.get(session) if self.backlogs else None
        cdef int64_t ticket = NO_TICKET, position = 0
        cdef bint is_whole = True
        cdef size_t fresh = 0
        if likely(not self.may_hold(session)):
            return SIZE_MAX
        if self.is_on:
            if session.id and may_reveal(session):
                ticket = word_load(&self.words.written)
        elif self.rounds is not None and session.id and session.reader is None:
            position = self.rounds.latest() if session.unplaced_writes else session.written_at
        cdef bint must_wait = not self._may_go(ticket, position)
        fresh = ready_bytes(&session.output, &is_whole)
        if backlog is not None:
            fresh -= backlog.released + backlog.held
        if fresh and is_whole and is_idle(session):
            clear_exposure(session)
            session.unplaced_writes = 0
        if fresh and must_wait:
            self._hold(session, backlog, fresh, ticket, position)
            return 0 if backlog is None else backlog.released
        if likely(backlog is None):
            return SIZE_MAX
        if backlog.last is None:
            self.forget(session)
            return SIZE_MAX
        backlog.last.size += fresh
        backlog.held += fresh
        self.bytes += fresh
        return backlog.released

    cdef bint may_hold(self, Session session) noexcept:
        return (self.is_on or session.unplaced_writes or session.written_at > self.ordered
                or len(self.backlogs))

    cdef bint _may_go(self, int64_t ticket, int64_t position) except -1:
        if ticket == NO_TICKET:
            return self._is_ordered(position)
        if self._is_confirmed(ticket):
            return True
        word_swap(self.is_waiting, True)    # first, or the wake-up could be missed
        return self._is_confirmed(ticket)

    cdef bint _is_ordered(self, int64_t position) except -1:
        if position > self.ordered and self.rounds is not None:
            self.ordered = self.rounds.ordered()
        return position <= self.ordered or self.rounds is None

    cdef bint _awaits_replicas(self) except -1:
        cdef Stretch stretch
        return self.is_on or any([stretch.ticket != NO_TICKET for stretch in self.stretches])

    cdef bint _is_confirmed(self, int64_t ticket) except -1:
        return (
            ticket <= word_load(&self.words.confirmed)
            and self.board.now_us() < word_load(&self.words.lease_us)
            # Last, because it changes before the others.
            and self.generation == word_load(&self.words.generation)
        )

    cdef int _hold(self, Session session, backlog, size_t n, int64_t ticket,
                   int64_t position) except -1:
        cdef Backlog own = backlog
        if own is None:
            own = self.backlogs[session] = Backlog.__new__(Backlog)
            own.session = session
        if own.last is None or own.last.ticket != ticket or own.last.position != position:
            own.last = Stretch.__new__(Stretch)
            own.last.backlog, own.last.ticket, own.last.since_us = own, ticket, self.board.now_us()
            own.last.position = position
            self.stretches.append(own.last)
        own.last.size += n
        own.held += n
        self.bytes += n
        if ticket != NO_TICKET:
            return self._watch()
        if not self.is_polled:
            self.is_polled = True
            self.on_unordered()
        return 0

    cdef int _watch(self) except -1:
        if word_load(&self.words.wants_nudge) and word_swap(&self.words.wants_nudge, False):
            self.nudge()
        if unlikely(not self.is_watched):
            self.is_watched = True
            self.on_held()
        return 0

    cdef int note_sent(self, Session session, size_t n) except -1:
        cdef Backlog backlog = self.backlogs.get(session) if self.backlogs else None
        if backlog is not None:
            backlog.released -= n
        return 0

    cdef bint blocks_output(self, Session session) except -1:
        cdef Backlog backlog = self.backlogs.get(session)
        return backlog is not None and backlog.released == 0

    cdef bint _is_congested(self) except -1:
        cdef Words *words = self.words
        cdef int64_t unconfirmed = word_load(&words.written) - word_load(&words.confirmed)
        return (0 < word_load(&words.window) < max(unconfirmed, self.input_bytes) and unconfirmed
                and self.is_on and self.board.now_us() < word_load(&words.lease_us))

    cdef bint note_read(self, Session session, size_t n) except -1:
        if not self.is_on:
            return self.is_stalled and self.blocks_input(session)
        if self.inputs_after != word_load(&self.words.confirmed) and not self.inputs:
            self.inputs_after, self.input_bytes = word_load(&self.words.confirmed), 0
        self.input_bytes += n
        if likely(not self._is_congested()) or session.output_class == CLASS_REPLICA:
            return is_far_ahead(session)
        if not self.inputs:
            word_swap(self.is_waiting, True)
            self._watch()
        self.inputs[session] = self.inputs.get(session, 0) + n
        return self.blocks_input(session)

    cdef bint blocks_input(self, Session session) except -1:
        if self.is_on and is_far_ahead(session):
            return True
        if self.inputs and self.inputs.get(session, 0) > CONGESTED_INPUT_BYTES_MAX:
            return True
        cdef Backlog backlog = self.backlogs.get(session)
        return backlog is not None and backlog.held > 0 and (
            self.is_stalled or backlog.held > self.session_bytes_max or self.bytes > self.bytes_max)

    cdef int forget(self, Session session) except -1:
        cdef Backlog backlog = self.backlogs.pop(session, None)
        if backlog is not None:
            self.bytes -= backlog.held
            backlog.session = backlog.last = None
        return 0

    # The host's side

    @property
    def clients(self):
        cdef Backlog backlog
        return sum([backlog.held > 0 for backlog in self.backlogs.values()])

    @property
    def is_empty(self):
        return not (self.stretches or self.inputs)

    @property
    def is_confirmed(self):
        return self._is_confirmed(word_load(&self.words.written))

    def turn_on(self):
        cdef Session session
        if not self._awaits_replicas():
            self.generation = word_load(&self.words.generation)
        if self.is_empty:
            self.backlogs.clear()
        self.is_on = True
        self.board.start_counting()
        for session in self.dispatcher.sessions:    # nothing clears the flags while this is off
            if session is not None and (is_idle(session) or (
                ring_is_empty(&session.ring) and session.last_command >= 0
                and session.rules.table.specs[session.last_command].place == PLACE_ADMIN
            )):
                clear_exposure(session)

    def turn_off(self):
        self.is_on = False

    def release(self):
        cdef int64_t generation = word_load(&self.words.generation), now_us = self.board.now_us()
        cdef Stretch stretch
        cdef Backlog backlog
        cdef Session session
        if self.inputs:
            word_swap(self.is_waiting, True)
            if self.inputs_after != word_load(&self.words.confirmed) or not self._is_congested():
                for session in self.inputs:
                    if not session.state & STATE_CLOSED:
                        session.mark_dirty()
                self.inputs.clear()
        if unlikely(generation != self.generation):
            if self._awaits_replicas():
                self.abandon(in_flight=self.is_on)
            self.generation = generation
        self.is_stalled = False
        while self.stretches:
            stretch = self.stretches[0]
            backlog = stretch.backlog
            if backlog.session is not None:
                if not self._may_go(stretch.ticket, stretch.position):
                    self.is_stalled = (
                        stretch.ticket == NO_TICKET and now_us - stretch.since_us > STALLED_US)
                    break
                backlog.released += stretch.size
                backlog.held -= stretch.size
                if backlog.last is stretch:
                    backlog.last = None
                backlog.session.mark_dirty()
                self.bytes -= stretch.size
                if stretch.ticket != NO_TICKET:
                    self.waits += 1
                    self.wait_us += now_us - stretch.since_us
            self.stretches.popleft()

    def expire(self, int64_t timeout_us):
        if not self._awaits_replicas():
            return 0
        count = self._close_until(self.board.now_us() - timeout_us)
        self.timeouts += count
        return count

    def abandon(self, *, bint in_flight):
        cdef Session session
        count = self._close_until(INT64_MAX)
        for session in list(self.dispatcher.sessions) if in_flight else ():
            if (session is not None and session.id and not session.state & STATE_CLOSED
                    and may_reveal(session)):
                session.abort()
                count += 1
        return count

    cdef int _close_until(self, int64_t time_us) except -1:
        """Disconnect the clients with output that was held by then; returns their number."""
        cdef Session session
        cdef int count = 0
        while self.stretches and (<Stretch>self.stretches[0]).since_us <= time_us:
            session = (<Stretch>self.stretches.popleft()).backlog.session
            if session is not None:
                self.forget(session)
                count += not session.state & STATE_CLOSED
                session.abort()
        return count

    def check(self):
        cdef Stretch stretch
        cdef Backlog backlog
        cdef bint is_whole = True
        cdef int64_t ticket = 0
        sizes = dict.fromkeys(self.backlogs, 0)
        for stretch in self.stretches:
            assert stretch.size > 0 and (stretch.ticket >= ticket or stretch.ticket == NO_TICKET)
            ticket = max(ticket, stretch.ticket)
            if stretch.backlog.session is not None:
                sizes[stretch.backlog.session] += stretch.size
        assert sum(sizes.values()) == self.bytes
        for backlog in self.backlogs.values():
            assert sizes[backlog.session] == backlog.held
            assert (backlog.last is None) == (backlog.held == 0)
            assert backlog.session.state & STATE_CLOSED or (
                backlog.released + backlog.held <= ready_bytes(&backlog.session.output, &is_whole))


cdef inline bint is_far_ahead(Session session) except -1:
    """Whether input waits for slow shards. Once read, it runs even if the stream is congested."""
    if likely(not session.state & STATE_THROTTLED):
        return False
    return input_size(&session.input) > CONGESTED_INPUT_BYTES_MAX
