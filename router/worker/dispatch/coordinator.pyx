"""See coordinator.pxd."""

from collections import deque

from protocol.commands import F, Request, Response
from protocol.errors import LOADING as LOADING_ERROR

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memchr, memcmp, memcpy, memset

from actors.ipc.page cimport SHARDS_MAX
from persistence.aof.log cimport PARTICIPANT_BITS, PARTICIPANTS_MAX
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport (
    BULK_BYTES_MIN, PART_BULK, PART_DONE, RUN_AT_ONCE, RUN_COMMIT, RUN_INTERNAL, RUN_KEYS, RUN_LOCKS, RUN_MULTI, RUN_NO_TOUCH,
    RUN_PREPARE, RUN_RELEASE, RUN_TRANSACTION, RUN_WAIT, TRANSACTION_COUNTER_BITS, CommandHeader, PartHeader,
    RunHeader, TransactionHeader,
)
from protocol.native cimport (
    CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns, likely, out_of_memory, prefetch, unlikely,
)
from protocol.replies cimport skip
from protocol.reply cimport reply_error, reply_null_array
from protocol.resp cimport Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport CommandSpec, NativeTable
from router.worker.dispatch.batches cimport Batches, some_are_busy
from sessions.buffers.output cimport (
    Block, Output, _release_buffer, block_new, output_append_block, output_bytes, output_free,
)
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.buffers.ring cimport ring_at, ring_is_empty
from sessions.core.session cimport (
    HOLD, STATE_CLOSED, STATE_BARRIER, STATE_SHARD_FULL, TAKEN, WAIT, Session,
)

cdef enum:
    OPEN_MAX = 1024                     # as router.transactions.TRANSACTIONS_MAX
    PART_BYTES_MAX = 1 << 20            # others wait behind it, on the main link
    REPLY_BYTES_MAX = 8 << 20           # what shards may answer to all that are open, as far as can be known
    REPLIES_EXPECTED_FIRST = 64         # of which this share is expected of each before the first has come
    REPLY_DECAY = 8                     # a smaller reply lowers what is expected by this share of the difference
    DIGITS_MAX = 20
    REFUSED_BYTES = 10
    HEAD_BYTES_MAX = DIGITS_MAX + 3     # of an array
    SERIAL_MASK = (1 << 30) - 1
    CUT_DONE = 0
    CUT_LARGE = 1                       # a part is too large, or not known yet
    CUT_DOWN = 2                        # a shard is not up, or can't take part now
    CUT_FULL = 3                        # a shard has too much under way
    CACHE_LINE = 64
    HOT_EXECS = 1024                    # a contended slot counts as hot for so many EXECs
    BATCHED_REPLY_BYTES_MAX = 16 << 10  # EXECs are not batched while their replies are larger

cdef const char *COMMIT_RAW = b"*1\r\n$14\r\nSHARDIS.COMMIT\r\n"
cdef const char *RELEASE_RAW = b"*1\r\n$15\r\nSHARDIS.RELEASE\r\n"
cdef const char *REFUSED = b"-REFUSED\r\n"
cdef uint32_t COMMIT_BYTES = 25
cdef uint32_t RELEASE_BYTES = 26
cdef bytes LOADING = LOADING_ERROR
cdef bytes EXEC_ABORTED = b"EXECABORT Transaction discarded because of: "
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_PUBSUB = F.PUBSUB

cdef dict POLICIES = {
    Response.DEFAULT: POLICY_INTERLEAVE,
    Response.AGG_SUM: POLICY_SUM,
    Response.ALL_SUCCEEDED: POLICY_SUCCEEDED,
}


cdef inline uint32_t hop_of(uint8_t phase) noexcept nogil:
    """What a phase waits for."""
    if phase == PHASE_READING or phase == PHASE_RUNNING:
        return HOP_ONLY
    if phase == PHASE_LOCKING:
        return HOP_LOCK
    return HOP_COMMIT if phase == PHASE_COMMITTING else HOP_RELEASE


cdef inline bint asks_for_values(uint8_t policy) noexcept nogil:
    """Whether replies can be large."""
    return policy == POLICY_INTERLEAVE or policy == POLICY_IN_ORDER


class EnvelopeError(Exception):
    """A message from a shard can't be right: nothing more of that link is taken."""


cdef inline size_t write_head(char *target, char kind, uint64_t number) noexcept nogil:
    """Write a kind, a number and a line's end; how many bytes that is."""
    cdef char digits[DIGITS_MAX]
    cdef size_t n = 0, i
    while True:
        digits[n] = c"0" + number % 10
        n += 1
        number //= 10
        if number == 0:
            break
    target[0] = kind
    for i in range(n):
        target[1 + i] = digits[n - 1 - i]
    target[n + 1] = c"\r"
    target[n + 2] = c"\n"
    return n + 3


cdef inline size_t line_end(const char *data, size_t at, size_t n) noexcept nogil:
    """The index after the line that begins at `at`; 0: it does not end."""
    cdef const char *found = NULL
    if at < n:
        found = <const char *>memchr(data + at, c"\n", n - at)
    return 0 if found == NULL else <size_t>(found - data) + 1


cdef inline bint read_number(const char *data, size_t at, size_t n, char kind, int64_t *value,
                             size_t *end) noexcept nogil:
    """Read a kind, a number of at most 18 digits and a line's end."""
    cdef int64_t number = 0
    cdef size_t first
    cdef bint negative = False
    if at >= n or data[at] != kind:
        return False
    at += 1
    if at < n and data[at] == c"-":
        negative = True
        at += 1
    first = at
    while at < n and c"0" <= data[at] <= c"9":
        if at - first >= 18:
            return False
        number = number * 10 + (data[at] - c"0")
        at += 1
    if at == first or at + 1 >= n or data[at] != c"\r" or data[at + 1] != c"\n":
        return False
    value[0] = -number if negative else number
    end[0] = at + 2
    return True


cdef inline size_t element_end(const char *data, size_t at, size_t n) noexcept nogil:
    """The index after a bulk string or null; 0: it is neither, or is cut off."""
    cdef int64_t length = 0
    cdef size_t end = 0
    if likely(at + 4 <= n and data[at] == c"$" and data[at + 2] == c"\r" and data[at + 3] == c"\n"
              and c"0" <= data[at + 1] <= c"9"):
        end = at + 6 + <size_t>(data[at + 1] - c"0")     # most are as short as that
        return end if end <= n else 0
    if at < n and data[at] == c"_":
        return at + 3 if at + 3 <= n else 0
    if not read_number(data, at, n, c"$", &length, &end):
        return 0
    if length < 0:
        return end
    if <uint64_t>length + 2 > n - end:
        return 0
    return end + <size_t>length + 2


