"""Park runs, lock keys, and take part in transactions; see parked.pxd."""

from collections import deque
from functools import partial

from protocol.commands import F

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport atoi, calloc, free, malloc, realloc
from libc.string cimport memcpy, memset

from actors.ipc.mailbox cimport Link
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    CANCEL_ENDED, CANCEL_GONE, PART_DONE, RUN_AT_ONCE, RUN_ATOMIC, RUN_BULK, RUN_COMMIT, RUN_INTERNAL, RUN_KEYS,
    RUN_LOCKS, RUN_MULTI, RUN_PREPARE,
    RUN_QUIET, RUN_RELEASE, RUN_REPLY_OFF, RUN_TRANSACTION, RUN_UNDO, RUN_WAIT, TRANSACTION_COUNTER_BITS, CancelHeader, CommandHeader, RunHeader, TransactionHeader, run_head,
)
from protocol.native cimport likely, out_of_memory, unlikely
from protocol.reply cimport reply_integer
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_RANGE, CommandSpec, NativeTable
from shards.execution.batch.answers cimport Answers
from shards.execution.state.locks cimport (
    MODE_ALONE, MODE_CHANGES, MODE_READS_ALL, MODE_SHARES, Locks, Ticket, Want, slot_is_quiet,
)
from shards.execution.call.runner cimport GUARD_MEMORY, GUARD_SLOTS, Runner
from shards.execution.call.serving cimport TicketOffice
from shards.execution.undo.undo cimport Undo, is_tentative
from shards.execution.batch.waiting cimport BulkMessage, ParkedRun, Transaction
from shards.keyspace.keyspace cimport Key, Store, store_hash
from shards.lane.effects cimport LISTEN_REPLICAS, effects_begin, effects_end
from shards.lane.handler cimport Argv

cdef enum:
    LOCKED_KEYS_AT = 3                  # the first argument of SHARDIS.LOCK that is a key
    SPARE_MAX = 64
    FEW_KEYS = 32                       # a power of two: for the locks of more, memory is allocated
    RELEASE_BYTES = 26                  # of SHARDIS.RELEASE without arguments

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their relatives have it
cdef uint32_t FLAG_READONLY = F.READONLY
assert FLAG_WRITE == WRITES


cdef struct Wants:              # of a ticket that is to be made, each key once
    Want *wants
    uint32_t *places            # 2 * size: by hash, where a key is in `wants`, plus one; 0: it is not
    uint32_t size               # a power of two
    uint32_t count


cdef void add_want(Wants *wants, uint64_t hash, uint16_t slot, bint alone) noexcept:
    """One more key, or one that is there already. O(1)"""
    cdef uint32_t mask = 2 * wants.size - 1
    cdef uint32_t at = <uint32_t>hash & mask
    cdef Want *want
    while wants.places[at]:
        want = &wants.wants[wants.places[at] - 1]
        if want.hash == hash:
            want.alone |= alone
            return
        at = (at + 1) & mask
    if unlikely(wants.count == wants.size):
        widen_wants(wants)
        add_want(wants, hash, slot, alone)
        return
    wants.count += 1
    wants.places[at] = wants.count
    want = &wants.wants[wants.count - 1]
    memset(want, 0, sizeof(Want))
    want.hash = hash
    want.slot = slot
    want.alone = alone


cdef void widen_wants(Wants *wants) noexcept:
    """Room for four times as many, in memory of its own. O(keys)"""
    cdef Wants wider
    cdef uint32_t i
    wider.count = 0
    wider.size = 4 * wants.size
    wider.wants = <Want *>malloc(wider.size * sizeof(Want))
    wider.places = <uint32_t *>calloc(2 * wider.size, sizeof(uint32_t))
    if wider.wants == NULL or wider.places == NULL:
        out_of_memory(wider.size * (sizeof(Want) + 2 * sizeof(uint32_t)))
    for i in range(wants.count):
        add_want(&wider, wants.wants[i].hash, wants.wants[i].slot, wants.wants[i].alone)
    if wants.size > <uint32_t>FEW_KEYS:
        free(wants.wants)
        free(wants.places)
    wants[0] = wider


cdef bint key_is_locked(void *parked, uint64_t hash, uint32_t slot) noexcept:
    """Whether active expiry and eviction must spare a key for a transaction.

    Under a whole-shard lock, an open undo log may cover any key, so only its own commands evict.
    Under key locks they never do: others could reuse the key before its DEL is logged.
    A prepared part may cover any key too, and could overtake the DEL in the replication stream.
    """
    cdef void *locks = <void *>(<ParkedRuns>parked).locks
    cdef Store *store = (<Locks>locks).keyspace.store
    if (<Locks>locks).holding[<int>MODE_ALONE]:
        if store.kept.bytes and not is_tentative(store):
            return True
        if store.listening & LISTEN_REPLICAS:
            for transaction in (<ParkedRuns>parked).transactions.values():
                if (<Transaction>transaction).part is not None:
                    return True
    elif is_tentative(store):
        return True
    return ((<Locks>locks).tickets != 0 and not slot_is_quiet(<Locks>locks, slot)
            and (<Locks>locks).concerns(hash))


cdef void tell_nobody(void *effects, Store *store, const Key *key) noexcept nogil:
    """A quiet command has missed a key: its client's own command has not."""


cdef bint needs_all(ParkedRuns parked, const CommandSpec *spec, object owner):
    """Whether a command may use any key of the shard: a script that can't be run elsewhere for that."""
    return spec.flags & FLAG_SCRIPT != 0 and (
        not parked.runner.guards & GUARD_SLOTS or not isinstance(owner, ParkedRun))


