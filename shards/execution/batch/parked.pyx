"""Park runs, lock keys, and take part in transactions; see parked.pxd."""

from collections import deque

from protocol.commands import F
from shards.execution.batch.key_listing import start_listing
from shards.execution.batch.series_reading import SERIES_STARTERS

cimport cython
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint32_t, uint64_t

from actors.ipc.pieces cimport is_joined
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    CANCEL_ENDED, CANCEL_GONE, PART_DONE, RUN_AT_ONCE, RUN_ATOMIC, RUN_BULK, RUN_COMMIT,
    RUN_INTERNAL, RUN_KEYS, RUN_LOCKS, RUN_PREPARE, RUN_QUIET, RUN_RELEASE,
    RUN_REPLY_OFF, RUN_TRANSACTION, RUN_UNDO, RUN_WAIT, CancelHeader, CommandHeader, RunHeader,
    parts_left, run_size,
)
from protocol.backpressure cimport CANCEL_SUSPENSION
from protocol.native cimport likely, unlikely
from protocol.oversize cimport RUN_FOR_CLIENT
from protocol.reply cimport reply_integer
from protocol.slots cimport SLOTS
from sessions.buffers.queue cimport split_command
from shards.execution.batch.answers cimport Answers, Peer, execute_limited, is_suspended, peer_of
from shards.execution.batch.long_reads cimport LongReads
from shards.execution.batch.overtaking cimport log_gap
from shards.execution.call.prefetching cimport prefetch_commands
from shards.execution.call.runner cimport GUARD_MEMORY, load_key
from shards.execution.call.tickets cimport ticket_of_block, ticket_of_command
from shards.execution.state.locks cimport (
    MODE_ALONE, MODE_CHANGES, MODE_READS_ALL, MODE_SHARES, KeyLock, Locks, Ticket, slot_is_quiet,
)
from shards.execution.state.waiting cimport (
    BulkMessage, ParkedRun, Transaction, commands_of, headers_of, label_of, run_of,
)
from shards.execution.state.watches cimport watches_hold_until
from shards.execution.undo.undo cimport Undo, deferred_for, is_tentative
from shards.keyspace.keyspace cimport Key, Store
from shards.keyspace.ttls cimport has_ttls
from shards.lane.effects cimport (
    AUDIENCE_REPLICAS, LISTEN_REPLICAS, EffectsState, effects_begin, effects_end,
)
from shards.lane.marks cimport log_mark
from shards.lane.records cimport read_length

cdef enum:
    LOCKED_KEYS_AT = 3                  # the first argument of SHARDIS.LOCK that is a key
    SPARE_MAX = 64

cdef uint32_t FLAG_READONLY = F.READONLY
cdef dict LOCK_MODES = {b"reads": MODE_READS_ALL, b"alone": MODE_ALONE}
assert F.WRITE == WRITES


cdef bint has_other_readers(ParkedRuns parks, uint64_t hash) noexcept:
    """Whether a request besides the running one has a shared lock on a key."""
    cdef Locks locks = parks.locks
    if likely(locks.tickets == 0):
        return False
    cdef Transaction transaction = parks.runner.context.transaction
    cdef Ticket own = parks.answers.running if transaction is None else transaction.ticket
    cdef const KeyLock *lock = locks.find(hash)
    if locks.holding[<int>MODE_READS_ALL] > (own is not None and own.mode == MODE_READS_ALL):
        return True
    if lock == NULL or lock.holders == 0:
        return locks.wanting[<int>MODE_READS_ALL] != 0 and own is None
    return not lock.alone and (lock.holders > 1 or lock.holder != <size_t><void *>own)


cdef bint key_is_locked(void *parked, uint64_t hash, uint32_t slot) noexcept:
    """Whether active expiry and eviction must spare a key for a transaction.

    Under a whole-shard lock, an open undo log may cover any key, so only its own commands evict.
    Under key locks they never do: others could reuse the key before its DEL is logged.
    A prepared part may cover any key too, and could overtake the DEL in the replication stream.
    """
    cdef void *locks = <void *>(<ParkedRuns>parked).locks
    cdef Store *store = (<Locks>locks).keyspace.store
    if slot == SLOTS:
        return has_other_readers(<ParkedRuns>parked, hash)
    if (<Locks>locks).holding[<int>MODE_ALONE]:
        if store.kept.bytes and not is_tentative(store):
            return True
        if store.listening & LISTEN_REPLICAS:
            for transaction in (<ParkedRuns>parked).transactions.values():
                if (<Transaction>transaction).part is not None:
                    return True
    elif is_tentative(store):
        return True
    if ((<Locks>locks).tickets != 0 and not slot_is_quiet(<Locks>locks, slot)
            and (<Locks>locks).concerns(hash)):
        return True
    if (<ParkedRuns>parked).runner.last_use is not None:
        # Its removal is a use: an earlier script that finds the key late must not miss it.
        (<ParkedRuns>parked).runner.last_use.note(hash, (<ParkedRuns>parked).runner.position)
    return False


