"""Executes bundles, and holds their keys until they are released; see bundles.pxd."""

from collections import deque

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from protocol.buffer cimport buffer_append, buffer_free
from protocol.bundles cimport (
    BUNDLE_BIT, BUNDLE_RELEASE, SharedCommand, bundle_header, first_member, run_after,
)
from protocol.envelope cimport (
    PART_DONE, RUN_REPLY_OFF, CommandHeader, RunHeader, parts_left, run_size,
)
from protocol.marks cimport Share
from protocol.native cimport likely, unlikely
from protocol.numbers cimport format_int64
from protocol.timestamps cimport wall_time
from sessions.buffers.queue cimport split_command
from shards.execution.batch.answers cimport Answers, execute_limited
from shards.execution.batch.parked cimport WRITES
from shards.execution.call.prefetching cimport PREFETCH_COMMANDS_MAX, PREFETCH_WINDOW
from shards.execution.call.runner cimport GUARD_MEMORY, Runner, load_key
from shards.execution.call.serving cimport has_notes
from shards.execution.call.tickets cimport add_block
from shards.execution.state.locks cimport MODE_CHANGES, Ticket, Want, new_ticket
from shards.execution.state.waiting cimport (
    ParkedRun, Transaction, commands_of, headers_of, label_of, run_of,
)
from shards.keyspace.keyspace cimport Key, Store
from shards.keyspace.store cimport store_prefetch_all
from shards.lane.effects cimport (
    AUDIENCE_REPLICAS, LISTEN_REPLICAS, EffectsState, effects_begin, effects_end,
)
from shards.lane.marks cimport log_mark


@cython.final
@cython.internal
cdef class Bundle:
    """One shard's part of a bundle. It is the owner of its ticket until it has executed."""

    cdef Bundles bundles
    cdef Transaction transaction
    cdef bytes run              # a copy of its BUNDLE_COMMIT while it waits; else None
    cdef bytes release          # a copy of a BUNDLE_RELEASE that waits for contract 3; else None
    cdef int64_t time_position
    cdef bint is_chained
    cdef bint is_orphan         # its worker is gone, so nothing is answered
    cdef bint is_ended          # the router has released it before it could execute

    def __call__(self, ticket: Ticket) -> None:
        """Its keys have been granted, or its predecessor in the chain has executed."""
        cdef Answers answers = self.bundles.parked.answers
        cdef bytes run = self.run
        if run is None or not is_ready(self):
            return
        self.run = None
        answers.send()
        answers.runner.start_batch()
        if not self.is_orphan:
            answers.out_link = self.transaction.link
        execute(self, <const RunHeader *><const char *>run)
        if self.is_ended:
            release(self)
        answers.send()


def ignore_grant(ticket: Ticket) -> None:
    """A bundle can be woken twice, by its keys and by its predecessor."""


cdef inline bint is_skipped(Bundles bundles, str rule) except -1:
    return unlikely(bundles.skipped_rules is not None) and rule in bundles.skipped_rules


cdef Bundle admit(Bundles bundles, const RunHeader *run, int64_t position):
    """Request the locks of a new bundle. O(keys)"""
    cdef Bundle bundle = Bundle.__new__(Bundle)
    cdef Transaction transaction = Transaction.__new__(Transaction)
    # Even a part that only reads is logged, so a snapshot must not come between the parts.
    cdef Ticket ticket = new_ticket(MODE_CHANGES, bundle)
    cdef const RunHeader *member = first_member(run)
    cdef Want *want
    transaction.id = label_of(run).id
    transaction.number = label_of(run).number
    transaction.ticket = ticket
    bundle.bundles = bundles
    bundle.transaction = transaction
    bundle.time_position = position + bundle_header(run).time_offset
    bundle.is_chained = bundle_header(run).chain != 0
    while member != run_after(run):
        add_block(bundles.parked.runner, ticket, headers_of(member), member.commands,
                  commands_of(member))
        member = run_after(member)
    if bundle.is_chained:
        for want in ticket.wants[:ticket.count]:
            want.alone = True
            want.chain = bundle_header(run).chain
        bundles.queued.append(bundle)
    bundles.by_id[transaction.id] = bundle
    bundles.parked.locks.request(ticket)
    return bundle


cdef bint is_ready(Bundle bundle) except -1:
    return bundle.transaction.ticket.missing == 0 and (
        not bundle.is_chained or bundle.bundles.queued[0] is bundle
        or is_skipped(bundle.bundles, "chain-order"))


cdef void prefetch_keys(Store *store, Ticket ticket, uint32_t database) noexcept:
    cdef Key keys[PREFETCH_WINDOW]
    cdef uint32_t count = 0
    cdef Want *want
    for want in ticket.wants[:min(ticket.count, <uint32_t>PREFETCH_COMMANDS_MAX)]:
        keys[count].hash = want.hash
        keys[count].slot = want.slot
        keys[count].database = store.physical[database]
        count += 1
        if count == PREFETCH_WINDOW:
            store_prefetch_all(store, keys, count)
            count = 0
    store_prefetch_all(store, keys, count)


