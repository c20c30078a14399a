"""Waiters run again, timed out and dropped; see serving.pxd."""

from protocol.errors import DEMOTED, UNBLOCKED
from protocol.client.requests import encode
from protocol.strategies import PerStream
from shards.arguments.timeouts import timeout_index

cimport cython
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memset

from actors.ipc.departures cimport has_departed
from actors.ipc.mailbox cimport Message
from actors.ipc.move_targets cimport MoveTargets, move_targets_in
from actors.ipc.page cimport atomic_add, atomic_load
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    CANCEL_DEMOTED, CANCEL_ERROR, CANCEL_GONE, CANCEL_TIMEOUT, RUN_REPLY_OFF, RunHeader,
)
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, unlikely
from protocol.reply cimport reply_error, reply_null_array
from protocol.slots cimport key_slot
from protocol.table cimport CommandSpec
from sessions.buffers.queue cimport split_command
from sessions.core.session cimport Session
from sessions.net.hangups cimport watch_session
from shards.execution.call.delegates cimport Delegates
from shards.execution.call.runner cimport (
    RAN_BLOCKED, RAN_ELSEWHERE, RAN_UNBLOCKED, Call, Runner, load_client, load_key, parse_command,
)
from shards.execution.call.tickets cimport ticket_of_command
from shards.execution.state.blocking cimport (
    LINK_PORT, Blocking, KeyQueue, Place, Waiter, blocking_add, blocking_deadline, blocking_done,
    blocking_expired, blocking_find, blocking_is_due, blocking_note, blocking_note_all,
    blocking_owners, blocking_queue, blocking_queue_of, blocking_ready_next, blocking_remove,
    claim_owner, entry_in, key_of, next_queue, places_of, raw_of, waiter_new, waiter_on,
)
from shards.execution.state.locks cimport MODE_CHANGES, KeyLock, Locks, Ticket
from shards.execution.state.waiting cimport Transaction
from shards.keyspace.entry cimport (
    TYPE_LIST, TYPE_STREAM, TYPE_ZSET, Entry, entry_pointer, entry_type,
)
from shards.keyspace.store cimport Key, store_find, store_is_expired, store_value_length
from shards.lane.handler cimport WANTS_LIST, WANTS_STREAM, WANTS_ZSET, Argv
from shards.types.idtree cimport Id, id_compare
from shards.types.stream cimport Group, Stream, stream_group, stream_top

cdef enum:
    REPLY_KEEP_BYTES = 65536


def with_time_left(command, list args not None, int64_t left_ms):
    """A blocking command that waits for so long; 0: for ever. O(arguments)"""
    at = timeout_index(command, args)
    is_in_ms = isinstance(command.cross, PerStream)
    timeout = b"%d" % left_ms if is_in_ms else b"%d.%03d" % divmod(left_ms, 1000)
    return [*args[:at], timeout, *args[at + 1:]]


cdef int64_t monotonic_ms(Runner runner) noexcept:
    """The clock of waiters' deadlines. A test's virtual clock stands in for it."""
    if runner.clock is not None:
        return runner.system_ms()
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


cdef bint has_ready_key(Serving serving, Waiter *waiter) noexcept:
    cdef Place place
    for place in places_of(waiter)[:waiter.count]:
        if place.queue != NULL and serving._may_run(place.queue, waiter):
            return True
    return False


cdef inline Delegates delegates_of(Serving serving):
    return <Delegates>serving.delegates


cdef bint is_abandoned(Serving serving, const Waiter *waiter) noexcept:
    """Whether its client has disconnected. It is skipped until its cancellation arrives."""
    cdef Rounds rounds = delegates_of(serving).rounds
    return (rounds is not None and not takes_nothing(waiter)
            and has_departed(rounds, waiter.run.client_id))


cdef void count_wakeup(Serving serving) noexcept:
    """Make the fences in flight take another pass (router/worker/blocking/fences)."""
    cdef Rounds rounds = delegates_of(serving).rounds
    cdef MoveTargets *targets
    if rounds is not None:
        targets = move_targets_in(rounds.base, rounds.size)
        if atomic_load(&targets.used_rows):
            atomic_add(&targets.wakeups, 1)


cdef int close_delegations(Serving serving, const Place *place) except -1:
    """These waiters stay in line although their key exists, so no later key may serve them."""
    while place != NULL:
        delegates_of(serving).close(place.waiter)
        place = place.next
    return 0


