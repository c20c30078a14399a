"""Execute runs and send their replies; the contract is in answers.pxd."""

from actors.ipc.pressure import PRESSURE
from protocol.commands import F, Place
from protocol.errors import OVERSIZE_REPLY

cimport cython
from libc.stdint cimport UINT32_MAX, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, memset

from actors.ipc.loans cimport LOANS_MAX, Loan, Loans, loans_add, loans_release
from actors.ipc.mailbox cimport Link, release_function, release_memory
from actors.ipc.pieces cimport Joiner, release_pages
from actors.ipc.pressure_level cimport holds_back, level_in, window_bytes
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.counters cimport COUNTER_START
from protocol.envelope cimport (
    FORWARDS, INVALIDATIONS, MESSAGE_CLAIM, MESSAGE_FORWARD, MESSAGE_REPLIES,
    PART_BLOCKED, PART_BULK, PART_DONE, PART_ELSEWHERE, PART_PARKED, PART_SLOW, PART_UNBLOCKED,
    BULK_BYTES_MIN, RUN_BULK,
    RUN_ATOMIC, RUN_INTERNAL, RUN_MULTI, RUN_REPLY_OFF, RUN_TRANSACTION, UNREAD_BYTES_MAX,
    ClaimHeader, CommandHeader, ForwardHeader, PartHeader, ReplyHeader, RunHeader,
    TransactionHeader, may_defer,
)
from protocol.backpressure cimport PART_SUSPENDED
from protocol.native cimport out_of_memory, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob, observed
from protocol.numbers cimport parse_int64
from protocol.oversize cimport OVERSIZE_BYTES_MIN, PART_OVERSIZE, REPLY_FOR_CLIENT, RUN_FOR_CLIENT
from protocol.part_times cimport SLOW_COMMANDS_MAX, TIME_UNIT_NS, SlowCommand
from protocol.reply cimport reply_error, reply_header, reply_null_array
from protocol.reply_pieces cimport PIECE_BYTES, unread_bytes
from protocol.table cimport CommandSpec
from sessions.cluster.gate cimport Gate
from shards.execution.batch.fanout cimport SharedReply, share_reply
from shards.execution.batch.outgoing cimport Outgoing, Outlet
from shards.execution.batch.script_blocks cimport run_tentatively, tentative_count
from shards.execution.call.exec_time cimport time_exec
from shards.execution.call.runner cimport (
    GUARD_MEMORY, RAN_BLOB, RAN_BLOCKED, RAN_ELSEWHERE, RAN_SLOW, RAN_UNBLOCKED, Call, Runner,
    lease_stamp, load_client, load_key, parse_command,
)
from shards.execution.call.serving cimport Answerer, Serving, has_notes
from shards.execution.state.tracking cimport Told, Tracking, TrackingTable, note_all
from shards.execution.state.waiting cimport Transaction, headers_of, label_of
from shards.execution.state.watches cimport Watches
from shards.inspect.request_sampler cimport RequestSampler
from shards.keyspace.keyspace cimport Blob, Key, blob_release
from shards.lane.channels cimport Member
from shards.lane.effects cimport effects_begin, effects_end
from shards.memory.allocation cimport drop_pages
from shards.memory.blob cimport blob_retain

cdef extern from *:
    """
    #define PIECES_DECREMENT(p) __atomic_sub_fetch((p), 1, __ATOMIC_ACQ_REL)
    """
    size_t decrement "PIECES_DECREMENT"(size_t *count) noexcept nogil

cdef struct Pieces:                         # of one reply; ZeroMQ's I/O thread releases them
    char *memory
    size_t left

cdef enum:
    PART_BYTES_MAX = 1 << 30
    OUT_KEEP_BYTES = 1 << 20
    EXECUTED_BYTES_MAX = 1 << 20            # of a large block: then their pages are freed
    EVICT_AHEAD_BYTES_MIN = 4 << 20         # of a block's writes
    PIECES_MIN = 8                          # with fewer, only a long read's reply is split
    NOTABLE_NS = 100_000                    # a command of an EXEC gets its own time from here on
    INVALIDATIONS_UNREAD_MAX = 64 << 20     # with more unread, a worker must flush its caches later
    FORWARDED_BYTES_MAX = 64 << 20          # with more unread, a worker gets no published messages

cdef Knob OUT_BYTES_MAX = knob("reply-message-bytes", 256 << 10, lowest=128)
# Up to here, copying a reply costs less than waking the bulk link's threads.
cdef Knob INLINE_BYTES_MAX = knob("bulk-reply-bytes", 512 << 10, lowest=128)
# From here on, equal replies to blocked clients share their memory once they fill a message.
cdef Knob SHARED_BYTES_MIN = knob("shared-reply-bytes", 8 << 10, lowest=32)

cdef uint8_t PLACE_SESSION = Place.SESSION.value
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAG_WRITE_OR_SCRIPT = F.WRITE | F.NO_MANDATORY_KEYS
cdef bytes OVERSIZE = OVERSIZE_REPLY


