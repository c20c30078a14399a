"""See delegates.pxd."""

from protocol.strategies import with_keys

cimport cython
from libc.stdint cimport int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from actors.ipc.delegations cimport (
    CELL_CLOSED, CELL_GONE, CELL_OPEN, CELL_TAKEN, CELLS_MAX, DELIVERIES_MAX, DELIVERY_BYTES_MAX,
    DELIVERY_COMMITTED, DELIVERY_OFFERED, MARKING, Delivery, ShardRow, Terms, WorkerRow,
    cell_change, cell_close, cell_confirm, cell_state, delegations_in, raise_to, shared_load,
    shared_store, swap_if,
)
from actors.ipc.departures cimport has_departed
from actors.ipc.move_targets cimport follows_other_move, move_targets_in
from actors.ipc.page cimport atomic_add, atomic_store
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport RUN_INTERNAL, RUN_MULTI
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot
from sessions.buffers.queue cimport split_command
from shards.execution.call.runner cimport GUARD_MEMORY, GUARD_TRACKING, Call, Runner
from shards.execution.state.blocking cimport (
    Blocking, KeyQueue, Place, Waiter, blocking_done, blocking_find, blocking_is_due, blocking_note,
    blocking_note_all, blocking_queue_of, blocking_ready_next, claim_owner, entry_in,
)
from shards.execution.state.locks cimport MODE_CHANGES, KeyLock, Locks, Ticket, add_key, new_ticket
from shards.keyspace.entry cimport TYPE_LIST, Entry, entry_type
from shards.keyspace.store cimport (
    LISTEN_RECORDS, Key, Store, store_find, store_hash, store_is_expired,
)
from shards.lane.handler cimport WANTS_LIST

cdef enum:
    KEEP_BYTES = 65536          # a larger reply buffer is freed


@cython.final
@cython.freelist(64)
cdef class Delegation:
    cdef uint64_t id
    cdef uint32_t database
    cdef bint is_target         # this shard has the move's target, and no waiter
    cdef bytes data             # begins with `terms`
    cdef const Terms *terms
    cdef int64_t *cell


cdef inline int shard_of_key(const Terms *terms, Py_ssize_t index) noexcept:
    cdef uint16_t shard
    memcpy(&shard, <const char *>(terms + 1) + index * sizeof(shard), sizeof(shard))
    return shard


cdef inline list arguments_of(const Terms *terms):
    return split_command(<const char *>(terms + 1) + terms.key_count * sizeof(uint16_t))


cdef inline bint close_cell(Delegation delegation) noexcept:
    return cell_close(delegation.cell, delegation.terms.tag) == CELL_CLOSED


cdef inline bint take_cell(Delegates self, Delegation delegation) noexcept:
    return cell_change(delegation.cell, delegation.terms.tag, CELL_OPEN, CELL_TAKEN + self.shard)


cdef Entry *live_entry(Runner runner, uint32_t database, bytes name) except? NULL:
    cdef Key key = runner.keyspace.key(name, database)
    cdef Entry *entry = store_find(runner.shard.store, &key)
    return NULL if entry == NULL or store_is_expired(runner.shard.store, entry) else entry


cdef int64_t last_mark(Delegates self, int shard, int slot, int64_t ignored=0) except -1:
    """The latest position at which any worker may have used a slot. O(workers)

    `ignored`: MARKING, to leave out the rounds that are still being marked.
    """
    cdef int64_t mark = 0
    cdef WorkerRow *row
    cdef int worker
    if self.version != self.rounds.version():
        self.version = self.rounds.version()
        self.workers = self.rounds.workers()
    for worker in self.workers:
        row = &self.shared.workers[worker]
        mark = max(mark, shared_load(&row.any_slot[shard]) & ~ignored)  # first: it covers new marks
        mark = max(mark, shared_load(&row.slots[slot]))
    return mark