cdef void tell_nobody(void *effects, Store *store, const Key *key) noexcept nogil:
    """A quiet command has missed a key: its client's own command has not."""


cdef inline bint is_one_phase(const RunHeader *run) noexcept:
    return run.flags & RUN_AT_ONCE == RUN_AT_ONCE


cdef inline bint is_atomic(const RunHeader *run) noexcept:
    return run.flags & RUN_ATOMIC or is_one_phase(run)


cdef inline void note_write(ParkedRuns parks) noexcept:
    parks.written = parks.locks.position


cdef int execute_all(ParkedRuns parks, const RunHeader *run, const char *raw,
                     bint frees=False) except -1:
    cdef uint64_t changes = parks.store.changes
    if is_one_phase(run) and parks.long_reads.begin(run, raw):
        return 0
    parks.answers.execute_all(run, raw, frees)
    if is_one_phase(run) and parks.store.changes != changes:
        note_write(parks)
    return 0


cdef inline const char *bytes_of(ParkedRun parked) noexcept:
    return commands_of(run_of(parked)) if parked.bulk is None else parked.bulk.message.data


cdef inline ParkedRun new_run(bytes data):
    cdef ParkedRun parked = ParkedRun.__new__(ParkedRun)
    parked.data = data
    return parked


cdef bint answer(ParkedRuns parks, const RunHeader *run, bytes replies,
                 uint32_t commands) except -1:
    """Answer a run without executing it. Returns True, as a finished run does."""
    parks.answers.open_part(run)
    parks.answers.finish_part(replies, commands)
    return True


# Time

cdef void use_time_of(ParkedRuns parks, const RunHeader *run, Ticket ticket) noexcept:
    """Set the clock for a run that has queued with this ticket, or with None runs on admission."""
    cdef int64_t position = parks.locks.position if ticket is None else ticket.position
    if is_pinned(run):
        parks.runner.move_to(position + parts_left(run) - 1, True)
    else:
        parks.runner.move_to(position, False)


cdef void use_transaction_time(ParkedRuns parks, Transaction transaction,
                               const RunHeader *run) noexcept:
    """Stop the clock at the time that the coordinator has chosen, or else at that of the grant."""
    if label_of(run).time_ms and not run.flags & RUN_LOCKS:
        transaction.time_ms = label_of(run).time_ms
    elif run.flags & RUN_LOCKS or not transaction.time_ms:
        use_time_of(parks, run, transaction.ticket)
        transaction.time_ms = parks.runner.timestamp()
    parks.runner.freeze_time(transaction.time_ms)


cdef int defer(ParkedRuns parks, ParkedRun parked) except -1:
    parked.deferred_to = (<Rounds>parks.runner.timeline.rounds).take()
    parks.deferred.append(parked)
    parks.has_more = True
    return 0


cdef int finish_deferred(ParkedRuns parks, uint32_t link, client) except -1:
    """Execute a client's deferred runs now, without waiting for a later time."""
    waiting = peer_of(parks.answers, link).runs.get(client)
    while waiting and (<ParkedRun>waiting[0]).deferred_to:
        parks.deferred.remove(waiting[0])
        (<ParkedRun>waiting[0]).deferred_to = 0
        resume(parks, link, client)
    return 0


# Waiting

cdef Ticket ticket_of_run(ParkedRuns parks, ParkedRun parked):
    cdef const RunHeader *run = run_of(parked)
    watched = parks.answers.watches.keys_of(run.client_id) if run.watches else None
    return ticket_of_block(
        parks.runner, headers_of(run), run.commands, bytes_of(parked), watched, parked)


cdef int queue_on_keys(ParkedRuns parks, ParkedRun parked) except -1:
    """Queue every remaining command of a run on its keys, to keep its place in the order."""
    cdef const RunHeader *run = run_of(parked)
    cdef const CommandHeader *headers = headers_of(run)
    cdef const char *raw = commands_of(run) + parked.offset
    cdef Ticket ticket = parked.ticket
    cdef uint32_t i
    if run.flags & RUN_BULK or parked.deferred_to or (
            run.flags & RUN_TRANSACTION and not is_client_read(parks, run)):
        return 0
    parked.later = []
    if is_atomic(run):
        if ticket is None:
            parked.ticket = ticket_of_run(parks, parked)
            parks.locks.request(parked.ticket)
        return 0
    for i in range(parked.at, run.commands):
        if i != parked.at or ticket is None:
            ticket = ticket_of_command(parks.runner, &headers[i], raw, parked)
            parks.locks.request(ticket)
        parked.later.append(ticket)
        raw += headers[i].length
    parked.later.reverse()
    return take_next_ticket(parked)


cdef inline int take_next_ticket(ParkedRun parked) except -1:
    parked.ticket = parked.later.pop() if parked.later else None
    return 0


cdef int leave_queues(ParkedRuns parks, ParkedRun parked) except -1:
    while parked.ticket is not None:
        parks.locks.let_go(parked.ticket)
        take_next_ticket(parked)
    return 0


