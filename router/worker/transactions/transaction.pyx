"""See transaction.pxd."""

from persistence.commit.debts import release_command
from protocol.errors import LOADING
from protocol.client.requests import encode
from router.worker.transactions.shard_client import ShardAbsent, ShardLost

cimport cython
from libc.stdint cimport int32_t, uint16_t, uint32_t
from libc.stdlib cimport strtoll
from libc.string cimport memchr

from actors.ipc.hold_board cimport lift_hold
from actors.ipc.rounds cimport hold_table
from persistence.commit.journal cimport Journal
from protocol.envelope cimport (
    RUN_COMMIT, RUN_MULTI, RUN_NO_TOUCH, RUN_PREPARE, RUN_RELEASE, RUN_REPLY_OFF,
    RUN_UNDO, CommandHeader,
)
from protocol.native_knobs cimport exceeds
from protocol.replies cimport skip
from protocol.table cimport KEYS_DECLARED, KEYS_RANGE, CommandSpec, NativeTable
from router.worker.dispatch.bulk cimport BULK_BYTES
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from sessions.buffers.output cimport Block
from router.worker.dispatch.state cimport executed_of
from sessions.buffers.queue cimport CommandQueue, add_command
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.session cimport STATE_CLOSED, Session

IDLE_SECONDS = 0.05             # after which the pool's sessions are closed

cdef enum:
    RUN_OVERHEAD = 128          # bytes of a run's headers and of SHARDIS.COMMIT, at most
    REDO_BYTES_MAX = 64 << 20   # per shard

cdef bytes REFUSED = b"-REFUSED\r\n"
cdef list COMMIT = [b"SHARDIS.COMMIT"], RELEASE = [b"SHARDIS.RELEASE"]


cdef CommandQueue queue_of(NativeTable table, commands):
    cdef CommandQueue queue = CommandQueue.__new__(CommandQueue)
    cdef const CommandSpec *spec
    cdef int32_t id, key_at
    cdef list args
    cdef bytes name
    for command in commands:
        args = [arg if type(arg) is bytes else bytes(arg) for arg in command]
        name = args[0]
        id = table.find(name, len(name))
        if id >= 0 and table.specs[id].is_container:
            id = table.lookup_list(args)
        if id < 0:
            raise ValueError(f"unknown command {name!r}")
        spec = &table.specs[id]
        key_at = spec.key_first if spec.key_mode == KEYS_RANGE else 0
        if spec.key_mode == KEYS_DECLARED:
            key_at = (table.keys(id, args) or [0])[0]
        add_command(queue, table, args, key_at)
        (<CommandHeader *>queue.header(queue.count - 1)).id = id    # maybe a subcommand's
    return queue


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
    if session.output.tail.used or session.output.first:
        session.abort()
        return 0
    pool.idle.append(participant)
    if not pool.has_timer:
        pool.has_timer = True
        pool.loop.call_later(IDLE_SECONDS, pool.close_idle)
    return 0


@cython.final
cdef class Pool:
    """What the transactions of a worker share: internal sessions, and the commits in flight."""

    def __init__(self, WorkerDispatcher dispatcher not None, loop):
        self.dispatcher = dispatcher
        self.loop = loop
        self.idle = []
        self.committing = set()

    def close_idle(self):
        self.has_timer = False
        while self.idle:
            (<Participant>self.idle.pop()).session.abort()

    def shard_down(self, int32_t shard):
        """Call this before the dispatcher fails the shard's requests."""
        cdef Participant participant
        for transaction in self.committing:
            participant = (<Transaction>transaction).participants.get(shard)
            if participant is not None and not has_answered(participant.session):
                record_outcome(transaction, participant)


@cython.final
cdef class Participant:
    """One shard of a transaction, and the driver of its session."""

    def flush_session(self, session):
        cdef Transaction transaction = self.transaction
        if transaction is None:
            recycle(self)
        elif transaction.on_answered is not None and transaction.is_answered():
            on_answered, transaction.on_answered = transaction.on_answered, None
            on_answered()

    def close_session(self, session):
        session.closed_by_driver()
        self.flush_session(session)


