"""See transaction.pxd."""

from protocol.errors import LOADING, CommandError
from router.worker.transactions.shard_client import ShardLost

cimport cython
from libc.stdint cimport int32_t, uint16_t, uint32_t
from libc.stdlib cimport strtoll
from libc.string cimport memchr

from persistence.commit.journal cimport Journal
from protocol.envelope cimport (
    BULK_BYTES_MIN, RUN_COMMIT, RUN_MULTI, RUN_NO_TOUCH, RUN_PREPARE, RUN_RELEASE, RUN_REPLY_OFF,
)
from protocol.replies cimport skip
from protocol.table cimport NativeTable
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from sessions.buffers.output cimport Block
from sessions.buffers.queue cimport CommandQueue, add_command
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.session cimport STATE_CLOSED, Session

cdef enum:
    RUN_OVERHEAD = 128          # bytes of a run's headers and of SHARDIS.COMMIT, at most

cdef bytes REFUSED = b"-REFUSED\r\n"


cdef list decode(const char *data, const char *end):
    """Consecutive replies, each as an integer, bytes or a list; None for anything else."""
    cdef list found = []
    cdef const char *body
    cdef Py_ssize_t size
    while data < end:
        size = skip(data, end - data, 0)
        if size < 0:
            raise ValueError("malformed reply from a shard")
        body = <const char *>memchr(data, c"\n", size) + 1
        if data[0] == c"*":
            found.append(decode(body, data + size))
        elif data[0] == c"$" and data[1] != c"-":
            found.append(body[:data + size - 2 - body])
        else:
            found.append(strtoll(data + 1, NULL, 10) if data[0] == c":" else None)
        data += size
    return found


cdef bint has_answered(Session session) noexcept:
    cdef const Block *block = session.output.first
    while block != NULL and block.ready:
        block = block.next
    return session.state & STATE_CLOSED or (block == NULL and ring_is_empty(&session.ring))


cdef int recycle(Participant participant) except -1:
    """Return a released participant to the pool once its shard has answered."""
    cdef Pool pool = participant.pool
    cdef Session session = participant.session
    if pool is None or not has_answered(session) or session.state & STATE_CLOSED:
        return 0
    participant.pool = participant.link = participant.used = None
    participant.is_committing = False
    if pool.idle is not None and not (session.output.tail.used or session.output.first):
        pool.idle.append(participant)
    else:
        session.abort()
    return 0


@cython.final
cdef class Pool:
    """Internal sessions for reuse, at most as many as were in use at once."""

    def __cinit__(self):
        self.idle = []

    cdef int close(self) except -1:
        for participant in self.idle:
            (<Participant>participant).session.abort()
        self.idle = None
        return 0


@cython.final
cdef class Participant:
    """One shard of a transaction, and the driver of its session."""

    def flush_session(self, session):
        recycle(self)

    def close_session(self, session):
        session.closed_by_driver()


cdef bint is_lost(Participant participant, WorkerDispatcher dispatcher) except -1:
    link = dispatcher.links[participant.session.pinned]
    return link is None or link is not participant.link


cdef bint fits_journal(Transaction transaction) except -1:
    cdef Journal journal = transaction.dispatcher.journal
    cdef uint32_t count = <uint32_t>len(transaction.parts)
    cdef size_t size = len(transaction.raw)
    return (journal is not None and size <= BULK_BYTES_MIN
            and journal.has_room(len(transaction.headers) + size + count * RUN_OVERHEAD, count))


cdef int unlock(Transaction transaction) except -1:
    cdef Participant participant
    cdef NativeTable table = transaction.dispatcher.table
    cdef CommandQueue release = add_command(None, table, [b"SHARDIS.RELEASE"], 0)
    for shard, participant in transaction.participants.items():
        if participant.used:
            transaction.send(shard, RUN_NO_TOUCH | RUN_REPLY_OFF, add_command(
                None, table, [b"SHARDIS.USED", participant.used], 0))
        transaction.send(shard, RUN_RELEASE | RUN_NO_TOUCH | RUN_REPLY_OFF, release)
    return 0