@cython.final
cdef class Peer:
    def __cinit__(self, Link link, Link bulk_link, uint32_t number):
        self.link = link
        self.outlet = Outlet(link, number)
        self.bulk_link = bulk_link
        self.joiner = Joiner()
        self.bulk_sent = self.bulk_received = COUNTER_START
        self.burst = []
        self.returned = {}
        self.runs = {}
        self.suspended = set()
        self.replied = {}
        self.arrived = {}

    def __dealloc__(self):
        buffer_free(&self.served)


# Framing and sending

cdef inline void clear(Buffer *buffer) noexcept:
    buffer.used = 0
    if buffer.size > OUT_KEEP_BYTES:
        buffer_free(buffer)


cdef inline void begin_message(Answers answers) noexcept:
    """Reserve the header of the reply message, unless it has been begun."""
    if answers.out.used == 0:
        loans_release(&answers.loans)   # if the last one was not sent
        buffer_reserve(&answers.out, sizeof(ReplyHeader))
        answers.out.used = sizeof(ReplyHeader)
        answers.parts = 0
        answers.bulk_bytes = 0
        answers.cut_at = answers.out_bytes_max


cdef inline ReplyHeader header_for(Answers answers, uint32_t parts) noexcept:
    return ReplyHeader(kind=MESSAGE_REPLIES, reserved=0, messages=0, epoch=answers.epoch,
                       parts=parts, durable=answers.durable, position=answers.store.position)


cdef void append_entries(Buffer *out, uint32_t client, Buffer *entries) noexcept:
    """Move FORWARDS or INVALIDATIONS entries into a part of their own."""
    cdef PartHeader part
    memset(&part, 0, sizeof(part))
    part.client = client
    part.bytes = <uint32_t>entries.used
    buffer_append(out, &part, sizeof(part))
    buffer_append(out, entries.data, entries.used)
    clear(entries)


cdef int send_to(Answers answers, Peer peer, const void *data, size_t n, bint is_push,
                 Loans *loans=NULL) except -1:
    if peer.link is not None:
        peer.unread += answers.outgoing.send(peer.outlet, <const char *>data, n, is_push, loans)
        # A worker acknowledges each quarter of the limit, so it ends a stall at that point too.
        peer.stalled |= peer.unread > (
            answers.unread_bytes_max >> (2 if holds_back(answers.level) else 0))
    return 0


cdef bint joins_replies(Answers answers, Peer peer) except -1:
    """Whether a reply message is about to go to this peer. If so, parts may be appended to it."""
    if not (answers.out.used or answers.taken) or peer is not peer_of(answers, answers.out_link):
        return False
    begin_message(answers)
    return True


cdef int send_alone(Answers answers, Peer peer, const void *header, size_t n,
                    const Buffer *body) except -1:
    buffer_append(&answers.message, header, n)
    buffer_append(&answers.message, body.data, body.used)
    try:
        send_to(answers, peer, answers.message.data, answers.message.used, True)
    finally:
        clear(&answers.message)
    return 0


cdef int send_claims(Answers answers) except -1:
    cdef ClaimHeader header
    cdef Peer peer
    cdef bytes reply, message
    memset(&header, 0, sizeof(header))
    header.kind = MESSAGE_CLAIM
    header.epoch = answers.epoch
    claims, answers.claims = answers.claims, []
    for peer, header.id, reply in claims:
        message = (<const char *>&header)[:sizeof(header)] + reply
        send_to(answers, peer, <const char *>message, len(message), False)
    return 0


cdef int send_published(Answers answers) except -1:
    cdef ForwardHeader header
    cdef Member *member
    cdef Peer peer
    cdef uint32_t i
    memset(&header, 0, sizeof(header))
    header.kind = MESSAGE_FORWARD
    header.epoch = answers.epoch
    answers.channels.due = False
    for i in range(answers.channels.count):
        member = &answers.channels.members[i]
        if not member.due:
            continue
        member.due = False
        peer = peer_of(answers, i) if i < <uint32_t>len(answers.peers) else None
        if peer is not None and peer.link is not None:
            if joins_replies(answers, peer):
                append_entries(&answers.out, FORWARDS, &member.out)
                answers.parts += 1
            else:
                send_alone(answers, peer, &header, sizeof(header), &member.out)
            # A worker that does not read loses messages. It never holds up publishers.
            member.overrun |= peer.unread > FORWARDED_BYTES_MAX
        clear(&member.out)
    return 0


cdef Buffer *add_served(Answers answers, Peer peer) except NULL:
    """Count one more part in `peer.served`, and return that buffer."""
    if peer.served_parts == 0:
        answers.served_peers.append(peer)
    peer.served_parts += 1
    return &peer.served


cdef int send_replies(Answers answers) except -1:
    """Send the reply message under construction."""
    begin_message(answers)      # if all its runs are parked, the worker still learns of `taken`
    if unlikely(answers.runner.guards & GUARD_MEMORY):
        answers.runner.memory_limit.publish()
    cdef ReplyHeader *header = <ReplyHeader *>answers.out.data
    header[0] = header_for(answers, answers.parts)
    header.messages = answers.taken
    answers.taken = 0
    # A wake-up probably follows, and can share the message.
    cdef bint holds = len(answers.claims) or (
        unlikely(answers.serving.table.claimants) and len(answers.serving.locks.granted))
    send_to(answers, peer_of(answers, answers.out_link), answers.out.data, answers.out.used, holds,
            &answers.loans if unlikely(answers.loans.count) else NULL)
    loans_release(&answers.loans)   # if the worker has gone
    clear(&answers.out)
    return 0