cdef int drop(ParkedRuns parks, ParkedRun parked) except -1:
    parked.dropped = True
    return leave_queues(parks, parked)


cdef int shelve(ParkedRuns parks, waiting) except -1:
    """Take a suspended client's runs out of all queues: nobody may wait until it reads."""
    cdef ParkedRun parked
    for parked in waiting:
        if parked.ticket is None and parked.later is None:
            break               # so it is for all behind it
        leave_queues(parks, parked)
        parked.later = None
    parks.has_more |= len(parks.locks.granted) > 0
    return 0


cdef int end_suspension(ParkedRuns parks, Peer peer, uint32_t client) except -1:
    cdef ParkedRun first = peer.runs[client][0] if client in peer.runs else None
    if first is not None and is_suspended(peer, run_of(first)) and not first.deferred_to:
        defer(parks, first)
    peer.suspended.discard(client)
    return 0


cdef int abort_lock_request(ParkedRuns parks, waiting) except -1:
    """Drop a client's parked runs if the first is a transaction waiting for its locks."""
    cdef ParkedRun parked = waiting[0]
    cdef Ticket ticket = parked.ticket
    if ticket is not None and run_of(parked).flags & RUN_LOCKS:
        drop(parks, parked)
        for parked in waiting:
            parked.dropped = True
        parks.locks.granted.append(ticket)      # so that the dropped runs are answered
    return 0


cdef inline void count_overtakable(ParkedRuns parks, int change) noexcept:
    """Call this with 1 when an overtakable run is parked, and with -1 when it has ended."""
    cdef bint had_gap = parks.overtakable != 0
    parks.overtakable += change
    if had_gap != (parks.overtakable != 0):
        if parks.contention != NULL:
            parks.contention.gap_end = parks.store.position if had_gap else INT64_MAX
        log_gap(parks.store, not had_gap)


cdef int park(ParkedRuns parks, Peer peer, ParkedRun parked) except -1:
    """Queue a run behind its client's other parked runs."""
    client = run_of(parked).client
    waiting = peer.runs.get(client)
    if waiting is None:
        waiting = peer.runs[client] = parks.spare.pop() if parks.spare else deque()
    # Not ahead of an earlier run that has yet to queue: the two could deadlock.
    if (<ParkedRun>waiting[len(waiting) - 1]).later is not None if waiting else (
            not is_suspended(peer, run_of(parked))):
        queue_on_keys(parks, parked)
    waiting.append(parked)
    count_overtakable(parks, run_of(parked).overtakable)
    return 0


cdef bint is_client_read(ParkedRuns parks, const RunHeader *run) noexcept:
    """Whether this is part of a lock-free cross-shard read, whose reply is for one client."""
    cdef uint32_t i
    if not run.flags & RUN_FOR_CLIENT or (run.flags & RUN_TRANSACTION and not is_one_phase(run)):
        return False
    for i in range(run.commands):
        if not parks.runner.table.specs[headers_of(run)[i].id].flags & FLAG_READONLY:
            return False
    return True


cdef inline bint is_stalled(ParkedRuns parks, Peer peer, const RunHeader *run) noexcept:
    return is_suspended(peer, run) or (
        peer.stalled and (not run.flags & RUN_INTERNAL or is_client_read(parks, run)))


cdef bint is_ready(ParkedRuns parks, Peer peer, ParkedRun parked) except -1:
    cdef const RunHeader *run = run_of(parked)
    if is_stalled(parks, peer, run) or parked.deferred_to:
        return False
    if parked.ticket is not None:
        return parked.ticket.missing == 0
    return parked.bulk is not None or not run.flags & RUN_BULK or run.bulk in peer.arrived


cdef int resume(ParkedRuns parks, uint32_t link, client) except -1:
    """Execute a client's parked runs until one has to wait. The caller sends the replies."""
    cdef Answers answers = parks.answers
    cdef Peer peer = peer_of(answers, link)
    parks.started_ms = parks.runner.system_ms()
    waiting = peer.runs.get(client)
    while waiting:
        if answers.out_link != link or answers.out.used > answers.cut_at:
            answers.send()
        if not is_ready(parks, peer, waiting[0]):
            break
        parks.runner.start_batch()
        answers.out_link = link
        if not execute_run(parks, waiting[0]):
            break
        count_overtakable(parks, -run_of(waiting.popleft()).overtakable)
        if not waiting:
            del peer.runs[client]
            if len(parks.spare) < SPARE_MAX:
                parks.spare.append(waiting)
    if waiting and is_suspended(peer, run_of(waiting[0])):
        shelve(parks, waiting)
    return 0


# Execution. These return False if the run has to wait, for a lock or for its worker.

