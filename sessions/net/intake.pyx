"""See intake.pxd."""

from protocol.commands import F

cimport cython
from libc.stdint cimport SIZE_MAX, int32_t, int64_t

from protocol.buffer cimport buffer_reserve
from sessions.buffers.input cimport input_size
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.session cimport (
    ATTENTION_MULTI, CLASS_REPLICA, STATE_BARRIER, STATE_CLOSED, STATE_CLOSING, STATE_PAUSED,
    STATE_SHARD_FULL, STATE_THROTTLED, STATE_UNREAD, Session, is_short,
)
from sessions.net.discard cimport Discard, arriving_command, begin_discard

cdef enum:
    SMALL_BYTES_MAX = 32 << 10
    FIRST_READ_BYTES = 16 << 10     # of a request of unknown size, while turns are scarce
    SHARE_BYTES_MIN = 128 << 10
    GUESSED_BYTES = 1 << 20         # a block or a command of many arguments does not tell its size
    OPTIONS_MAX = 4                 # arguments behind a large value that are taken for small
    BRISK_BYTES = 64 << 10          # an upload that takes longer than SLOW_MS for this is slow
    SLOW_MS = 100
    OVERTAKING_FACTOR = 4           # see 2
    NO_ROOM_SLOW_MS = 1000
    SILENT_MS = 300


@cython.final
cdef class Upload:
    cdef size_t size            # as last seen
    cdef size_t brisk_size      # at `brisk_ms`
    cdef size_t sent            # the size of the client's last upload, until it is answered
    cdef int64_t grown_ms
    cdef int64_t brisk_ms
    cdef bint is_finished
    cdef bint is_read_only
    cdef bint has_turn
    cdef bint is_waiting        # it has input, but no turn


cdef inline size_t received_bytes(Session session) noexcept:
    return input_size(&session.input) + (
        session.waiting.raw.used if session.attention & ATTENTION_MULTI else 0)


cdef inline size_t expected_bytes(Session session) noexcept:
    return received_bytes(session) + (session.wanted if session.input.buffer.used else 0)


cdef inline size_t share_of(Session session) noexcept:
    cdef bint is_open_ended = session.attention & ATTENTION_MULTI or (
        session.input.progress.validated and session.input.progress.args_left > 1 + OPTIONS_MAX)
    return max(expected_bytes(session),
               <size_t>GUESSED_BYTES if is_open_ended else <size_t>SHARE_BYTES_MIN)


cdef bint is_read_only(Session session) except -1:
    cdef int32_t id = -1 if session.attention & ATTENTION_MULTI else arriving_command(session)
    return id >= 0 and bool(session.rules.table.specs[id].flags & F.READONLY)


cdef size_t unanswered_bytes(Session session, Upload upload, bint has_room) noexcept:
    """Its requests that the server will finish without any client's help.

    A pause can last long, and reads go on meanwhile. So it counts only if there is no room.
    """
    if ring_is_empty(&session.ring) and not session.state & STATE_BARRIER:
        upload.sent = 0
    if (session.blocked or session.waits_for_keys or session.state & STATE_UNREAD
            or session.reader is not None or (has_room and session.state & STATE_PAUSED)):
        return 0
    cdef size_t size = max(<size_t>session.ring.bytes + session.running_bytes, upload.sent)
    if session.state & (STATE_PAUSED | STATE_SHARD_FULL | STATE_THROTTLED):
        size += received_bytes(session)
    return size


cdef void observe(Session session, Upload upload, int64_t now_ms) noexcept:
    cdef size_t size = received_bytes(session)
    if upload.is_finished:
        return
    if size < upload.size:
        upload.is_finished, upload.sent = not upload.is_waiting, upload.size - size
        upload.brisk_size = size
    elif size > upload.size:
        upload.grown_ms = now_ms
        if size >= upload.brisk_size + <size_t>BRISK_BYTES:
            upload.brisk_size, upload.brisk_ms = size, now_ms
    upload.size = size


cdef void begin_turn(Intake intake, Session session, Upload upload, int64_t now_ms) noexcept:
    if session.input.buffer.used and session.wanted <= intake.room:
        # Growing by steps would copy the value when it is nearly complete, and take twice its size.
        buffer_reserve(&session.input.buffer, session.wanted + <size_t>FIRST_READ_BYTES)
    intake.waiting -= upload.is_waiting
    upload.has_turn, upload.is_waiting = True, False
    intake.moved_ms = upload.grown_ms = upload.brisk_ms = now_ms


cdef int end_upload(Intake intake, Session session) except -1:
    cdef Upload upload = intake.uploads.pop(session)
    intake.waiting -= upload.is_waiting
    intake.discards.pop(session, None)
    return 0


cdef list discard_newest(Intake intake):
    """Return the sessions: an eighth of those that wait. Their input soon causes the next tick."""
    cdef Upload upload
    cdef list found = []
    cdef Py_ssize_t count = intake.waiting // 8 + 1
    for session, upload in reversed(intake.uploads.items()):
        if upload.is_waiting and (discard := begin_discard(session)) is not None:
            intake.discards[session] = discard
            intake.waiting -= 1
            upload.is_waiting, upload.is_finished = False, True
            found.append(session)
            if len(found) == count:
                break
    return found