cdef class Transaction:
    def __cinit__(self):
        self.participants = {}

    cdef int begin(self) except -1:
        self.release()
        self.id = self.dispatcher.coordinator._next_id()
        self.time_ms = 0
        return 0

    cdef Participant participant(self, int32_t shard):
        cdef Participant participant = self.participants.get(shard)
        cdef Session session
        if participant is not None:
            return participant
        if self.pool.idle:
            participant = self.pool.idle.pop()
        else:
            participant = Participant.__new__(Participant)
            participant.session = self.dispatcher.open_session(0)
            participant.session.driver = participant
        participant.link = self.dispatcher.links[shard]
        session = participant.session
        session.pinned = shard
        session.database = self.caller.database
        session.resp = self.caller.resp
        session.run_user = self.caller.user
        session.behalf = self.caller.client
        session.tracks = self.caller.tracks
        self.participants[shard] = participant
        return participant

    cdef int send(self, int32_t shard, uint16_t flags, CommandQueue commands) except -1:
        cdef Participant participant = self.participant(shard)
        cdef CommandQueue executed = self.parts[shard] if flags & RUN_COMMIT else commands
        if is_lost(participant, self.dispatcher):
            return 0
        participant.session.transaction = self.id, self.number, self.time_ms
        return self.dispatcher._append_queue(
            participant.session, shard, commands, flags | self.caller.flags, executed.count)

    cdef bint is_answered(self) except -1:
        for participant in self.participants.values():
            if not has_answered((<Participant>participant).session):
                return False
        return True

    cdef int require_all(self) except -1:
        for participant in self.participants.values():
            if is_lost(participant, self.dispatcher):
                raise CommandError(LOADING)
        return 0

    cdef list answers(self, int32_t shard):
        cdef bytes raw = self.participant(shard).session.take_output()
        self.require_all()
        return decode(raw, <const char *>raw + len(raw))

    cdef int set_writes(self, bytes headers, bytes raw) except -1:
        self.headers = headers
        self.raw = raw
        self.parts = self.dispatcher.parts_of(headers, raw)
        return 0

    cdef bint can_commit(self) except -1:
        return len(self.parts) == 1 or fits_journal(self)

    cdef int prepare(self) except -1:
        self.is_prepared = True
        for shard, part in self.parts.items():
            self.send(shard, RUN_PREPARE | RUN_MULTI, part)
        return 0

    cdef int commit(self) except -1:
        cdef WorkerDispatcher dispatcher = self.dispatcher
        cdef bint journals = fits_journal(self)
        self.require_all()
        self.number = dispatcher.coordinator._next_number(<uint32_t>len(self.parts))
        self.journaled = []
        for shard, part in self.parts.items():
            self.participant(shard).is_committing = True
            if self.is_prepared:
                part = add_command(None, dispatcher.table, [b"SHARDIS.COMMIT"], 0)
            self.send(shard, RUN_COMMIT | RUN_MULTI, part)
            if journals:
                self.journaled.append(dispatcher.journal_last_run(shard))
        self.is_committed = True
        if journals and dispatcher.coordinator.is_volatile():
            self.is_released = True
            unlock(self)
        return 0

    cdef dict outcome(self):
        cdef Participant participant
        cdef dict replies = {}
        for shard in self.parts:
            participant = self.participant(shard)
            replies[shard] = participant.session.take_output()
            if not participant.is_committing or (<bytes>replies[shard]).startswith(REFUSED):
                raise ShardLost
        return replies

    cdef int shard_down(self, int32_t shard) except -1:
        """Note what the shard's successor has to redo."""
        cdef Participant participant = self.participants.get(shard)
        cdef CommandQueue part
        if participant is None or not participant.is_committing:
            return 0
        if has_answered(participant.session):
            return 0
        participant.is_committing = False
        debts = self.dispatcher.coordinator.debts
        if debts is not None and self.dispatcher.coordinator.logged:
            part = self.dispatcher.parts_of(self.headers, self.raw)[shard]
            debts.owe(shard, self.number, self.time_ms, self.caller.database,
                      part.raw.data[:part.raw.used])
        return 0

    cdef int release(self) except -1:
        cdef Participant participant
        if self.participants and not self.is_released:
            unlock(self)
        for at in self.journaled or ():
            self.dispatcher.journal.end(at)
        for participant in self.participants.values():
            participant.pool = self.pool
            recycle(participant)
        self.participants.clear()
        return 0
