"""See transport.pxd."""

from greenlet import getcurrent

from protocol.knobs import knob
from router.worker.calls.fiber import wait
from router.worker.transactions.async_transaction import REFUSED
from router.worker.transactions.needs import LockConflict, NeedsMore
from router.worker.transactions.shard_client import ShardLost

cimport cython
from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.calls cimport (
    CALLS_CONFLICT, CALLS_TOO_LARGE, CALLS_WITH_LOCKS, CallHeader, ResultHeader,
)
from protocol.envelope cimport (
    RUN_LOCKS, RUN_NO_TOUCH, RUN_QUIET, RUN_REPLY_OFF, RUN_UNDO, CommandHeader,
)
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot
from router.worker.transactions.transaction cimport Participant
from sessions.buffers.queue cimport CommandQueue, add_command

# Of replies and growth, per shard and round trip, for calls that may stem from a wrong guess.
GUESSED_BYTES_MAX = knob("guessed-call-bytes", 64 << 20, lowest=512)

cdef enum:
    FIRST_BYTES = 256
    SHARED_BYTES_MIN = 512      # a smaller command is cheaper to copy than to refer to

cdef bytes CALLS = b"SHARDIS.CALLS"
cdef bytes CONFLICT = b":%d\r\n" % CALLS_CONFLICT, TOO_LARGE = b":%d\r\n" % CALLS_TOO_LARGE
cdef bytes WITH_LOCKS = b"%d" % CALLS_WITH_LOCKS, TIMELESS = b"\1\r\n"
cdef list JOIN = [b"SHARDIS.LOCK", b"try", b"keys"]


cdef bytes encode(list args):
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef bytes arg
    try:
        buffer_reserve(&out, FIRST_BYTES)
        reply_header(&out, c"*", len(args))
        for arg in args:
            reply_bulk(&out, arg, len(arg))
        return out.data[:out.used]
    finally:
        buffer_free(&out)


cdef int32_t shard_of(WorkerDispatcher dispatcher, bytes key) except -1:
    return dispatcher.owner[key_slot(key, len(key))]


@cython.final
@cython.no_gc
cdef class Call:
    pass


@cython.final
@cython.no_gc
cdef class Outbox:
    cdef Buffer calls
    cdef list large             # (offset in `calls`, command) for each large one; or None
    cdef list late_keys
    cdef bint joins             # the shard is not a participant yet
    cdef bytes reply
    cdef size_t at              # in `reply`

    def __dealloc__(self):
        buffer_free(&self.calls)

    cdef const char *read(self, size_t n) except NULL:
        if n > len(self.reply) - self.at:
            raise ValueError("malformed reply from a shard")
        self.at += n
        return <const char *>self.reply + self.at - n


cdef Outbox outbox_of(Transport self, shard):
    cdef Outbox outbox = self.outboxes.get(shard)
    if outbox is None:
        outbox = self.outboxes[shard] = Outbox.__new__(Outbox)
        outbox.late_keys = []
        buffer_reserve(&outbox.calls, FIRST_BYTES)
    return outbox


cdef CommandQueue request_of(Transport self, Outbox outbox, list options):
    cdef CommandQueue queue = CommandQueue.__new__(CommandQueue)
    cdef Buffer *raw = &queue.raw
    cdef bytes word
    if outbox.late_keys:
        options += [b"%d" % self.shards.time_us, *outbox.late_keys]
    buffer_reserve(raw, outbox.calls.used + FIRST_BYTES)
    reply_header(raw, c"*", 2 + len(options))
    reply_bulk(raw, CALLS, len(CALLS))
    reply_bulk(raw, outbox.calls.data, outbox.calls.used)
    for word in options:
        reply_bulk(raw, word, len(word))
    cdef CommandHeader header = CommandHeader(
        raw.used, 0, 0, self.dispatcher.table.find(CALLS, len(CALLS)), 0)
    buffer_append(&queue.headers, &header, sizeof(header))
    queue.count = 1
    return queue


cdef int share_redo(Participant participant, Outbox outbox) except -1:
    """Replace the copies of large commands in the last request's redo with the calls' own bytes."""
    cdef bytes request = participant.redo.pop(), raw
    cdef bytes head = b"%b\r\n$%d\r\n" % (CALLS, outbox.calls.used)
    cdef Py_ssize_t at = 0, offset, start = request.index(head) + len(head)
    for offset, raw in outbox.large:
        participant.redo += request[at:start + offset], raw
        at = start + offset + len(raw)
    participant.redo.append(request[at:])
    return 0


cdef bint run_with_locks(Transport self) except -1:
    """The first round trip. False: some shards ran their calls too early, and have rolled back."""
    cdef Outbox outbox
    cdef list early = []
    replies = wait(self.transaction.lock(self._send))
    self.shards.check_grants()
    for shard, outbox in self.outboxes.items():
        reply = replies[shard].pop()
        if self.transaction.granted_on_time(shard, is_timeless=reply.endswith(TIMELESS)):
            outbox.reply = reply
        else:
            early.append(shard)
    self.native.rollback(early)
    return not early