cdef bint execute_run(ParkedRuns parks, ParkedRun parked) except -1:
    """Execute what is left of a run."""
    cdef const RunHeader *run = run_of(parked)
    if run.flags & RUN_BULK and parked.bulk is None:
        parked.bulk = peer_of(parks.answers, parked.link).arrived.pop(run.bulk)
    if unlikely(parked.dropped):
        return answer(parks, run, b"", 0)
    if is_atomic(run):
        return execute_atomically(parks, parked)
    if run.flags & RUN_TRANSACTION:
        try:
            return execute_step(parks, parked)
        finally:
            parks.runner.move_to(parks.locks.position, False)
    return execute_commands(parks, parked, None, False)


cdef bint execute_atomically(ParkedRuns parks, ParkedRun parked) except -1:
    """Execute an EXEC or a one-phase write, once all its keys are free together."""
    cdef Ticket ticket = parked.ticket
    if ticket is None and unlikely(should_defer(parks, run_of(parked))):
        defer(parks, parked)
        return False
    if ticket is None and parks.locks.tickets:
        parked.ticket = ticket_of_run(parks, parked)
        if parks.locks.request_if_blocked(parked.ticket):
            return False
    parked.ticket = None
    use_time_of(parks, run_of(parked), ticket)
    parks.answers.running = ticket
    execute_all(parks, run_of(parked), bytes_of(parked),
                parked.bulk is not None and is_joined(&parked.bulk.message))
    parks.answers.running = None
    if ticket is not None:
        parks.locks.let_go(ticket)
    return True


cdef bint execute_commands(ParkedRuns parks, ParkedRun parked, Transaction transaction,
                           bint opened) except -1:
    """Execute a run command by command. `opened`: its reply part is open already."""
    cdef Answers answers = parks.answers
    cdef const RunHeader *run = run_of(parked)
    cdef const CommandHeader *header
    cdef const char *raw
    cdef Key key
    cdef Ticket ticket
    cdef size_t read_bytes = 0
    if transaction is not None and parked.at == 0:
        prefetch_commands(
            parks.store, run.database, headers_of(run), run.commands, bytes_of(parked))
    while parked.at < run.commands:
        header = &headers_of(run)[parked.at]
        raw = bytes_of(parked) + parked.offset
        load_key(&key, parks.store, run.database, header, raw)
        if parked.ticket is None and unlikely(should_defer(parks, run)):
            defer(parks, parked)
            if opened:
                answers.park_part()
            return False
        if (
            parked.ticket is None and transaction is None and parks.locks.tickets
            and not is_untouched(parks, &parks.runner.table.specs[header.id], &key)
        ):
            ticket = ticket_of_command(parks.runner, header, raw, parked)
            if parks.locks.request_if_blocked(ticket):
                parked.ticket = ticket
        ticket = parked.ticket
        if ticket is not None and ticket.missing:
            if opened:
                answers.park_part()
            return False
        parked.ticket = None
        if not opened:
            opened = True
            answers.open_part(run)
            if unlikely(parked.may_not_block):
                answers.call.may_block = False
        if transaction is None:
            use_time_of(parks, run, ticket)
        answers.running = ticket
        execute_command(parks, parked, transaction, header, &key, raw, &read_bytes)
        answers.split_part()
        answers.running = None
        if ticket is not None:
            parks.locks.let_go(ticket)
        parked.offset += header.length
        parked.at += 1
        take_next_ticket(parked)
        if (
            unlikely(answers.out.used > answers.cut_at and parked.at < run.commands)
            and not run.flags & RUN_INTERNAL and answers.cut_part()
        ):
            return False
    if not opened:
        answers.open_part(run)
    answers.close_part(PART_DONE, 0)
    return True


cdef int execute_command(ParkedRuns parks, ParkedRun parked, Transaction transaction,
                         const CommandHeader *header, const Key *key, const char *raw,
                         size_t *read_bytes) except -1:
    # A command may keep its bulk message, unless later commands need those bytes too.
    if parked.bulk is not None and run_of(parked).commands == 1 and not parked.bulk.message.holder:
        parks.runner.shard.adopt = &parked.bulk.message
    if transaction is None:
        parks.answers.execute(header, key, raw)
    else:
        execute_inside(parks, transaction, header, key, raw, read_bytes)
    parks.runner.shard.adopt = NULL
    return 0


cdef int execute_inside(ParkedRuns parks, Transaction transaction, const CommandHeader *header,
                        const Key *key, const char *raw, size_t *read_bytes) except -1:
    """Execute a command of a transaction, in undo or quiet mode if its run says so."""
    cdef Store *store = parks.store
    cdef bint undoable = parks.answers.run.flags & RUN_UNDO != 0
    cdef bint quiet = parks.answers.run.flags & RUN_QUIET != 0
    cdef uint64_t hits = store.hits, misses = store.misses
    cdef void (*missed)(void *, Store *, const Key *) noexcept nogil
    cdef list mark = None
    if undoable:
        if transaction.undo is None:
            transaction.undo = Undo(parks.keyspace)
        transaction.undo.begin()
        note_write(parks)
        mark = parks.answers.channels.mark()
    parks.runner.context.transaction = transaction
    missed = store.hooks.missed
    store.quiet = quiet
    if quiet:
        store.hooks.missed = tell_nobody
    parks.runner.memory_limit.begin_transit()
    try:
        return execute_limited(parks.answers, header, key, raw, read_bytes)
    finally:
        parks.runner.memory_limit.end_transit(&transaction.transit)
        parks.runner.context.transaction = None
        store.quiet = False
        store.hooks.missed = missed
        if quiet:
            store.hits, store.misses = hits, misses
        if undoable:
            if store.hits != hits or store.misses != misses:
                (<Lookups>deferred_for(store, Lookups)).add(store, hits, misses)
            transaction.undo.end()
            published = parks.answers.channels.take_since(mark)
            if transaction.published is None:
                transaction.published = published or None
            else:
                transaction.published += published


