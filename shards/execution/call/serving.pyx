"""Waiters run again, timed out and dropped; see serving.pxd."""

from protocol.errors import DEMOTED, UNBLOCKED
from protocol.requests import encode

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from actors.ipc.mailbox cimport Message

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    BULK_BYTES_MIN, CANCEL_DEMOTED, CANCEL_ERROR, CANCEL_GONE, CANCEL_TIMEOUT, RUN_REPLY_OFF,
    CommandHeader, RunHeader,
)
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, unlikely
from protocol.reply cimport reply_error, reply_null_array
from protocol.slots cimport key_slot
from protocol.table cimport CommandSpec
from sessions.core.session cimport Session
from shards.execution.state.blocking cimport (
    LINK_PORT, Blocking, KeyQueue, Place, Waiter, blocking_add, blocking_deadline, blocking_done,
    blocking_expired, blocking_find, blocking_is_due, blocking_note, blocking_note_all, blocking_pin, blocking_queue,
    blocking_queue_of, blocking_ready_next,
    blocking_remove, claim_owner, key_of, places_of, raw_of, waiter_free, waiter_new,
)
from shards.execution.state.locks cimport Locks, Ticket
from shards.execution.call.runner cimport (
    RAN_BLOB, RAN_BLOCKED, RAN_ELSEWHERE, RAN_UNBLOCKED, Call, Runner,
)
from shards.keyspace.entry cimport (
    TYPE_LIST, TYPE_STREAM, TYPE_ZSET, Entry, entry_pointer, entry_type,
)
from shards.keyspace.keyspace cimport Key, blob_release, store_hash
from shards.keyspace.store cimport store_find, store_is_expired
from shards.lane.handler cimport WANTS_LIST, WANTS_STREAM, WANTS_ZSET, Argv
from shards.types.idtree cimport Id, id_compare
from shards.types.stream cimport Group, Stream, stream_group, stream_top

cdef enum:
    REPLY_KEEP_BYTES = 65536


def with_time_left(list args not None, int64_t left_ms):
    """A blocking command that waits for so long; 0: for ever. O(arguments)"""
    name = args[0].upper()
    if name in (b"XREAD", b"XREADGROUP"):
        at = [word.upper() for word in args].index(b"BLOCK") + 1
        return [*args[:at], b"%d" % left_ms, *args[at + 1:]]
    at = 1 if name in (b"BLMPOP", b"BZMPOP") else len(args) - 1
    return [*args[:at], b"%d.%03d" % divmod(left_ms, 1000), *args[at + 1:]]


cdef int64_t monotonic_ms(Runner runner) noexcept:
    """The clock of waiters' deadlines. A test's virtual clock stands in for it."""
    if runner.clock is not None:
        return runner.keyspace.store.now_ms
    return clock_ns(CLOCK_MONOTONIC) // 1_000_000


cdef int64_t monotonic_deadline(Runner runner, int64_t unix_ms) noexcept:
    """Convert a handler's deadline, so that a step of the system clock does not affect it."""
    cdef int64_t now_ms = monotonic_ms(runner)
    cdef int64_t left_ms = max(unix_ms - runner.keyspace.store.now_ms, 0)
    return now_ms + min(left_ms, INT64_MAX - now_ms)


cdef inline bint takes_nothing(const Waiter *waiter) noexcept nogil:
    """Whether a worker's waiter only reads: XREAD."""
    return waiter.wants == WANTS_STREAM and not waiter.on_removal


cdef bint has_read_all(const Stream *stream, Waiter *waiter) noexcept nogil:
    """Whether the group of a worker's waiter is there, and has read all that the stream has. O(log groups)"""
    cdef const Group *group = stream_group(stream, raw_of(waiter), waiter.command.length)
    cdef Id top
    return group != NULL and (not stream_top(stream, &top) or id_compare(top, group.last_id) <= 0)


cdef class Answerer:
    cdef void parse_command(self, const char *raw, const CommandHeader *header, Argv *argv) noexcept:
        pass

    cdef int answer(self, uint32_t link, const RunHeader *run, const Buffer *reply, int ran) except -1:
        raise NotImplementedError

    cdef int claim(self, uint32_t link, uint64_t id) except -1:
        raise NotImplementedError