cdef bint is_quiet(Delegates self, int shard, int slot, int64_t ignored=0) except -1:
    """Whether a shard has settled every round and delivery that may have used this slot."""
    cdef const ShardRow *row = &self.shared.shards[shard]
    cdef int64_t settled = shared_load(&row.settled), offers = shared_load(&row.settled_offers)
    return last_mark(self, shard, slot, ignored) <= settled and (
        not shared_load(&self.shared.delivered[slot]) or shared_load(&row.offers) == offers)


cdef bint are_locked(Delegates self, list keys, Ticket ending) except -1:
    cdef Locks locks = self.locks
    cdef Ticket ticket
    cdef bytes key
    if not locks.tickets:
        return False
    ticket = new_ticket(MODE_CHANGES, None)
    for key in keys:
        add_key(ticket, self.runner.shard.store, key, len(key), True)
    return locks.blocks(ticket) and (ending is None or not locks.frees(ending, ticket))


cdef bint precedes_waiting(Delegates self, bytes key, int64_t position) except -1:
    """Whether a move at this position comes before all requests that wait for its source.

    A woken transaction's position can be later than theirs (SHARDIS.ORDER).
    """
    cdef const KeyLock *lock = self.locks.find(store_hash(self.runner.shard.store, key, len(key)))
    return not self.locks.mode_waiters and (
        lock == NULL or lock.first == NULL or position < (<Ticket>lock.first.ticket).position)


# Commands

cdef int encode(Buffer *out, list args, int missing) except -1:
    """`missing`: the number of arguments that the caller appends."""
    cdef bytes arg
    out.used = 0
    reply_header(out, c"*", len(args) + missing)
    for arg in args:
        reply_bulk(out, arg, len(arg))
    return 0


cdef inline uint16_t id_of(Delegates self, list args) except? 0xFFFF:
    return <uint16_t>self.runner.table.lookup_list(args)


cdef int execute(Delegates self, Call *call, const char *raw, size_t n) except -1:
    """Run a command into `reply`. Its worker counts it, and it evicts nothing."""
    call.flags |= RUN_INTERNAL | RUN_MULTI
    self.runner.load(call, &self.arguments, raw, n)
    self.reply.used = 0
    return self.runner.run_inline(call, &self.reply)


cdef bytes run(Delegates self, Delegation delegation, list args):
    cdef Call call
    memset(&call, 0, sizeof(call))
    call.database, call.resp = delegation.database, delegation.terms.resp
    call.user, call.client_id = delegation.terms.user, delegation.terms.client_id
    call.flags, call.id = delegation.terms.flags, id_of(self, args)
    encode(&self.command, args, 0)
    execute(self, &call, self.command.data, self.command.used)
    cdef bytes reply = self.reply.data[:self.reply.used]
    if self.reply.size > KEEP_BYTES:
        buffer_free(&self.reply)
    return reply


# Serving. These return the reply, or None if the worker has to complete the command.

cdef bytes pop(Delegates self, Delegation delegation, command, list args, Ticket ending):
    """Pop from the first local key that exists, if the earlier keys elsewhere cannot."""
    cdef const Terms *terms = delegation.terms
    cdef list local = []
    cdef Py_ssize_t i
    cdef bytes key
    cdef int shard
    for i in range(terms.key_count):
        key, shard = args[terms.keys_at + i], shard_of_key(terms, i)
        if shard != self.shard:
            # Before it settled a push, that shard would have closed or taken the cell.
            if not is_quiet(self, shard, key_slot(key, len(key))):
                return None
            continue
        local.append(key)
        if live_entry(self.runner, delegation.database, key) != NULL:
            if are_locked(self, local, ending) or not take_cell(self, delegation):
                return None
            return run(self, delegation,
                       with_keys(command, args, terms.keys_at, terms.key_count, local))
    return None