cdef class Answerer:
    cdef int answer(self, uint32_t link, const RunHeader *run, const Buffer *reply, int ran) except -1:
        raise NotImplementedError

    cdef int claim(self, uint32_t link, uint64_t id, bytes reply) except -1:
        raise NotImplementedError


@cython.final
cdef class Serving:
    def __cinit__(self, Runner runner not None, Answerer answerer not None):
        self.runner = runner
        self.answerer = answerer
        self.blocking = Blocking(runner.keyspace)
        self.table = &self.blocking.table
        self.locks = Locks(runner.keyspace)
        self.transactions = {}
        self.withheld = Withheld(runner.context.channels)
        self.tickets = {}
        self.answered = []
        self.claim_waits = {}
        self.delegates = Delegates(runner, self.locks, self.blocking, self.unregister)

    def __dealloc__(self):
        buffer_free(&self.reply)

    cdef int block(self, const Call *call, const RunHeader *run, uint32_t link) except -1:
        cdef list args = self.runner.waiting
        cdef Waiter *waiter
        cdef Argv argv
        cdef uint32_t i
        cdef uint32_t first = self.runner.shard.block.first, end = self.runner.shard.block.end
        self.runner.waiting = None
        if args is None:
            waiter = waiter_new(end - first, call.argv.raw, call.argv.raw_length)
        else:
            changed = encode(args)
            waiter = waiter_new(end - first, changed, len(changed))
        waiter.run = run[0]
        waiter.owner = <uint64_t>link << 32 | run.client
        waiter.link = link
        waiter.wants = self.runner.shard.block.wants
        waiter.on_removal = self.runner.shard.block.on_removal
        waiter.length_min = self.runner.shard.block.length_min
        self.runner.shard.block.length_min = 0
        waiter.deadline_ms = self.runner.shard.block.deadline_ms
        if waiter.deadline_ms and call != &self.call:       # a retry keeps its converted deadline
            waiter.deadline_ms = monotonic_deadline(self.runner, waiter.deadline_ms)
        waiter.session = call.session if link == LINK_PORT else NULL
        if waiter.session != NULL and delegates_of(self).rounds is not None:
            watch_session(delegates_of(self).rounds, <Session>waiter.session)
        waiter.command.id = call.id
        # A copy may be elsewhere than the arguments that the call has.
        parse_command(&self.runner.args, raw_of(waiter), waiter.command.length, &argv)
        waiter.command.key_offset = <uint32_t>(argv.args[first].data - raw_of(waiter))
        waiter.command.key_length = <uint32_t>argv.args[first].length
        waiter.command.slot = <uint16_t>key_slot(argv.args[first].data, argv.args[first].length)
        for i in range(first, end):
            blocking_queue(self.table, waiter, argv.args[i].data, argv.args[i].length)
        blocking_add(self.table, waiter)
        if (
            self.on_deadline is not None and waiter.deadline_ms
            and waiter.deadline_ms == blocking_deadline(self.table)
            and (self.announced_ms == 0 or waiter.deadline_ms < self.announced_ms)
        ):
            self.announced_ms = waiter.deadline_ms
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
            if not queue.on_removal and entry_in(
                    self.table.store, queue, self.table.store.physical[queue.database]) == NULL:
                break
            left -= 1
            following = place.next
            if place.waiter == skipped or not self._may_run(queue, place.waiter):
                delegates_of(self).close(place.waiter)
            elif not self._try(place.waiter):
                # A woken move within this shard fills its target without marking that slot.
                if following != NULL and len(delegates_of(self).by_id) and (
                        place.waiter.paused
                        or self.delegates.may_seem_quiet(key_of(queue)[:queue.length])):
                    close_delegations(self, following)
                break           # it has its turn, and the others have theirs after it
            place = following
        return 0

    cdef int _serve_rest(self, Transaction claim) except -1:
        """A worker is releasing the keys reserved for it: serve the waiters behind it."""
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(claim.id))
        cdef KeyQueue *queue
        cdef Key key
        cdef bint serves = self.serves
        if waiter != NULL:
            waiter.claimed = False
            if waiter.wants != WANTS_STREAM:
                count_wakeup(self)
        self.serves = True
        self.ending = claim.ticket
        try:
            for name in claim.claimed:
                key = self.runner.keyspace.key(name, claim.database)
                queue = blocking_queue_of(self.table, claim.database, &key)
                if queue == NULL:
                    continue
                queue.pinned += 1
                try:
                    # One that is paused comes back: those after it wait for that.
                    waiter = blocking_find(self.table, claim_owner(claim.id))
                    self._serve_queue(queue, NULL if waiter != NULL and waiter.paused else waiter)
                finally:
                    blocking_done(self.table, queue)
        finally:
            self.serves = serves
            self.ending = None
        return self.serve(claim.ticket)

    cdef bint _may_run(self, const KeyQueue *queue, const Waiter *waiter) noexcept:
        """Whether the key is of the type that is waited for, and a group of a worker's waiter is behind."""
        cdef Entry *entry
        if waiter.on_removal and waiter.transaction == 0:
            return True
        entry = entry_in(self.table.store, queue, self.table.store.physical[queue.database])
        if entry == NULL or store_is_expired(self.table.store, entry):
            return waiter.on_removal
        if waiter.on_removal:
            return entry_type(entry) != TYPE_STREAM or not has_read_all(<const Stream *>entry_pointer(entry), <Waiter *>waiter)
        if waiter.wants == WANTS_LIST:
            return entry_type(entry) == TYPE_LIST and (
                store_value_length(self.table.store, entry) >= waiter.length_min)
        if waiter.wants == WANTS_ZSET:
            return entry_type(entry) == TYPE_ZSET
        return entry_type(entry) == TYPE_STREAM

    cdef bint _try(self, Waiter *waiter) except -1:
        """Run a waiter, now or once its keys are unlocked. False: those behind it must wait."""
        cdef Ticket ticket
        cdef uint64_t owner = waiter.owner
        if waiter.transaction:
            return self._claim(waiter)
        if unlikely(len(self.tickets) > 0) and owner in self.tickets:
            return False
        if is_abandoned(self, waiter):
            return True
        if unlikely(self.locks.tickets != 0):
            ticket = ticket_of_command(self.runner, &waiter.command, raw_of(waiter),
                                       lambda granted: self._granted(owner, granted))
            if self.locks.blocks(ticket) and (
                    self.ending is None or not self.locks.frees(self.ending, ticket)):
                self.locks.request(ticket)
                self.tickets[owner] = ticket
                return False
        self._run(waiter)
        return True

    def _granted(self, uint64_t owner, Ticket ticket):
        """A waiter holds what it needs."""
        cdef Waiter *waiter = blocking_find(self.table, owner)
        if self.tickets.get(owner) is not ticket:
            return
        del self.tickets[owner]
        self.runner.start_batch()
        self.runner.move_to(ticket.position, False)
        blocking_note_all(self.table, waiter)       # for those after it
        if not is_abandoned(self, waiter):
            self._run(waiter)
        self.serve(ticket)
        self.locks.let_go(ticket)

    cdef bint _claim(self, Waiter *waiter) except -1:
        """Wake a worker's waiter, once. False: its keys are being reserved for it first."""
        cdef Place *place = places_of(waiter)
        cdef Transaction claim
        cdef Ticket ticket
        cdef uint32_t i
        if takes_nothing(waiter):
            if not waiter.claimed:
                waiter.claimed = True
                self.answerer.claim(waiter.link, waiter.transaction, b"")
            return True
        if waiter.paused or waiter.claimed or waiter.transaction in self.transactions:
            return False
        reply = delegates_of(self).serve(waiter, self.ending, self.accounts)
        if waiter.wants != WANTS_STREAM:
            count_wakeup(self)
        if reply is not None:
            if reply:
                self.answerer.claim(waiter.link, waiter.transaction, reply)
            self._withdraw(waiter)
            free(waiter)
            return True
        waiter.claimed = True
        claim = Transaction.__new__(Transaction)
        claim.id = waiter.transaction
        claim.link = waiter.link
        claim.database = waiter.run.database
        claim.claimed = [
            key_of(place[i].queue)[:place[i].queue.length]
            for i in range(waiter.count) if place[i].queue != NULL
        ]
        is_forced = not has_ready_key(self, waiter)     # by retry_group_readers
        ticket = self.locks.ticket(dict.fromkeys(claim.claimed, True), MODE_CHANGES,
                                   lambda granted: self._claim_granted(claim, granted, is_forced))
        if self.ending is not None and self.locks.frees(self.ending, ticket):
            self.locks.request_first(ticket)
        else:
            self.locks.request(ticket)
        if ticket.missing == 0:     # possible if `ending` holds none of its keys
            self.locks.granted.append(ticket)
        return False

    def _claim_granted(self, Transaction claim, Ticket ticket, bint is_forced):
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(claim.id))
        ticket.owner = None         # avoids a reference cycle
        claim.ticket = ticket
        self.runner.move_to(ticket.position, False)
        if (waiter == NULL or not waiter.claimed or claim.id in self.transactions
                or not (is_forced or has_ready_key(self, waiter))):
            # The worker no longer wants the reservation, or has no use for it: serve the next waiter.
            self.runner.start_batch()
            self.end_transaction(claim)
        else:
            self.transactions[claim.id] = claim
            self.answerer.claim(claim.link, claim.id, b"")

    # -- workers that wait for keys on several shards; see shards/commands/internal.py

    def register(self, uint64_t id, uint32_t link, uint32_t database, int wants, bytes group,
                 list keys not None, int64_t since_ns=0, uint64_t length_min=0):
        """Let a worker's transaction leave a place in the queues of these keys.

        `group` is XREADGROUP's, which is told as well when a key of it goes; or None.
        With `since_ns` it has waited before: it replaces its old places, and starts out paused.
        """
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        if waiter != NULL and since_ns:
            self._withdraw(waiter)
            free(waiter)
            waiter = NULL
        if waiter == NULL:
            waiter = waiter_on(
                self.table, database, keys, wants, group is not None, group or b"", since_ns)
            waiter.paused = since_ns != 0
            waiter.length_min = length_min
            waiter.owner = claim_owner(id)
            waiter.transaction = id
            waiter.link = link
            blocking_add(self.table, waiter)

    def has_any(self, uint32_t database, list keys not None):
        """Whether one of these keys exists. Only expired ones are affected, which are removed."""
        cdef Key key
        cdef Entry *entry
        for name in keys:
            key = self.runner.keyspace.key(name, database)
            entry = store_find(self.table.store, &key)
            if entry != NULL and not store_is_expired(self.table.store, entry):
                return True
            if entry != NULL:
                self.runner.keyspace.meet(database, name)
        return False

    def is_reserving(self, uint64_t id):
        """Whether keys are reserved for a worker's waiter, or will be."""
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        return waiter != NULL and waiter.claimed

    def locked_awaited_keys(self, int ready_in=-1):
        """The locked keys that clients are blocked on, in any database. O(lock table)

        ready_in: only those in this slot that have something for their first client.
        """
        cdef const KeyLock *lock
        cdef const KeyQueue *queue
        cdef list keys = []
        if not (self.locks.tickets and (self.table.claimants or ready_in >= 0)):
            return keys
        for lock in self.locks.keys[:self.locks.keys_size]:
            queue = self.table.keys[lock.hash & (self.table.key_size - 1)] if lock.holders else NULL
            while queue != NULL and queue.hash != lock.hash:
                queue = queue.chain
            if queue != NULL and (ready_in < 0 or (
                    key_slot(key_of(queue), queue.length) == ready_in and queue.first != NULL
                    and self._may_run(queue, queue.first.waiter))):
                keys.append(key_of(queue)[:queue.length])
        return keys

    def unregister(self, uint64_t id):
        """Remove a worker's waiter from the queues. Its transaction keeps its locks."""
        cdef Waiter *waiter = blocking_find(self.table, claim_owner(id))
        if waiter != NULL:
            self._withdraw(waiter)
            free(waiter)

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
        cdef Transaction claim = self.transactions.get(id)
        if waiter != NULL:
            waiter.claimed = False
            if ends:
                self._withdraw(waiter)
                free(waiter)
            else:
                waiter.paused = True
        elif ends:
            delegates_of(self).forget(id)
        if claim is not None and claim.claimed is not None and not claim.committed:
            self.end_transaction(self.transactions.pop(id))
        return self.serve(None)

    cdef bint _refuse(self, const Call *call) except -1:
        """Whether the user of a command has lost the right to it while it waited; it has its error then."""
        cdef Session session = <Session>call.session if call.session != NULL else None
        cdef bytes message
        if self.accounts is None or call.user == 0 or not self.accounts.limits(call.user):
            return False
        message = self.accounts.refuse_waiting(
            call.user, split_command(call.argv.raw), call.client_id, session)
        if message is None:
            return False
        reply_error(&self.reply, message, len(message))
        self.runner.note_rejected(call.id, &self.reply, 0)
        return True

    cdef int _run(self, Waiter *waiter) except -1:
        """Run a waiter's command from its start, and answer it or let it wait anew."""
        cdef Call *call = &self.call
        cdef int ran
        blocking_remove(self.table, waiter)
        memset(call, 0, sizeof(Call))
        parse_command(&self.runner.args, raw_of(waiter), waiter.command.length, &call.argv)
        load_client(call, self.runner, &waiter.run, waiter.link)
        load_key(&call.argv.key, self.table.store, call.database, &waiter.command, raw_of(waiter))
        call.argv.key.slot = key_slot(call.argv.key.data, call.argv.key.length)     # if regrouped
        call.id = waiter.command.id
        call.keyed = True
        call.may_block = True
        call.session = waiter.session
        ran = 0 if self._refuse(call) else self.runner.run_inline(call, &self.reply)
        if not ran & RAN_BLOCKED:
            return self._answer(waiter, ran)
        self.runner.shard.block.deadline_ms = waiter.deadline_ms
        self.block(call, &waiter.run, waiter.link)
        free(waiter)
        return 0

    # -- answers

    cdef int _answer(self, Waiter *waiter, int ran) except -1:
        """Send and clear `reply`, and free the waiter, which has left the table."""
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
            self.answerer.answer(waiter.link, &waiter.run, &self.reply, ran)
        free(waiter)
        self.reply.used = 0
        if self.reply.size > REPLY_KEEP_BYTES:
            buffer_free(&self.reply)
        return 0

    def take_answered(self):
        answered = self.answered
        self.answered = []
        return answered

    cdef int _end(self, Waiter *waiter, uint8_t why, bint named) except -1:
        """Answer a waiter without another run; `named`: because CLIENT UNBLOCK has named it."""
        cdef int ran = RAN_UNBLOCKED if why >= CANCEL_TIMEOUT and named else 0
        if why == CANCEL_ERROR or why == CANCEL_DEMOTED:
            return self._fail(waiter, UNBLOCKED if why == CANCEL_ERROR else DEMOTED, ran)
        self._withdraw(waiter)
        if why == CANCEL_TIMEOUT:
            reply_null_array(&self.reply, waiter.run.resp)
            self.runner.note_unblocked(waiter.command.id, &self.reply)
        if waiter.session == NULL or why != CANCEL_GONE:
            return self._answer(waiter, ran)
        free(waiter)
        return 0

    cdef int _fail(self, Waiter *waiter, bytes error, int ran) except -1:
        self._withdraw(waiter)
        reply_error(&self.reply, error, len(error))
        self.runner.note_unblocked(waiter.command.id, &self.reply)
        return self._answer(waiter, ran)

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

    def is_awaited(self, uint32_t database, bytes name not None):
        cdef Key key = self.runner.keyspace.key(name, database)
        return blocking_queue_of(self.table, database, &key) != NULL

    def retry_group_readers(self, uint32_t database, bytes name not None):
        cdef Key key = self.runner.keyspace.key(name, database)
        cdef KeyQueue *queue = blocking_queue_of(self.table, database, &key)
        cdef Place *place = queue.first if queue != NULL else NULL
        cdef Waiter *waiter
        cdef list owners = []
        while place != NULL:
            if place.waiter.on_removal:
                owners.append(place.waiter.owner)
            place = place.next
        self.runner.start_batch()
        for owner in owners:
            waiter = blocking_find(self.table, owner)
            if waiter != NULL:
                self._try(waiter)

    def forget_link(self, uint32_t link):
        cdef Waiter *waiter
        for owner in blocking_owners(self.table):
            waiter = blocking_find(self.table, owner)
            if waiter.link == link:
                self._withdraw(waiter)
                free(waiter)
        self.serve(None)

    # -- slots that have another shard now

    def leave_slots(self, bytes slots not None, moved=None):
        """Let go whose command has keys of these slots (a byte for each), in the order of each key's queue.

        A worker gets the command back, with the time that is left, and has it wait elsewhere. Clients at the
        shard's port get the error that `moved(slot, session)` makes; without it they stay. O(keys waited for)
        """
        cdef Waiter *waiter
        for owner, slot in self._waiting_in(slots).items():
            waiter = blocking_find(self.table, owner)
            if waiter.session == NULL:
                self._leave(waiter)
            elif moved is not None:
                self._fail(waiter, moved(slot, <Session>waiter.session), 0)
        self.serve(None)

    def awaited_slots(self, bytes slots not None):
        """All slots in which those wait whom `leave_slots` would let go. O(keys waited for)"""
        cdef Waiter *waiter
        cdef Place place
        cdef set found = set()
        for owner in self._waiting_in(slots):
            waiter = blocking_find(self.table, owner)
            for place in places_of(waiter)[:waiter.count]:
                if place.queue != NULL:
                    found.add(key_slot(key_of(place.queue), place.queue.length))
        return sorted(found)

    def count_blocked(self, bytes slots not None):
        """How many commands `leave_slots` would return, and their keys. O(keys waited for)"""
        owners = self._waiting_in(slots)
        return [len(owners), sum([blocking_find(self.table, owner).count for owner in owners])]

    def _waiting_in(self, bytes slots):
        """{owner: one of these slots} of the commands that are blocked here with a key in it."""
        cdef KeyQueue *queue = next_queue(self.table, NULL)
        cdef Place *place
        cdef uint16_t slot
        cdef int32_t other
        cdef dict found = {}
        if self.table.owners.count == self.table.claimants:
            return found
        while queue != NULL:
            slot = key_slot(key_of(queue), queue.length)
            place = queue.first
            while place != NULL:
                if place.waiter.transaction == 0:
                    other = slot if slots[slot] else self._target_in(slots, place.waiter)
                    if other >= 0:
                        found.setdefault(place.waiter.owner, other)
                place = place.next
            queue = next_queue(self.table, queue)
        return found

    cdef int32_t _target_in(self, bytes slots, Waiter *waiter) except -2:
        """The slot of the key that a move such as BLMOVE writes, if it is one of these; else -1. O(1)"""
        cdef const CommandSpec *spec = &self.runner.table.specs[waiter.command.id]
        cdef Argv argv
        cdef uint16_t slot
        cdef uint32_t at
        if spec.key_spec_count < 2:
            return -1               # it waits for all its keys
        at = self.runner.table.key_specs[spec.key_spec_first + 1].first
        parse_command(&self.runner.args, raw_of(waiter), waiter.command.length, &argv)
        slot = key_slot(argv.args[at].data, argv.args[at].length)
        return slot if slots[slot] else -1

    cdef int _leave(self, Waiter *waiter) except -1:
        """Hand a command back to its worker, with the time that is left, and `since_ns` appended."""
        left_ms = waiter.deadline_ms and max(waiter.deadline_ms - monotonic_ms(self.runner), 1)
        args = with_time_left(
            self.runner.table.table.by_id[waiter.command.id], split_command(raw_of(waiter)), left_ms)
        cdef bytes command = encode([*args, b"%d" % waiter.since_ns])
        self._withdraw(waiter)
        buffer_append(&self.reply, <const char *>command, len(command))
        return self._answer(waiter, RAN_ELSEWHERE)

    cdef int _withdraw(self, Waiter *waiter) except -1:
        """Remove a waiter from the wait queues and the lock queues. The caller frees it."""
        ticket = self.tickets.pop(waiter.owner, None) if self.tickets else None
        if ticket is not None or waiter.paused:
            blocking_note_all(self.table, waiter)   # for those after it
        if ticket is not None:
            self.locks.let_go(ticket)
        if waiter.transaction:
            delegates_of(self).forget(waiter.transaction)
            if waiter.wants != WANTS_STREAM and (waiter.claimed or waiter.paused):
                count_wakeup(self)
        blocking_remove(self.table, waiter)
        return 0

    # -- transactions

    cdef list take_notes(self):
        """The keys that were noted since nothing was, for `Transaction.notes`."""
        cdef KeyQueue *queue
        cdef list notes = []
        while blocking_is_due(self.table):
            queue = blocking_ready_next(self.table)
            notes.append((queue.database, key_of(queue)[:queue.length]))
            blocking_done(self.table, queue)
        return notes

    cdef int end_transaction(self, Transaction transaction) except -1:
        """Roll back uncommitted changes and release the locks.

        Clients blocked on the transaction's keys are served before those waiting for its locks.
        """
        cdef Key key
        if transaction.undo is not None:
            transaction.undo.put_back()
        self.withheld.release(transaction.id)
        if transaction.for_others:
            transaction.delete_staging_keys(self.runner.context)
        if transaction.notes or transaction.claimed is not None:
            self.runner.move_to(transaction.ticket.position, False)
        if transaction.transit:
            transaction.from_others = None
            self.runner.memory_limit.set_transit(&transaction.transit, 0)
        if transaction.notes:
            for database, name in transaction.notes:
                key = self.runner.keyspace.key(name, database)
                blocking_note(self.table, database, &key, False)
            self.serve(transaction.ticket)
        if transaction.claimed is not None:
            self._serve_rest(transaction)
        self.runner.note_release(transaction.ticket.position)
        return self.locks.let_go(transaction.ticket)