cdef int end_wait(ParkedRuns parks, uint32_t link, uint32_t client) except -1:
    """Let a transaction wait for its locks no longer, if it does: what it has parked is dropped. O(that)"""
    cdef ParkedRun parked = parks.runs[link, client][0]
    cdef Ticket ticket = parked.ticket
    cdef RunHeader run
    memcpy(&run, PyBytes_AS_STRING(parked.data), sizeof(RunHeader))
    if ticket is None or not run.flags & RUN_LOCKS:
        return 0
    parked.ticket = None
    for parked in parks.runs[link, client]:
        parked.dropped = True
    parks.release(ticket)
    parks.granted.append(ticket)        # so that what was dropped is answered
    return 0


cdef Ticket ticket_of_command(ParkedRuns parks, const CommandHeader *header, const char *raw, ParkedRun parked):
    cdef const CommandSpec *spec = &parks.table.specs[header.id]
    cdef Want want
    cdef RunHeader run
    if spec.key_mode != KEYS_RANGE or spec.key_first != spec.key_last or header.key_offset == 0:
        memset(&run, 0, sizeof(run))
        run.commands = 1
        return parks._ticket_of_few(parked, &run, <const char *>header, raw) or parks.ticket_of(
            header.id, parks.answers.arguments(header, raw), parked)
    memset(&want, 0, sizeof(Want))
    want.hash = store_hash(parks.store, raw + header.key_offset, header.key_length)
    want.slot = header.slot
    want.alone = spec.flags & FLAG_WRITE != 0
    return parks.locks.ticket_for(&want, 1, MODE_CHANGES if want.alone else MODE_SHARES, parked)


cdef int queue_on_keys(ParkedRuns parks, ParkedRun parked) except -1:
    """Queue every remaining command of a run on its keys, so that it keeps its place in the order."""
    cdef const char *data = PyBytes_AS_STRING(parked.data)
    cdef const RunHeader *run = <const RunHeader *>data
    cdef const CommandHeader *headers = <const CommandHeader *>(data + run_head(run))
    cdef const char *raw = <const char *>(headers + run.commands) + parked.offset
    cdef uint32_t i
    if run.flags & (RUN_BULK | RUN_TRANSACTION):
        return 0
    parked.later = []
    if run.flags & RUN_ATOMIC:
        if parked.ticket is None:
            parked.ticket = parks._ticket_of_run(parked, run, raw)
            parks.locks.request(parked.ticket)
        return 0
    for i in range(parked.at, run.commands):
        if i == parked.at and parked.ticket is not None:
            ticket = parked.ticket
        else:
            ticket = ticket_of_command(parks, &headers[i], raw, parked)
            parks.locks.request(ticket)
        parked.later.append(ticket)
        raw += headers[i].length
    parked.later.reverse()
    take_next_ticket(parked)
    return 0


cdef inline int take_next_ticket(ParkedRun parked) except -1:
    parked.ticket = parked.later.pop() if parked.later else None
    return 0


cdef int leave_queues(ParkedRuns parks, ParkedRun parked) except -1:
    while parked.ticket is not None:
        parks.release(parked.ticket)
        take_next_ticket(parked)
    return 0


cdef inline const TransactionHeader *label_of(const char *run) noexcept:
    return <const TransactionHeader *>(run + sizeof(RunHeader))


cdef int orphan(ParkedRuns parks, ParkedRun parked) except -1:
    """Let a one-phase write outlive its worker: other shards may have executed their parts."""
    parked.ticket.owner = partial(parks._run_orphan, parked)
    return 0