cdef class TicketOffice:
    cdef Ticket wait_for_keys(self, const CommandHeader *header, const Key *key, const char *raw,
                              object owner, Ticket ending):
        raise NotImplementedError

    cdef int release_ticket(self, Ticket ticket) except -1:
        raise NotImplementedError

    cdef bint lock_for(self, list keys, object owner, Ticket ending) except -1:
        raise NotImplementedError

    cdef int begin_claim(self, uint64_t id, uint32_t link, uint32_t database, list keys, Ticket ticket) except -1:
        raise NotImplementedError

    cdef int end_claim(self, uint64_t id) except -1:
        raise NotImplementedError

    cdef bint has_transaction(self, uint64_t id) except -1:
        raise NotImplementedError


@cython.final
cdef class Serving:
    def __cinit__(self, Runner runner not None, Answerer answerer not None):
        self.runner = runner
        self.answerer = answerer
        self.blocking = Blocking(runner.keyspace)
        self.table = &self.blocking.table
        self.tickets = {}
        self.answered = []

    def __dealloc__(self):
        buffer_free(&self.reply)

    cdef int block(self, const Call *call, const RunHeader *run, uint32_t link) except -1:
        cdef list args = self.runner.waiting
        cdef bytes changed
        cdef Waiter *waiter
        cdef Argv argv
        cdef uint32_t i
        cdef uint32_t first = self.runner.shard.block.first, end = self.runner.shard.block.end
        self.runner.waiting = None
        if args is None:
            waiter = waiter_new(end - first, call.argv.raw, call.argv.raw_length)
        else:
            changed = encode(args)
            waiter = waiter_new(end - first, PyBytes_AS_STRING(changed), PyBytes_GET_SIZE(changed))
        waiter.run = run[0]
        waiter.owner = <uint64_t>link << 32 | run.client
        waiter.link = link
        waiter.wants = self.runner.shard.block.wants
        waiter.on_removal = self.runner.shard.block.on_removal
        waiter.deadline_ms = self.runner.shard.block.deadline_ms
        if waiter.deadline_ms and call != &self.call:       # a retry keeps its converted deadline
            waiter.deadline_ms = monotonic_deadline(self.runner, waiter.deadline_ms)
        waiter.session = call.session if link == LINK_PORT else NULL
        waiter.command.id = call.id
        # A copy may be elsewhere than the arguments that the call has.
        self.answerer.parse_command(raw_of(waiter), &waiter.command, &argv)
        waiter.command.key_offset = <uint32_t>(argv.args[first].data - raw_of(waiter))
        waiter.command.key_length = <uint32_t>argv.args[first].length
        waiter.command.slot = <uint16_t>key_slot(argv.args[first].data, argv.args[first].length)
        for i in range(first, end):
            blocking_queue(self.table, waiter, argv.args[i].data, argv.args[i].length)
        blocking_add(self.table, waiter)
        if waiter.timer == 1:
            self._announce()
        return 0

    cdef int _announce(self) except -1:
        """The earliest deadline is another one: somebody has to wake up for it."""
        cdef int64_t deadline = blocking_deadline(self.table)
        if self.on_deadline is not None and (self.announced_ms == 0 or deadline < self.announced_ms):
            self.announced_ms = deadline
            self.on_deadline()
        return 0

    # -- ready keys

    cdef int serve(self, Ticket ending) except -1:
        cdef KeyQueue *queue
        cdef Message *adopt
        if self.serves:
            return 0            # what is noted meanwhile comes after what is being served
        adopt = self.runner.shard.adopt
        self.runner.shard.adopt = NULL
        self.serves = True
        self.ending = ending
        try:
            while blocking_is_due(self.table):
                queue = blocking_ready_next(self.table)
                try:
                    self._serve_queue(queue, NULL)
                finally:
                    blocking_done(self.table, queue)
        finally:
            self.serves = False
            self.ending = None
            self.runner.shard.adopt = adopt
        return 0

    cdef int _serve_queue(self, KeyQueue *queue, const Waiter *skipped) except -1:
        cdef uint32_t left = queue.waiters      # not those who come anew
        cdef Place *place = queue.first
        cdef Place *following
        while place != NULL and left:
            left -= 1
            following = place.next
            if place.waiter != skipped and self._may_run(queue, place.waiter) and not self._try(place.waiter):
                break           # it has its turn, and the others have theirs after it
            place = following
        return 0

    cdef int serve_rest(self, uint64_t transaction, uint32_t database, list keys, Ticket ending) except -1:
        """A worker lets its keys go: serve who waits for them after it."""
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(transaction))
        cdef KeyQueue *queue
        cdef Key key
        cdef bint serves = self.serves
        if waiter != NULL:
            waiter.claimed = False
        self.serves = True
        self.ending = ending
        try:
            for name in keys:
                self._key_named(name, &key)
                queue = blocking_queue_of(self.table, database, &key)
                if queue == NULL:
                    continue
                blocking_pin(queue)
                try:
                    # One that is paused comes back: those after it wait for that.
                    waiter = blocking_find(self.table, claim_owner(transaction))
                    self._serve_queue(queue, NULL if waiter != NULL and waiter.paused else waiter)
                finally:
                    blocking_done(self.table, queue)
        finally:
            self.serves = serves
            self.ending = None
        return self.serve(ending)

    cdef void _key_named(self, bytes name, Key *key):
        key.data = PyBytes_AS_STRING(name)
        key.length = PyBytes_GET_SIZE(name)
        key.hash = store_hash(self.table.store, key.data, key.length)

    cdef bint _may_run(self, const KeyQueue *queue, const Waiter *waiter) noexcept:
        """Whether the key is of the type that is waited for, and a group of a worker's waiter is behind."""
        cdef Key key
        cdef Entry *entry
        if waiter.on_removal and waiter.transaction == 0:
            return True
        key.data = key_of(queue)
        key.length = queue.length
        key.hash = queue.hash
        key.slot = key_slot(key.data, key.length)
        key.database = self.table.store.physical[queue.database]
        entry = store_find(self.table.store, &key)
        if entry == NULL or store_is_expired(self.table.store, entry):
            return waiter.on_removal
        if waiter.on_removal:
            return entry_type(entry) != TYPE_STREAM or not has_read_all(<const Stream *>entry_pointer(entry), <Waiter *>waiter)
        if waiter.wants == WANTS_LIST:
            return entry_type(entry) == TYPE_LIST
        if waiter.wants == WANTS_ZSET:
            return entry_type(entry) == TYPE_ZSET
        return entry_type(entry) == TYPE_STREAM

    cdef void _key_of(self, Waiter *waiter, Key *key) noexcept:
        """The first key of a waiter's command."""
        key.data = raw_of(waiter) + waiter.command.key_offset
        key.length = waiter.command.key_length
        key.slot = waiter.command.slot
        key.database = self.table.store.physical[waiter.run.database]
        key.hash = store_hash(self.table.store, key.data, key.length)

    cdef bint _try(self, Waiter *waiter) except -1:
        """Run a waiter, now or when it has the keys that are locked; whether that is done."""
        cdef Key key
        cdef Ticket ticket
        cdef uint64_t owner = waiter.owner
        if waiter.transaction:
            return self._tell(waiter) if takes_nothing(waiter) else self._claim(waiter)
        if unlikely(len(self.tickets) > 0) and owner in self.tickets:
            return False
        self._key_of(waiter, &key)
        ticket = self.office.wait_for_keys(
            &waiter.command, &key, raw_of(waiter), lambda granted: self._granted(owner, granted), self.ending
        ) if self.locks is not None and unlikely(self.locks.tickets != 0) else None
        if ticket is None:
            self._run(waiter)
            return True
        self.tickets[owner] = ticket
        return False

    def _granted(self, uint64_t owner, Ticket ticket):
        """A waiter holds what it needs."""
        cdef Waiter *waiter = blocking_find(self.table, owner)
        if self.tickets.get(owner) is not ticket:
            return
        del self.tickets[owner]
        self.runner.start_batch()
        blocking_note_all(self.table, waiter)       # for those after it
        self._run(waiter)
        self.serve(ticket)
        self.office.release_ticket(ticket)

    cdef bint _tell(self, Waiter *waiter) except -1:
        """Tell a worker, once, that it can read: nobody has to wait for that."""
        if not waiter.claimed:
            waiter.claimed = True
            self.answerer.claim(waiter.link, waiter.transaction)
        return True

    cdef bint _claim(self, Waiter *waiter) except -1:
        """Lock the keys of a worker's waiter for it; it has its turn once that is done."""
        cdef Place *place = places_of(waiter)
        cdef uint64_t id = waiter.transaction
        cdef uint32_t link = waiter.link, database = waiter.run.database, i
        cdef list keys
        if waiter.paused or waiter.claimed or self.office.has_transaction(id):
            return False
        keys = [
            PyBytes_FromStringAndSize(key_of(place[i].queue), place[i].queue.length)
            for i in range(waiter.count) if place[i].queue != NULL
        ]
        waiter.claimed = True
        self.office.lock_for(
            keys, lambda ticket: self._claim_granted(id, link, database, keys, ticket), self.ending
        )
        return False

    def _claim_granted(self, uint64_t id, uint32_t link, uint32_t database, list keys, Ticket ticket):
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        if waiter == NULL or not waiter.claimed or self.office.has_transaction(id):
            # It waits no more, or wants no turn now; whoever comes after it has his.
            self.runner.start_batch()
            self.serve_rest(id, database, keys, ticket)
            self.office.release_ticket(ticket)
        else:
            self.office.begin_claim(id, link, database, keys, ticket)

    # -- workers that wait for keys on several shards; see shards/commands/internal.py

    def register(self, uint64_t id, uint32_t link, uint32_t database, int wants, bytes group, list keys not None):
        """Let a worker's transaction leave a place in the queues of these keys.

        `group` is XREADGROUP's, which is told as well when a key of it goes; or None.
        """
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        cdef bytes key, name
        if waiter != NULL:
            return
        name = b"" if group is None else group
        waiter = waiter_new(<uint32_t>len(keys), PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
        waiter.owner = claim_owner(id)
        waiter.transaction = id
        waiter.link = link
        waiter.run.database = database
        waiter.wants = wants
        waiter.on_removal = group is not None
        for key in keys:
            blocking_queue(self.table, waiter, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        blocking_add(self.table, waiter)

    def pause(self, uint64_t id, bint paused):
        """Give a worker no turn, or turns again, from the end of its transaction on."""
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        if waiter != NULL:
            waiter.paused = paused
            if not paused:
                blocking_note_all(self.table, waiter)

    cdef int take_turn(self, uint64_t id, bint ends) except -1:
        """A worker wants no turn now, or never again; one that it has ends."""
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        if waiter != NULL:
            waiter.claimed = False
            if ends:
                self._drop(waiter)
            else:
                waiter.paused = True
        self.office.end_claim(id)
        return self.serve(None)

    cdef bint _refuse(self, const Call *call) except -1:
        """Whether the user of a command has lost the right to it while it waited; it has its error then."""
        cdef Session session = <Session>call.session if call.session != NULL else None
        cdef bytes message
        cdef uint32_t i
        if self.accounts is None or call.user == 0 or not self.accounts.limits(call.user):
            return False
        message = self.accounts.refuse_waiting(call.user, [
            PyBytes_FromStringAndSize(call.argv.args[i].data, call.argv.args[i].length)
            for i in range(call.argv.argc)
        ], call.client_id, session)
        if message is None:
            return False
        reply_error(&self.reply, PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))
        self.runner.note_rejected(call.id, &self.reply, 0)
        return True

    cdef int _run(self, Waiter *waiter) except -1:
        """Run a waiter's command from its start, and answer it or let it wait anew."""
        cdef Call *call = &self.call
        cdef Waiter *again
        cdef int ran
        blocking_remove(self.table, waiter)
        memset(call, 0, sizeof(Call))
        self.answerer.parse_command(raw_of(waiter), &waiter.command, &call.argv)
        self._key_of(waiter, &call.argv.key)
        call.id = waiter.command.id
        call.flags = waiter.run.flags
        call.keyed = True
        call.may_block = True
        call.resp = waiter.run.resp
        call.cluster = waiter.run.cluster
        call.database = waiter.run.database
        call.user = waiter.run.user
        call.client_id = waiter.run.client_id
        if unlikely(waiter.run.tracks):
            call.tracker = self.runner.tracking.find(call.client_id, <uint32_t>(waiter.owner >> 32))
        call.session = waiter.session
        self.reply.used = 0
        ran = 0 if self._refuse(call) else self.runner.run_one(call, &self.reply)
        if ran & RAN_BLOCKED:
            self.runner.shard.block.deadline_ms = waiter.deadline_ms
            self.block(call, &waiter.run, <uint32_t>(waiter.owner >> 32))
        else:
            if ran & RAN_BLOB:
                buffer_append(&self.reply, self.runner.shard.blob.data, self.runner.shard.blob.length)
                buffer_append(&self.reply, b"\r\n", 2)
                blob_release(self.runner.shard.blob)
                self.runner.shard.blob = NULL
            self._answer(waiter, ran)
        waiter_free(waiter)
        return 0

    # -- answers

    cdef int _answer(self, const Waiter *waiter, int ran) except -1:
        """Give `reply` to whom a waiter was, who is out of the table."""
        cdef Session session
        if waiter.session != NULL:
            session = <Session>waiter.session
            session.unblocked()
            if not waiter.run.flags & RUN_REPLY_OFF:
                buffer_append(&session.output.tail, self.reply.data, self.reply.used)
            session.mark_dirty()
            if not self.answered and self.on_answered is not None:
                self.on_answered()
            self.answered.append(session)
        else:
            self.answerer.answer(<uint32_t>(waiter.owner >> 32), &waiter.run, &self.reply, ran)
        if self.reply.size > REPLY_KEEP_BYTES:
            buffer_free(&self.reply)
        return 0

    def take_answered(self):
        answered = self.answered
        self.answered = []
        return answered

    cdef int _end(self, Waiter *waiter, uint8_t why, bint named) except -1:
        """Answer a waiter without another run; `named`: because CLIENT UNBLOCK has named it."""
        cdef Ticket ticket
        ticket = self.tickets.pop(waiter.owner, None) if unlikely(len(self.tickets) > 0) else None
        if ticket is not None:
            blocking_note_all(self.table, waiter)   # for those after it
            self.office.release_ticket(ticket)
        blocking_remove(self.table, waiter)
        self.reply.used = 0
        if why == CANCEL_TIMEOUT:
            reply_null_array(&self.reply, waiter.run.resp)
        elif why == CANCEL_ERROR:
            reply_error(&self.reply, PyBytes_AS_STRING(<bytes>UNBLOCKED), PyBytes_GET_SIZE(<bytes>UNBLOCKED))
        elif why == CANCEL_DEMOTED:
            reply_error(&self.reply, PyBytes_AS_STRING(<bytes>DEMOTED), PyBytes_GET_SIZE(<bytes>DEMOTED))
        if self.reply.used:
            self.runner.note_unblocked(waiter.command.id, &self.reply)
        if waiter.session == NULL or why != CANCEL_GONE:
            self._answer(waiter, RAN_UNBLOCKED if why >= CANCEL_TIMEOUT and named else 0)
        waiter_free(waiter)
        return 0

    cdef bint unblock(self, uint32_t link, uint32_t client, uint32_t sequence, uint8_t why) except -1:
        cdef Waiter *waiter = blocking_find(self.table, <uint64_t>link << 32 | client)
        if waiter == NULL or (why != CANCEL_GONE and waiter.run.sequence != sequence):
            return False
        self._end(waiter, why, True)
        self.serve(None)
        return True

    def expire(self):
        cdef Waiter *waiter
        self.runner.start_batch()
        self.announced_ms = 0
        while True:
            waiter = blocking_expired(self.table, monotonic_ms(self.runner))
            if waiter == NULL:
                break
            self._end(waiter, CANCEL_TIMEOUT, False)
        self.serve(None)
        self.announced_ms = blocking_deadline(self.table)
        return self.announced_ms

    def forget_link(self, uint32_t link):
        cdef Waiter *waiter
        cdef Waiter *following
        cdef uint32_t i
        cdef list gone = []
        for i in range(self.table.owner_size):
            waiter = self.table.owners[i]
            while waiter != NULL:
                if waiter.link == link:
                    gone.append(waiter.owner)
                waiter = waiter.chain
        for owner in gone:
            waiter = blocking_find(self.table, owner)
            self._drop(waiter)
        self.serve(None)

    # -- slots that have another shard now

    def leave_slots(self, bytes slots not None, moved=None):
        """Let go whose command has keys of these slots (a byte for each), in the order of each key's queue.

        A worker gets the command back, with the time that is left, and has it wait elsewhere. Clients at the
        shard's port get the error that `moved(slot, session)` makes; without it they stay. O(keys waited for)
        """
        cdef KeyQueue *queue
        cdef Place *place
        cdef Waiter *waiter
        cdef uint32_t i
        cdef uint16_t slot
        cdef int32_t other
        cdef bint leaves
        cdef dict found = {}
        for i in range(self.table.key_size):
            queue = self.table.keys[i]
            while queue != NULL:
                slot = key_slot(key_of(queue), queue.length)
                leaves = slots[slot]
                place = queue.first
                while place != NULL:
                    if place.waiter.transaction == 0:
                        other = slot if leaves else self._target_in(slots, place.waiter)
                        if other >= 0:
                            found.setdefault(place.waiter.owner, other)
                    place = place.next
                queue = queue.chain
        for owner, slot in found.items():
            waiter = blocking_find(self.table, owner)
            if waiter.session != NULL:
                if moved is None:
                    continue
                self._leave(waiter, moved(slot, <Session>waiter.session))
            else:
                self._leave(waiter, None)
        self.serve(None)

    cdef int32_t _target_in(self, bytes slots, Waiter *waiter) except -2:
        """The slot of the key that BLMOVE and BRPOPLPUSH push to, if it is one of these; else -1. O(1)"""
        cdef const CommandSpec *spec = &self.runner.table.specs[waiter.command.id]
        cdef Argv argv
        cdef uint16_t slot
        cdef uint32_t at
        if spec.key_spec_count < 2:
            return -1               # it waits for all its keys
        at = self.runner.table.key_specs[spec.key_spec_first + 1].first
        self.answerer.parse_command(raw_of(waiter), &waiter.command, &argv)
        slot = key_slot(argv.args[at].data, argv.args[at].length)
        return slot if slots[slot] else -1

    cdef int _leave(self, Waiter *waiter, bytes error) except -1:
        cdef Ticket ticket = self.tickets.pop(waiter.owner, None)
        cdef Argv argv
        cdef bytes command = b""
        cdef uint32_t i
        if ticket is not None:
            blocking_note_all(self.table, waiter)
            self.office.release_ticket(ticket)
        blocking_remove(self.table, waiter)
        self.reply.used = 0
        if error is None:
            self.answerer.parse_command(raw_of(waiter), &waiter.command, &argv)
            arguments = [PyBytes_FromStringAndSize(argv.args[i].data, argv.args[i].length) for i in range(argv.argc)]
            left_ms = max(waiter.deadline_ms - monotonic_ms(self.runner), 1) if waiter.deadline_ms else 0
            command = encode(with_time_left(arguments, left_ms))
            if len(command) > BULK_BYTES_MIN:
                error = UNBLOCKED           # so many keys that it would have to go as a large reply
        if error is not None:
            reply_error(&self.reply, PyBytes_AS_STRING(error), PyBytes_GET_SIZE(error))
            self.runner.note_unblocked(waiter.command.id, &self.reply)
            self._answer(waiter, 0)
        else:
            buffer_append(&self.reply, PyBytes_AS_STRING(command), PyBytes_GET_SIZE(command))
            self._answer(waiter, RAN_ELSEWHERE)
        waiter_free(waiter)
        return 0

    cdef int _drop(self, Waiter *waiter) except -1:
        """Forget a waiter whom nobody can answer any more."""
        ticket = self.tickets.pop(waiter.owner, None)
        if ticket is not None or waiter.paused:
            blocking_note_all(self.table, waiter)   # for those after it
        if ticket is not None:
            self.office.release_ticket(ticket)
        blocking_remove(self.table, waiter)
        waiter_free(waiter)
        return 0

    # -- notes of transactions

    cdef list take_notes(self):
        """The keys that were noted since nothing was, for `put_notes` later."""
        cdef KeyQueue *queue
        cdef list notes = []
        while blocking_is_due(self.table):
            queue = blocking_ready_next(self.table)
            notes.append((queue.database, key_of(queue)[:queue.length]))
            blocking_done(self.table, queue)
        return notes

    cdef int put_notes(self, list notes) except -1:
        """Note these keys now."""
        cdef Key key
        for database, name in notes:
            self._key_named(name, &key)
            blocking_note(self.table, database, &key, False)
        return 0