cdef bint is_deliverable(Delegates self, const Terms *terms, bytes target,
                         int64_t position) except -1:
    """Whether all uses of a move's target are complete, and precede the move."""
    cdef int shard = shard_of_key(terms, 1), slot = key_slot(target, len(target))
    cdef const ShardRow *row = &self.shared.shards[shard]
    cdef int64_t settled = shared_load(&row.settled)
    return (last_mark(self, shard, slot) <= min(settled, position)
            and shared_load(&row.accepting) == terms.target_epoch
            and raise_to(&self.shared.delivered[slot], position) == position)


cdef int offer(Delegates self, Delegation delegation, uint16_t command_id, int64_t position,
               int64_t *state) except -2:
    """Offer `command` to the target's shard; the delivery's index, or -1 if there is no room."""
    cdef int index = 0, target = shard_of_key(delegation.terms, 1)
    while index < DELIVERIES_MAX and shared_load(&self.row.states[index]):
        index += 1
    if index == DELIVERIES_MAX or self.command.used > DELIVERY_BYTES_MAX:
        return -1
    cdef Delivery *delivery = &self.row.deliveries[index]
    delivery.position, delivery.database = position, delegation.database
    delivery.client_id, delivery.flags = delegation.terms.client_id, delegation.terms.flags
    delivery.target_epoch, delivery.length = delegation.terms.target_epoch, self.command.used
    delivery.command_id, delivery.time_ms = command_id, self.runner.shard.store.now_ms
    memcpy(delivery.command, self.command.data, self.command.used)
    self.row.last_serial += 1
    state[0] = self.row.last_serial << 16 | target << 2
    raise_to(&self.shared.sources, self.shard + 1)
    shared_store(&self.row.states[index], state[0] | DELIVERY_OFFERED)
    atomic_add(&self.shared.shards[target].offers, 1)
    return index


cdef bytes move(Delegates self, Delegation delegation, strategy, list args, Ticket ending):
    """Take the element here, and deliver it to the target's shard."""
    cdef const Terms *terms = delegation.terms
    cdef Runner runner = self.runner
    cdef Store *store = runner.shard.store
    cdef int64_t state = 0, position = self.locks.position
    cdef bytes source = args[terms.keys_at], target = args[terms.keys_at + 1], element
    # The logs and the keyspace events of both halves need a transaction.
    if (store.listening & LISTEN_RECORDS or runner.context.keyspace_events.attached
            or (runner.guards & GUARD_MEMORY and not runner.memory_limit.make_room())
            or follows_other_move(move_targets_in(self.rounds.base, self.rounds.size),
                                  key_slot(source, len(source)), key_slot(target, len(target)))
            or are_locked(self, [source], ending)
            or live_entry(runner, delegation.database, source) == NULL):
        return None
    if ending is not None:
        position = min(position, ending.position)
        if not precedes_waiting(self, source, position):
            return None
    cdef uint64_t hits = store.hits
    element = run(self, delegation, strategy.peek(args))
    store.hits = hits
    if len(element) > DELIVERY_BYTES_MAX:
        return None
    cdef list give = strategy.give(args)
    encode(&self.command, give, 1)
    buffer_append(&self.command, <const char *>element, len(element))
    cdef int index = offer(self, delegation, id_of(self, give), position, &state)
    if index < 0:
        return None
    cdef int64_t *at = &self.row.states[index]
    if not (is_deliverable(self, terms, target, position) and take_cell(self, delegation)):
        swap_if(at, state | DELIVERY_OFFERED, 0)
        return None
    if not swap_if(at, state | DELIVERY_OFFERED, state | DELIVERY_COMMITTED):
        cell_change(delegation.cell, terms.tag, CELL_TAKEN + self.shard, CELL_CLOSED)
        return None
    run(self, delegation, strategy.take(args))
    return element