cdef inline const SharedCommand *next_shared(const SharedCommand *shared) noexcept:
    cdef const Share *share = <const Share *>(shared + 1)
    return <const SharedCommand *>(<const char *>(share + 1) + share.count * sizeof(uint32_t))


cdef void log_share(Bundles bundles, const RunHeader *member, const SharedCommand *shared,
                    const char *raw, size_t length) noexcept:
    """Log this shard's keys of a command, which replicas get whole (protocol/marks)."""
    cdef char digits[24]
    cdef size_t count = format_int64(digits, <int64_t>member.order << 32 | shared.rank)
    bundles.mark.used = 0
    buffer_append(
        &bundles.mark, shared + 1, <const char *>next_shared(shared) - <const char *>(shared + 1))
    buffer_append(&bundles.mark, raw, length)
    log_mark(bundles.parked.store, member.database, digits, count, bundles.mark.data,
             bundles.mark.used)


cdef int execute_commands(Bundles bundles, Answers answers, const RunHeader *member) except -1:
    cdef Store *store = answers.store
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef const CommandHeader *header
    cdef const char *raw = commands_of(member)
    cdef const SharedCommand *end = <const SharedCommand *>run_after(member)
    cdef const SharedCommand *shared = end
    cdef size_t read_bytes = 0
    cdef uint64_t changes
    cdef uint32_t index
    cdef uint8_t excluded
    cdef Key key
    if store.listening & LISTEN_REPLICAS:
        shared = <const SharedCommand *>(<const char *>end - member.bulk)
    for index in range(member.commands):
        header = headers_of(member) + index
        load_key(&key, store, member.database, header, raw)
        if shared == end or shared.index != index:
            execute_limited(answers, header, &key, raw, &read_bytes)
        else:
            changes, excluded = store.changes, state.excluded
            state.excluded |= AUDIENCE_REPLICAS
            try:
                execute_limited(answers, header, &key, raw, &read_bytes)
            finally:
                state.excluded = excluded
            if store.changes != changes and answers.runner.table.specs[header.id].flags & WRITES:
                log_share(bundles, member, shared, raw, header.length)
            shared = next_shared(shared)
        answers.split_part()
        raw += header.length
    return 0


cdef int execute_member(Bundle bundle, Answers answers, const RunHeader *member) except -1:
    cdef RunHeader muted
    if likely(not bundle.is_orphan):
        answers.open_part(member)
    else:
        muted = member[0]
        muted.flags |= RUN_REPLY_OFF
        muted.tracks = False
        answers.open_part(&muted)
    execute_commands(bundle.bundles, answers, member)
    if likely(not bundle.is_orphan):
        answers.close_part(PART_DONE, False)
    else:
        answers.part_open = False
        answers.out.used = 0
    return 0


cdef int execute(Bundle bundle, const RunHeader *run) except -1:
    """Execute and answer a bundle that has its keys. O(commands)"""
    cdef Bundles bundles = bundle.bundles
    cdef ParkedRuns parked = bundles.parked
    cdef Answers answers = parked.answers
    cdef Runner runner = parked.runner
    cdef Transaction transaction = bundle.transaction
    cdef const RunHeader *member = first_member(run)
    runner.move_to(bundle.time_position, True)
    transaction.time_ms = runner.timestamp()
    if unlikely(runner.guards & GUARD_MEMORY):
        runner.memory_limit.make_room()     # outside the record, which recovery may erase
    prefetch_keys(parked.store, transaction.ticket, member.database)
    runner.freeze_time(transaction.time_ms)
    parked.written = parked.locks.position
    answers.running = transaction.ticket
    answers.counted = 0
    parked.serving.withheld.begin(parked.store, transaction.number)
    effects_begin(parked.store, member.database, NULL, 0, 0, transaction.number | (
        0 if is_skipped(bundles, "last-part") else BUNDLE_BIT))
    try:
        while member != run_after(run):
            execute_member(bundle, answers, member)
            member = run_after(member)
    finally:
        effects_end(parked.store)
        answers.counted = 1
        answers.running = None
    if not is_skipped(bundles, "withhold"):
        parked.serving.withheld.end(transaction.id)
    if unlikely(has_notes(parked.serving)):
        transaction.notes = parked.serving.take_notes()
    transaction.committed = True
    transaction.ticket.owner = ignore_grant
    parked.transactions[transaction.id] = transaction
    if bundle.is_chained:
        bundles.queued.remove(bundle)
        bundles.chained[bundle] = None
        if bundles.queued and is_ready(bundles.queued[0]):
            parked.locks.granted.append((<Bundle>bundles.queued[0]).transaction.ticket)
    if is_skipped(bundles, "hold"):
        parked.locks.let_go(transaction.ticket)
    if not bundle.is_orphan:
        answers.open_part(run)
        answers.close_part(PART_DONE, False)
    runner.move_to(parked.locks.position, False)
    return 0