@cython.final
cdef class Lookups:
    """The keyspace hits and misses that a rollback takes back."""

    cdef Store *store
    cdef uint64_t hits, misses

    cdef void add(self, Store *store, uint64_t hits_before, uint64_t misses_before) noexcept:
        self.store = store
        self.hits += store.hits - hits_before
        self.misses += store.misses - misses_before

    def commit(self):
        pass

    def rollback(self):
        self.store.hits -= min(self.hits, self.store.hits)      # CONFIG RESETSTAT may intervene
        self.store.misses -= min(self.misses, self.store.misses)


# Transactions

cdef bint execute_step(ParkedRuns parks, ParkedRun parked) except -1:
    """Execute a run of a transaction: lock, prepare, commit, plain commands, or release."""
    cdef Answers answers = parks.answers
    cdef const RunHeader *run = run_of(parked)
    cdef object id = label_of(run).id
    cdef Transaction transaction = parks.transactions.get(id)
    cdef bint opened = False
    if run.flags & RUN_LOCKS and parked.at == 0:
        transaction = acquire_locks(parks, parked, transaction)
        if parked.ticket is not None:
            return False
    if transaction is None:
        return refuse(parks, run)
    use_transaction_time(parks, transaction, run)
    if run.flags & RUN_LOCKS and run.flags & RUN_KEYS:
        opened = True
        answers.open_part(run)
        write_grant(parks, run)
    # Reads on several shards have to wait for their common time, unless nothing can expire.
    if run.flags & RUN_PREPARE or (
            parts_left(run) and not is_pinned(run) and has_ttls(parks.store)):
        transaction.part = parked
        if not opened:
            answers.open_part(run)
        answers.close_part(PART_DONE, 0)
        return True
    transaction.number = label_of(run).number
    if run.flags & RUN_COMMIT:
        return commit(parks, parked, transaction)
    if run.flags & RUN_RELEASE and run.flags & RUN_LOCKS:
        # A one-shot run holds its locks only while it executes. A reservation outlasts it.
        execute_commands(parks, parked, transaction, opened)
        if transaction.claimed is None:
            parks.serving.end_transaction(parks.transactions.pop(id))
        return True
    if run.flags & RUN_RELEASE and run.flags & RUN_UNDO:
        rollback(parks, transaction)
        return answer(parks, run, b"+OK\r\n", 1)
    if run.flags & RUN_RELEASE:
        report_debts(parks, parked)
        answer(parks, run, b"+OK\r\n", 1)
        parks.serving.end_transaction(parks.transactions.pop(id))
        return True
    return execute_commands(parks, parked, transaction, opened)


cdef int rollback(ParkedRuns parks, Transaction transaction) except -1:
    """Roll back what has run in undo mode, but keep the locks."""
    if transaction.undo is not None:
        transaction.undo.put_back()
    transaction.undo = None
    transaction.published = None
    transaction.delete_staging_keys(parks.runner.context)
    transaction.from_others = transaction.for_others = None
    parks.runner.memory_limit.set_transit(&transaction.transit, 0)
    return 0


cdef inline int report_debts(ParkedRuns parks, ParkedRun release) except -1:
    """The arguments of SHARDIS.RELEASE are parts that dead shards owe. The AOF must have them."""
    cdef const char *at = bytes_of(release)
    if parks.on_debts is not None and unlikely(read_length(&at) > 1):
        parks.on_debts(split_command(bytes_of(release)))
    return 0


cdef int write_grant(ParkedRuns parks, const RunHeader *run) except -1:
    """Its time, or -1 if a watched key has changed; then the watched keys' deadline, if any."""
    cdef int64_t until_ms = INT64_MAX
    if run.watches:
        until_ms = watches_hold_until(parks.answers.watches, run.client_id)
    reply_integer(&parks.answers.out, parks.runner.timestamp() if until_ms else -1)
    if 0 < until_ms < INT64_MAX:
        reply_integer(&parks.answers.out, until_ms)
    return 0