cdef void flatten(Output *output) noexcept nogil:
    """Make one piece of all that has come."""
    cdef Buffer whole
    cdef const Block *block = output.first
    if likely(block == NULL):
        return
    memset(&whole, 0, sizeof(Buffer))
    buffer_reserve(&whole, output_bytes(output))
    while block != NULL:
        buffer_append(&whole, block.data, block.size)
        block = block.next
    buffer_append(&whole, output.tail.data, output.tail.used)
    output_free(output)
    output.tail = whole


cdef struct Place:                      # of a reply that is being written
    Block *block                        # NULL: it is in the output's tail
    size_t used


cdef char *begin_piece(Output *output, size_t size, Place *place) noexcept nogil:
    """Where a reply of at most so many bytes can be written."""
    place.block = NULL
    place.used = 0
    if likely(size <= <size_t>BULK_BYTES_MIN):
        return buffer_reserve(&output.tail, size)
    place.block = block_new()
    place.block.data = <char *>malloc(size)
    if place.block.data == NULL:
        out_of_memory(size)
    place.block.release = _release_buffer
    place.block.ready = True
    return place.block.data


cdef void end_piece(Output *output, const Place *place) noexcept nogil:
    """The reply has been written."""
    if likely(place.block == NULL):
        output.tail.used += place.used
        return
    place.block.size = place.used
    output_append_block(output, place.block)


cdef inline void prefetch_all(const Transaction *transaction) noexcept nogil:
    """With its first two participants."""
    cdef size_t at = 0
    while at < sizeof(Transaction) + 2 * sizeof(Participant):
        prefetch(<const char *>transaction + at)
        at += CACHE_LINE