cdef int log_debts(Bundle bundle) except -1:
    """Log the debts in a bundle's stored BUNDLE_RELEASE, and answer that."""
    cdef ParkedRuns parked = bundle.bundles.parked
    cdef const RunHeader *run = <const RunHeader *><const char *>bundle.release
    cdef Buffer nothing = Buffer(b"", 0, 0)
    if parked.on_debts is not None:
        parked.on_debts(split_command(commands_of(run)))
    if not bundle.is_orphan:
        parked.answers.answer(bundle.transaction.link, run, &nothing, 0)
    return 0


cdef int release(Bundle bundle) except -1:
    """Unlock a bundle's keys, and those of later ones whose release has waited for it."""
    cdef Bundles bundles = bundle.bundles
    cdef ParkedRuns parked = bundles.parked
    while True:
        if unlikely(bundle.release is not None):
            log_debts(bundle)
        del bundles.by_id[bundle.transaction.id]
        bundles.chained.pop(bundle, None)
        parked.serving.end_transaction(parked.transactions.pop(bundle.transaction.id))
        bundle = next(iter(bundles.chained), None)
        if bundle is None or bundle.release is None:
            break
    parked.runner.move_to(parked.locks.position, False)
    return 0


cdef int take_release(Bundles bundles, const RunHeader *run) except -1:
    cdef Bundle bundle = bundles.by_id.get(label_of(run).id)
    if bundle is not None and unlikely(run.bytes):
        bundle.release = (<const char *>run)[:run_size(run)]
        if (not bundle.is_chained or next(iter(bundles.chained)) is bundle
                or is_skipped(bundles, "debt-order")):
            release(bundle)
        return 0
    bundles.parked.answers.open_part(run)
    bundles.parked.answers.close_part(PART_DONE, False)
    return 0 if bundle is None else release(bundle)


cdef bint is_open_ended(Transaction transaction) except -1:
    """Whether a batch, a script or a plan holds these locks, for any number of round trips.

    Only the requests that split in advance say how many parts they have.
    """
    owner = transaction.ticket.owner
    return isinstance(owner, ParkedRun) and not parts_left(run_of(owner))


@cython.final
cdef class Bundles:
    """The bundles of one shard incarnation."""

    def __cinit__(self, ParkedRuns parked not None):
        self.parked = parked
        self.by_id = {}
        self.queued = deque()
        self.chained = {}

    def __dealloc__(self):
        buffer_free(&self.mark)

    cdef int take(self, uint32_t link, const RunHeader *run, int64_t position) except -1:
        if run.flags == BUNDLE_RELEASE:
            return take_release(self, run)
        cdef Bundle bundle = admit(self, run, position)
        bundle.transaction.link = link
        if is_ready(bundle):
            return execute(bundle, run)
        bundle.run = (<const char *>run)[:run_size(run)]
        return 0

    cdef int adopt(self, const RunHeader *run, int64_t position) except -1:
        cdef Bundle bundle = admit(self, run, position)
        bundle.is_orphan = True
        bundle.run = (<const char *>run)[:run_size(run)]
        if is_ready(bundle):
            self.parked.locks.granted.append(bundle.transaction.ticket)
        return self.parked.run_granted()

    cdef int forget_link(self, uint32_t link) except -1:
        cdef Bundle bundle
        for bundle in self.by_id.values():
            bundle.is_orphan |= bundle.transaction.link == link
        return 0

    cdef bint end(self, object id) except -1:
        cdef Bundle bundle = self.by_id.get(id)
        if bundle is None:
            return False
        bundle.is_ended = True
        if bundle.transaction.committed and bundle.release is None:
            release(bundle)
        return True

    cdef int publish_lock_age(self) except -1:
        cdef Transaction oldest = next(iter(self.parked.transactions.values()), None)
        cdef int64_t since_ms = 0
        if oldest is not None and is_open_ended(oldest):
            since_ms = wall_time(oldest.time_ms)
        if since_ms != self.locked_since_ms and self.contention != NULL:
            self.contention.locked_since_ms = self.locked_since_ms = since_ms
        return 0

    def waiting(self) -> list[int]:
        """The IDs of the bundles that have yet to execute. O(bundles)"""
        return [id for id in self.by_id if id not in self.parked.transactions]

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(bundles)"""
        cdef Bundle bundle
        queued, chained = [], []
        for id, bundle in self.by_id.items():
            assert bundle.transaction.committed == (id in self.parked.transactions)
            assert bundle.transaction.committed == (bundle.run is None)
            assert bundle.release is None or (bundle.is_chained and chained)
            if bundle.is_chained:
                (chained if bundle.transaction.committed else queued).append(bundle)
        assert queued == list(self.queued) and chained == list(self.chained)