cdef Transaction acquire_locks(ParkedRuns parks, ParkedRun parked, Transaction transaction):
    """Return the transaction with its locks. None: refused, or `parked.ticket` waits for them."""
    cdef const RunHeader *run = run_of(parked)
    cdef Ticket ticket = parked.ticket
    cdef bint waits = run.flags & RUN_WAIT != 0
    cdef uint8_t mode
    parked.ticket = None
    if transaction is not None and ticket is not None:
        parks.locks.let_go(ticket)      # a wake-up has reserved keys for it in the meantime
        ticket = None
    if ticket is None:
        if run.flags & RUN_KEYS:
            ticket = ticket_of_run(parks, parked)
        else:
            args = split_command(bytes_of(parked))
            waits = args[1] != b"try"
            keys = {args[i]: args[i + 1] == b"w" for i in range(LOCKED_KEYS_AT, len(args) - 1, 2)}
            mode = MODE_CHANGES if True in keys.values() else MODE_SHARES
            ticket = parks.locks.ticket(keys, mode | LOCK_MODES.get(args[2], 0), parked)
        if transaction is not None:
            # Its reservation, or its earlier request, may cover less than it needs now.
            return transaction if parks.locks.extend(transaction.ticket, ticket) else None
        if not parks.locks.request(ticket):
            if waits:
                parked.ticket = ticket
            else:
                parks.locks.let_go(ticket)
            return None
    transaction = Transaction.__new__(Transaction)
    transaction.id = label_of(run).id
    transaction.link = parked.link
    transaction.ticket = ticket
    parks.transactions[transaction.id] = transaction
    return transaction


cdef bint refuse(ParkedRuns parks, const RunHeader *run) except -1:
    """Answer a run of a transaction that did not get its locks, or has ended."""
    cdef uint32_t commands = 0 if run.flags & (RUN_KEYS | RUN_PREPARE) else run.commands
    return answer(parks, run, b"-REFUSED\r\n" * (1 if run.flags & RUN_KEYS else commands), commands)


cdef bint commit(ParkedRuns parks, ParkedRun parked, Transaction transaction) except -1:
    """Execute a COMMIT run, or the prepared part that it stands for, at the transaction's time."""
    cdef const RunHeader *run = run_of(parked)
    if transaction.committed:
        return refuse(parks, run)
    if transaction.undo is not None:
        commit_undoable(parks, transaction)
        return answer(parks, run, b"+OK\r\n", 1)
    if headers_of(run).id != parks.commit_id:
        transaction.part = parked
    if transaction.part is None:
        return refuse(parks, run)
    if run.watches:
        parks.answers.watches.unwatch(run.client_id)
    if unlikely(parks.runner.guards & GUARD_MEMORY):
        parks.runner.memory_limit.make_room()       # the commands of a part never evict
    parks.answers.open_part(run)
    execute_part(parks, transaction, share_of(parks, parked))
    parks.answers.close_part(PART_DONE, 0)
    return True


cdef void count_committed(ParkedRuns parks, Transaction transaction) noexcept:
    """Let committed growth count before the reply, so that the client's next write gets OOM.

    Eviction can wait for the release, when the other shards have freed what the commit deletes.
    """
    if (parks.runner.guards & GUARD_MEMORY and not transaction.takes_over
            and not parks.runner.memory_limit.evictor.evictable_keys()
            and not parks.runner.memory_limit.peers.can_evict):
        parks.runner.memory_limit.set_transit(&transaction.transit, 0)


cdef int commit_undoable(ParkedRuns parks, Transaction transaction) except -1:
    """Commit what has run in undo mode."""
    transaction.committed = True
    note_write(parks)
    parks.serving.withheld.begin(parks.store, transaction.number)
    if transaction.published is not None:
        parks.answers.channels.put(transaction.published)
    count_committed(parks, transaction)
    transaction.undo.forget(transaction.number)
    return parks.serving.withheld.end(transaction.id)


cdef const char *share_of(ParkedRuns parks, ParkedRun commit) noexcept:
    """The argument of SHARDIS.COMMIT in RESP, if it has one and there are replicas; else NULL."""
    cdef const char *at = bytes_of(commit)
    if (headers_of(run_of(commit)).id != parks.commit_id or read_length(&at) == 1
            or not parks.store.listening & LISTEN_REPLICAS):
        return NULL
    cdef size_t name_length = read_length(&at)
    return at + name_length + 2


cdef int execute_share(ParkedRuns parks, Transaction transaction, const Key *key,
                       const char *share) except -1:
    """Execute a part's only command, which replicas get inside a mark (protocol/marks)."""
    cdef ParkedRun part = transaction.part
    cdef const CommandHeader *header = headers_of(run_of(part))
    cdef EffectsState *state = <EffectsState *>parks.store.hooks.effects
    cdef uint64_t changes = parks.store.changes
    cdef uint8_t excluded = state.excluded
    cdef size_t n = read_length(&share), read_bytes = 0
    cdef Buffer payload = Buffer(NULL, 0, 0)
    state.excluded |= AUDIENCE_REPLICAS
    try:
        execute_command(parks, part, transaction, header, key, bytes_of(part), &read_bytes)
    finally:
        state.excluded = excluded
    if parks.store.changes != changes:
        buffer_append(&payload, share, n)
        buffer_append(&payload, bytes_of(part), header.length)
        log_mark(parks.store, run_of(part).database, b"0", 1, payload.data, payload.used)
        buffer_free(&payload)
    return 0