cdef bint is_lost(Participant participant, WorkerDispatcher dispatcher) except -1:
    link = dispatcher.links[participant.session.pinned]
    return link is None or link is not participant.link


cdef int keep_for_redo(Participant participant, uint16_t database, CommandQueue writes) except -1:
    participant.redo_bytes += writes.raw.used
    if participant.redo_bytes > REDO_BYTES_MAX:
        participant.redo = None
    if participant.redo is not None:
        if database != participant.redo_database:
            participant.redo_database = database
            participant.redo.append(encode([b"SELECT", b"%d" % database]))
        participant.redo.append(writes.raw.data[:writes.raw.used])
    return 0


cdef int record_outcome(Transaction transaction, Participant participant) except -1:
    """If a shard was lost during its commit, tell its replacement what to do."""
    cdef int32_t shard = participant.session.pinned
    if not participant.is_committing:
        return 0
    participant.is_committing = False
    debts = transaction.dispatcher.coordinator.debts
    if debts is None or not transaction.dispatcher.coordinator.logged:
        return 0
    if shard == transaction.leader:
        debts.disown(shard, transaction.number)
    elif participant.redo is None:
        transaction.is_in_doubt = True
        debts.doubt(shard, transaction.number)
    else:
        debt = shard, transaction.number, transaction.time_ms, 0, b"".join(participant.redo)
        debts.owe(*debt)
        transaction.debts = (transaction.debts or []) + [debt]
    return 0


cdef bint fits_journal(Transaction transaction) except -1:
    cdef Journal journal = transaction.dispatcher.journal
    cdef uint32_t count = <uint32_t>len(transaction.parts)
    cdef size_t size = transaction.part_bytes
    if journal is None or transaction.leader >= 0 or transaction.part_flags & RUN_UNDO:
        return False
    return not exceeds(size, BULK_BYTES) and journal.has_room(
        transaction.header_bytes + size + count * RUN_OVERHEAD, count)


cdef int end_journal(Transaction transaction) except -1:
    while transaction.journaled:
        transaction.dispatcher.journal.end(transaction.journaled.pop())
    return 0


cdef int decide(Transaction transaction) except -1:
    """Pass the point of no return."""
    transaction.require_all()
    transaction.number = transaction.dispatcher.coordinator._next_number(len(transaction.parts))
    transaction.is_committed = True
    transaction.pool.committing.add(transaction)
    return 0


cdef int send_commit(Transaction transaction, int32_t shard) except -1:
    cdef Participant participant = transaction.participant(shard)
    cdef CommandQueue part = transaction.parts[shard]
    if shard != transaction.leader and transaction.is_prepared:
        part = add_command(None, transaction.dispatcher.table, COMMIT, 0)
    elif shard != transaction.leader:
        keep_for_redo(participant, transaction.caller.database, part)
    participant.is_committing = True
    if is_lost(participant, transaction.dispatcher):    # while the leader committed
        return record_outcome(transaction, participant)
    return transaction.send(shard, RUN_COMMIT | transaction.part_flags, part)


