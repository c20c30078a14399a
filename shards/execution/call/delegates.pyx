"""See delegates.pxd."""

from protocol.strategies import with_keys

cimport cython
from libc.stdint cimport int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from actors.ipc.delegations cimport (
    CELL_CLOSED, CELL_GONE, CELL_OPEN, CELL_TAKEN, CELLS_MAX, MARKING, Terms, WorkerRow,
    cell_change, cell_close, cell_state, delegations_in, shared_load, shared_store,
)
from actors.ipc.departures cimport has_departed
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer, buffer_free
from protocol.envelope cimport RUN_INTERNAL, RUN_MULTI
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot
from sessions.buffers.queue cimport split_command
from shards.execution.call.runner cimport Call, Runner
from shards.execution.state.blocking cimport (
    Blocking, KeyQueue, Place, Waiter, blocking_find, blocking_queue_of, claim_owner,
)
from shards.execution.state.locks cimport MODE_CHANGES, Locks, Ticket, add_key, new_ticket
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Key, store_find, store_is_expired

cdef enum:
    KEEP_BYTES = 65536          # a larger reply buffer is freed


@cython.final
@cython.freelist(64)
cdef class Delegation:
    cdef uint64_t id
    cdef uint32_t database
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
    """Whether a shard has settled every round that may have used this slot."""
    cdef int64_t settled = shared_load(&self.shared.shards[shard].settled)
    return last_mark(self, shard, slot, ignored) <= settled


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


# Commands

cdef int encode(Buffer *out, list args) except -1:
    cdef bytes arg
    out.used = 0
    reply_header(out, c"*", len(args))
    for arg in args:
        reply_bulk(out, arg, len(arg))
    return 0


cdef bytes run(Delegates self, Delegation delegation, list args):
    """Run a command, and return its reply. Its worker counts it, and it evicts nothing."""
    cdef Call call
    memset(&call, 0, sizeof(call))
    call.database, call.resp = delegation.database, delegation.terms.resp
    call.user, call.client_id = delegation.terms.user, delegation.terms.client_id
    call.flags = delegation.terms.flags | RUN_INTERNAL | RUN_MULTI
    call.id = <uint16_t>self.runner.table.lookup_list(args)
    encode(&self.command, args)
    self.runner.load(&call, &self.arguments, self.command.data, self.command.used)
    self.reply.used = 0
    self.runner.run_inline(&call, &self.reply)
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
        if earlier.id != id:
            self.unregister(earlier.id)
        self.forget(earlier.id)
    elif earlier is not None:
        return None
    return delegation


@cython.final
cdef class Delegates:
    """The delegations that one shard incarnation knows."""

    def __cinit__(self, Runner runner not None, Locks locks not None, Blocking blocking not None,
                  unregister):
        self.runner, self.locks, self.blocking = runner, locks, blocking
        self.unregister = unregister
        self.by_id = {}
        self.by_cell = {}

    def __dealloc__(self):
        buffer_free(&self.command)
        buffer_free(&self.arguments)
        buffer_free(&self.reply)

    def __len__(self):
        return len(self.by_id)

    cdef int join(self, Rounds rounds, int shard) except -1:
        self.rounds, self.shard = rounds, shard
        self.shared = delegations_in(rounds.base, rounds.size)
        self.row = &self.shared.shards[shard]
        self.version = -1
        return 0

    def add_waiter(self, uint64_t id, uint32_t database, bytes terms not None, bint is_queued):
        """See SHARDIS.BLOCK. Even a waiter that was not queued frees its cell's previous one."""
        cdef Delegation delegation = add(self, id, database, terms)
        if delegation is not None and is_queued:
            self.forget(id)
            self.by_id[id] = self.by_cell[delegation.terms.cell] = delegation

    def may_seem_quiet(self, bytes name not None):
        """Whether other shards may find a local key quiet before this shard settles again."""
        return self.row != NULL and is_quiet(self, self.shard, key_slot(name, len(name)), MARKING)

    cdef bytes serve(self, const Waiter *waiter, Ticket ending, accounts):
        cdef Delegation delegation = self.by_id.get(waiter.transaction)
        if delegation is None:
            return None
        if cell_state(delegation.cell, delegation.terms.tag) == CELL_OPEN:
            reply = complete(self, delegation, ending, accounts)
            if reply is not None:
                return reply
        return None if close_cell(delegation) else b""

    cdef bint close(self, const Waiter *waiter) except -1:
        cdef Delegation delegation = self.by_id.get(waiter.transaction)
        return delegation is None or close_cell(delegation)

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
        return 0

    cdef int forget_worker(self, uint32_t worker) except -1:
        cdef Delegation delegation
        for delegation in list(self.by_id.values()):
            if delegation.terms.cell // CELLS_MAX == worker:
                close_cell(delegation)
                self.forget(delegation.id)
        return 0

    cdef void publish_settled(self) noexcept:
        shared_store(&self.row.settled, self.rounds.progress[self.shard].admitted)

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

    def check(self):
        """Raise AssertionError if an invariant is broken. O(delegations)"""
        cdef Delegation delegation
        assert len(self.by_id) == len(self.by_cell)
        for id, delegation in self.by_id.items():
            assert delegation.id == id and self.by_cell[delegation.terms.cell] is delegation
            assert blocking_find(&self.blocking.table, claim_owner(id))
        assert self.row == NULL or self.row.settled <= self.rounds.progress[self.shard].admitted