cdef int execute_part(ParkedRuns parks, Transaction transaction,
                      const char *share=NULL) except -1:
    cdef ParkedRun part = transaction.part
    cdef const RunHeader *run = run_of(part)
    cdef const CommandHeader *headers = headers_of(run)
    cdef const char *raw = bytes_of(part)
    cdef Key key
    cdef uint32_t i
    cdef size_t read_bytes = 0
    transaction.committed = True
    note_write(parks)
    prefetch_commands(parks.store, run.database, headers, run.commands, raw)
    parks.serving.withheld.begin(parks.store, transaction.number)
    # One record, also if nothing changes: a log without it shows that the part never ran.
    effects_begin(parks.store, run.database, NULL, 0, 0, transaction.number)
    try:
        for i in range(run.commands):
            load_key(&key, parks.store, run.database, &headers[i], raw)
            if share != NULL:
                execute_share(parks, transaction, &key, share)
            else:
                execute_command(parks, part, transaction, &headers[i], &key, raw, &read_bytes)
            raw += headers[i].length
    finally:
        effects_end(parks.store)
    parks.serving.withheld.end(transaction.id)
    transaction.part = None
    transaction.from_others = None
    count_committed(parks, transaction)
    return 0


cdef int commit_unanswered(ParkedRuns parks, Transaction transaction) except -1:
    """Execute the part of a transaction whose coordinator has died."""
    cdef Answers answers = parks.answers
    cdef Buffer kept = answers.out
    cdef RunHeader run = run_of(transaction.part)[0]
    answers.out = Buffer(NULL, 0, 0)
    run.flags |= RUN_REPLY_OFF
    parks.runner.start_batch()
    parks.runner.freeze_time(transaction.time_ms)
    try:
        answers.open_part(&run)
        execute_part(parks, transaction)
    finally:
        answers.part_open = False
        buffer_free(&answers.out)
        answers.out = kept
        parks.runner.start_batch()
    return 0


cdef int orphan(ParkedRuns parks, ParkedRun parked) except -1:
    """Let a one-phase write outlive its worker: other shards may have executed their parts."""
    parked.ticket.owner = lambda _: execute_orphan(parks, parked)
    return 0


cdef int execute_orphan(ParkedRuns parks, ParkedRun parked) except -1:
    cdef Transaction transaction = Transaction.__new__(Transaction)
    transaction.number = label_of(run_of(parked)).number
    transaction.part = parked
    transaction.ticket, parked.ticket = parked.ticket, None
    use_transaction_time(parks, transaction, run_of(parked))
    commit_unanswered(parks, transaction)
    parks.serving.end_transaction(transaction)
    return parks.answers.send()