cdef int send_burst(Answers answers, Peer peer) except -1:
    """Send each shared reply in a message of its own, behind the peer's other replies."""
    cdef ReplyHeader header
    cdef SharedReply reply
    cdef Loans loans
    cdef bytes earlier
    cdef uint32_t parts
    if joins_replies(answers, peer):
        send_replies(answers)
    burst, peer.burst = peer.burst, []
    peer.served_parts -= peer.burst_parts
    peer.burst_parts = loans.count = 0
    for parts, earlier, reply in burst:
        header = header_for(answers, parts)
        buffer_append(&answers.message, &header, sizeof(header))
        buffer_append(&answers.message, <const char *>earlier, len(earlier))
        blob_retain(reply.blob)
        lend_blob(&answers.message, &loans, reply.blob, reply.blob.length - 1)
        buffer_append(&answers.message, reply.blob.data + reply.blob.length - 1, 1)
        try:
            send_to(answers, peer, answers.message.data, answers.message.used, True, &loans)
        finally:
            loans_release(&loans)
            clear(&answers.message)
    return 0


cdef int send_served(Answers answers) except -1:
    cdef ReplyHeader header
    cdef Peer peer
    peers, answers.served_peers = answers.served_peers, []
    answers.last_shared = None
    for peer in peers:
        if unlikely(len(peer.burst) > 0):
            send_burst(answers, peer)
            if peer.served_parts == 0:
                continue
        if joins_replies(answers, peer):
            buffer_append(&answers.out, peer.served.data, peer.served.used)
            answers.parts += peer.served_parts
        else:
            header = header_for(answers, peer.served_parts)
            send_alone(answers, peer, &header, sizeof(header), &peer.served)
        peer.served_parts = 0
        clear(&peer.served)
    return 0


cdef bint fills_window(Answers answers) noexcept:
    """Charge a full message to the client that has filled it. Return whether to suspend that."""
    if not may_defer(&answers.run) or answers.runner.timeline is None:
        return False
    cdef dict replied = peer_of(answers, answers.out_link).replied
    cdef size_t size = replied.pop(answers.run.client, 0) + answers.out.used + answers.bulk_bytes
    if holds_back(answers.level) or size >= window_bytes(answers.level):
        return True
    replied[answers.run.client] = size
    return False


cdef void suspend_client(Answers answers) noexcept:
    """Suspend the client of the part that was just closed."""
    (<PartHeader *>(answers.out.data + answers.part_at)).flags |= PART_SUSPENDED
    peer_of(answers, answers.out_link).suspended.add(answers.run.client)


# Execution times

cdef inline void note_time(Answers answers, uint64_t elapsed) noexcept:
    cdef Runner runner = answers.runner
    cdef SlowCommand slow = SlowCommand(
        answers.run_executed, <uint64_t>(elapsed * runner.ns_per_tick))
    answers.part_ticks += elapsed
    answers.run_executed += 1
    if (unlikely(slow.nanoseconds >= NOTABLE_NS or elapsed >= runner.slow_ticks)
            and answers.run.flags & (RUN_MULTI | RUN_REPLY_OFF) == RUN_MULTI
            and answers.slow_commands.used < SLOW_COMMANDS_MAX * sizeof(slow)):
        buffer_append(&answers.slow_commands, &slow, sizeof(slow))


cdef void add_times(Answers answers, PartHeader *part) noexcept:
    cdef uint16_t count = answers.slow_commands.used // sizeof(SlowCommand)
    if answers.runner.monitor is not None:
        part.bulk = <uint32_t>min(
            answers.part_ticks * answers.runner.ns_per_tick / <int>TIME_UNIT_NS, <double>UINT32_MAX)
        if unlikely(count):
            memcpy(&part.reserved[0], &count, sizeof(count))
            buffer_append(&answers.out, answers.slow_commands.data, answers.slow_commands.used)
            part.bytes += answers.slow_commands.used
    answers.part_ticks = answers.slow_commands.used = 0


# Large replies

cdef void release_blob(void *data, void *hint) noexcept nogil:
    blob_release(<Blob *>hint)


cdef void lend_blob(Buffer *message, Loans *loans, Blob *blob, size_t n) noexcept:
    """Append a gap for the first n bytes of a blob. The loan takes over a reference."""
    buffer_reserve(message, n + 2)      # with a line end, so that growing does not copy the gap
    loans_add(loans, Loan(message.used, <char *>blob.data, n, release_blob, blob))
    message.used += n


cdef int send_bulk(Answers answers, Peer peer, char *data, size_t n, release_function release,
                   void *hint) except -1:
    peer.bulk_link.send_owned(data, n, release, hint)
    peer.bulk_sent += 1
    peer.unread += unread_bytes(n)
    answers.unpolled_bulk.add(peer.outlet.number)
    return 0


cdef int send_bulk_copy(Answers answers, Peer peer, const char *data, size_t n) except -1:
    cdef char *copy = <char *>malloc(n)
    if copy == NULL:
        out_of_memory(n)
    memcpy(copy, data, n)
    return send_bulk(answers, peer, copy, n, release_memory, copy)