@cython.final
cdef class Intake:
    def __cinit__(self):
        self.uploads, self.discards = {}, {}
        self.budget = SIZE_MAX

    def limit(self, size_t budget, size_t room, bint must_discard=False):
        """Without room, slow uploads are overtaken less readily, and a stuck shard never is.

        With a budget of 0, only one upload begins in NO_ROOM_SLOW_MS. Read-only commands add no
        data, so they go on beside it, one at a time.
        """
        self.is_on, self.budget, self.room, self.must_discard = True, budget, room, must_discard

    def lift(self):
        """End the limit with the next `advance`."""
        self.budget, self.must_discard = SIZE_MAX, False

    cpdef size_t allowance(self, Session session, int64_t now_ms) except? 0:
        if session.id == 0 or session.output_class == CLASS_REPLICA or (
                session.state & STATE_CLOSING or session in self.discards):
            return SIZE_MAX
        cdef Upload last = self.uploads.get(session), upload = last
        if last is not None:
            observe(session, last, now_ms)
            if last.is_waiting:     # it is not polled, so it has hung up: read it to its end
                begin_turn(self, session, last, now_ms)
            if last.has_turn and not last.is_finished:
                return SIZE_MAX
        if last is None or last.is_finished:
            if expected_bytes(session) <= SMALL_BYTES_MAX:
                return FIRST_READ_BYTES if self.waiting or is_short(session.rules) else SIZE_MAX
            upload = Upload.__new__(Upload)
            upload.size = upload.brisk_size = received_bytes(session)
            if last is not None:
                upload.sent = last.sent
                del self.uploads[session]
            self.uploads[session] = upload
            if not self.waiting and (self.used + share_of(session) <= self.budget or (
                    self.used < self.budget and not self.has_leader)):
                self.used += share_of(session)
                self.has_leader = True
                begin_turn(self, session, upload, now_ms)
                return SIZE_MAX
        upload.is_waiting = True
        upload.is_read_only = is_read_only(session)
        self.waiting += 1
        if self.waiting == 1 and self.on_waiting is not None:
            self.on_waiting()
        return 0

    cpdef ssize_t skip(self, Session session, const char *data, size_t n) except -1:
        cdef Discard discard = self.discards.get(session)
        if discard is None:
            return 0
        n = discard.skip(session, data, n)
        if discard.is_done:
            del self.discards[session]
        return n

    cpdef bint is_waiting(self, Session session) except -1:
        cdef Upload upload = self.uploads.get(session) if self.waiting else None
        return upload is not None and upload.is_waiting

    cpdef list advance(self, int64_t now_ms):
        cdef Session session
        cdef Upload upload
        cdef list ended = [], admitted = []
        cdef size_t size, leading_size = 0, missing = 0
        cdef int64_t slow_ms = SLOW_MS if self.room else NO_ROOM_SLOW_MS
        cdef bint may_lead, is_full = False, is_extra, admits_read = self.budget == 0
        self.used, self.has_leader = 0, False
        for session, upload in self.uploads.items():
            if session.state & STATE_CLOSED or session.output_class == CLASS_REPLICA:
                ended.append(session)
                continue
            observe(session, upload, now_ms)
            size = unanswered_bytes(session, upload, self.room > 0)
            self.used += size
            if not upload.is_waiting and now_ms - upload.grown_ms > max(slow_ms, SILENT_MS):
                upload.is_finished = True
            if upload.is_finished and not size and session not in self.discards:
                ended.append(session)
        for session in ended:
            end_upload(self, session)
        # One stuck shard must not stop the uploads to the others.
        may_lead = self.used < self.budget or (
            (self.room or not self.budget) and now_ms - self.led_ms > slow_ms)
        for session, upload in self.uploads.items():
            if upload.is_finished:
                continue
            size = share_of(session)
            missing += size - received_bytes(session)
            if upload.has_turn and now_ms - upload.brisk_ms > slow_ms:
                self.used += size
                continue
            is_full |= self.used + size > self.budget
            is_extra = missing <= self.room and (       # see 5
                upload.has_turn or now_ms - self.moved_ms > SLOW_MS)
            if admits_read and upload.is_read_only:
                admits_read = False
            elif is_full and (
                self.has_leader and size * OVERTAKING_FACTOR > leading_size and not is_extra
                or not (may_lead or upload.has_turn)
            ):
                upload.has_turn = False
                if upload.is_waiting:
                    session.active_ms = now_ms      # it is not idle
                continue
            else:
                self.has_leader, self.led_ms = True, now_ms
                leading_size = size if is_full else max(leading_size, size)
            self.used += size
            if upload.is_waiting:
                admitted.append(session)
            if not upload.has_turn:
                begin_turn(self, session, upload, now_ms)
        if self.must_discard:
            admitted += discard_newest(self)
        elif self.budget == SIZE_MAX and not self.discards:
            self.is_on = False
            for session in list(self.uploads):
                end_upload(self, session)
        return admitted

    def check(self):
        """Raise AssertionError if an invariant is broken. O(uploads)"""
        cdef Upload upload
        cdef size_t waiting = 0
        for upload in self.uploads.values():
            waiting += upload.is_waiting
            assert not (upload.is_waiting and (upload.has_turn or upload.is_finished))
        assert waiting == self.waiting
        assert self.is_on or not self.uploads
        assert self.discards.keys() <= self.uploads.keys()