@cython.final
@cython.no_gc_clear     # the keyspace has to outlive what hangs on it
cdef class ParkedRuns:
    """What waits in one shard incarnation, and what it waits for."""

    def __cinit__(self, Answers answers not None):
        self.answers = answers
        self.runner = answers.runner
        self.keyspace = self.runner.keyspace
        self.store = self.keyspace.store
        self.serving = answers.serving
        self.locks = self.serving.locks
        self.transactions = self.serving.transactions
        self.long_reads = LongReads(answers, {"KEYS": start_listing, **SERIES_STARTERS})
        self.spare = []
        self.deferred = deque()
        table = self.runner.table.table
        self.commit_id = table["SHARDIS.COMMIT"].id if "SHARDIS.COMMIT" in table else -1
        self.store.locked = key_is_locked
        self.store.locks = <void *>self

    def __dealloc__(self):
        if self.keyspace is not None:
            self.store.locked = NULL

    cdef int run_or_park(self, uint32_t link, const RunHeader *run) except -1:
        """Take a run that may have to wait, or one behind such a run of the same client."""
        cdef Peer peer = peer_of(self.answers, link)
        if unlikely(len(self.long_reads.readers) > 0):
            self.long_reads.cancel(run.client)      # this can only be its RELEASE
        if has_parked(peer, run.client):
            if run.flags & RUN_RELEASE and not is_one_phase(run):
                abort_lock_request(self, peer.runs[run.client])
        elif is_atomic(run) and likely(
                self.locks.tickets == 0 and not run.flags & RUN_BULK
                and not is_stalled(self, peer, run) and not should_defer(self, run)):
            return execute_all(self, run, commands_of(run))
        return self.run_rest_or_park(link, run, 0, commands_of(run))

    cdef int run_rest_or_park(self, uint32_t link, const RunHeader *run, uint32_t done,
                              const char *raw) except -1:
        """The same, for what is left of a run after its first `done` commands, from `raw` on."""
        cdef Peer peer = peer_of(self.answers, link)
        cdef ParkedRun parked = new_run((<const char *>run)[:run_size(run)])
        parked.link = link
        parked.at = done
        parked.offset = raw - commands_of(run)
        if (has_parked(peer, run.client) or not is_ready(self, peer, parked)
                or not execute_run(self, parked)):
            park(self, peer, parked)
        return 0

    cdef int receive_bulk(self, uint32_t link) except -1:
        cdef Peer peer = peer_of(self.answers, link)
        cdef BulkMessage bulk
        while True:
            bulk = BulkMessage.__new__(BulkMessage)
            if not peer.joiner.receive(peer.bulk_link, &bulk.message):
                bulk.message.data = NULL
                return 0
            peer.bulk_received += 1
            peer.arrived[peer.bulk_received] = bulk
            self.unpark(link)

    cdef int unpark(self, uint32_t link) except -1:
        """Run what waited for a bulk message that is here now, or for the worker to read."""
        for client in list(peer_of(self.answers, link).runs):
            resume(self, link, client)
        self.answers.send()
        return self.run_granted()

    cdef int cancel(self, uint32_t link, const CancelHeader *header) except -1:
        """End a client's blocked command. If the client has gone, drop its parked runs. O(runs)"""
        cdef ParkedRun parked
        cdef int32_t distance
        if header.action == CANCEL_SUSPENSION:
            return end_suspension(self, peer_of(self.answers, link), header.client)
        if header.action == CANCEL_GONE:
            finish_deferred(self, link, header.client)      # Redis executes all that it has read
        if self.serving.unblock(link, header.client, header.sequence, header.action):
            return 0
        for parked in peer_of(self.answers, link).runs.get(header.client, ()):
            distance = <int32_t>(run_of(parked).sequence - header.sequence)
            if header.action == CANCEL_GONE and distance >= 0:
                drop(self, parked)
            elif header.action == CANCEL_ENDED and distance == 0:
                parked.may_not_block = True
        return resume(self, link, header.client) if header.action == CANCEL_GONE else 0

    cdef int run_granted(self) except -1:
        """Resume the owners of granted tickets. Call it after releasing locks, once it is safe."""
        cdef Ticket ticket
        cdef ParkedRun parked
        cdef bint unsent = False
        while self.locks.granted:
            ticket = self.locks.granted.popleft()
            if isinstance(ticket.owner, ParkedRun):
                parked = ticket.owner
                resume(self, parked.link, run_of(parked).client)
                unsent = True
            else:
                if unsent:
                    self.answers.send()
                    unsent = False
                ticket.owner(ticket)
        if unsent:
            self.answers.send()
        return 0

    cdef int run_deferred(self) except -1:
        """Resume the deferred runs whose new position has been reached."""
        cdef ParkedRun parked
        while self.deferred and (<ParkedRun>self.deferred[0]).deferred_to <= self.locks.position:
            parked = self.deferred.popleft()
            parked.deferred_to = 0
            resume(self, parked.link, run_of(parked).client)
        self.answers.send()
        return self.run_granted()

    # -- recovery after a worker's death

    cdef int remove_links(self, uint32_t link) except -1:
        """Drop a worker's parked runs. Its transactions keep their locks. O(parked)"""
        cdef Peer peer = peer_of(self.answers, link)
        cdef ParkedRun parked
        for waiting in peer.runs.values():
            for parked in waiting:
                if is_one_phase(run_of(parked)) and not parked.dropped:
                    orphan(self, parked)
                    if parked.ticket.missing == 0 and parked.ticket not in self.locks.granted:
                        self.locks.granted.append(parked.ticket)    # it only waited for its worker
                else:
                    drop(self, parked)
                count_overtakable(self, -run_of(parked).overtakable)
        peer.runs.clear()
        peer.arrived.clear()
        peer.joiner.block = None
        self.serving.forget_link(link)
        return self.run_granted()

    cdef int adopt_commit(self, bytes data) except -1:
        """Execute a COMMIT run, unless it has arrived. The keys stay locked."""
        cdef const RunHeader *run = <const RunHeader *><char *>data
        cdef Transaction transaction = self.transactions.get(label_of(run).id)
        if transaction is None or transaction.committed:
            return 0
        if headers_of(run).id != self.commit_id:
            transaction.part = new_run(data)
        use_transaction_time(self, transaction, run)
        self.complete(transaction, label_of(run).number)
        return self.runner.start_batch()

    cdef int adopt_write(self, bytes data) except -1:
        """Execute a one-phase write once its keys are free."""
        cdef ParkedRun parked = new_run(data)
        parked.ticket = ticket_of_run(self, parked)
        orphan(self, parked)
        if self.locks.request(parked.ticket):
            self.locks.granted.append(parked.ticket)
        return self.run_granted()

    cdef int complete(self, Transaction transaction, number) except -1:
        """Commit a transaction, which may be None or committed. The keys stay locked."""
        if transaction is None or transaction.committed:
            return 0
        transaction.number = number
        if transaction.undo is not None:
            commit_undoable(self, transaction)
        elif transaction.part is not None:
            commit_unanswered(self, transaction)
        return 0