cdef void continue_after_bulk(Answers answers, Peer peer, size_t n) noexcept:
    """End the open part with the n bytes just sent on the bulk link, and open the next one."""
    answers.close_part(PART_PARKED, True)
    answers.bulk_bytes += n
    if answers.bulk_bytes > answers.out_bytes_max:
        answers.cut_at = 0      # the worker cannot use these bytes until it has their part
    answers.open_part(&answers.run)


cdef void release_piece(void *data, void *hint) noexcept nogil:
    cdef Pieces *pieces = <Pieces *>hint
    drop_pages(<char *>data, <char *>data + PIECE_BYTES.value)
    if decrement(&pieces.left) == 0:
        free(pieces.memory)
        free(pieces)


cdef int send_memory(Answers answers, Peer peer, char *memory, size_t start, size_t n,
                     bint may_split) except -1:
    """Send n bytes of an allocation as part of the open run's replies, and then free it."""
    if not (may_split and exceeds(n // 2, PIECE_BYTES)):
        send_bulk(answers, peer, memory + start, n, release_memory, memory)
        continue_after_bulk(answers, peer, n)
        return 0
    cdef size_t left, size, count = (n - 1) // PIECE_BYTES.value
    cdef Pieces *pieces = <Pieces *>malloc(sizeof(Pieces))
    if pieces == NULL:
        out_of_memory(sizeof(Pieces))
    pieces[0] = Pieces(memory, count)
    for left in range(count, 0, -1):
        size = PIECE_BYTES.value if left > 1 else n
        send_bulk(answers, peer, memory + start, size, release_piece, pieces)
        continue_after_bulk(answers, peer, size)
        start += size
        n -= size
    return 0


cdef int append_owned(Answers answers, Buffer *buffer) except -1:
    cdef Peer peer = peer_of(answers, answers.out_link)
    cdef Buffer taken = buffer[0]
    if taken.used <= answers.inline_bytes_max:
        buffer_append(&answers.out, taken.data, taken.used)
        return 0
    buffer[0] = Buffer(NULL, 0, 0)
    return send_memory(answers, peer, taken.data, 0, taken.used, True)


cdef bint is_oversize(Answers answers, size_t n) except -1:
    """Whether the last reply is on its way to a client that cannot take it."""
    cdef const CommandSpec *spec = &answers.runner.table.specs[answers.call.id]
    if n <= OVERSIZE_BYTES_MIN or not spec.flags & FLAG_READONLY:
        return False
    if answers.run.flags & (RUN_INTERNAL | RUN_TRANSACTION) and not (
            answers.run.flags & RUN_FOR_CLIENT and answers.call.keyed):
        return False
    return 0 < answers.runner.context.settings.reply_bytes_max <= n


cdef void reply_oversize(Answers answers) noexcept:
    buffer_append(&answers.out, <const char *>OVERSIZE, len(OVERSIZE))
    answers.close_part(PART_PARKED, False)
    (<PartHeader *>(answers.out.data + answers.part_at)).flags |= PART_OVERSIZE
    answers.open_part(&answers.run)


cdef int execute_limited(Answers answers, const CommandHeader *header, const Key *key,
                         const char *raw, size_t *total) except -1:
    cdef size_t start = answers.out.used, bulk_bytes = answers.bulk_bytes
    if not (header.key_offset and answers.runner.table.specs[header.id].flags & FLAG_READONLY):
        return answers.execute(header, key, raw)
    answers.call.id, answers.call.keyed = header.id, True
    if answers.run.flags & RUN_REPLY_OFF or not is_oversize(answers, total[0]):
        answers.execute(header, key, raw)
        if not answers.run.flags & RUN_REPLY_OFF:
            total[0] += answers.out.used - start + answers.bulk_bytes - bulk_bytes
        return 0
    answers.run.flags |= RUN_REPLY_OFF
    answers.execute(header, key, raw)
    answers.run.flags &= ~RUN_REPLY_OFF
    answers.out.used = start
    reply_oversize(answers)
    return 0


cdef int send_large_reply(Answers answers, size_t start) except -1:
    """Move the last reply, which begins at `start`, to the bulk link."""
    cdef Peer peer = peer_of(answers, answers.out_link)
    cdef size_t n = answers.out.used - start
    cdef char *memory
    answers.out.used = start
    if answers.run.flags & RUN_REPLY_OFF:
        return 0
    if is_oversize(answers, n):
        reply_oversize(answers)
    elif n > max(start, <size_t>OUT_KEEP_BYTES):    # copy what precedes it instead
        memory = answers.out.data
        answers.out = Buffer(NULL, 0, 0)
        buffer_append(&answers.out, memory, start)
        # A worker would have to join the pieces of a reply to one of its own requests.
        send_memory(answers, peer, memory, start, n,
                    n > PIECES_MIN * PIECE_BYTES.value and not answers.run.flags & RUN_INTERNAL)
    else:
        send_bulk_copy(answers, peer, answers.out.data + start, n)
        continue_after_bulk(answers, peer, n)
    return 0


cdef int send_blob(Answers answers) except -1:
    """Send the payload of a RAN_BLOB reply. Neither link copies it."""
    cdef Peer peer = peer_of(answers, answers.out_link)
    cdef Blob *blob = answers.runner.shard.blob
    cdef size_t n = blob.length     # a copy, as it may be released as soon as it is sent
    answers.runner.shard.blob = NULL
    if unlikely(answers.run.flags & RUN_REPLY_OFF):
        blob_release(blob)
        return 0
    if n > answers.inline_bytes_max:
        send_bulk(answers, peer, <char *>blob.data, n, release_blob, blob)
        continue_after_bulk(answers, peer, n)
    elif answers.loans.count < LOANS_MAX:
        lend_blob(&answers.out, &answers.loans, blob, n)
    else:
        buffer_append(&answers.out, blob.data, n)
        blob_release(blob)
    buffer_append(&answers.out, b"\r\n", 2)
    return 0


# Client-side caching

cdef int invalidate(Answers answers) except -1:
    """Queue each worker's invalidations behind all replies to it so far.

    They directly follow the current reply if that is for the same worker, and none of the
    worker's `served` parts is pending.
    """
    cdef TrackingTable *table = &answers.tracking.table
    cdef Buffer *entries
    cdef Peer peer
    cdef uint32_t i
    cdef bint opened = answers.part_open
    table.due = False
    table.later |= table.port.now.used != 0     # the port's clients get theirs with the next send
    for i in range(table.told_size):
        entries = &table.told[i].now
        if entries.used == 0:
            continue
        peer = peer_of(answers, i)
        # Muted replies may be discarded, and a BLOCKED or ELSEWHERE part must be the last.
        if (
            i != answers.out_link or peer.served_parts or answers.out.used == 0
            or answers.part_blocked or answers.part_elsewhere or answers.run.flags & RUN_REPLY_OFF
        ):
            append_entries(add_served(answers, peer), INVALIDATIONS, entries)
            continue
        if opened:
            answers.park_part()
        append_entries(&answers.out, INVALIDATIONS, entries)
        answers.parts += 1
        if opened:
            answers.open_part(&answers.run)
    return 0


cdef int invalidate_rest(Answers answers) except -1:
    """Queue all remaining invalidations, including broadcasts and those for the shard's port.

    A worker that is too far behind loses them, and is later told that everything has changed.
    """
    cdef TrackingTable *table = &answers.tracking.table
    cdef Told *told
    cdef uint32_t i
    cdef bint behind
    for i in range(table.told_size):
        told = &table.told[i]
        behind = peer_of(answers, i).unread > INVALIDATIONS_UNREAD_MAX
        if behind and (told.now.used or told.later.used):
            told.lost = True
            buffer_free(&told.now)
            buffer_free(&told.later)
        elif told.lost and not behind:
            told.lost = False
            note_all(told, 0, 0)
    invalidate(answers)
    table.later = False
    for i in range(table.told_size):
        told = &table.told[i]
        if told.later.used:
            append_entries(add_served(answers, peer_of(answers, i)), INVALIDATIONS, &told.later)
    told = &table.port
    if told.now.used or told.later.used:
        buffer_append(&told.now, told.later.data, told.later.used)
        data = told.now.data[:told.now.used]
        told.now.used = told.later.used = 0
        if answers.on_told is not None:
            answers.on_told(data)
    return 0


# Commands that are not executed

cdef bint follows_returned_script(Answers answers) except -1:
    """Whether the client sent the current run behind a command that has been handed back."""
    cdef dict returned = peer_of(answers, answers.out_link).returned
    return len(returned) != 0 and returned.get(answers.run.client) == answers.run.round


cdef int hand_back(Answers answers, const char *raw, size_t n) except -1:
    """Return a command to its worker, in a part without replies."""
    if not answers.part_elsewhere and answers.part_commands:
        answers.park_part()
        answers.open_part(&answers.run)
    answers.part_elsewhere = True
    buffer_append(&answers.out, raw, n)
    answers.part_commands += answers.counted
    return 0


cdef int select_database(Answers answers) except -1:
    """Execute a subtransaction's SELECT, which its coordinator has validated."""
    cdef int64_t database = 0
    parse_int64(answers.call.argv.args[1].data, answers.call.argv.args[1].length, &database)
    answers.run.database = answers.call.database = database
    buffer_append(&answers.out, b"+OK\r\n", 5)
    answers.part_commands += answers.counted
    return 0


cdef inline bint is_large_exec(const RunHeader *run) noexcept:
    return (run.bytes >= BULK_BYTES_MIN or run.flags & RUN_BULK) and not run.flags & RUN_TRANSACTION


cdef bytes reserve_disk_space(Runner runner, const RunHeader *run):
    """The error for an EXEC whose writes the AOF has no space for, or None."""
    cdef const CommandHeader *headers = headers_of(run)
    cdef size_t size = 0
    cdef uint32_t i, flags
    reserve = runner.context.settings.reserve_aof
    for i in range(run.commands if reserve is not None else 0):
        flags = runner.table.specs[headers[i].id].flags
        if flags & FLAG_WRITE_OR_SCRIPT and not flags & FLAG_READONLY:
            size += headers[i].length
    error = reserve(size) if size else b""
    return b"EXECABORT Transaction discarded because of: " + error if error else None


cdef int evict_for_exec(Runner runner, const RunHeader *run) except -1:
    """Nothing is evicted inside an EXEC. Redis evicts for a block too, while it is being queued."""
    cdef const CommandHeader *headers = headers_of(run)
    cdef size_t size = 0
    cdef uint32_t i, denies_oom = F.DENYOOM
    for i in range(run.commands):
        if runner.table.specs[headers[i].id].flags & denies_oom:
            size += headers[i].length
    if size >= EVICT_AHEAD_BYTES_MIN:
        runner.memory_limit.evict_ahead(size)
    return 0


cdef int sample_watches(Answers answers, uint64_t client_id) except -1:
    cdef RequestSampler sampler = answers.runner.context.settings.request_sampler
    if sampler is not None and sampler.is_recording():
        sampler.watched = answers.watches.keys_of(client_id)
    return 0


cdef bint aborts_exec(Answers answers, const RunHeader *run, const char *raw) except -1:
    """End an EXEC's watches. True: it was refused or a watched key changed, and is answered."""
    cdef size_t start = answers.out.used
    cdef bint changed = run.watches and not answers.watches.unchanged(run.client_id)
    cdef bytes error = None
    if run.cluster:
        error = (<Gate>answers.runner.gate).check_block(
            <const char *>headers_of(run), raw, run.commands, run.cluster,
            lease_stamp(answers.runner))
    if error is None and is_large_exec(run):
        error = reserve_disk_space(answers.runner, run)
    if run.watches:
        if error is None and not changed and run.commands:
            sample_watches(answers, run.client_id)
        answers.watches.unwatch(run.client_id)
    if error is not None:
        reply_error(&answers.out, error, len(error))
        answers.runner.note_rejected(answers.runner.table.table["EXEC"].id, &answers.out, start)
    elif changed:
        reply_null_array(&answers.out, run.resp)
    return error is not None or changed


@cython.final
cdef class Answers(Answerer):
    """The replies of one shard incarnation to its workers."""

    def __cinit__(self, Runner runner not None, uint32_t epoch):
        self.runner = runner
        self.store = runner.shard.store
        self.epoch = epoch
        self.counted = 1
        self.watches = Watches(runner.keyspace)
        runner.context.watches = self.watches
        self.tracking = Tracking(runner.keyspace)
        runner.memory_limit.count_also(self.tracking, &self.tracking.table.bytes)
        self.watches.tracking = self.tracking
        self.tracking.on_attached = runner.set_tracking
        runner.tracking = self.tracking
        runner.context.tracking = self.tracking
        self.channels = runner.context.channels
        self.pressure = PRESSURE.state
        self.level = level_in(self.pressure)
        self.peers = []
        self.outgoing = Outgoing()
        self.outgoing.store = self.store
        self.unpolled_bulk = set()
        self.claims = []
        self.served_peers = []
        self.serving = runner.context.serving = Serving(runner, self)
        self.out_bytes_max = self.cut_at = OUT_BYTES_MAX.value
        self.inline_bytes_max = INLINE_BYTES_MAX.value
        self.part_bytes_max = PART_BYTES_MAX
        self.unread_bytes_max = UNREAD_BYTES_MAX

    def __dealloc__(self):
        loans_release(&self.loans)
        buffer_free(&self.out)
        buffer_free(&self.message)
        buffer_free(&self.slow_commands)

    cdef uint32_t add_links(self, Link link, Link bulk_link) except? 0xFFFFFFFF:
        """A worker's two links; returns their number, maybe one that has become free."""
        cdef uint32_t i
        for i in range(len(self.peers)):
            if peer_of(self, i).link is None:
                break
        else:
            i = len(self.peers)
            self.peers.append(None)
        self.peers[i] = Peer(link, bulk_link, i)
        self.tracking.add_link(i)
        return i

    cdef int claim(self, uint32_t link, uint64_t id, bytes reply) except -1:
        if peer_of(self, link).link is None:
            return 0
        self.claims.append((peer_of(self, link), id, reply))
        if not self.part_open:
            self.send()
            send_claims(self)
        return 0

    cdef void open_part(self, const RunHeader *run) noexcept:
        begin_message(self)
        if run != &self.run:
            self.run = run[0]
            self.part_ticks = self.run_executed = self.slow_commands.used = 0
        load_client(&self.call, self.runner, run, self.out_link)
        if unlikely(run.flags & RUN_FOR_CLIENT):
            self.call.flags = run.flags & ~RUN_FOR_CLIENT | REPLY_FOR_CLIENT
        self.call.may_block = not run.flags & (
            RUN_INTERNAL | RUN_TRANSACTION | RUN_MULTI | RUN_ATOMIC)
        self.part_at = self.out.used
        buffer_reserve(&self.out, sizeof(PartHeader))
        self.out.used += sizeof(PartHeader)
        self.part_commands = 0
        self.part_open = True
        self.watches.link = self.out_link

    cdef void close_part(self, uint8_t status, bint has_bulk) noexcept:
        cdef PartHeader part
        if unlikely(self.run.flags & RUN_REPLY_OFF):
            self.out.used = self.part_at + sizeof(PartHeader)
        if unlikely(self.part_blocked):
            self.part_blocked = False
            status = PART_BLOCKED
        part.client = self.run.client
        part.sequence = self.run.sequence
        part.bytes = <uint32_t>(self.out.used - self.part_at - sizeof(PartHeader))
        part.bulk = peer_of(self, self.out_link).bulk_sent if unlikely(has_bulk) else 0
        part.commands = self.part_commands
        part.status = status
        part.flags = (PART_BULK if has_bulk else 0) | (PART_SLOW if self.part_slow else 0)
        if unlikely(self.part_elsewhere):
            self.part_elsewhere = False
            part.flags |= PART_ELSEWHERE
        self.part_slow = False
        part.reserved[0] = part.reserved[1] = 0
        if self.part_ticks and (
                status == PART_DONE or not (has_bulk or self.run.flags & RUN_INTERNAL)):
            add_times(self, &part)
        memcpy(self.out.data + self.part_at, &part, sizeof(PartHeader))
        self.parts += 1
        self.part_open = False
        # What is after a bulk reply ends it: both halves go in one message, or a death between
        # would leave the client with half a reply.
        if unlikely(observed(self.out.used > self.cut_at, OUT_BYTES_MAX) and status == PART_DONE):
            if fills_window(self):
                suspend_client(self)
            self.send()

    cdef int finish_part(self, bytes replies, uint32_t commands) except -1:
        """Append the last replies of a run, and close its part."""
        buffer_append(&self.out, <const char *>replies, len(replies))
        self.part_commands += commands
        self.close_part(PART_DONE, 0)
        return 0

    cdef void park_part(self) noexcept:
        """More of the run will come in later parts."""
        cdef bint has_replies = self.out.used > self.part_at + sizeof(PartHeader)
        if self.part_commands or self.part_slow or has_replies:
            self.close_part(PART_PARKED, 0)
        else:
            self.out.used = self.part_at    # the last reply has gone by the bulk link
            self.part_open = False

    cdef bint cut_part(self) except -1:
        """Send the run's replies so far. True: the run has to wait, and no part is open."""
        if self.run.flags & RUN_REPLY_OFF:
            self.out.used = self.part_at + sizeof(PartHeader)
            return False
        cdef bint suspends = fills_window(self)
        if suspends:
            self.close_part(PART_PARKED, 0)
            suspend_client(self)
        else:
            self.park_part()
        self.send()
        if suspends or peer_of(self, self.out_link).stalled:
            return True
        self.open_part(&self.run)
        return False

    cdef void split_part(self) noexcept:
        """Go on in another part, if this one has become long."""
        if unlikely(self.out.used - self.part_at > self.part_bytes_max):
            self.park_part()
            self.open_part(&self.run)

    cdef int send(self) except -1:
        """Send the replies made so far. A part that is open stays for the next message."""
        if self.part_open:
            return 0
        if unlikely(self.tracking.table.due or self.tracking.table.later):
            invalidate_rest(self)
        if unlikely(self.channels.due):
            self.channels.seal()
        if unlikely(len(self.served_peers) > 0):
            send_served(self)
        if unlikely(self.channels.due):
            send_published(self)
        if self.out.used or self.taken:
            send_replies(self)
        if unlikely(len(self.claims) > 0):
            send_claims(self)
        return 0

    cdef int execute(self, const CommandHeader *header, const Key *key, const char *raw) except -1:
        cdef Call *call = &self.call
        cdef size_t start = self.out.used
        cdef int ran
        if unlikely(self.run.round) and follows_returned_script(self):
            return hand_back(self, raw, header.length)
        parse_command(&self.runner.args, raw, header.length, &call.argv)
        call.argv.key = key[0]
        call.id = header.id
        call.keyed = header.key_offset != 0
        if unlikely(not call.keyed) and self.runner.table.specs[call.id].place == PLACE_SESSION:
            return select_database(self)
        call.argv.key.database = self.store.physical[call.database]
        cdef uint64_t begun = self.runner.begun
        ran = self.runner.run_one(call, &self.out)
        if unlikely(call.flags & RUN_INTERNAL):
            note_time(self, self.runner.begun - begun)
        else:
            self.part_ticks += self.runner.begun - begun
        self.part_commands += self.counted
        if unlikely(ran):
            self.part_slow |= ran & RAN_SLOW != 0   # whose it was, the worker knows
            if ran & RAN_BLOB:
                send_blob(self)
                start = self.out.used
            elif ran & (RAN_BLOCKED | RAN_ELSEWHERE) and self.run.round:
                self.part_commands -= self.counted
                self.runner.waiting = None
                peer_of(self, self.out_link).returned[self.run.client] = self.run.round
                hand_back(self, raw, header.length)
                start = self.out.used
            elif ran & RAN_BLOCKED:
                self.part_commands -= self.counted
                self.part_blocked = True
                self.serving.block(call, &self.run, self.out_link)
            elif ran & RAN_ELSEWHERE:
                self.part_elsewhere = True
        if unlikely(observed(self.out.used - start > self.inline_bytes_max, INLINE_BYTES_MAX)):
            send_large_reply(self, start)
        if unlikely(self.tracking.table.due) and self.counted:
            invalidate(self)
        if unlikely(has_notes(self.serving)) and self.counted:
            self.serve_waiters()
            if unlikely(self.tracking.table.due):
                invalidate(self)
        return 0

    cdef int serve_waiters(self) except -1:
        """Run those who wait for what has been made now; a transaction's are run at its end."""
        cdef Transaction transaction = self.runner.context.transaction
        if transaction is None:
            self.serving.serve(self.running)
        elif transaction.notes is None:
            transaction.notes = list(self.serving.take_notes())
        else:
            transaction.notes += self.serving.take_notes()
        return 0

    cdef int answer(self, uint32_t link, const RunHeader *run, const Buffer *reply,
                    int ran) except -1:
        """It goes with what its worker is sent next; a large one is on its way at once."""
        cdef Peer peer = peer_of(self, link)
        cdef PartHeader part
        cdef size_t n = 0 if run.flags & RUN_REPLY_OFF and not ran & RAN_ELSEWHERE else reply.used
        if peer.link is None:
            return 0
        memset(&part, 0, sizeof(part))
        part.client = run.client
        part.sequence = run.sequence
        part.bytes = <uint32_t>n
        part.commands = 1 if reply.used else 0
        part.status = PART_DONE
        part.flags = (
            (PART_SLOW if ran & RAN_SLOW else 0) | (PART_UNBLOCKED if ran & RAN_UNBLOCKED else 0)
            | (PART_ELSEWHERE if ran & RAN_ELSEWHERE else 0))
        cdef bint is_bulk = n > self.inline_bytes_max
        cdef bint is_shared = not ran & RAN_ELSEWHERE and (     # the worker parses that one
            is_bulk or exceeds(n, SHARED_BYTES_MIN) and (
                len(peer.burst) > 0 or peer.served.used + n > self.out_bytes_max))
        if is_shared:
            self.last_shared = share_reply(self.last_shared, reply.data, n)
        if is_shared and is_bulk:
            blob_retain(self.last_shared.blob)
            send_bulk(self, peer, <char *>self.last_shared.blob.data, n, release_blob,
                      self.last_shared.blob)
            part.bulk = peer.bulk_sent
            part.bytes = 0
            part.flags |= PART_BULK
        buffer_append(add_served(self, peer), &part, sizeof(part))
        if is_shared and not is_bulk:
            peer.burst.append((peer.served_parts - peer.burst_parts,
                               peer.served.data[:peer.served.used], self.last_shared))
            peer.burst_parts = peer.served_parts
            peer.served.used = 0
        else:
            buffer_append(&peer.served, reply.data, part.bytes)
        return 0

    cdef int execute_all(self, const RunHeader *run, const char *raw, bint frees=False) except -1:
        """Execute a run atomically, at one time and as one AOF record. O(commands)

        An EXEC is answered by one array. A one-phase write has a reply for each command.
        """
        cdef const TransactionHeader *label = label_of(run) if run.flags & RUN_TRANSACTION else NULL
        cdef const CommandHeader *headers = headers_of(run)
        cdef Key key
        cdef uint32_t i
        if self.runner.begun >= self.runner.next_ms_ticks:
            self.runner.tick(self.runner.begun)
        self.runner.request_us = 0
        cdef uint64_t next_ms_ticks = self.runner.next_ms_ticks
        self.runner.next_ms_ticks = <uint64_t>-1
        if unlikely(self.runner.guards & GUARD_MEMORY):
            if is_large_exec(run):
                evict_for_exec(self.runner, run)
            self.runner.memory_limit.make_room()    # the session has already refused OOM commands
        self.open_part(run)
        if unlikely(run.cluster or run.watches or is_large_exec(run)) and aborts_exec(
                self, run, raw):
            self.runner.next_ms_ticks = next_ms_ticks
            return self.finish_part(b"", 1)
        cdef size_t start = self.out.used
        cdef uint64_t begun = self.runner.begun
        cdef uint32_t tentative = 0
        cdef size_t read_bytes = 0
        cdef const char *kept = raw
        cdef int ran
        if label == NULL:
            reply_header(&self.out, c"*", run.commands)
            tentative = tentative_count(self.runner, run)
        self.counted = 0
        effects_begin(self.store, run.database, NULL, 0, 0, 0 if label == NULL else label.number)
        try:
            if unlikely(tentative):
                ran = run_tentatively(self.runner, &self.call, run, tentative, &raw, &self.out)
                self.part_slow |= ran & RAN_SLOW != 0
                if ran & RAN_ELSEWHERE:
                    self.part_elsewhere = True
                    self.out.used = start
                    tentative = run.commands
            for i in range(tentative, run.commands):
                load_key(&key, self.store, run.database, &headers[i], raw)
                execute_limited(self, &headers[i], &key, raw, &read_bytes)
                self.split_part()
                raw += headers[i].length
                if unlikely(frees) and raw - kept > EXECUTED_BYTES_MAX:
                    release_pages(kept, raw)
                    kept = raw
        finally:
            effects_end(self.store)
            self.counted = 1
            self.runner.next_ms_ticks = next_ms_ticks
        if label == NULL and not self.part_elsewhere:
            time_exec(self.runner, self.runner.begun - begun)
        self.finish_part(b"", 1)
        if unlikely(self.tracking.table.due):
            invalidate(self)
        if unlikely(has_notes(self.serving)):
            self.serve_waiters()
        return 0