cdef int open_reply(Transport self, Outbox outbox) except -1:
    cdef bytes reply = outbox.reply
    if reply.startswith(b"$"):
        outbox.at = reply.index(b"\n") + 1
        return 0
    if reply == TOO_LARGE:
        self.shards.may_guess = False
        raise NeedsMore({})
    if reply == CONFLICT or (outbox.joins and reply.startswith(REFUSED)):
        raise LockConflict
    raise ShardLost


cdef int deliver(Transport self, Call call, Outbox outbox) except -1:
    cdef const ResultHeader *result = <const ResultHeader *>outbox.read(sizeof(ResultHeader))
    cdef bytes reply = outbox.read(result.reply_length)[:result.reply_length]
    self.growth += result.growth
    self.wakes |= result.wakes
    call.nanoseconds += result.nanoseconds
    if type(call.results) is list:
        (<list>call.results).append(reply)
    else:
        call.results = reply
    if result.events_length:
        if call.events is None:
            call.events = []
        call.events.append(outbox.read(result.events_length)[:result.events_length])
    return 0


@cython.final
cdef class Transport:
    def __cinit__(self, shards):
        self.shards = shards
        self.transaction = shards.transaction
        self.native = shards.transaction.core
        self.dispatcher = shards.dispatcher
        self.outboxes = {}
        self.parts = []

    cdef int lock(self, keys) except -1:
        cdef dict needed = self.shards.needs.keys, locks = self.transaction.locks
        cdef bint is_late = self.transaction.is_granted
        cdef list homes = [shard_of(self.dispatcher, key) for key in keys]
        cdef Outbox outbox
        if self.dispatcher.open_slots is not None:      # a key may be on either of two shards
            raise NeedsMore(dict.fromkeys(keys, True))
        for shard in homes:
            if shard not in locks and self.dispatcher.absence(shard) is not None:
                if not self.has_guesses:
                    raise NeedsMore(dict.fromkeys(keys, True))  # the retry reports the error
                self.shards.may_guess = False
                raise NeedsMore({})
        for key, shard in zip(keys, homes):
            if is_late:
                outbox = outbox_of(self, shard)
                outbox.joins |= shard not in locks
                outbox.late_keys.append(key)
            needed[key] = locks.setdefault(shard, {})[key] = True
        return 0

    cdef int add(self, Call call, int32_t shard, bytes raw, uint8_t mode,
                 uint32_t sequence) except -1:
        cdef Outbox outbox = outbox_of(self, shard)
        cdef CallHeader header = CallHeader(
            len(raw), sequence, call.database, call.resp, call.audience, mode)
        buffer_append(&outbox.calls, &header, sizeof(header))
        if len(raw) >= SHARED_BYTES_MIN:
            outbox.large = outbox.large or []
            outbox.large.append((outbox.calls.used, raw))
        buffer_append(&outbox.calls, <const char *>raw, len(raw))
        self.queued_bytes += sizeof(header) + len(raw)
        self.parts.append(call)
        self.parts.append(outbox)
        return 0

    def _send(self):
        cdef Outbox outbox
        cdef uint16_t flags = self.transaction.flags
        table = self.dispatcher.table
        limit = b"%d" % GUESSED_BYTES_MAX if self.has_guesses else b"0"
        no_position = b"0" if self.transaction.is_granted else WITH_LOCKS
        self.native.act_for(self.shards)
        self.native.caller.tracks = self.shards.session.tracks
        for shard, outbox in self.outboxes.items():
            if outbox.reply is not None:
                continue
            if outbox.joins:
                self.native.send(shard, RUN_LOCKS | RUN_QUIET | RUN_NO_TOUCH | RUN_REPLY_OFF,
                                 add_command(None, table, JOIN, 0))
            if not self.dispatcher.coordinator.logged:
                self.native.participant(shard).redo = None
            position = b"%d" % self.transaction.position if outbox.late_keys else no_position
            self.native.send(shard, flags, request_of(self, outbox, [limit, position]))
            if outbox.large and flags & RUN_UNDO and self.native.participant(shard).redo:
                share_redo(self.native.participant(shard), outbox)

    cdef int round_trip(self) except -1:
        cdef Outbox outbox
        cdef Py_ssize_t i
        cdef bint locks_late = False
        for outbox in self.outboxes.values():
            locks_late |= len(outbox.late_keys) > 0
        began = self.shards.host.loop.time() if locks_late else None
        if self.transaction.is_granted or not run_with_locks(self):
            self._send()
            self.transaction.round_trips += 1
            if not self.native.is_answered():
                getcurrent().parent.switch(self.native)     # see `run_in_fiber`
            for shard, outbox in self.outboxes.items():
                outbox.reply = outbox.reply or self.native.replies_of(shard)
        for outbox in self.outboxes.values():
            open_reply(self, outbox)
        if locks_late:
            self.shards.check_time(began)
        for i in range(0, len(self.parts), 2):
            deliver(self, <Call>self.parts[i], <Outbox>self.parts[i + 1])
        self.outboxes = {}
        self.parts = []
        self.queued_bytes = 0
        return 0

    cdef int rollback(self) except -1:
        self.native.rollback(self.native.participants)
        self.growth = 0
        return 0