cdef bytes complete(Delegates self, Delegation delegation, Ticket ending, accounts):
    cdef const Terms *terms = delegation.terms
    cdef Runner runner = self.runner
    cdef list args = arguments_of(terms)
    if accounts is not None and terms.user and not accounts.permits(terms.user, args):
        return None
    if has_departed(self.rounds, terms.client_id):
        return None
    command = runner.table.table.by_id[terms.command_id]
    cdef uint64_t next_ms_ticks = runner.next_ms_ticks
    runner.next_ms_ticks = <uint64_t>-1     # no key may expire between the steps
    try:
        if terms.target_epoch:
            return move(self, delegation, command.cross, args, ending)
        return pop(self, delegation, command, args, ending)
    finally:
        runner.next_ms_ticks = next_ms_ticks


cdef Delegation add(Delegates self, uint64_t id, uint32_t database, bytes data):
    """Record a delegation, and drop the finished one that had its cell. None if it has ended."""
    cdef Delegation delegation = Delegation.__new__(Delegation), earlier
    cdef const Terms *terms = <const Terms *><const char *>data
    if self.shared == NULL or <size_t>len(data) < sizeof(Terms):
        return None
    delegation.id, delegation.database = id, database
    delegation.data, delegation.terms = data, terms
    delegation.cell = &self.shared.workers[terms.cell // CELLS_MAX].cells[terms.cell % CELLS_MAX]
    earlier = self.by_cell.get(terms.cell)
    if earlier is not None and earlier.terms.tag < terms.tag:
        if earlier.id != id and not earlier.is_target:
            self.unregister(earlier.id)
        self.forget(earlier.id)
    elif earlier is not None:
        return None
    return delegation


cdef int keep(Delegates self, Delegation delegation) except -1:
    self.forget(delegation.id)
    self.by_id[delegation.id] = self.by_cell[delegation.terms.cell] = delegation
    return 0


cdef int note_targets(Delegates self) except -1:
    """Have all targets checked. Loading a snapshot creates keys without any event."""
    cdef Waiter *waiter
    cdef Delegation delegation
    for delegation in self.by_id.values():
        if delegation.is_target:
            waiter = blocking_find(&self.targets.table, delegation.id)
            blocking_note_all(&self.targets.table, waiter)
    return 0


cdef int check_targets(Delegates self) except -1:
    """Close the moves whose targets have become something else than lists."""
    cdef Store *store = self.runner.shard.store
    cdef KeyQueue *queue
    cdef Place *place
    cdef Entry *entry
    while blocking_is_due(&self.targets.table):
        queue = blocking_ready_next(&self.targets.table)
        entry = entry_in(store, queue, store.physical[queue.database])
        place = queue.first if entry != NULL and entry_type(entry) != TYPE_LIST else NULL
        while place != NULL:
            close_cell(self.by_id[place.waiter.owner])
            place = place.next
        blocking_done(&self.targets.table, queue)
    return 0


cdef int check_row(Delegates self) except -1:
    """The shard's shared row and its deliveries. No other process may be running."""
    cdef const ShardRow *row = self.row
    cdef const Delivery *delivery
    cdef int64_t state
    cdef set serials = set()
    cdef int index
    assert row.accepting in (0, self.epoch)
    assert row.settled <= self.rounds.progress[self.shard].admitted
    assert max(row.settled_offers, row.counted, self.received, self.offers) <= row.offers
    for index in range(DELIVERIES_MAX):
        state = row.states[index]
        delivery = &row.deliveries[index]
        if state:
            assert state & 3 == DELIVERY_COMMITTED and (state & 0xFFFF) >> 2 != self.shard
            assert 0 < state >> 16 <= row.last_serial and state >> 16 not in serials
            assert self.shard < self.shared.sources and delivery.position <= self.rounds.latest()
            assert delivery.target_epoch and 0 < delivery.length <= DELIVERY_BYTES_MAX
            serials.add(state >> 16)
    return 0


@cython.final
cdef class Delegates:
    """The delegations that one shard incarnation knows."""

    def __cinit__(self, Runner runner not None, Locks locks not None, Blocking blocking not None,
                  unregister):
        self.runner, self.locks, self.blocking = runner, locks, blocking
        self.unregister = unregister
        self.by_id = {}
        self.by_cell = {}
        self.targets = Blocking(self.runner.keyspace)

    def __dealloc__(self):
        buffer_free(&self.command)
        buffer_free(&self.arguments)
        buffer_free(&self.reply)

    def __len__(self):
        return len(self.by_id)

    cdef int join(self, Rounds rounds, int shard, uint32_t epoch) except -1:
        self.rounds, self.shard, self.epoch = rounds, shard, epoch
        self.shared = delegations_in(rounds.base, rounds.size)
        self.row = &self.shared.shards[shard]
        self.version = self.offers = -1     # the first `receive` frees a predecessor's deliveries
        self.suspend()
        return 0

    def add_waiter(self, uint64_t id, uint32_t database, bytes terms not None, bint is_queued):
        """See SHARDIS.BLOCK. Even a waiter that was not queued frees its cell's previous one."""
        delegation = add(self, id, database, terms)
        if delegation is not None and is_queued:
            keep(self, delegation)

    def add_target(self, uint64_t id, uint32_t database, bytes terms not None, bytes name not None):
        """See SHARDIS.EXPECT."""
        cdef Delegation delegation = add(self, id, database, terms)
        cdef Key key = self.runner.keyspace.key(name, database)
        cdef Entry *entry = store_find(self.runner.shard.store, &key)
        if delegation is None or cell_state(delegation.cell, delegation.terms.tag) >= CELL_CLOSED:
            return
        if entry != NULL and entry_type(entry) != TYPE_LIST:
            return
        delegation.is_target = True
        keep(self, delegation)
        self.targets.add(id, database, [name], WANTS_LIST, 0, True)
        blocking_note(&self.targets.table, database, &key, False)   # a rollback may restore it
        cell_confirm(delegation.cell, delegation.terms.tag)

    def may_seem_quiet(self, bytes name not None):
        """Whether other shards may find a local key quiet before this shard settles again."""
        return self.row != NULL and is_quiet(self, self.shard, key_slot(name, len(name)), MARKING)

    cdef bytes serve(self, const Waiter *waiter, Ticket ending, accounts):
        cdef Delegation delegation = self.by_id.get(waiter.transaction)
        if delegation is None or delegation.is_target:
            return None
        if cell_state(delegation.cell, delegation.terms.tag) == CELL_OPEN:
            reply = complete(self, delegation, ending, accounts)
            if reply is not None:
                return reply
        return None if close_cell(delegation) else b""

    cdef bint close(self, const Waiter *waiter) except -1:
        cdef Delegation delegation = self.by_id.get(waiter.transaction)
        return delegation is None or delegation.terms.target_epoch != 0 or close_cell(delegation)

    cdef int close_all(self, uint32_t database, bytes name) except -1:
        cdef Key key = self.runner.keyspace.key(name, database)
        cdef KeyQueue *queue = blocking_queue_of(&self.blocking.table, database, &key)
        cdef Place *place = queue.first if queue != NULL else NULL
        while place != NULL:
            if not self.close(place.waiter):    # its shard has relied on this key being absent
                self.runner.last_used(key.hash)
                self.runner.last_use.note(key.hash, self.rounds.latest())
            place = place.next
        return 0

    cdef int forget(self, uint64_t id) except -1:
        cdef Delegation delegation = self.by_id.pop(id, None) if self.by_id else None
        if delegation is not None:
            del self.by_cell[delegation.terms.cell]
            if delegation.is_target:
                self.targets.remove(id)
        return 0

    cdef int forget_worker(self, uint32_t worker) except -1:
        cdef Delegation delegation
        for delegation in list(self.by_id.values()):
            if delegation.terms.cell // CELLS_MAX == worker:
                close_cell(delegation)
                self.forget(delegation.id)
        return 0

    cdef int publish(self, bint is_settled, bint accepts) except -1:
        atomic_store(&self.row.has_listeners,
                     self.blocking.table.owners.count or self.runner.guards & GUARD_TRACKING)
        if not is_settled:
            return 0
        accepts = accepts and not self.runner.shard.store.listening & LISTEN_RECORDS
        if accepts and not self.row.accepting:
            note_targets(self)
        check_targets(self)
        if self.row.accepting != (self.epoch if accepts else 0):
            shared_store(&self.row.accepting, self.epoch if accepts else 0)
        if self.row.settled_offers != self.received:
            shared_store(&self.row.settled_offers, self.received)
        shared_store(&self.row.settled, self.rounds.progress[self.shard].admitted)
        return 0

    cdef void note_counted(self) noexcept:
        if self.row != NULL and self.row.counted != self.received:
            shared_store(&self.row.counted, self.received)

    cdef void suspend(self) noexcept:
        if self.row != NULL:
            shared_store(&self.row.accepting, 0)

    cdef list arrivals(self):
        """(position, state, source, index) of each."""
        cdef list found = []
        cdef int64_t state
        cdef int64_t *at
        cdef int source, index
        while has_offers(self):     # until no earlier one can have been missed
            self.offers = shared_load(&self.row.offers)
            del found[:]
            for source in range(shared_load(&self.shared.sources)):
                for index in range(DELIVERIES_MAX):
                    at = &self.shared.shards[source].states[index]
                    state = shared_load(at)
                    if not state or (state & 0xFFFF) >> 2 != self.shard:
                        continue
                    if state & DELIVERY_OFFERED and not swap_if(at, state, 0):
                        state = shared_load(at)
                    if state & 0xFFFF == self.shard << 2 | DELIVERY_COMMITTED:
                        position = self.shared.shards[source].deliveries[index].position
                        found.append((position, state, source, index))
        found.sort()
        return found

    cdef int receive(self, tuple arrival) except -1:
        cdef Store *store = self.runner.shard.store
        cdef int source = arrival[2], index = arrival[3]
        cdef const Delivery *delivery = &self.shared.shards[source].deliveries[index]
        cdef int64_t now_ms = store.now_ms
        cdef uint64_t next_ms_ticks = self.runner.next_ms_ticks
        cdef Call call
        if delivery.target_epoch == self.epoch:
            store.position = max(store.position, delivery.position)
            memset(&call, 0, sizeof(call))
            call.database, call.client_id = delivery.database, delivery.client_id
            call.flags, call.id, call.resp = delivery.flags, delivery.command_id, 2
            store.now_ms, self.runner.next_ms_ticks = delivery.time_ms, <uint64_t>-1
            try:
                execute(self, &call, delivery.command, delivery.length)
            finally:
                store.now_ms, self.runner.next_ms_ticks = now_ms, next_ms_ticks
        shared_store(&self.shared.shards[source].states[index], 0)
        return 0

    def drop_served(self):
        """Remove the waiters that other shards have served, ahead of their workers' notices.

        O(delegations)
        """
        cdef Delegation delegation
        cdef const Waiter *waiter
        for delegation in list(self.by_id.values()):
            if cell_state(delegation.cell, delegation.terms.tag) >= CELL_GONE:
                waiter = blocking_find(&self.blocking.table, claim_owner(delegation.id))
                if waiter != NULL and not (waiter.claimed or waiter.paused):
                    self.unregister(delegation.id)

    def rest(self):
        """Stop listening to the keyspace while no move is expected."""
        if not self.targets.waiters:
            check_targets(self)
            self.targets.rest()

    def check(self):
        """Raise AssertionError if an invariant is broken. O(delegations)"""
        cdef Delegation delegation
        self.targets.check()
        assert len(self.by_id) == len(self.by_cell)
        for id, delegation in self.by_id.items():
            assert delegation.id == id and self.by_cell[delegation.terms.cell] is delegation
            assert delegation.is_target or blocking_find(&self.blocking.table, claim_owner(id))
        assert self.targets.waiters == sum([
            (<Delegation>one).is_target for one in self.by_id.values()])
        if self.row != NULL:
            check_row(self)