cdef class Transaction:
    def __cinit__(self):
        self.participants = {}
        self.leader = -1

    def __init__(self, Pool pool not None):
        self.pool = pool
        self.dispatcher = pool.dispatcher

    cpdef int begin(self) except -1:
        self.release()
        self.id = self.dispatcher.coordinator._next_id()
        self.time_ms = 0
        return 0

    def act_for(self, caller):
        """Send the next commands on behalf of a shard_client.Caller."""
        self.caller = Caller(
            False, False, caller.database, caller.resp, caller.user, caller.client_id, 0,
            caller.tracks)

    # Requests

    cdef Participant participant(self, int32_t shard):
        cdef Participant participant = self.participants.get(shard)
        if participant is not None:
            return participant
        if self.pool.idle:
            participant = self.pool.idle.pop()
        else:
            participant = Participant.__new__(Participant)
            participant.session = self.dispatcher.open_session(0)
            participant.session.driver = participant
        participant.session.pinned = shard
        executed_of(self.dispatcher, participant.session.slot)[0] = 0
        if self.dispatcher.slow_commands:
            self.dispatcher.slow_commands.pop(participant.session.slot, None)
        participant.link = self.dispatcher.links[shard]
        participant.transaction = self
        participant.is_committing = participant.has_undo = False
        participant.redo = []
        participant.redo_bytes = participant.redo_database = 0
        self.participants[shard] = participant
        return participant

    cdef int send(self, int32_t shard, uint16_t flags, CommandQueue commands) except -1:
        cdef Participant participant = self.participant(shard)
        cdef Session session = participant.session
        cdef CommandQueue executed = self.parts[shard] if flags & RUN_COMMIT else commands
        if flags & (RUN_UNDO | RUN_PREPARE) and not flags & RUN_COMMIT:
            participant.has_undo |= flags & RUN_UNDO != 0
            keep_for_redo(participant, self.caller.database, commands)
        if is_lost(participant, self.dispatcher):
            return 0
        session.database = self.caller.database
        session.resp = self.caller.resp
        session.run_user = self.caller.user
        session.behalf = self.caller.client
        session.tracks = self.caller.tracks
        session.transaction = self.id, self.number, self.time_ms
        return self.dispatcher._append_queue(
            session, shard, commands, flags | self.caller.flags, executed.count)

    def send_commands(self, int32_t shard, uint16_t flags, commands):
        self.send(shard, flags, queue_of(self.dispatcher.table, commands))

    cpdef uint64_t executed_ns(self) noexcept:
        cdef uint64_t total = 0
        for participant in self.participants.values():
            total += executed_of(self.dispatcher, (<Participant>participant).session.slot)[0]
        return total

    cpdef bint is_answered(self) except -1:
        for participant in self.participants.values():
            if not has_answered((<Participant>participant).session):
                return False
        return True

    def is_broken(self):
        """Whether a participant was lost."""
        cdef Participant participant
        for participant in self.participants.values():
            if participant.session.state & STATE_CLOSED or is_lost(participant, self.dispatcher):
                return True
        return False

    cdef int require_all(self) except -1:
        for participant in self.participants.values():
            if is_lost(participant, self.dispatcher):
                raise ShardAbsent(LOADING)
        return 0

    cpdef bytes replies_of(self, int32_t shard):
        cdef Participant participant = self.participant(shard)
        if is_lost(participant, self.dispatcher):
            raise ShardLost
        return participant.session.take_output()

    cdef list answers(self, int32_t shard):
        cdef bytes raw = self.participant(shard).session.take_output()
        self.require_all()
        return decode(raw, <const char *>raw + len(raw))

    def rollback(self, shards):
        """Discard what these shards have run in undo mode, but keep the locks."""
        cdef Participant participant
        for shard in shards:
            participant = self.participants[shard]
            if participant.has_undo:
                self.send(shard, RUN_RELEASE | RUN_UNDO | RUN_NO_TOUCH | RUN_REPLY_OFF,
                          add_command(None, self.dispatcher.table, RELEASE, 0))
                participant.has_undo = False
                participant.redo = []
                participant.redo_bytes = participant.redo_database = 0

    # Commit

    cdef int stage(self, dict parts, uint16_t flags, int32_t leader) except -1:
        cdef CommandQueue part
        self.parts, self.part_flags, self.leader = parts, flags, leader
        self.is_prepared = self.is_committed = False
        self.part_bytes = self.header_bytes = 0
        for part in parts.values():
            self.part_bytes += part.raw.used
            self.header_bytes += part.headers.used
        return 0

    cdef int set_writes(self, bytes headers, bytes raw) except -1:
        return self.stage(self.dispatcher.parts_of(headers, raw), RUN_MULTI, -1)

    def stage_commands(self, parts, uint16_t flags, int32_t leader):
        cdef NativeTable table = self.dispatcher.table
        self.stage({shard: queue_of(table, part) for shard, part in parts.items()}, flags, leader)

    def stage_undo(self):
        """Stage what has run in undo mode, which counts as prepared."""
        cdef CommandQueue commit = add_command(None, self.dispatcher.table, COMMIT, 0)
        self.stage({shard: commit for shard in sorted(self.participants)
                    if self.participant(shard).has_undo}, RUN_UNDO | RUN_NO_TOUCH, -1)
        self.is_prepared = True

    def add_to_redo(self, int32_t shard, commands):
        """Keep commands that the shard's later writes depend on."""
        keep_for_redo(self.participant(shard), self.caller.database,
                      queue_of(self.dispatcher.table, commands))

    def forgo_redo(self, int32_t shard):
        self.participant(shard).redo = None

    cpdef bint can_commit(self) except -1:
        return len(self.parts) == 1 or fits_journal(self)

    cpdef int prepare(self) except -1:
        self.is_prepared = True
        for shard, part in self.parts.items():
            if shard != self.leader:
                self.send(shard, RUN_PREPARE | self.part_flags, part)
        return 0

    def commit_leader(self):
        """Commit the leader only. Take its `outcome` before committing the others."""
        decide(self)
        send_commit(self, self.leader)

    cpdef int commit(self) except -1:
        cdef bint journals = fits_journal(self)
        if self.is_committed:
            del self.parts[self.leader]
        else:
            decide(self)
        if journals and self.journaled is None:
            self.journaled = []
        for shard in self.parts:
            send_commit(self, shard)
            if journals:
                self.journaled.append(self.dispatcher.journal_last_run(shard))
        if journals and not self.keeps_locks and self.dispatcher.coordinator.is_volatile():
            self.unlock()
        return 0

    cpdef dict outcome(self):
        cdef Participant participant
        cdef dict replies = {}
        end_journal(self)
        shards = [self.leader] if self.leader in self.parts else self.parts
        for shard in shards:
            participant = self.participant(shard)
            reply = participant.session.take_output()
            if reply.startswith(REFUSED):
                record_outcome(self, participant)
            if participant.is_committing:
                participant.is_committing = False
                replies[shard] = reply
        if len(replies) < len(shards):
            raise ShardLost
        return replies

    # Release

    cdef int unlock(self) except -1:
        cdef Participant participant
        cdef NativeTable table = self.dispatcher.table
        if self.is_released or self.is_in_doubt or not self.participants:
            return 0
        self.is_released = True
        cdef CommandQueue release = add_command(
            None, table, RELEASE if self.debts is None else release_command(self.debts), 0)
        cdef bint is_logged = self.number and self.debts is None
        for participant in self.participants.values() if is_logged else ():
            is_logged &= not participant.is_committing
        for shard, participant in self.participants.items():
            if is_logged and self.dispatcher.sequencer is not None:
                lift_hold(hold_table(self.dispatcher.sequencer, shard), self.id)
            if participant.used:
                self.send(shard, RUN_NO_TOUCH | RUN_REPLY_OFF, add_command(
                    None, table, [b"SHARDIS.USED", participant.used], 0))
            self.send(shard, RUN_RELEASE | RUN_NO_TOUCH | RUN_REPLY_OFF, release)
        return 0

    cpdef int release(self) except -1:
        cdef Participant participant
        if self.journaled and self.is_answered():       # unless its task was cancelled
            end_journal(self)
        self.unlock()
        self.is_released = False
        self.on_answered = self.debts = None
        if self.number:
            self.pool.committing.discard(self)
        for participant in self.participants.values():
            participant.transaction = participant.redo = None
            participant.pool = self.pool
            recycle(participant)
        self.participants.clear()
        return 0