@cython.final
@cython.no_gc_clear     # the keyspace has to outlive what hangs on it
cdef class ParkedRuns(TicketOffice):
    """What waits in one shard incarnation, and what it waits for."""

    def __cinit__(self, Answers answers not None):
        self.answers = answers
        self.runner = answers.runner
        self.table = self.runner.table
        self.keyspace = self.runner.keyspace
        self.store = self.keyspace.store
        self.epoch = answers.epoch
        self.runs = {}
        self.spare = []
        self.arrived = {}
        self.bulk_received = []
        self.locks = Locks(self.keyspace)
        self.serving = answers.serving
        self.serving.office = self
        self.serving.locks = self.locks
        self.runner.context.serving = self.serving
        self.transactions = {}
        self.granted = deque()
        table = self.table.table
        self.commit_id = table["SHARDIS.COMMIT"].id if "SHARDIS.COMMIT" in table else -1
        self.release_id = table["SHARDIS.RELEASE"].id if "SHARDIS.RELEASE" in table else -1
        self.store.locked = key_is_locked
        self.store.locks = <void *>self

    def __dealloc__(self):
        cdef uint32_t i
        if self.keyspace is not None:
            self.store.locked = NULL
        for i in range(self.counts_size):
            free(self.counts[i].by_client)
        free(self.counts)

    cdef int add_links(self, uint32_t link) except -1:
        cdef ParkedCounts *counts
        if link == self.counts_size:
            counts = <ParkedCounts *>realloc(self.counts, (link + 1) * sizeof(ParkedCounts))
            if counts == NULL:
                raise MemoryError
            self.counts = counts
            self.counts_size = link + 1
            self.bulk_received.append(0)
        else:
            free(self.counts[link].by_client)
            self.bulk_received[link] = 0
        memset(&self.counts[link], 0, sizeof(ParkedCounts))
        return 0

    cdef int remove_links(self, uint32_t link) except -1:
        """Forget what has come from a worker and not been executed. O(parked)

        What it had locked stays locked until `end_transactions`.
        """
        cdef ParkedRun parked
        for key in [key for key in self.runs if key[0] == link]:
            for parked in self.runs.pop(key):
                if (<const RunHeader *>PyBytes_AS_STRING(parked.data)).flags & RUN_AT_ONCE == RUN_AT_ONCE:
                    orphan(self, parked)
                else:
                    leave_queues(self, parked)
        # `by_client` may be looked at while a run of this link goes on: add_links frees it.
        self.counts[link].runs = 0
        self.serving.forget_link(link)
        for key in [key for key in self.arrived if key[0] == link]:
            del self.arrived[key]
        self.run_granted()
        return 0

    # -- transactions whose coordinator has died

    cdef dict open_transactions(self, uint64_t coordinator):
        """{id: its number if it is committed, else 0} of those that a coordinator's incarnation has
        left here. O(transactions)
        """
        return {
            id: transaction.number if transaction.committed else 0
            for id, transaction in self.transactions.items()
            if id >> TRANSACTION_COUNTER_BITS == coordinator
        }

    cdef int adopt_commit(self, bytes data) except -1:
        """Execute a COMMIT run, unless it has arrived. The keys stay locked."""
        cdef const TransactionHeader *label = label_of(data)
        cdef Transaction transaction = self.transactions.get(label.id)
        if transaction is None or transaction.committed:
            return 0
        if (<const CommandHeader *>(label + 1)).id != self.commit_id:
            transaction.part = ParkedRun.__new__(ParkedRun)
            transaction.part.data = data
        return self.complete([(label.id, label.number)])

    cdef int adopt_write(self, bytes data) except -1:
        """Execute a one-phase write once its keys are free."""
        cdef const RunHeader *run = <const RunHeader *>PyBytes_AS_STRING(data)
        cdef ParkedRun parked = ParkedRun.__new__(ParkedRun)
        parked.data = data
        parked.ticket = self._ticket_of_run(
            parked, run, <const char *>(<const CommandHeader *>(label_of(data) + 1) + run.commands))
        orphan(self, parked)
        if self.locks.request(parked.ticket):
            self.granted.append(parked.ticket)
        return self.run_granted()

    def _run_orphan(self, ParkedRun parked, Ticket ticket):
        cdef Transaction transaction = Transaction.__new__(Transaction)
        transaction.number = label_of(parked.data).number
        transaction.part = parked
        transaction.ticket = ticket
        parked.ticket = None
        self._commit_alone(transaction)
        self._end_transaction(transaction)
        self.answers.send()

    cdef int complete(self, transactions) except -1:
        """Execute what is held of these, given as (id, number); it stays locked. O(parts)"""
        cdef Transaction transaction
        for id, number in transactions:
            transaction = self.transactions.get(id)
            if transaction is None or transaction.committed:
                continue
            transaction.number = number
            if transaction.undo is not None:
                self._keep_changes(transaction)
            elif transaction.part is not None:
                self._commit_alone(transaction)
        return 0

    cdef int end_transactions(self, ids) except -1:
        """Let go of what these have locked, and forget what is held of them. O(locks)"""
        cdef Transaction transaction
        for id in ids:
            transaction = self.transactions.pop(id, None)
            if transaction is not None:
                self._end_transaction(transaction)
        self.run_granted()
        self.answers.send()
        return 0

    cdef int _end_transaction(self, Transaction transaction) except -1:
        """Let its locks go. Who waits for what it has made comes before all who wait for the locks.

        What it has changed in undo mode is put back unless it was committed.
        """
        if transaction.undo is not None:
            transaction.undo.put_back()
        if transaction.notes:
            self.serving.put_notes(transaction.notes)
            transaction.notes = None
            self.serving.serve(transaction.ticket)
        if transaction.claimed is not None:
            self.serving.serve_rest(
                transaction.id, transaction.database, transaction.claimed, transaction.ticket)
        self.release(transaction.ticket)
        return 0

    # -- workers that wait for keys on several shards

    cdef bint lock_for(self, list keys, object owner, Ticket ending) except -1:
        cdef Ticket ticket = self.locks.ticket(dict.fromkeys(keys, True), MODE_CHANGES, owner)
        if ending is not None and self.locks.frees(ending, ticket):
            self.locks.request_first(ticket)
        else:
            self.locks.request(ticket)
        if ticket.missing == 0:     # it may be so at once, where `ending` has none of its keys
            self.granted.append(ticket)
            return True
        return False

    cdef int begin_claim(self, uint64_t id, uint32_t link, uint32_t database, list keys, Ticket ticket) except -1:
        cdef Transaction transaction = Transaction.__new__(Transaction)
        transaction.id = id
        transaction.link = link
        transaction.ticket = ticket
        transaction.claimed = keys
        transaction.database = database
        self.transactions[id] = transaction
        self.answers.claim(link, id)
        return 0

    cdef int end_claim(self, uint64_t id) except -1:
        cdef Transaction transaction = self.transactions.get(id)
        if transaction is not None and transaction.claimed is not None and not transaction.committed:
            del self.transactions[id]
            self._end_transaction(transaction)
        return 0

    cdef bint has_transaction(self, uint64_t id) except -1:
        return id in self.transactions

    cdef int _commit_alone(self, Transaction transaction) except -1:
        """Execute a part whose answer nobody waits for."""
        cdef Buffer kept = self.answers.out
        cdef RunHeader run
        cdef TransactionHeader label
        memset(&self.answers.out, 0, sizeof(Buffer))
        memcpy(&run, PyBytes_AS_STRING(transaction.part.data), sizeof(RunHeader))
        memcpy(&label, PyBytes_AS_STRING(transaction.part.data) + sizeof(RunHeader), sizeof(TransactionHeader))
        run.flags |= RUN_REPLY_OFF
        self.runner.start_batch()
        if label.time_ms:
            self.runner.freeze_time(label.time_ms)
        try:
            self.answers.open_part(&run)
            self._run_part(transaction)
        finally:
            self.answers.part_open = False
            buffer_free(&self.answers.out)
            self.answers.out = kept
            self.runner.start_batch()
        return 0

    cdef int cancel(self, uint32_t link, const char *data) except -1:
        """Drop what is parked or blocked for a client, as far as it has not begun to run. O(that)

        Or end a command of it that is blocked, for another reason than that the client has gone.
        """
        cdef CancelHeader header
        cdef RunHeader run
        cdef ParkedRun parked
        memcpy(&header, data, sizeof(CancelHeader))
        if header.epoch != self.epoch:
            return 0
        if self.serving.unblock(link, header.client, header.sequence, header.action):
            return 0
        if not self.has_parked(link, header.client):
            return 0
        if header.action != CANCEL_GONE:
            if header.action == CANCEL_ENDED:
                # The run is parked yet: it must not block when it is executed.
                for parked in self.runs[link, header.client]:
                    memcpy(&run, PyBytes_AS_STRING(parked.data), sizeof(RunHeader))
                    if run.sequence == header.sequence:
                        parked.may_not_block = True
            return 0
        for parked in self.runs[link, header.client]:
            memcpy(&run, PyBytes_AS_STRING(parked.data), sizeof(RunHeader))
            if <int32_t>(run.sequence - header.sequence) >= 0:
                parked.dropped = True
                leave_queues(self, parked)
        self._go_on((link, header.client))
        return 0

    # -- parked runs

    cdef int receive_bulk(self, uint32_t link) except -1:
        cdef BulkMessage bulk
        cdef Link bulk_link = self.answers.bulk_links[link]
        while True:
            bulk = BulkMessage.__new__(BulkMessage)
            if not bulk_link.receive(&bulk.message):
                bulk.message.data = NULL
                return 0
            self.bulk_received[link] += 1
            self.arrived[link, self.bulk_received[link]] = bulk
            self.unpark(link)

    cdef int unpark(self, uint32_t link) except -1:
        """Run what waited for a bulk message that is here now, or for the worker to read."""
        for key in [key for key in self.runs if key[0] == link]:
            self._go_on(key)
        self.answers.send()
        self.run_granted()
        return 0

    cdef int _go_on(self, tuple key) except -1:
        """Run what a client has parked, as far as nothing is missing. The caller sends the replies."""
        cdef ParkedRun parked
        cdef ParkedCounts *counts = &self.counts[<uint32_t>key[0]]
        waiting = self.runs.get(key)
        while waiting:
            parked = waiting[0]
            if self.answers.out_link != parked.link or self.answers.out.used > self.answers.cut_at:
                self.answers.send()
            if not self._ready(parked):
                break
            self.runner.start_batch()
            self.answers.out_link = parked.link
            if not self._run_parked(parked):
                break
            waiting.popleft()
            counts.by_client[<uint32_t>key[1]] -= 1
            counts.runs -= 1
            if not waiting:
                del self.runs[key]
                if len(self.spare) < SPARE_MAX:
                    self.spare.append(waiting)
        return 0

    cdef bint _ready(self, ParkedRun parked) except -1:
        cdef RunHeader run
        memcpy(&run, PyBytes_AS_STRING(parked.data), sizeof(RunHeader))
        if self.answers.unread[parked.link].stalled and not run.flags & RUN_INTERNAL:
            return False
        if parked.ticket is not None:
            return parked.ticket.missing == 0
        return parked.bulk is not None or not run.flags & RUN_BULK or (parked.link, run.bulk) in self.arrived

    cdef bint has_parked(self, uint32_t link, uint32_t client) noexcept:
        cdef ParkedCounts *counts = &self.counts[link]
        return client < counts.size and counts.by_client[client] != 0

    cdef int _park(self, ParkedRun parked, uint32_t client) except -1:
        """Set a run aside, after those of its client that are."""
        cdef ParkedCounts *counts = &self.counts[parked.link]
        cdef uint32_t size = counts.size
        if client >= size:
            size = max(2 * size, client + 64)
            counts.by_client = <uint32_t *>realloc(counts.by_client, size * sizeof(uint32_t))
            if counts.by_client == NULL:
                out_of_memory(size * sizeof(uint32_t))
            memset(counts.by_client + counts.size, 0, (size - counts.size) * sizeof(uint32_t))
            counts.size = size
        counts.by_client[client] += 1
        counts.runs += 1
        key = parked.link, client
        waiting = self.runs.get(key)
        if waiting is None:
            waiting = self.runs[key] = self.spare.pop() if self.spare else deque()
        # Not ahead of an earlier run that has yet to queue: the two could deadlock.
        if not waiting or (<ParkedRun>waiting[len(waiting) - 1]).later is not None:
            queue_on_keys(self, parked)
        waiting.append(parked)
        return 0

    cdef int run_or_park(self, uint32_t link, const char *data, size_t n) except -1:
        """A run that may have to wait, or one after such a run of the same client."""
        cdef RunHeader run
        cdef const char *headers
        memcpy(&run, data, sizeof(RunHeader))
        if run.flags & RUN_AT_ONCE == RUN_AT_ONCE:
            if likely(self.locks.tickets == 0 and not self.has_parked(link, run.client)):
                headers = data + run_head(&run)
                return self.answers.execute_all(
                    &run, headers, headers + <size_t>run.commands * sizeof(CommandHeader), label_of(data))
        elif run.flags & (RUN_COMMIT | RUN_RELEASE) and self._settle(link, &run, data):
            return 0
        elif run.flags & RUN_RELEASE and self.has_parked(link, run.client):
            end_wait(self, link, run.client)
        self.run_rest_or_park(
            link, data, n, 0, data + run_head(&run) + <size_t>run.commands * sizeof(CommandHeader)
        )
        return 0

    cdef bint _settle(self, uint32_t link, const RunHeader *run, const char *data) except -1:
        """Run a COMMIT of the part that is kept, or a RELEASE with nothing to tell; else False."""
        cdef CommandHeader header
        cdef TransactionHeader label
        cdef Transaction transaction
        cdef object id
        if run.commands != 1 or run.flags & RUN_BULK or self.has_parked(link, run.client):
            return False
        memcpy(&label, data + sizeof(RunHeader), sizeof(TransactionHeader))
        memcpy(&header, data + run_head(run), sizeof(CommandHeader))
        id = label.id
        transaction = self.transactions.get(id)
        if transaction is None:
            return False
        if run.flags & RUN_COMMIT:
            if header.id != self.commit_id or transaction.committed or transaction.part is None:
                return False
            transaction.number = label.number
            return self._commit_part(run, transaction, label.time_ms)
        if header.id != self.release_id or header.length != RELEASE_BYTES:
            return False
        self.answers.open_part(run)
        buffer_append(&self.answers.out, b"+OK\r\n", 5)
        self.answers.part_commands += 1
        self.answers.close_part(PART_DONE, 0)
        del self.transactions[id]
        self._end_transaction(transaction)
        return True

    cdef int run_rest_or_park(self, uint32_t link, const char *data, size_t n, uint32_t done,
                              const char *raw) except -1:
        """The same, for what is left of a run after its first `done` commands, from `raw` on."""
        cdef RunHeader run
        cdef ParkedRun parked = ParkedRun.__new__(ParkedRun)
        memcpy(&run, data, sizeof(RunHeader))
        parked.data = PyBytes_FromStringAndSize(data, n)
        parked.link = link
        parked.at = done
        parked.offset = raw - (data + run_head(&run) + <size_t>run.commands * sizeof(CommandHeader))
        if self.has_parked(link, run.client) or not self._ready(parked) or not self._run_parked(parked):
            self._park(parked, run.client)
        return 0

    cdef bint _run_parked(self, ParkedRun parked) except -1:
        """Run what is left of a run; False: its next command waits, for a key or for its worker."""
        cdef RunHeader run
        cdef CommandHeader header
        cdef TransactionHeader label
        cdef Transaction transaction = None
        cdef Key key
        cdef Ticket ticket
        cdef const char *data = PyBytes_AS_STRING(parked.data)
        cdef const char *headers
        cdef const char *raw
        cdef bint opened = False, changed
        memcpy(&run, data, sizeof(RunHeader))
        if run.flags & RUN_BULK and parked.bulk is None:
            parked.bulk = self.arrived.pop((parked.link, run.bulk))
        if unlikely(parked.dropped):
            self.answers.open_part(&run)
            self.answers.close_part(PART_DONE, 0)
            return True
        headers = data + run_head(&run)
        raw = headers + <size_t>run.commands * sizeof(CommandHeader)
        if parked.bulk is not None:
            raw = parked.bulk.message.data
        if run.flags & RUN_ATOMIC or run.flags & RUN_AT_ONCE == RUN_AT_ONCE:
            return self._run_whole(parked, &run, headers, raw)
        if run.flags & RUN_TRANSACTION:
            memcpy(&label, data + sizeof(RunHeader), sizeof(TransactionHeader))
            if run.flags & RUN_LOCKS and parked.at == 0 and parked.offset == 0:
                transaction = self._lock(parked, &label, <const CommandHeader *>headers, raw)
                if transaction is None:
                    if parked.ticket is not None:
                        return False
                    return self._refuse_run(&run)
                if run.flags & RUN_KEYS:
                    opened = True
                    self.answers.open_part(&run)
                    changed = run.watches and not self.answers.watches.unchanged(run.client_id)
                    reply_integer(&self.answers.out, -1 if changed else self.store.now_ms)
            else:
                transaction = self.transactions.get(label.id)
                if transaction is None:
                    return self._refuse_run(&run)
            if run.flags & RUN_PREPARE:
                transaction.part = parked
                if not opened:
                    self.answers.open_part(&run)
                self.answers.close_part(PART_DONE, 0)
                return True
            transaction.number = label.number
            if run.flags & RUN_COMMIT:
                return self._commit(parked, transaction, &label)
            if run.flags & RUN_MULTI and label.time_ms:
                self.runner.freeze_time(label.time_ms)
        raw += parked.offset
        while parked.at < run.commands:
            memcpy(&header, headers + <size_t>parked.at * sizeof(CommandHeader), sizeof(CommandHeader))
            key.data = raw + header.key_offset
            key.length = header.key_length
            key.slot = header.slot
            key.database = self.store.physical[run.database]
            key.hash = store_hash(self.store, key.data, key.length)
            ticket = parked.ticket
            parked.ticket = None
            if ticket is None and transaction is None:
                ticket = self._ticket_for(&header, &key, raw, parked)
            if ticket is not None and ticket.missing:
                parked.ticket = ticket
                if opened:
                    self.answers.park_part()
                return False
            if not opened:
                opened = True
                self.answers.open_part(&run)
                if unlikely(parked.may_not_block):
                    self.answers.call.may_block = False
            if parked.bulk is not None and run.commands == 1 and parked.bulk.message.holder == NULL:
                self.runner.shard.adopt = &parked.bulk.message
            self.answers.running = ticket
            self._execute_for(transaction, &header, &key, raw)
            self.answers.split_part()
            self.answers.running = None
            self.runner.shard.adopt = NULL
            if ticket is not None:
                self.release(ticket)
            raw += header.length
            parked.offset += header.length
            parked.at += 1
            take_next_ticket(parked)
            if (
                unlikely(self.answers.out.used > self.answers.cut_at and parked.at < run.commands)
                and not run.flags & RUN_INTERNAL and self.answers.cut_part()
            ):
                return False
        if not opened:
            self.answers.open_part(&run)
        self.answers.close_part(PART_DONE, 0)
        if run.flags & RUN_MULTI:
            self.runner.start_batch()
        if run.flags & RUN_RELEASE:
            del self.transactions[transaction.id]
            self._end_transaction(transaction)
        return True

    cdef bint _run_whole(self, ParkedRun parked, const RunHeader *run, const char *headers, const char *raw) except -1:
        """Run an EXEC's commands, or a part AT ONCE, when all keys that they name are free together."""
        cdef Ticket ticket = parked.ticket
        if ticket is None and self.locks.tickets:
            ticket = self._ticket_of_run(parked, run, raw)
            if self.locks.blocks(ticket):
                self.locks.request(ticket)
                parked.ticket = ticket
                return False
            ticket = None
        parked.ticket = None
        self.answers.running = ticket
        self.answers.execute_all(
            run, headers, raw, label_of(parked.data) if run.flags & RUN_TRANSACTION else NULL)
        self.answers.running = None
        if ticket is not None:
            self.release(ticket)
        return True

    # -- transactions

    cdef int _execute_for(self, Transaction transaction, const CommandHeader *header, const Key *key,
                          const char *raw) except -1:
        """Execute a command, of a transaction or of none."""
        if transaction is None:
            return self.answers.execute(header, key, raw)
        if self.answers.run.flags & RUN_UNDO:
            if transaction.undo is None:
                transaction.undo = Undo(self.runner.keyspace)
            transaction.undo.begin()
            mark = self.answers.channels.mark()
            try:
                return self._execute_inside(transaction, header, key, raw)
            finally:
                transaction.undo.end()
                published = self.answers.channels.take_since(mark)
                if published:
                    transaction.published = (transaction.published or []) + published
        return self._execute_inside(transaction, header, key, raw)

    cdef int _execute_inside(self, Transaction transaction, const CommandHeader *header, const Key *key,
                             const char *raw) except -1:
        cdef uint64_t hits = self.store.hits
        cdef uint64_t misses = self.store.misses
        cdef void (*missed)(void *, Store *, const Key *) noexcept nogil
        missed = self.store.hooks.missed
        self.runner.context.transaction = transaction
        self.store.quiet = self.answers.run.flags & RUN_QUIET != 0
        if self.store.quiet:
            self.store.hooks.missed = tell_nobody
        try:
            self.answers.execute(header, key, raw)
        finally:
            self.runner.context.transaction = None
            self.store.quiet = False
            self.store.hooks.missed = missed
            if self.answers.run.flags & RUN_QUIET:
                self.store.hits = hits
                self.store.misses = misses
        return 0

    cdef Transaction _lock(self, ParkedRun parked, const TransactionHeader *label, const CommandHeader *header,
                           const char *raw):
        """A transaction that has its locks. None: `parked.ticket` waits for them, or it was refused."""
        cdef Ticket ticket = parked.ticket
        cdef object id = label.id
        cdef Transaction transaction = self.transactions.get(id)
        cdef RunHeader run
        cdef bint waits
        memcpy(&run, PyBytes_AS_STRING(parked.data), sizeof(RunHeader))
        if transaction is not None and ticket is not None:
            self.release(ticket)        # its turn has come meanwhile
            parked.ticket = ticket = None
        if ticket is None:
            if run.flags & RUN_KEYS:
                waits = run.flags & RUN_WAIT != 0
                ticket = self._ticket_of_run(parked, &run, raw)
            else:
                words = self.answers.arguments(header, raw)
                waits = words[1] != b"try"
                wants = {words[i]: words[i + 1] == b"w" for i in range(LOCKED_KEYS_AT, len(words) - 1, 2)}
                mode = MODE_CHANGES if True in wants.values() else MODE_SHARES
                if words[2] == b"alone" or (words[2] == b"reads" and mode == MODE_CHANGES):
                    mode = MODE_ALONE
                elif words[2] == b"reads":
                    mode = MODE_READS_ALL
                ticket = self.locks.ticket(wants, mode, parked)
            if transaction is not None:
                # What was locked for its turn, or asked for before, may be less than it needs now.
                return transaction if self.locks.extend(transaction.ticket, ticket) else None
            if not self.locks.request(ticket):
                if not waits:
                    self.release(ticket)
                else:
                    parked.ticket = ticket
                return None
        parked.ticket = None
        transaction = Transaction.__new__(Transaction)
        transaction.id = label.id
        transaction.link = parked.link
        transaction.ticket = ticket
        self.transactions[id] = transaction
        return transaction

    cdef bint _refuse_run(self, const RunHeader *run) except -1:
        """Answer for a run of a transaction whose locks were not granted, or that has been ended."""
        cdef uint32_t i
        self.answers.open_part(run)
        if run.flags & RUN_KEYS:
            buffer_append(&self.answers.out, b"-REFUSED\r\n", 10)
        else:
            for i in range(0 if run.flags & RUN_PREPARE else run.commands):
                buffer_append(&self.answers.out, b"-REFUSED\r\n", 10)
                self.answers.part_commands += 1
        self.answers.close_part(PART_DONE, 0)
        return True

    cdef bint _commit(self, ParkedRun parked, Transaction transaction, const TransactionHeader *label) except -1:
        """Execute a COMMIT run, or the part it stands for: in one go, at the transaction's time."""
        cdef RunHeader run
        cdef CommandHeader header
        memcpy(&run, PyBytes_AS_STRING(parked.data), sizeof(RunHeader))
        memcpy(&header, PyBytes_AS_STRING(parked.data) + run_head(&run), sizeof(CommandHeader))
        if run.flags & RUN_UNDO and not transaction.committed:
            self._keep_changes(transaction)
            self.answers.open_part(&run)
            buffer_append(&self.answers.out, b"+OK\r\n", 5)
            self.answers.part_commands += 1
            self.answers.close_part(PART_DONE, 0)
            return True
        if transaction.committed or (header.id == self.commit_id and transaction.part is None):
            return self._refuse_run(&run)
        if header.id != self.commit_id:
            transaction.part = parked
        return self._commit_part(&run, transaction, label.time_ms)

    cdef int _keep_changes(self, Transaction transaction) except -1:
        """Commit what has run in undo mode."""
        transaction.committed = True
        if transaction.published is not None:
            self.answers.channels.put(transaction.published)
        if transaction.undo is not None:
            transaction.undo.forget(transaction.number)
        else:                       # it has only read here: its record is empty
            effects_begin(self.store, 0, NULL, 0, 0, transaction.number)
            effects_end(self.store)
        return 0

    cdef bint _commit_part(self, const RunHeader *run, Transaction transaction, int64_t time_ms) except -1:
        if run.watches:
            self.answers.watches.unwatch(run.client_id)
        if unlikely(self.runner.guards & GUARD_MEMORY):
            self.runner.memory_limit.make_room()    # the commands of a part never evict
        self.runner.freeze_time(time_ms)
        try:
            self.answers.open_part(run)
            self._run_part(transaction)
            self.answers.close_part(PART_DONE, 0)
        finally:
            self.runner.start_batch()
        return True

    cdef int _run_part(self, Transaction transaction) except -1:
        cdef ParkedRun part = transaction.part
        cdef RunHeader run
        cdef CommandHeader header
        cdef Key key
        cdef const char *data = PyBytes_AS_STRING(part.data)
        cdef const char *headers
        cdef const char *raw
        cdef uint32_t i
        memcpy(&run, data, sizeof(RunHeader))
        headers = data + run_head(&run)
        raw = headers + <size_t>run.commands * sizeof(CommandHeader)
        if part.bulk is not None:
            raw = part.bulk.message.data
        transaction.committed = True
        # One record, also if nothing changes: a log without it shows that the part never ran.
        effects_begin(self.store, run.database, NULL, 0, 0, transaction.number)
        try:
            for i in range(run.commands):
                memcpy(&header, headers + <size_t>i * sizeof(CommandHeader), sizeof(CommandHeader))
                key.data = raw + header.key_offset
                key.length = header.key_length
                key.slot = header.slot
                key.database = self.store.physical[run.database]
                key.hash = store_hash(self.store, key.data, key.length)
                # With more commands in it, those would need the memory that the first one keeps.
                if part.bulk is not None and run.commands == 1 and part.bulk.message.holder == NULL:
                    self.runner.shard.adopt = &part.bulk.message
                self._execute_for(transaction, &header, &key, raw)
                self.runner.shard.adopt = NULL
                raw += header.length
        finally:
            effects_end(self.store)
        transaction.part = None
        transaction.from_others = None
        return 0

    # -- locks

    cdef Ticket ticket_of(self, uint32_t id, list arguments, object owner):
        """What a command without a transaction needs to be free for as long as it runs. O(arguments)"""
        cdef const CommandSpec *spec = &self.table.specs[id]
        cdef bint writes = spec.flags & FLAG_WRITE or spec.flags & (FLAG_SCRIPT | FLAG_READONLY) == FLAG_SCRIPT
        if unlikely(needs_all(self, spec, owner)):
            return self.locks.ticket({}, MODE_READS_ALL if spec.flags & FLAG_READONLY else MODE_ALONE, owner)
        positions = self.table.keys(id, arguments)
        if not positions:
            return self.locks.ticket({}, MODE_ALONE if writes else MODE_SHARES, owner)
        return self.locks.ticket(
            {arguments[position]: writes for position in positions},
            MODE_CHANGES if writes else MODE_SHARES, owner,
        )

    cdef Ticket ticket_of_all(self, list commands, list watched, object owner):
        """What several commands, given as id and arguments, need all together. O(arguments)

        Without a key, a command that reads needs the whole shard to stay as it is, and one that writes
        needs it alone. Watched keys are shared.
        """
        cdef bint writes
        cdef bint changes = False, whole = False
        cdef const CommandSpec *spec
        cdef dict wants = dict.fromkeys(watched, False)
        cdef list arguments
        cdef uint32_t id
        for id, arguments in commands:
            spec = &self.table.specs[id]
            writes = spec.flags & FLAG_WRITE != 0
            positions = self.table.keys(id, arguments)
            whole |= not positions and not spec.flags & FLAG_PUBSUB
            if unlikely(needs_all(self, spec, owner)):
                whole = True
                writes = not spec.flags & FLAG_READONLY
            changes |= writes
            for position in positions or ():
                wants[arguments[position]] = wants.get(arguments[position], False) or writes
        if whole:
            return self.locks.ticket(wants, MODE_ALONE if changes else MODE_READS_ALL, owner)
        return self.locks.ticket(wants, MODE_CHANGES if changes else MODE_SHARES, owner)

    cdef Ticket _ticket_of_run(self, ParkedRun parked, const RunHeader *run, const char *raw):
        """What the commands of a run need. O(arguments)"""
        cdef CommandHeader header
        cdef const char *headers = PyBytes_AS_STRING(parked.data) + run_head(run)
        cdef uint32_t i
        cdef list commands
        cdef Ticket ticket = self._ticket_of_few(parked, run, headers, raw)
        if ticket is not None:
            return ticket
        commands = []
        for i in range(run.commands):
            memcpy(&header, headers + <size_t>i * sizeof(CommandHeader), sizeof(CommandHeader))
            commands.append((header.id, self.answers.arguments(&header, raw)))
            raw += header.length
        return self.ticket_of_all(
            commands, self.answers.watches.keys_of(run.client_id) if run.watches else [], parked)

    cdef Ticket _ticket_of_few(self, ParkedRun parked, const RunHeader *run, const char *headers,
                               const char *raw):
        """The same without Python, if it is plain where the keys are; else None."""
        cdef Want few[FEW_KEYS]
        cdef uint32_t few_places[2 * FEW_KEYS]
        cdef Wants wants
        cdef CommandHeader header
        cdef Argv argv
        cdef const CommandSpec *spec
        cdef Ticket ticket = None
        cdef uint32_t i, at
        cdef int32_t last
        cdef bint writes, is_script, changes = False
        cdef bytes key
        wants.wants = few
        wants.places = few_places
        wants.size = FEW_KEYS
        wants.count = 0
        memset(few_places, 0, sizeof(few_places))
        if run.watches:
            for key in self.answers.watches.keys_of(run.client_id):
                add_want(&wants, store_hash(self.store, key, len(key)), <uint16_t>key_slot(key, len(key)), False)
        for i in range(run.commands):
            memcpy(&header, headers + <size_t>i * sizeof(CommandHeader), sizeof(CommandHeader))
            spec = &self.table.specs[header.id]
            if spec.flags & FLAG_PUBSUB:
                raw += header.length    # it looks at no key
                continue
            is_script = spec.flags & FLAG_SCRIPT and not needs_all(self, spec, parked)
            if spec.key_mode != KEYS_RANGE and not (is_script and header.key_offset):
                break
            self.answers.parse(raw, &header, &argv)
            raw += header.length
            writes = not spec.flags & FLAG_READONLY if is_script else spec.flags & FLAG_WRITE != 0
            changes |= writes
            last = spec.key_last if spec.key_last >= 0 else <int32_t>argv.argc + spec.key_last
            at = spec.key_first
            if is_script:       # the worker has found a key, so numkeys is valid
                at, last = 3, 2 + atoi(argv.args[2].data)
            if at >= argv.argc:
                break
            while <int32_t>at <= last and at < argv.argc:
                add_want(&wants, store_hash(self.store, argv.args[at].data, argv.args[at].length),
                         <uint16_t>key_slot(argv.args[at].data, argv.args[at].length), writes)
                at += 1 if is_script else spec.key_step
        else:
            ticket = self.locks.ticket_for(
                wants.wants, wants.count, MODE_CHANGES if changes else MODE_SHARES, parked)
        if unlikely(wants.wants != few):
            free(wants.wants)
            free(wants.places)
        return ticket

    cdef Ticket _ticket_for(self, const CommandHeader *header, const Key *key, const char *raw, ParkedRun parked):
        """The ticket of a command that has to wait for its keys; None: it may run."""
        cdef Ticket ticket
        if self.locks.tickets == 0 or is_untouched(self, &self.table.specs[header.id], key):
            return None
        ticket = ticket_of_command(self, header, raw, parked)
        if not self.locks.blocks(ticket):
            return None
        self.locks.request(ticket)
        return ticket

    cdef int release(self, Ticket ticket) except -1:
        """Give back what a ticket holds or waits for. `run_granted` is due when it is safe."""
        self.locks.let_go(ticket, self.granted)
        return 0

    cdef Ticket wait_for_keys(self, const CommandHeader *header, const Key *key, const char *raw,
                              object owner, Ticket ending):
        cdef Ticket ticket
        if is_untouched(self, &self.table.specs[header.id], key):
            return None
        ticket = self.ticket_of(header.id, self.answers.arguments(header, raw), owner)
        if not self.locks.blocks(ticket) or (ending is not None and self.locks.frees(ending, ticket)):
            return None
        self.locks.request(ticket)
        return ticket

    cdef int release_ticket(self, Ticket ticket) except -1:
        return self.release(ticket)

    cdef int run_granted(self) except -1:
        """Let those go on who have got what they waited for.

        It sends on links that may be others than the one that is served, and that can eat a wake-up
        of theirs: then `has_more` says so, wherever this was called from.
        """
        cdef Ticket ticket
        cdef RunHeader run
        cdef Link link
        cdef bint unsent = False
        while self.granted:
            ticket = self.granted.popleft()
            if isinstance(ticket.owner, ParkedRun):
                memcpy(&run, PyBytes_AS_STRING((<ParkedRun>ticket.owner).data), sizeof(RunHeader))
                self._go_on(((<ParkedRun>ticket.owner).link, run.client))
                link = self.answers.links[(<ParkedRun>ticket.owner).link]
                self.has_more |= link is None or not link.wakes
                unsent = True
            else:
                if unsent:
                    self.answers.send()
                    unsent = False
                ticket.owner(ticket)
        if unsent:
            self.answers.send()
        return 0