@cython.final
cdef class Coordinator:
    """The coordinator of one worker's Batches."""

    def __cinit__(self, Batches batches not None):
        cdef NativeTable table = batches.table
        cdef int32_t i
        self.batches = batches
        self.waiting = deque()
        self.open_max = OPEN_MAX
        self.part_bytes_max = PART_BYTES_MAX
        self.reply_bytes_max = REPLY_BYTES_MAX
        self.reply_bytes = REPLY_BYTES_MAX // REPLIES_EXPECTED_FIRST
        self.policies = <uint8_t *>calloc(table.count + 1, sizeof(uint8_t))
        self.by_shard = <int32_t *>malloc(SHARDS_MAX * sizeof(int32_t))
        self.slot_uses = <SlotUse *>calloc(SLOTS, sizeof(SlotUse))
        if self.policies == NULL or self.by_shard == NULL or self.slot_uses == NULL:
            raise MemoryError
        for i in range(<int32_t>SHARDS_MAX):
            self.by_shard[i] = -1
        for command in table.table:
            if command.request is Request.MULTI_SHARD and len(command.keys) == 1:
                self.policies[command.id] = POLICIES.get(command.response, POLICY_NONE)
        if "SHARDIS.COMMIT" in table.table:
            self.commit_header.id = table.table["SHARDIS.COMMIT"].id
            self.commit_header.length = COMMIT_BYTES
            self.release_header.id = table.table["SHARDIS.RELEASE"].id
            self.release_header.length = RELEASE_BYTES

    def __dealloc__(self):
        cdef uint32_t i
        cdef Transaction *transaction
        for i in range(self.made):
            transaction = self.all[i]
            self._trim(transaction)
            self._free_participants(transaction)
            free(transaction)
        free(self.all)
        free(self.by_slot)
        free(self.policies)
        free(self.by_shard)
        free(self.slot_uses)

    def next_id(self):
        """The id of a new transaction, whoever drives it."""
        return self._next_id()

    cdef uint64_t _next_id(self) noexcept:
        self.begun += 1
        return self.incarnation << TRANSACTION_COUNTER_BITS | self.begun

    cdef int64_t _now_ms(self) except -1:
        return clock_ns(CLOCK_REALTIME) // 1_000_000 if self.clock is None else self.clock()

    def next_number(self, uint32_t participants):
        """The number of a transaction of which so many shards have a part."""
        return self._next_number(participants)

    cdef uint64_t _next_number(self, uint32_t participants) noexcept:
        """Which worker's it is, its place among all of these, and its participants: persistence/aof/log."""
        self.numbered += 1
        return (
            self.incarnation << TRANSACTION_COUNTER_BITS
            | (self.numbered << PARTICIPANT_BITS & ((<uint64_t>1 << TRANSACTION_COUNTER_BITS) - 1))
            | min(participants, <uint32_t>PARTICIPANTS_MAX)
        )

    # -- the beginning

    cdef bint _may_begin(self, uint8_t policy) noexcept:
        if self.open == 0:
            return True
        return self.open < self.open_max and (
            not asks_for_values(policy) or self.asking == 0
            or (self.asking + 1) * self.reply_bytes <= self.reply_bytes_max
        )

    cdef void _note_reply(self, uint64_t size) noexcept:
        """Values were asked for, and were as large as that."""
        if size > self.reply_bytes:
            self.reply_bytes = size
        else:
            self.reply_bytes -= (self.reply_bytes - size) // REPLY_DECAY

    cdef int begin(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        cdef Batches batches = self.batches
        cdef Transaction *transaction
        cdef int cut
        if unlikely(batches.open_slots is not None or (self.orders_events and spec.flags & FLAG_WRITE)):
            return HOLD
        if self.policies[spec.id] == POLICY_NONE or (batches.scan.argc - 1) % <uint32_t>spec.key_step:
            return HOLD
        if not self._may_begin_for(session, self.policies[spec.id], False):
            return WAIT
        transaction = self._new()
        cut = self._cut(transaction, spec, raw)
        if unlikely(cut != CUT_DONE):
            self._give_back(transaction)
            if cut == CUT_LARGE:
                return HOLD
            if cut == CUT_DOWN:
                return self._refuse(session, spec)
            return self._wait_for_room(session, transaction)
        transaction.policy = self.policies[spec.id]
        transaction.writes = spec.flags & FLAG_WRITE != 0
        transaction.command = spec.id
        transaction.flags = session.run_flags & RUN_NO_TOUCH
        if self.orders_all and not transaction.writes:
            transaction.phase = PHASE_READING
        else:
            self._choose_phase(transaction)
        self.commands += 1
        return self._begin(session, transaction, <uint32_t>batches.scan.length)

    cdef int begin_exec(self, Session session, CommandQueue queue, uint16_t id) except -1:
        cdef Transaction *transaction
        cdef int cut
        if unlikely(self.orders_events) and queue.flags & FLAG_WRITE:
            return HOLD
        if not self._may_begin_for(session, POLICY_IN_ORDER, queue.flags & FLAG_PUBSUB):
            return WAIT
        transaction = self._new()
        cut = self._cut_queue(transaction, queue, session.watched)
        if unlikely(cut != CUT_DONE):
            self._give_back(transaction)
            if cut == CUT_LARGE:
                return HOLD
            if cut == CUT_DOWN:
                session._refuse(id, self.absence)
                return TAKEN
            return self._wait_for_room(session, transaction)
        transaction.policy = POLICY_IN_ORDER
        transaction.writes = queue.flags & FLAG_WRITE != 0
        transaction.command = id
        transaction.flags = session.run_flags & RUN_NO_TOUCH | RUN_MULTI
        if session.watched:
            transaction.writes = True   # nothing may run before all shards have checked their watches
            transaction.phase = PHASE_LOCKING
            session.end_watches()
        else:
            self._choose_phase(transaction)
            if transaction.phase == PHASE_LOCKING and self._is_contended(transaction, session):
                self._give_back(transaction)
                return HOLD
        self.commands += queue.count + 2
        return self._begin(session, transaction, <uint32_t>queue.raw.used)

    cdef bint _is_contended(self, const Transaction *transaction, Session session) noexcept:
        """Whether other clients' EXECs queue for a slot that this one is about to lock. O(commands)"""
        cdef const CommandHeader *headers = <const CommandHeader *>transaction.headers.data
        cdef SlotUse *use
        cdef bint hot = False
        cdef uint32_t i
        if self.unbatched:
            self.unbatched -= 1
            return False
        if not transaction.writes or self.reply_bytes > <uint64_t>BATCHED_REPLY_BYTES_MAX:
            return False
        self.execs += 1
        for i in range(transaction.items):
            if headers[i].key_offset == 0:
                return False
            use = &self.slot_uses[headers[i].slot]
            if (
                use.last != NULL and use.last.id == use.id and use.last.client != session.slot
                and (use.last.phase == PHASE_LOCKING or use.last.phase == PHASE_COMMITTING)
                and use.last != transaction
            ):
                use.hot_until = self.execs + <uint64_t>HOT_EXECS
            hot |= self.execs < use.hot_until
            use.last = transaction
            use.id = self.incarnation << TRANSACTION_COUNTER_BITS | (self.begun + 1)
        return hot

    cdef bint is_volatile(self) noexcept:
        return not self.logged and not self.replicated

    cdef int _choose_phase(self, Transaction *transaction) noexcept:
        """Whether it needs locks: contracts 4 and 5."""
        cdef size_t head = sizeof(RunHeader) + sizeof(TransactionHeader)
        transaction.noted = (
            transaction.writes and self.batches.journal is not None and self.orders_all
            and self.is_volatile() and self.batches.journal.has_room(
                transaction.parts.used + transaction.headers.used + transaction.count * head, transaction.count)
        )
        if transaction.noted or (self.orders_all and not transaction.writes):
            transaction.phase = PHASE_RUNNING
        else:
            transaction.phase = PHASE_LOCKING
        return 0

    cdef int _begin(self, Session session, Transaction *transaction, uint32_t bytes) except -1:
        self.open += 1
        self.open_peak = max(self.open_peak, self.open)
        self.asking += asks_for_values(transaction.policy)
        transaction.id = self._next_id()
        transaction.number = 0
        transaction.time_ms = 0
        transaction.started_ns = clock_ns(CLOCK_MONOTONIC)
        transaction.serial = (transaction.serial + 1) & SERIAL_MASK
        transaction.lost = False
        transaction.given_up = False
        transaction.watch_failed = False
        transaction.database = <uint16_t>session.database
        transaction.resp = <uint8_t>session.resp
        transaction.client_id = session.id
        transaction.tracks = session.tracks
        transaction.user = session.permissions.number
        transaction.client = session.slot
        transaction.sequence = session.ring.tail
        transaction.unanswered = 0
        transaction.releases = 0
        if transaction.phase == PHASE_RUNNING:
            transaction.number = self._next_number(transaction.count)
            if transaction.policy == POLICY_IN_ORDER:
                transaction.time_ms = self._now_ms()
        session.open_pending(COORDINATED, 1, bytes, False)
        self._ask(transaction)
        return TAKEN

    cdef bint _may_begin_for(self, Session session, uint8_t policy, bint publishes):
        """Whether a client may begin one now; else it goes on when it may."""
        if ring_is_empty(&session.ring):
            session.sent_bulk = False
        elif self.batches.strict_order or session.sent_bulk or publishes:
            session.waits_for_barrier = True
            session.state |= STATE_BARRIER
            return False
        if unlikely(not self._may_begin(policy)):
            session.state |= STATE_SHARD_FULL
            self.waiting.append(session)
            return False
        return True

    cdef int _refuse(self, Session session, const CommandSpec *spec) except -1:
        """One of its shards can't take part: nothing of it is executed."""
        cdef bytes reply = b"-" + self.absence + b"\r\n"
        self.batches.counts.count_call(spec.id, 0)
        self.batches.counts.count_failure(spec.id, self.absence)
        session.reply_here(PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        return TAKEN

    cdef int _wait_for_room(self, Session session, Transaction *transaction) except -1:
        cdef uint32_t i
        cdef int32_t shard
        for i in range(transaction.count):
            shard = transaction.participants[i].shard
            if self.batches.shards[shard].bytes_in_flight > self.batches.shard_bytes_max:
                self.batches._hold_back(session, shard)
                break
        return WAIT

    cdef Transaction *_new(self) except NULL:
        cdef Transaction *transaction = self.free
        cdef Transaction **all
        cdef Transaction **by_slot
        cdef uint32_t size
        if likely(transaction != NULL):
            self.free = transaction.next
            if likely(self.free != NULL):
                prefetch_all(self.free)     # a pipeline is likely to want it soon
            if unlikely(transaction.shards < <uint32_t>self.batches.shard_count):
                self._widen(transaction)
            return transaction
        transaction = <Transaction *>calloc(
            1, sizeof(Transaction) + self.batches.shard_count * sizeof(Participant))
        all = <Transaction **>realloc(self.all, (self.made + 1) * sizeof(Transaction *))
        if transaction == NULL or all == NULL:
            out_of_memory(sizeof(Transaction))
        self.all = all
        all[self.made] = transaction
        self.made += 1
        transaction.shards = self.batches.shard_count
        transaction.participants = <Participant *>(transaction + 1)
        transaction.owners = transaction.few
        transaction.items_size = OWNERS_INSIDE
        transaction.slot = self.batches.take_slot()
        if transaction.slot >= self.by_slot_size:
            size = 2 * transaction.slot + 64
            by_slot = <Transaction **>realloc(self.by_slot, size * sizeof(Transaction *))
            if by_slot == NULL:
                out_of_memory(size * sizeof(Transaction *))
            memset(by_slot + self.by_slot_size, 0, (size - self.by_slot_size) * sizeof(Transaction *))
            self.by_slot = by_slot
            self.by_slot_size = size
        self.by_slot[transaction.slot] = transaction
        return transaction

    cdef void _widen(self, Transaction *transaction) noexcept:
        """There are more shards than when it was made."""
        cdef Participant *participants = <Participant *>calloc(
            self.batches.shard_count, sizeof(Participant))
        if participants == NULL:
            out_of_memory(self.batches.shard_count * sizeof(Participant))
        self._free_participants(transaction)
        transaction.participants = participants
        transaction.shards = self.batches.shard_count

    cdef void _free_participants(self, Transaction *transaction) noexcept:
        cdef uint32_t i
        for i in range(transaction.shards):
            output_free(&transaction.participants[i].reply)
        if transaction.participants != <Participant *>(transaction + 1):
            free(transaction.participants)

    cdef void _give_back(self, Transaction *transaction) noexcept:
        """Keep it for the next one: the last to come is the first to go."""
        transaction.phase = PHASE_FREE
        transaction.next = self.free
        self.free = transaction

    def trim(self):
        """Free the buffers that were not needed since the last call; how many bytes these were. O(made)"""
        cdef Transaction *transaction = self.free
        cdef uint32_t needed = self.open_peak - self.open   # of those that are free, the first ones
        cdef size_t freed = 0
        while transaction != NULL:
            if needed:
                needed -= 1
            else:
                freed += self._trim(transaction)
            transaction = transaction.next
        self.open_peak = self.open
        return freed

    cdef size_t _trim(self, Transaction *transaction) noexcept:
        cdef size_t freed = transaction.headers.size + transaction.parts.size
        cdef uint32_t i
        for i in range(transaction.shards if transaction.parts.size else 0):
            freed += transaction.participants[i].reply.tail.size
            buffer_free(&transaction.participants[i].reply.tail)
        buffer_free(&transaction.headers)
        buffer_free(&transaction.parts)
        if transaction.owners != transaction.few:
            freed += transaction.items_size * sizeof(uint16_t)
            free(transaction.owners)
            transaction.owners = transaction.few
            transaction.items_size = OWNERS_INSIDE
        return freed

    cdef void _make_room(self, Transaction *transaction, uint32_t items) noexcept:
        transaction.items = items
        if items <= transaction.items_size:
            return
        if transaction.owners != transaction.few:
            free(transaction.owners)
        transaction.owners = <uint16_t *>malloc(items * sizeof(uint16_t))
        if transaction.owners == NULL:
            out_of_memory(items * sizeof(uint16_t))
        transaction.items_size = items

    cdef int _take_part(self, Transaction *transaction) noexcept:
        """Make participants of the shards that are marked in `by_shard`, which then has their places."""
        cdef Batches batches = self.batches
        cdef Participant *participant
        cdef int32_t shard
        cdef int outcome = CUT_DONE
        cdef bint busy = some_are_busy(batches)
        transaction.count = 0
        for shard in range(batches.shard_count):
            if self.by_shard[shard] < 0:
                continue
            self.by_shard[shard] = transaction.count
            participant = &transaction.participants[transaction.count]
            participant.shard = shard
            participant.items = 0
            participant.bytes = 0
            participant.asked = participant.done = participant.granted = False
            participant.refused = participant.lost = participant.watches = False
            participant.releases = participant.blocks = 0
            participant.begin = 0
            participant.reply.tail.used = 0
            transaction.count += 1
            if unlikely(not batches.shards[shard].up or batches.shards[shard].stuck or busy) and (
                    absence := batches.absence(shard)) is not None:
                self.absence = absence
                outcome = CUT_DOWN
            elif unlikely(batches.shards[shard].bytes_in_flight > batches.shard_bytes_max) and outcome == CUT_DONE:
                outcome = CUT_FULL
        return outcome

    cdef void _forget_shards(self, const Transaction *transaction) noexcept:
        cdef uint32_t i
        for i in range(transaction.count):
            self.by_shard[transaction.participants[i].shard] = -1

    cdef int _cut(self, Transaction *transaction, const CommandSpec *spec, const char *raw) except -1:
        """Cut the scanned command up by its keys' shards. O(arguments + shards)"""
        cdef Batches batches = self.batches
        cdef const Span *spans = batches.scan.spans
        cdef uint32_t step = spec.key_step
        cdef uint32_t keys = (batches.scan.argc - 1) // step
        cdef uint16_t *owners
        cdef Participant *participant
        cdef size_t name_at, name_bytes, at, end, total
        cdef uint32_t i
        cdef int32_t shard, index
        cdef int outcome
        cdef char *target
        cdef CommandHeader *headers
        cdef CommandHeader *header
        self._make_room(transaction, keys)
        owners = transaction.owners
        for i in range(keys):
            at = 1 + i * step
            shard = batches.owner[key_slot(raw + spans[at].offset, spans[at].length)]
            owners[i] = <uint16_t>shard
            self.by_shard[shard] = 0
        outcome = self._take_part(transaction)
        end = spans[0].offset + spans[0].length + 2
        total = 0
        for i in range(keys):
            index = self.by_shard[owners[i]]
            owners[i] = <uint16_t>index
            participant = &transaction.participants[index]
            at = (i + 1) * step
            at = spans[at].offset + spans[at].length + 2
            participant.items += 1
            # Of more than the limit, no more than that it is so matters.
            if likely(participant.bytes <= self.part_bytes_max):
                participant.bytes += <uint32_t>min(at - end, <size_t>self.part_bytes_max + 1)
            end = at
        self._forget_shards(transaction)
        if unlikely(outcome != CUT_DONE):
            return outcome
        name_at = line_end(raw, 0, spans[0].offset)
        name_bytes = spans[0].offset + spans[0].length + 2 - name_at
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            if unlikely(name_bytes + HEAD_BYTES_MAX + participant.bytes > self.part_bytes_max):
                return CUT_LARGE
            participant.part_at = total
            total += name_bytes + HEAD_BYTES_MAX + participant.bytes
        transaction.parts.used = 0
        target = buffer_reserve(&transaction.parts, total)
        transaction.parts.used = total
        transaction.headers.used = 0
        headers = <CommandHeader *>buffer_reserve(
            &transaction.headers, transaction.count * sizeof(CommandHeader))
        transaction.headers.used = transaction.count * sizeof(CommandHeader)
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            participant.cursor = participant.part_at
            participant.cursor += write_head(target + participant.cursor, c"*", 1 + participant.items * step)
            memcpy(target + participant.cursor, raw + name_at, name_bytes)
            participant.cursor += name_bytes
            participant.items = 0
        end = spans[0].offset + spans[0].length + 2
        for i in range(keys):
            participant = &transaction.participants[owners[i]]
            if participant.items == 0:
                at = 1 + i * step
                header = &headers[owners[i]]
                header.key_offset = <uint32_t>(
                    participant.cursor - participant.part_at + spans[at].offset - end)
                header.key_length = <uint32_t>spans[at].length
                header.id = spec.id
                header.slot = <uint16_t>key_slot(raw + spans[at].offset, spans[at].length)
            participant.items += 1
            at = (i + 1) * step
            at = spans[at].offset + spans[at].length + 2
            memcpy(target + participant.cursor, raw + end, at - end)
            participant.cursor += at - end
            end = at
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            participant.bytes = <uint32_t>(participant.cursor - participant.part_at)
            participant.commands = 1
            participant.first = i
            headers[i].length = participant.bytes
        return CUT_DONE

    cdef int _cut_queue(self, Transaction *transaction, CommandQueue queue, dict watched) except -1:
        """Give each queued command to its shard's part. O(bytes + shards)"""
        cdef Batches batches = self.batches
        cdef const CommandHeader *queued = <const CommandHeader *>queue.headers.data
        cdef const char *raw = queue.raw.data
        cdef CommandHeader *headers
        cdef Participant *participant
        cdef uint16_t *owners
        cdef uint32_t i, first = 0
        cdef int32_t shard, publisher = 0
        cdef size_t total = 0
        cdef int outcome
        cdef char *target
        self._make_room(transaction, queue.count)
        owners = transaction.owners
        for i in range(queue.count):
            if queued[i].key_offset:
                publisher = batches.owner[queued[i].slot]   # of all messages, which keeps their order
                break
        for i in range(queue.count):
            shard = batches.owner[queued[i].slot] if queued[i].key_offset else publisher
            owners[i] = <uint16_t>shard
            self.by_shard[shard] = 0
        if watched:
            for shard in watched.values():
                self.by_shard[shard] = 0
        outcome = self._take_part(transaction)
        if watched:
            for shard in watched.values():
                transaction.participants[self.by_shard[shard]].watches = True
        for i in range(queue.count):
            owners[i] = <uint16_t>self.by_shard[owners[i]]
            participant = &transaction.participants[owners[i]]
            participant.items += 1
            if likely(participant.bytes <= self.part_bytes_max):
                participant.bytes += min(queued[i].length, self.part_bytes_max + 1)
            if unlikely(queued[i].key_offset == 0 and not batches.table.specs[queued[i].id].flags & FLAG_PUBSUB):
                outcome = CUT_LARGE     # what it locks is for the host to say
        self._forget_shards(transaction)
        if unlikely(outcome != CUT_DONE):
            return outcome
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            if unlikely(participant.bytes > self.part_bytes_max):
                return CUT_LARGE
            participant.commands = participant.items
            participant.first = first
            participant.part_at = participant.cursor = total
            first += participant.items
            total += participant.bytes
            participant.items = 0
        transaction.parts.used = 0
        target = buffer_reserve(&transaction.parts, total)
        transaction.parts.used = total
        transaction.headers.used = 0
        headers = <CommandHeader *>buffer_reserve(
            &transaction.headers, queue.count * sizeof(CommandHeader))
        transaction.headers.used = queue.count * sizeof(CommandHeader)
        for i in range(queue.count):
            participant = &transaction.participants[owners[i]]
            headers[participant.first + participant.items] = queued[i]
            participant.items += 1
            memcpy(target + participant.cursor, raw, queued[i].length)
            participant.cursor += queued[i].length
            raw += queued[i].length
        return CUT_DONE

    # -- hops

    cdef int _send(self, Transaction *transaction, Participant *participant, int hop) except -1:
        cdef RunHeader run
        cdef TransactionHeader label
        cdef const CommandHeader *header
        cdef const char *raw
        memset(&run, 0, sizeof(run))
        run.client = transaction.slot
        run.sequence = transaction.serial << HOP_BITS | <uint32_t>hop
        run.client_id = transaction.client_id
        run.tracks = transaction.tracks
        run.watches = participant.watches
        run.user = transaction.user
        run.commands = 1
        run.bytes = COMMIT_BYTES if hop == HOP_COMMIT else RELEASE_BYTES
        run.database = transaction.database
        run.resp = transaction.resp
        run.flags = RUN_INTERNAL | transaction.flags
        if hop != HOP_ONLY:
            run.flags |= RUN_TRANSACTION
        label.id = transaction.id
        label.number = transaction.number
        label.time_ms = transaction.time_ms
        if hop == HOP_ONLY or hop == HOP_LOCK:
            if hop == HOP_LOCK:
                run.flags |= RUN_LOCKS | RUN_KEYS | RUN_WAIT
                if transaction.writes:
                    run.flags |= RUN_PREPARE
            elif transaction.phase == PHASE_RUNNING:
                run.flags |= RUN_TRANSACTION | RUN_AT_ONCE
            run.commands = participant.commands
            run.bytes = participant.bytes
            header = <CommandHeader *>transaction.headers.data + participant.first
            raw = transaction.parts.data + participant.part_at
        elif hop == HOP_COMMIT:
            run.flags |= RUN_COMMIT
            header = &self.commit_header
            raw = COMMIT_RAW
        else:
            run.flags |= RUN_RELEASE
            header = &self.release_header
            raw = RELEASE_RAW
        self.batches.append(participant.shard, &run, &label, header, raw)
        if transaction.noted:
            participant.noted_at = self.batches.journal_last_run(participant.shard)
        if hop == HOP_RELEASE:
            participant.releases += 1
            transaction.releases += 1
        else:
            participant.asked = True
            transaction.unanswered += 1
        return 0

    cdef int _ask(self, Transaction *transaction) except -1:
        """Send the first hop to all shards at once."""
        cdef uint32_t i
        cdef int hop = <int>hop_of(transaction.phase)
        for i in range(transaction.count):
            self._send(transaction, &transaction.participants[i], hop)
        return 0

    cdef int _release(self, Transaction *transaction, Participant *participant) except -1:
        if participant.granted and not participant.lost:
            self._send(transaction, participant, HOP_RELEASE)
        participant.granted = False
        return 0

    cdef Participant *_participant(self, Transaction *transaction, int32_t shard) noexcept:
        cdef uint32_t i
        for i in range(transaction.count):
            if transaction.participants[i].shard == shard:
                return &transaction.participants[i]
        return NULL

    cdef int take(self, int32_t shard, const PartHeader *part, const char *data) except -1:
        cdef Transaction *transaction = NULL
        cdef Participant *participant
        cdef uint32_t hop = part.sequence & ((1 << HOP_BITS) - 1)
        cdef bint ended = part.status == PART_DONE
        if part.client < self.by_slot_size:
            transaction = self.by_slot[part.client]
        if unlikely(transaction == NULL):
            raise EnvelopeError(f"reply for unknown client {part.client}")
        participant = self._participant(transaction, shard)
        if unlikely(
            transaction.phase == PHASE_FREE or part.sequence >> HOP_BITS != transaction.serial
            or participant == NULL or (ended and part.flags & PART_BULK)
        ):
            raise EnvelopeError("reply from a shard that is not in the transaction")
        if hop == HOP_RELEASE:
            if unlikely(participant.releases == 0 or part.flags & PART_BULK):
                raise EnvelopeError("reply to a release that was never sent")
            if ended:
                self.batches.shards[shard].bytes_in_flight -= RELEASE_BYTES
                participant.releases -= 1
                transaction.releases -= 1
                self._end_if_done(transaction)
            return 0
        if unlikely(not participant.asked or participant.done or hop != hop_of(transaction.phase)):
            raise EnvelopeError("unsolicited transaction reply")
        buffer_append(&participant.reply.tail, data, part.bytes)
        if unlikely(participant.reply.first != NULL or participant.reply.tail.used != part.bytes):
            data = NULL
        if ended:
            self.batches.shards[shard].bytes_in_flight -= (
                COMMIT_BYTES if hop == HOP_COMMIT else participant.bytes
            )
            participant.done = True
            if likely(participant.blocks == 0):
                self._hop_ended(transaction, participant, data)
        return 0

    cdef void look_ahead(self, const char *parts, const char *end) noexcept:
        # Where a pipeline has hundreds of transactions under way, the time goes into waiting for their memory.
        cdef const Transaction *transaction
        cdef PartHeader part
        cdef uint32_t i, step
        for step in range(2):
            if <size_t>(end - parts) < sizeof(PartHeader):
                return
            memcpy(&part, parts, sizeof(PartHeader))
            parts += sizeof(PartHeader)
            if part.client >= self.by_slot_size or part.bytes > <size_t>(end - parts):
                return
            parts += part.bytes
            transaction = self.by_slot[part.client]
            if transaction == NULL:
                return
            if step:
                prefetch_all(transaction)
                return
            for i in range(min(transaction.count, <uint32_t>2)):    # which are here since the last look
                prefetch(transaction.participants[i].reply.tail.data)

    cdef Output *expect_block(self, uint32_t slot, int32_t shard) noexcept:
        """Where the block goes that a part, which was just taken, has announced."""
        cdef Participant *participant = self._participant(self.by_slot[slot], shard)
        participant.blocks += 1
        return &participant.reply

    cdef int take_block(self, uint32_t slot, int32_t shard) except -1:
        cdef Transaction *transaction = self.by_slot[slot]
        cdef Participant *participant = self._participant(transaction, shard)
        participant.blocks -= 1
        if participant.done and participant.blocks == 0:
            self._hop_ended(transaction, participant, NULL)
        return 0

    cdef int _hop_ended(self, Transaction *transaction, Participant *participant, const char *data) except -1:
        """All of a participant's answer is here, and at `data`, too, unless that is NULL."""
        cdef size_t n
        cdef int64_t time_ms = 0
        if unlikely(transaction.given_up):
            participant.asked = participant.done = False
            transaction.unanswered -= 1
            return self._advance(transaction)
        flatten(&participant.reply)
        if unlikely(data == NULL):
            data = participant.reply.tail.data
        n = participant.reply.tail.used
        participant.begin = 0
        if (
            (transaction.phase == PHASE_LOCKING or transaction.phase == PHASE_COMMITTING)
            and n == REFUSED_BYTES and memcmp(data, REFUSED, REFUSED_BYTES) == 0
        ):
            # By a shard that is another incarnation by now.
            participant.refused = transaction.lost = True
        else:
            if transaction.phase == PHASE_LOCKING:
                if not read_number(data, 0, n, c":", &time_ms, &participant.begin):
                    raise EnvelopeError("lock grant without a timestamp")
                transaction.watch_failed |= time_ms < 0
                if transaction.writes and participant.begin != n:
                    raise EnvelopeError("reply to commands that were only prepared")
            if transaction.phase != PHASE_LOCKING or not transaction.writes:
                self._check_reply(transaction, participant, data)
        participant.asked = False
        participant.done = False
        participant.granted |= transaction.phase == PHASE_LOCKING and not participant.refused
        if time_ms > transaction.time_ms:
            transaction.time_ms = time_ms
        transaction.unanswered -= 1
        return self._advance(transaction)

    cdef int _advance(self, Transaction *transaction) except -1:
        """Go on once nothing is unanswered that this phase waits for."""
        if unlikely(transaction.given_up):
            return self._end_if_done(transaction)
        if transaction.unanswered:
            return 0
        if transaction.phase == PHASE_LOCKING:
            return self._locks_answered(transaction)
        return self._end(transaction)

    cdef int _locks_answered(self, Transaction *transaction) except -1:
        cdef Participant *participant
        cdef uint32_t i
        if unlikely(transaction.lost or transaction.watch_failed) or not transaction.writes:
            return self._end(transaction)
        transaction.phase = PHASE_COMMITTING
        transaction.number = self._next_number(transaction.count)
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            participant.reply.tail.used = 0
            self._send(transaction, participant, HOP_COMMIT)
        return 0

    cdef int shard_down(self, int32_t shard) except -1:
        """What this shard has not answered will never be."""
        cdef uint32_t i
        cdef Transaction *transaction
        cdef Participant *participant
        cdef bint asked
        for i in range(self.made):
            transaction = self.all[i]
            if transaction.phase == PHASE_FREE:
                continue
            participant = self._participant(transaction, shard)
            if participant == NULL or participant.lost:
                continue
            participant.lost = True
            asked = participant.asked
            if asked and transaction.phase == PHASE_COMMITTING and self.debts is not None:
                self.debts.owe(
                    shard, transaction.number, transaction.time_ms, transaction.database,
                    PyBytes_FromStringAndSize(
                        transaction.parts.data + participant.part_at, participant.bytes))
            if participant.blocks:
                output_free(&participant.reply)
            participant.asked = participant.done = False
            participant.blocks = 0
            transaction.releases -= participant.releases
            participant.releases = 0
            if transaction.phase == PHASE_LOCKING or transaction.phase == PHASE_READING or asked:
                transaction.lost = True
            if asked:
                transaction.unanswered -= 1
            if transaction.phase == PHASE_ENDING:
                self._end_if_done(transaction)
            else:
                self._advance(transaction)
        return 0

    # -- the end

    cdef int _end(self, Transaction *transaction) except -1:
        """Answer the client, and let go."""
        cdef Batches batches = self.batches
        cdef Session session = <Session>batches.slots[transaction.client]
        cdef uint32_t sequence = transaction.sequence
        cdef bint unknown = transaction.lost and (
            transaction.phase == PHASE_COMMITTING or (transaction.phase == PHASE_RUNNING and transaction.writes))
        cdef bint muted = ring_at(&session.ring, sequence).muted
        cdef int64_t now_ns = clock_ns(CLOCK_MONOTONIC)
        # Without the time for which it has waited behind others: a client's pipeline would be slow throughout.
        cdef uint64_t elapsed = <uint64_t>(now_ns - max(transaction.started_ns, self.ended_ns))
        cdef Output *output
        cdef uint64_t replied = 0
        cdef uint32_t i
        self.ended_ns = now_ns
        self._end_watches(transaction, session)
        for i in range(transaction.count):
            self._release(transaction, &transaction.participants[i])
            if transaction.noted:
                batches.journal.end(transaction.participants[i].noted_at)
        transaction.noted = False
        transaction.phase = PHASE_ENDING
        if unlikely(unknown):
            # As when redis-server dies: no reply is true, and nothing behind it may be executed.
            session.abort()
        elif likely(not session.state & STATE_CLOSED):
            output = NULL if muted else session.output_for(sequence)
            if unlikely(transaction.lost):
                self._answer_absence(transaction, output, LOADING)
            elif unlikely(transaction.watch_failed):
                if output != NULL:
                    reply_null_array(&output.tail, transaction.resp)
            elif transaction.policy == POLICY_IN_ORDER:
                self._answer_exec(transaction, output)
                self._count_commands(session, transaction, elapsed)
            else:
                batches.counts.count_call(transaction.command, elapsed)
                self._answer(transaction, output)
                if unlikely(<int64_t>(elapsed // 1000) >= batches.slow_us):
                    batches.note_slow(
                        session, transaction.command, self._arguments(transaction), elapsed // 1000)
        if asks_for_values(transaction.policy):
            for i in range(transaction.count):
                replied += transaction.participants[i].reply.tail.used
            self._note_reply(replied)
        self._forget_replies(transaction)
        session.complete_pending(sequence)
        return self._end_if_done(transaction)

    cdef int _end_watches(self, Transaction *transaction, Session session) except -1:
        """End the client's watches if the transaction ends without a COMMIT."""
        cdef uint32_t i
        for i in range(transaction.count if transaction.phase == PHASE_LOCKING else 0):
            if transaction.participants[i].watches:
                self.batches.host.unwatch(session, transaction.participants[i].shard)
        return 0

    cdef int _end_if_done(self, Transaction *transaction) except -1:
        """Keep the memory for another once all locks are known to be let go."""
        if unlikely(transaction.given_up):
            if transaction.unanswered == 0 and transaction.releases == 0:
                self._forget_replies(transaction)
                self._give_back(transaction)
        elif transaction.phase == PHASE_ENDING and transaction.releases == 0:
            self.open -= 1
            self.asking -= asks_for_values(transaction.policy)
            self._give_back(transaction)
        return 0

    cdef void _forget_replies(self, Transaction *transaction) noexcept:
        cdef uint32_t i
        for i in range(transaction.count):
            transaction.participants[i].reply.tail.used = 0
            if (
                transaction.participants[i].reply.tail.size > <size_t>BULK_BYTES_MIN
                or transaction.participants[i].reply.first != NULL
            ):
                output_free(&transaction.participants[i].reply)

    def give_up(self):
        """Answer those that wait for a shard which can't take part now. O(transactions)"""
        cdef Transaction *transaction
        cdef Participant *participant
        cdef uint32_t i, j
        for i in range(self.made):
            transaction = self.all[i]
            if transaction.given_up or not (
                transaction.phase == PHASE_READING or transaction.phase == PHASE_LOCKING
                or (transaction.phase == PHASE_RUNNING and not transaction.writes)
            ):
                continue
            for j in range(transaction.count):
                participant = &transaction.participants[j]
                if participant.asked and (absence := self.batches.absence(participant.shard)) is not None:
                    self._give_up(transaction, absence)
                    break
        self.wake()

    cdef int _give_up(self, Transaction *transaction, bytes absence) except -1:
        """Answer the client, and let go, also of what is only asked for. The shards' answers are for nobody."""
        cdef Session session = <Session>self.batches.slots[transaction.client]
        cdef Participant *participant
        cdef uint32_t sequence = transaction.sequence
        cdef uint32_t i
        transaction.given_up = True
        self._end_watches(transaction, session)
        self.open -= 1
        self.asking -= asks_for_values(transaction.policy)
        if not session.state & STATE_CLOSED:
            self._answer_absence(
                transaction, NULL if ring_at(&session.ring, sequence).muted else session.output_for(sequence),
                absence)
        session.complete_pending(sequence)
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            participant.granted |= participant.asked and transaction.phase == PHASE_LOCKING
            self._release(transaction, participant)
        return 0

    cdef bint wake(self) except -1:
        cdef Session session
        cdef bint woken = False
        while self.waiting and self._may_begin(POLICY_INTERLEAVE):
            session = self.waiting.popleft()
            if session.state & STATE_CLOSED:
                continue
            woken = True
            session.state &= ~STATE_SHARD_FULL
            session.resume()
        return woken

    # -- replies

    cdef int _check_reply(self, const Transaction *transaction, Participant *participant,
                          const char *data) except -1:
        """Find out what can't be right while it is known whose it is. O(bytes)"""
        cdef size_t n = participant.reply.tail.used
        cdef size_t end = 0
        cdef int64_t number = 0
        if unlikely(participant.items == 0 and n == participant.begin):
            return 0
        if unlikely(n < participant.begin + 3 or data[n - 2] != c"\r" or data[n - 1] != c"\n"):
            raise EnvelopeError("empty reply")
        if transaction.policy == POLICY_IN_ORDER:
            end = participant.begin
            for number in range(participant.items):
                end = skip(data, n, end)
                if <Py_ssize_t>end < 0:
                    break
            if end != n:
                raise EnvelopeError("reply count does not match the command count")
            return 0
        if unlikely(data[participant.begin] == c"-"):
            return 0
        if transaction.policy == POLICY_SUM:
            if not read_number(data, participant.begin, n, c":", &number, &end) or end != n:
                raise EnvelopeError("expected an integer reply")
            return 0
        if transaction.policy == POLICY_SUCCEEDED:
            return 0
        if (
            not read_number(data, participant.begin, n, c"*", &number, &participant.cursor)
            or number != participant.items
        ):
            raise EnvelopeError("reply length does not match the key count")
        end = participant.cursor
        while number:
            end = element_end(data, end, n)
            if end == 0:
                break
            number -= 1
        if end != n:
            raise EnvelopeError("expected bulk string replies")
        return 0

    cdef int _answer(self, Transaction *transaction, Output *output) except -1:
        """Make one reply of those of the parts; without an output, only count an error. O(bytes)"""
        cdef Participant *participant
        cdef const char *data
        cdef int64_t total = 0, number = 0
        cdef uint32_t i
        cdef size_t n, end = 0
        cdef char head[HEAD_BYTES_MAX]
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            data = participant.reply.tail.data + participant.begin
            n = participant.reply.tail.used - participant.begin
            if unlikely(data[0] == c"-"):
                self.batches.counts.count_failure(
                    transaction.command, PyBytes_FromStringAndSize(data + 1, n - 3))
                if output != NULL:
                    buffer_append(&output.tail, data, n)
                return 0
            if transaction.policy == POLICY_SUM:
                read_number(data, 0, n, c":", &number, &end)
                total += number
        if transaction.policy == POLICY_INTERLEAVE:
            return self._interleave(transaction, output)
        if output == NULL:
            return 0
        if transaction.policy == POLICY_SUM:
            buffer_append(&output.tail, head, write_head(head, c":", <uint64_t>total))
        else:
            participant = &transaction.participants[0]
            buffer_append(&output.tail, participant.reply.tail.data + participant.begin,
                          participant.reply.tail.used - participant.begin)
        return 0

    cdef int _interleave(self, Transaction *transaction, Output *output) except -1:
        """Elements of all arrays in the order of the keys."""
        cdef Participant *participant
        cdef const Buffer *reply
        cdef size_t total = HEAD_BYTES_MAX, end
        cdef uint32_t i
        cdef char *target
        cdef Place place
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            total += participant.reply.tail.used - participant.cursor
        if output == NULL:
            return 0
        target = begin_piece(output, total, &place)
        place.used = write_head(target, c"*", transaction.items)
        for i in range(transaction.items):
            participant = &transaction.participants[transaction.owners[i]]
            reply = &participant.reply.tail
            end = element_end(reply.data, participant.cursor, reply.used)
            memcpy(target + place.used, reply.data + participant.cursor, end - participant.cursor)
            place.used += end - participant.cursor
            participant.cursor = end
        end_piece(output, &place)
        return 0

    cdef int _answer_absence(self, Transaction *transaction, Output *output, bytes message) except -1:
        """A shard has died, or can't take part now, before anything was decided."""
        if transaction.policy == POLICY_IN_ORDER:
            message = EXEC_ABORTED + message
        else:
            self.batches.counts.count_call(transaction.command, 0)
        self.batches.counts.count_failure(transaction.command, message)
        if output != NULL:
            reply_error(&output.tail, PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))
        return 0

    cdef int _answer_exec(self, Transaction *transaction, Output *output) except -1:
        """All replies in the order of the commands. O(bytes)"""
        cdef Participant *participant
        cdef const Buffer *reply
        cdef size_t total = HEAD_BYTES_MAX, end
        cdef uint32_t i
        cdef char *target
        cdef Place place
        if output == NULL:
            return 0
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            participant.cursor = participant.begin
            total += participant.reply.tail.used - participant.begin
        target = begin_piece(output, total, &place)
        place.used = write_head(target, c"*", transaction.items)
        for i in range(transaction.items):
            participant = &transaction.participants[transaction.owners[i]]
            reply = &participant.reply.tail
            end = <size_t>skip(reply.data, reply.used, participant.cursor)
            memcpy(target + place.used, reply.data + participant.cursor, end - participant.cursor)
            place.used += end - participant.cursor
            participant.cursor = end
        end_piece(output, &place)
        return 0

    cdef int _count_commands(self, Session session, Transaction *transaction, uint64_t elapsed) except -1:
        """Count each command of an EXEC, as if all had taken the same time. O(bytes)"""
        cdef Batches batches = self.batches
        cdef Participant *participant
        cdef const Buffer *reply
        cdef const CommandHeader *header
        cdef uint64_t share = elapsed // transaction.items
        cdef bint slow = <int64_t>(share // 1000) >= batches.slow_us
        cdef uint32_t i, j
        cdef size_t at, end, raw
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            reply = &participant.reply.tail
            header = <const CommandHeader *>transaction.headers.data + participant.first
            at = participant.begin
            raw = participant.part_at
            for j in range(participant.items):
                batches.counts.count_call(header.id, share)
                end = <size_t>skip(reply.data, reply.used, at)
                if unlikely(reply.data[at] == c"-"):
                    batches.counts.count_failure(
                        header.id, PyBytes_FromStringAndSize(reply.data + at + 1, end - at - 3))
                if unlikely(slow):
                    batches.note_slow(
                        session, header.id, split_command(transaction.parts.data + raw), share // 1000)
                at = end
                raw += header.length
                header += 1
        return 0

    cdef list _arguments(self, Transaction *transaction):
        """The command's arguments, put together again from its parts. O(arguments)"""
        cdef list arguments = []
        cdef Participant *participant
        cdef const char *data = transaction.parts.data
        cdef uint32_t i, word, step = 1
        cdef int64_t count = 0
        cdef size_t at = 0, end
        for i in range(transaction.count):
            participant = &transaction.participants[i]
            read_number(data, participant.part_at, transaction.parts.used, c"*", &count, &participant.cursor)
            step = <uint32_t>(count - 1) // participant.items
            end = element_end(data, participant.cursor, transaction.parts.used)
            if not arguments:
                read_number(data, participant.cursor, end, c"$", &count, &at)
                arguments.append(PyBytes_FromStringAndSize(data + at, count))
            participant.cursor = end
        for i in range(transaction.items):
            participant = &transaction.participants[transaction.owners[i]]
            for word in range(step):
                end = element_end(data, participant.cursor, transaction.parts.used)
                read_number(data, participant.cursor, end, c"$", &count, &at)
                arguments.append(PyBytes_FromStringAndSize(data + at, count))
                participant.cursor = end
        return arguments

    def check(self):
        """Raise AssertionError if an invariant is broken. O(transactions)"""
        cdef uint32_t i, j, open = 0, asking = 0, given_up = 0, free = 0, unanswered, releases
        cdef Transaction *transaction = self.free
        while transaction != NULL:
            assert transaction.phase == PHASE_FREE
            free += 1
            transaction = transaction.next
        for i in range(self.made):
            transaction = self.all[i]
            assert self.by_slot[transaction.slot] == transaction
            assert self.batches.slots[transaction.slot] == NULL
            if transaction.phase == PHASE_FREE:
                continue
            open += not transaction.given_up
            given_up += transaction.given_up
            unanswered = releases = 0
            for j in range(transaction.count):
                unanswered += transaction.participants[j].asked
                releases += transaction.participants[j].releases
            assert unanswered == transaction.unanswered
            assert releases == transaction.releases
            assert unanswered or transaction.phase == PHASE_ENDING or transaction.given_up
            asking += not transaction.given_up and asks_for_values(transaction.policy)
        assert open == self.open and asking == self.asking
        assert open + given_up + free == self.made
