"""Runs into batches, replies back to sessions; see dispatch.pxd and protocol/envelope.pxd.

What a worker must get right, and where: the order of one client's replies (the session's ring);
the order of one client's commands (its batches leave in one round); that of all requests for locks,
which therefore never go by the bulk link; bounded bytes in flight per client (session.pyx) and per shard
(here); nothing from a dead incarnation of a shard (the epoch).
"""

import logging

from protocol.commands import F, Place
from protocol.errors import LOADING, OUT_OF_MEMORY
from router.worker.dispatch.coordinator import EnvelopeError
from sessions.push.subscriptions import subscribe_message

from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t, uintptr_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memchr, memcpy, memset

from actors.ipc.mailbox cimport (
    Link, Message, message_move_zmq, message_release, release_memory, zmq_message_close,
)
from actors.ipc.page cimport SHARDS_MAX
from actors.ipc.rounds cimport COPY_BYTES_MAX, Rounds
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    BULK_BYTES_MIN, FORWARDS, INVALIDATIONS, CANCEL_ENDED, CANCEL_ERROR, CANCEL_GONE, CANCEL_TIMEOUT, MESSAGE_CANCEL, MESSAGE_CLAIM, MESSAGE_FORWARD,
    MESSAGE_READ, MESSAGE_REPLIES, MESSAGE_RUNS, MESSAGE_TURN, PART_BLOCKED,
    PART_BULK, PART_DONE, PART_ELSEWHERE, PART_SLOW, PART_UNBLOCKED, READ_BYTES_MIN, RUN_ATOMIC, RUN_BULK,
    RUN_INTERNAL, RUN_LOCKS, RUN_PREPARE, RUN_REPLY_OFF, RUN_TRANSACTION, TURN_END, TURN_PAUSE, CancelHeader, ClaimHeader,
    CommandHeader, ForwardHeader, PartHeader, ReadHeader, ReplyHeader, RequestHeader, RunHeader,
    TransactionHeader, TurnHeader, bulk_counted,
)
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, out_of_memory, unlikely
from protocol.reply cimport reply_error
from protocol.resp cimport Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport EXTRACT_MIGRATE, KEYS_DECLARED, KEYS_RANGE, CommandSpec, NativeTable, has_one_key
from router.worker.dispatch.batches cimport (
    Batches, ShardState, await_replies, describe_client, some_are_busy,
)
from router.worker.dispatch.coordinator cimport Coordinator
from router.worker.dispatch.group_commit cimport group_answered, group_waits
from sessions.buffers.output cimport (
    Block, Output, _release_buffer, block_free, block_new, output_append_block,
)
from sessions.buffers.queue cimport MANY_SHARDS, NO_SHARD, CommandQueue, add_command, split_command
from sessions.buffers.ring cimport Pending, ring_at, ring_count, ring_has, ring_is_empty, ring_last
from sessions.cluster.gate cimport Gate
from sessions.core.session cimport (
    ATTENTION_ASKING, ATTENTION_CACHING, ATTENTION_SCRIPT, ATTENTION_SKIP, HOLD, STATE_BLOCKED,
    STATE_CLOSED, STATE_BARRIER, STATE_SHARD_FULL, TAKEN, WAIT, Session,
)
from sessions.push.ordering cimport MessageOrder, is_in_flight
from sessions.push.subscriptions cimport Subscriptions
from sessions.push.tracking cimport Trackers

cdef enum:
    RUN_COMMANDS_MAX = 1024
    KEY_INDEXES_MAX = 1024              # more keys than this are looked at by the host, in Python
    CLIENT_STRIDE = 10125               # slots between consecutive client IDs: the golden ratio
    LONE_SCRIPTS = 63                   # of a client, after one that has come back with what was behind it
    BATCH_KEEP_BYTES = 1 << 20          # a larger empty batch buffer is given back
    BATCH_BYTES_KEPT_MAX = 8192         # a smaller batch waits while the shard has a message unanswered

cdef int32_t ANY_SHARD = 0
cdef int32_t SEVERAL_SHARDS = -1
cdef int32_t KEYLESS = -2               # it may publish, and no key says where: see `_place_keyless`
cdef int32_t WATCH_LOST = -3            # see `_exec_shard`
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_PROTECTED = F.PROTECTED
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their relatives have it
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAGS_ALONE = F.BLOCKING | F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_WRITES = F.WRITE | F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_DENYOOM = F.DENYOOM

ALSO = -1
"""In place of a database among a session's watched keys: a key of an open slot is watched in a second shard."""
LOST_WATCH = {(-2, b""): -1}
"""Among a session's watched keys: a shard has forgotten one, which counts as changed, whatever is watched since."""

logger = logging.getLogger("shardis")


cdef void release_zmq_block(void *block) noexcept nogil:
    zmq_message_close((<Block *>block).context)


cdef char *duplicate(const char *data, size_t n) noexcept:
    cdef char *copy = <char *>malloc(n or 1)
    if copy == NULL:
        out_of_memory(n)
    return <char *>memcpy(copy, data, n)


cdef bint waits_for_block(const Output *output, int32_t shard) noexcept:
    """Whether a reply was begun whose large part this shard has yet to send."""
    cdef const Block *block = output.first
    while block != NULL and (block.ready or block.shard != shard):
        block = block.next
    return block != NULL


cdef inline int32_t shard_of_argument(Batches batches, const char *raw, uint32_t index) noexcept:
    """The shard that owns a key of the scanned command."""
    cdef const Span *span = &batches.scan.spans[index]
    return batches.owner[key_slot(raw + span.offset, span.length)]


cdef class WorkerDispatcher(Batches):
    """The Dispatcher of an I/O worker."""

    def __cinit__(self, NativeTable table, int shard_count):
        self.headers = <CommandHeader *>calloc(RUN_COMMANDS_MAX + 1, sizeof(CommandHeader))
        if self.headers == NULL:
            raise MemoryError
        self.coordinator = Coordinator(self)
        self.links = [None] * SHARDS_MAX
        self.bulk_links = [None] * SHARDS_MAX
        self.batch_bytes_kept_max = BATCH_BYTES_KEPT_MAX
        self.read_bytes_min = READ_BYTES_MIN
        self.run_shard = -1
        self.single = shard_count == 1
        self.cancels = {}
        self.unblocking = {}
        self.unwatches = set()
        self.blocks = {}
        self.scripts = {}
        self.lone_scripts = {}
        self.early_bulks = {}
        self.trackers = Trackers(self, shard_count)
        self.scan_id = table.table["SCAN"].id if "SCAN" in table.table else -1
        self.publish_id = table.table["PUBLISH"].id if "PUBLISH" in table.table else -1
        self.subscriptions = Subscriptions(self)
        (<Subscriptions>self.subscriptions).sorts = shard_count > 1
        self.join(Rounds(), 0, 1)

    def __dealloc__(self):
        free(self.headers)

    # -- topology

    def join(self, Rounds rounds not None, int worker, uint32_t epoch):
        """Share one order with the other workers. Call this before anything is sent."""
        self.outbox = rounds.join(worker, epoch)
        self.sequencer = rounds
        (<Subscriptions>self.subscriptions).order.join(rounds, worker)

    def set_shard_count(self, int32_t count):
        """There are more shards from now on, which are not up yet, or fewer: the last ones have been left."""
        if count == self.shard_count:
            return
        if not 0 < count <= <int32_t>SHARDS_MAX:
            raise ValueError(f"invalid shard count {count}")
        self.shard_count = count
        self.single = count == 1
        self.trackers.set_shards(count)
        (<Subscriptions>self.subscriptions).sorts = count > 1
        self.recheck_queues()

    def shard_up(self, int32_t shard, uint32_t epoch, Link link, Link bulk_link):
        """A new incarnation of the shard serves on these links."""
        if self.coordinator.debts is not None:
            self.coordinator.debts.forget(shard)
        self.links[shard] = link
        self.bulk_links[shard] = bulk_link
        cdef ShardState *state = &self.shards[shard]
        state.epoch = epoch
        state.bulk_sent = state.bulk_received = state.bytes_read = 0
        state.messages_in_flight = state.group.runs_awaited = 0
        state.syncs = False
        state.up = state.due = state.bulk_due = True
        self.subscriptions.shard_up(shard, epoch > 1)

    @property
    def is_full(self):
        """Whether commands that need memory are refused."""
        return self.memory_full() != 0

    def shard_down(self, int32_t shard):
        """The shard has died. Its unanswered reads get LOADING; a client with an unanswered write
        on it is disconnected, as when redis-server dies. Returns the two links, for closing.
        """
        cdef Session session
        cdef Block *block
        cdef ShardState *state = &self.shards[shard]
        links = self.links[shard], self.bulk_links[shard]
        self.links[shard] = None
        self.bulk_links[shard] = None
        self.sequencer.forget(self.outbox, shard)
        state.up = state.coupled = False
        state.batch.used = 0
        state.runs = 0
        self.cancels.pop(shard, None)
        for key in [key for key in self.early_bulks if key[0] == shard]:
            block_free(<Block *><uintptr_t>self.early_bulks.pop(key))
        for session in [session for session in self.sessions if session is not None]:
            self._settle(session, shard)
        for session in self.trackers.watching.values():
            if shard in session.watched.values():
                session.watched.update(LOST_WATCH)
                session.watched_changed = True
        self.coordinator.shard_down(shard)
        self.trackers.forget_all()
        self.subscriptions.shard_down(shard)
        for key in [key for key in self.blocks if key[0] == shard]:
            # _settle has closed their sessions, and so made orphans of them.
            block = <Block *><uintptr_t>self.blocks.pop(key)
            if block.orphan:
                block_free(block)
            else:
                block.ready = True      # and empty; its session's, which has a driver that lingers
        state.bytes_in_flight = 0
        self._wake_full()
        self.coordinator.wake()
        return links

    cdef int _settle(self, Session session, int32_t shard) except -1:
        cdef uint32_t i, sequence
        cdef Pending *pending
        cdef Output *output
        cdef bytes error = LOADING
        cdef bint lost = waits_for_block(&session.output, shard)
        for i in range(ring_count(&session.ring)):
            pending = ring_at(&session.ring, session.ring.head + i)
            if pending.shard == shard and not pending.done and (pending.writes or session.returned):
                lost = True
            elif waits_for_block(&pending.output, shard):
                lost = True
        if lost:
            session.abort()
        sequence = session.ring.head
        while sequence != session.ring.tail:
            pending = ring_at(&session.ring, sequence)
            if pending.shard == shard and not pending.done:
                if not session.state & STATE_CLOSED:
                    output = session.output_for(sequence)
                    for i in range(pending.commands):
                        if session.pinned < 0:
                            self.counts.count_error(error, len(error))
                        if not pending.muted:
                            reply_error(&output.tail, error, len(error))
                session.complete_pending(sequence)
            sequence += 1
        return 0

    # -- requests

    cdef int32_t _place(self, Session session, const CommandSpec *spec, const char *raw,
                        size_t length, CommandHeader *header) noexcept:
        """Fill in a command's header and return its shard, or SEVERAL_SHARDS if its keys differ."""
        cdef uint32_t argc = self.scan.argc
        cdef uint32_t first = 0, index
        cdef int32_t last, shard, found = 0
        cdef uint32_t indexes[KEY_INDEXES_MAX]
        header[0] = CommandHeader(length, 0, 0, spec.id, 0)
        if likely(spec.key_mode == KEYS_RANGE):
            first = spec.key_first
            if first >= argc:
                return ANY_SHARD if session.pinned < 0 else session.pinned
        elif spec.key_mode == KEYS_DECLARED:
            found = self.table.key_indexes(spec.id, raw, self.scan.spans, argc, indexes, KEY_INDEXES_MAX)
            if found <= 0:
                if session.pinned >= 0:
                    return session.pinned
                return KEYLESS if spec.flags & FLAG_SCRIPT and self.shard_count > 1 else ANY_SHARD
            if (found > KEY_INDEXES_MAX and self.gate is None) or (
                    unlikely(spec.extractor == EXTRACT_MIGRATE) and session.pinned < 0):
                return SEVERAL_SHARDS       # the host speaks to the other server
            first = indexes[0]
        elif session.pinned >= 0:
            return session.pinned
        elif self.shard_count > 1 and (spec.route_at or spec.id == self.scan_id):
            if spec.flags & FLAG_PUBSUB:
                return shard_of_argument(self, raw, 1)
            return SEVERAL_SHARDS       # the host decides, by the arguments
        elif spec.id == <uint32_t>self.publish_id and self.shard_count > 1:
            return KEYLESS
        else:
            return ANY_SHARD
        header.key_offset = self.scan.spans[first].offset
        header.key_length = self.scan.spans[first].length
        header.slot = key_slot(raw + header.key_offset, header.key_length)
        if unlikely(session.pinned >= 0):
            return session.pinned
        shard = self.owner[header.slot]
        cdef bint one_key = has_one_key(spec)
        if self.open_slots is not None and (not one_key or header.slot in self.open_slots):
            return SEVERAL_SHARDS       # the host finds out where its keys are
        if likely(one_key) or self.shard_count == 1 or self.gate is not None:
            return shard                # a gate admits one slot only
        if spec.key_mode == KEYS_DECLARED:
            for index in range(2, argc if spec.incomplete else 0):
                if memchr(raw + self.scan.spans[index].offset, c"*", self.scan.spans[index].length):
                    return SEVERAL_SHARDS   # a SORT pattern
            for index in indexes[1:found]:
                if shard_of_argument(self, raw, index) != shard:
                    return SEVERAL_SHARDS
            return shard
        last = spec.key_last if spec.key_last >= 0 else <int32_t>argc + spec.key_last
        index = first + spec.key_step
        while <int32_t>index <= last and index < argc:
            if shard_of_argument(self, raw, index) != shard:
                return SEVERAL_SHARDS
            index += spec.key_step
        return shard

    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        cdef CommandHeader *header = &self.headers[self.run_count]
        cdef int32_t shard = self._place(session, spec, raw, length, header)
        if unlikely(shard == KEYLESS):
            shard = self._place_keyless(session, spec, raw)
            if shard < 0:
                self.finish(session)
                await_replies(session)
                return WAIT
        cdef bint alone = unlikely(spec.flags & FLAGS_ALONE) and session.pinned < 0 and (
            self._goes_alone(session, shard, spec, raw, length))
        if unlikely(alone or shard != self.run_shard or raw != self.run_end
                    or self.run_count == RUN_COMMANDS_MAX or length > BULK_BYTES_MIN):
            self.finish(session)
            self._limit_round(session)
            if unlikely(alone) and spec.flags & FLAG_SCRIPT:
                if self._hosts_script(session, shard):
                    return HOLD
                if unlikely(self.open_slots is not None):
                    shard = SEVERAL_SHARDS      # it may need keys that nobody has named
            if unlikely(shard < 0):
                if spec.flags & FLAG_DENYOOM and session.pinned < 0 and self.memory_full():
                    session._refuse(spec.id, OUT_OF_MEMORY)
                    return TAKEN
                return HOLD if alone else self.coordinator.begin(session, spec, raw)
            if unlikely(self._must_wait(session, shard) and session.pinned < 0):
                return HOLD
            if unlikely(not self.shards[shard].up or some_are_busy(self)) and self._refuses(
                session, spec.id, shard,
                # A client whose own script is unanswered waits for it instead of getting BUSY.
                alone or session.pinned < 0 and (
                    not session.attention & ATTENTION_SCRIPT or ring_is_empty(&session.ring)),
            ):
                return TAKEN
            if unlikely(alone or (length > BULK_BYTES_MIN and not session.run_flags & RUN_LOCKS)):
                return self._submit_single(session, shard, header, raw, alone)
            self.headers[0] = header[0]
            self.run_shard = shard
            self.run_start = raw
            self.run_writes = False
        self.run_count += 1
        self.run_writes |= (spec.flags & FLAGS_WRITES) != 0
        self.run_end = raw + length
        return TAKEN

    cdef int _submit_single(self, Session session, int32_t shard, const CommandHeader *header,
                            const char *raw, bint blocks) except -1:
        """Send a large command, or one that blocks the session until answered, as its own run."""
        cdef uint32_t flags = self.table.specs[header.id].flags
        cdef char *memory = NULL
        if blocks and flags & FLAG_SCRIPT:      # it comes back if it needs other shards
            self.scripts[session.slot] = header.id, raw[:header.length]
        if header.length > BULK_BYTES_MIN:
            memory = session.detach_input(raw, header.length)   # if it fills the session's buffer
            if memory == NULL:
                raw = memory = duplicate(raw, header.length)
        # A blocked command counts as a write: its client is disconnected if the shard dies.
        self._append_run(session, shard, 1, header, raw, header.length, memory, session.run_flags,
                         blocks or flags & FLAG_WRITE)
        if blocks:
            session.state |= STATE_BLOCKED
            if unlikely(session.input_ended):
                self.end_blocking(session, CANCEL_ENDED)
        return TAKEN

    cdef bint _refuses(self, Session session, uint16_t id, int32_t shard, bint if_busy) except -1:
        """Refuse a command if its shard is down or, with `if_busy`, runs a script for too long."""
        cdef bytes error = self.busy(shard) if if_busy else None
        if unlikely(not self.shards[shard].up):
            self.unreachable += 1
            error = LOADING
        if unlikely(error is not None):
            session._refuse(id, error)
        return error is not None

    cdef int32_t _place_keyless(self, Session session, const CommandSpec *spec, const char *raw) noexcept:
        """The shard of a PUBLISH, or of a script or EXEC (`spec` NULL) without keys. O(runs in flight)

        It must follow the client's earlier commands, whose effects a subscriber may read at once. So it
        goes where they are, or waits for them (-1) if they are on several shards. Otherwise messages are
        spread by channel, which batches a hot channel's deliveries, and the rest by client.
        """
        cdef uint32_t i
        cdef int32_t step, shard, found = self.run_shard
        cdef const Pending *pending
        for i in range(ring_count(&session.ring)):
            pending = ring_at(&session.ring, session.ring.head + i)
            if pending.done:
                continue
            if pending.shard < 0 or (found >= 0 and pending.shard != found):
                return -1
            found = pending.shard
        if found >= 0:
            return found if self.shards[found].has_slots else -1
        for shard in range(self.shard_count if some_are_busy(self) else 0):
            if self.busy(shard) is not None:
                return shard            # it gets BUSY, whichever shard the slow script is on
        # The cluster bus relays each shard's messages separately, so there a client keeps to one shard.
        if spec != NULL and spec.id == self.publish_id and self.gate is None:
            found = shard_of_argument(self, raw, 1)
        else:
            found = self.owner[<uint64_t>session.id * CLIENT_STRIDE % SLOTS]
        for step in range(self.shard_count):
            shard = (found + step) % self.shard_count
            if self.shards[shard].has_slots and self.shards[shard].up and not self.shards[shard].stuck:
                return shard
        return found

    # -- MULTI

    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        cdef CommandQueue queue = session.waiting
        cdef CommandHeader header = CommandHeader(length, 0, 0, spec.id, 0)
        cdef size_t argument_bytes = 0      # as Redis counts them
        cdef Span span
        cdef int32_t shard
        if spec.place == PLACE_SHARD or (
            spec.place == PLACE_FANOUT and self.single and not spec.flags & FLAG_PROTECTED
        ):
            shard = self._place(session, spec, raw, length, &header)
            if (shard < 0 and shard != KEYLESS) or (spec.flags & FLAG_SCRIPT and not self.single):
                queue.mixed = True      # nobody knows which keys a script will need
            elif header.key_offset:
                if self._refuses(session, spec.id, shard, False):
                    return HOLD
                queue.note_shard(shard)
        else:
            queue.mixed = True
        for span in self.scan.spans[:self.scan.argc]:
            argument_bytes += sizeof(void *) + span.length
        queue.add(&header, raw, spec.flags, argument_bytes)
        return TAKEN

    cdef int submit_exec(self, Session session, const char *raw) except -1:
        """An EXEC whose keys, and what it watches, are all in one shard is a run of its own."""
        cdef CommandQueue queue = session.waiting
        cdef int32_t shard = queue.shard
        cdef int submitted
        if queue.mixed or queue.rechecks or self.open_slots is not None or (unlikely(self.feed.on) and session.watched):
            return HOLD                 # MONITOR shows what runs, and only the shard knows whether it does
        self._limit_round(session)
        if session.watched:
            shard = self._exec_shard(session)
        if shard == WATCH_LOST or (shard == MANY_SHARDS and queue.count == 0):
            return HOLD
        if shard == MANY_SHARDS:
            submitted = self.coordinator.begin_exec(session, queue, <uint16_t>self.exec_id)
            if submitted == TAKEN:
                session.end_multi()
            return submitted
        if shard == NO_SHARD:
            if queue.count == 0:
                session.end_multi()
                session.reply_here(b"*0\r\n", 4)
                return TAKEN
            shard = ANY_SHARD if self.single else self._place_keyless(session, NULL, NULL)
        if shard < 0 or self._must_wait(session, shard):
            return HOLD
        if self._refuses(session, self.exec_id, shard, True):
            return TAKEN
        self._append_queue(session, shard, queue, session.run_flags | RUN_ATOMIC, 1)
        if session.watched:
            session.end_watches()           # the shard forgets them, too
        session.end_multi()
        return TAKEN

    cdef int32_t _exec_shard(self, Session session) except? -3:
        """The shard of all queued and watched keys, or MANY_SHARDS; WATCH_LOST if a watched key has moved."""
        cdef int32_t home, shard = session.waiting.shard
        cdef bytes key
        for (_, key), home in session.watched.items():
            if home != self.owner[key_slot(key, len(key))]:
                return WATCH_LOST
            shard = home if shard == NO_SHARD or shard == home else MANY_SHARDS
        return shard

    cdef int submit_watch(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        """Watch each key in its shard. The session stops until all shards have answered."""
        cdef dict homes = {}, watched = {}
        cdef bytes key
        cdef int32_t shard
        cdef uint32_t slot
        if not ring_is_empty(&session.ring):
            return HOLD
        cdef list args = split_command(raw)
        cdef bytes id = b"%d" % session.id
        for key in args[1:]:
            slot = key_slot(key, len(key))
            watched[session.database, key] = self.owner[slot]
            if unlikely(self.open_slots is not None) and slot in self.open_slots:
                watched[ALSO, key] = self.open_slots[slot]
        for (_, key), shard in watched.items():
            absence = self.own_absence(shard)
            if absence is not None:
                session._fail(spec.id, absence)
                return TAKEN
            if shard in homes:
                (<list>homes[shard]).append(key)
            else:
                homes[shard] = [
                    b"SHARDIS.WATCHNOW" if some_are_busy(self) else b"SHARDIS.WATCH", id, key]
        cdef Py_ssize_t left = len(homes)
        for shard, words in homes.items():
            if self.unwatches and (session.id, shard) in self.unwatches:
                self.unwatches.remove((session.id, shard))
                self._send_watch(session, shard, [b"SHARDIS.UNWATCH", id], True)
            left -= 1
            self._send_watch(session, shard, words, left > 0)
        if session.watched and any([session.watched.get(name, home) != home for name, home in watched.items()]):
            watched.update(LOST_WATCH)      # a key has moved since it was first watched
        session.note_watched(watched)
        session._count_here(spec.id, 0, args)
        await_replies(session)
        return TAKEN

    cdef int _send_watch(self, Session session, int32_t shard, list args, bint muted) except -1:
        cdef CommandQueue queue = add_command(None, self.table, args, 0)
        self._append_queue(
            session, shard, queue, session.run_flags | RUN_INTERNAL | (RUN_REPLY_OFF if muted else 0), 1)
        ring_last(&session.ring).muted |= muted
        return 0

    cdef dict parts_of(self, bytes headers, bytes raw):
        """Commands, each with all of its keys in one shard, as a shard notes them: {shard: CommandQueue}. O(bytes)"""
        cdef const char *data = PyBytes_AS_STRING(raw)
        cdef const char *end = data + len(raw)
        cdef CommandHeader header
        cdef CommandQueue queue
        cdef dict parts = {}
        cdef size_t i
        for i in range(len(headers) // sizeof(CommandHeader)):
            memcpy(&header, PyBytes_AS_STRING(headers) + i * sizeof(CommandHeader), sizeof(CommandHeader))
            if header.length > <size_t>(end - data) or header.slot >= SLOTS or header.id >= self.table.count:
                raise EnvelopeError("malformed command headers")
            shard = self.owner[header.slot]
            queue = parts.get(shard)
            if queue is None:
                queue = parts[shard] = CommandQueue.__new__(CommandQueue)
            queue.add(&header, data, self.table.specs[header.id].flags, 0)
            data += header.length
        return parts

    def send_run(self, Session session not None, list commands not None):
        """Send commands of an internal session as one run, however many and large they are.

        What it scans is cut into runs instead: a transaction's part must not be. O(bytes)
        """
        cdef CommandQueue queue = CommandQueue.__new__(CommandQueue)
        cdef int32_t id = -1
        last = None
        for command in commands:
            if command is not last:     # SHARDIS.COMMIT repeats for each command of a part
                last = command
                args = [bytes(arg) for arg in command]
                id = self.table.lookup_list(args)
                if id < 0:
                    raise ValueError(f"unknown command {args[0]!r}")
                keys = self.table.keys(id, args)
            if not self._refuses(session, id, session.pinned, False):
                add_command(queue, self.table, args, keys[0] if keys else 0)
                (<CommandHeader *>queue.header(queue.count - 1)).id = id    # maybe a subcommand's
                queue.flags |= self.table.specs[id].flags
        if queue.count:
            self._append_queue(session, session.pinned, queue, session.run_flags, queue.count)

    cdef int _append_queue(self, Session session, int32_t shard, CommandQueue queue, uint16_t flags,
                           uint32_t replies) except -1:
        cdef Buffer raw = queue.raw
        cdef bint is_bulk = raw.used > BULK_BYTES_MIN and not flags & RUN_LOCKS
        if unlikely(is_bulk):
            memset(&queue.raw, 0, sizeof(Buffer))
        self._append_run(
            session, shard, queue.count, <const CommandHeader *>queue.headers.data, raw.data,
            raw.used, raw.data if is_bulk else NULL, flags, queue.flags & FLAG_WRITE)
        ring_last(&session.ring).commands = replies
        return 0

    cdef int unwatch(self, Session session) except -1:
        for shard in set(session.watched.values()):
            self.host.unwatch(session, shard)
        return 0

    cdef bint _goes_alone(self, Session session, int32_t shard, const CommandSpec *spec, const char *raw,
                          size_t length) except -1:
        """Whether the session goes on only when this command is answered."""
        if not spec.flags & FLAG_SCRIPT:
            return self.may_block(spec, raw)
        if self.single:
            return False
        if (
            shard < 0 or session.hosts_script or session.gathers_scripts or spec.renamed
            or session.attention & ~<uint32_t>ATTENTION_SCRIPT
            or session.run_flags & RUN_REPLY_OFF or length > BULK_BYTES_MIN or self.open_slots is not None
            or self.strict_order or session.sent_bulk or not self.shards[shard].up
            or (self.lone_scripts and self._sends_lone_script(session))
        ):
            return True
        if not session.attention & ATTENTION_SCRIPT:
            session.attention |= ATTENTION_SCRIPT
            session.script_shard = shard
            if session.round == 0:
                session.round = self._next_round()
        return False

    cdef bint _sends_lone_script(self, Session session) except -1:
        """Whether a script of the session has come back lately: then too much is sent twice for nothing."""
        left = self.lone_scripts.pop(session.slot, 0)
        if left > 1:
            self.lone_scripts[session.slot] = left - 1
        return left > 0

    cdef uint8_t _next_round(self) noexcept:
        """Another one than that of the last scripts; a shard that knows it by chance gives commands back for nothing."""
        self.rounds = self.rounds % 255 + 1
        return self.rounds

    cdef bint follows(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        """Whether a command may be sent behind a script: to the same shard, which can give it back.

        A renamed one would come back under its original name, which the session does not accept.
        """
        cdef CommandHeader header
        cdef int32_t shard = self._place(session, spec, raw, 0, &header)
        if unlikely(shard == KEYLESS):
            shard = self._place_keyless(session, spec, raw)
        return (
            not (spec.flags & FLAG_BLOCKING or spec.renamed) and self.scan.length <= BULK_BYTES_MIN
            and shard == session.script_shard
            and (self.gate is None or (<Gate>self.gate).check_command(
                spec, raw, &self.scan, session.cluster_flags, self.now_ms, None) is None)
        )

    cdef bint _hosts_script(self, Session session, int32_t shard) noexcept:
        """Whether the host must run a script, instead of the shard of its keys trying first."""
        if not (
            session.hosts_script or session.gathers_scripts
            # These apply to one command, and would be forgotten if it came back.
            or unlikely(session.attention & (ATTENTION_SKIP | ATTENTION_CACHING | ATTENTION_ASKING))
        ):
            return False
        session.gathers_scripts &= shard >= 0 and not session.hosts_script
        session.hosts_script = False
        return True

    cdef int32_t _returned(self, const char *raw, size_t n) except -1:
        """Which command a shard gives back: the first of these bytes."""
        cdef int32_t id = -1
        if self.scan_command(&self.no_limits, raw, n) and self.scan.argc:
            id = self.table.lookup_list(split_command(raw))
        if id < 0:
            raise EnvelopeError("unknown command returned for rerouting")
        return id

    cdef int _take_back(self, Session session, const Pending *pending, const PartHeader *part,
                        const char *raw) except -1:
        """A command is back: a script, or one that waited for keys and comes with its bytes.

        These keys have another shard now: it waits there. `run_returned` is called when all that the client has
        sent before is answered, which must not see what the command does.
        """
        cdef int32_t id
        if part.status != PART_DONE or not (part.bytes or session.slot in self.scripts):
            raise EnvelopeError("command returned for rerouting was never sent")
        if part.bytes:
            id = self._returned(raw, part.bytes)
            if self.scan.length != part.bytes:
                raise EnvelopeError("more than one command returned for rerouting")
            if not split_command(raw).pop().isdigit():
                raise EnvelopeError("command returned for rerouting lacks its start time")
            self.scripts[session.slot] = id, raw[:part.bytes]
        session.state |= STATE_BARRIER
        if pending.muted and not session.reply_off:     # CLIENT REPLY SKIP was said before it
            session.attention |= ATTENTION_SKIP
            session.run_flags |= RUN_REPLY_OFF
        return 0

    cdef int remove(self, Session session) except -1:
        session.unwatch()       # only now: a WATCH or an EXEC may have been in flight
        self.scripts.pop(session.slot, None)
        self.lone_scripts.pop(session.slot, None)
        return Batches.remove(self, session)

    cdef int _take_back_all(self, Session session, const char *raw, size_t n) except -1:
        """A script needs more than its shard, or came with what is here now behind one."""
        if session.returned == 0:
            id = self._returned(raw, n)
            session.hosts_script = self.table.specs[<uint32_t>id].flags & FLAG_SCRIPT != 0
            session.round = self._next_round()
            self.lone_scripts[session.slot] = LONE_SCRIPTS
        session.take_back(raw, n)
        return 0

    def run_returned(self, Session session not None):
        """A command needs more than its shard: the host runs it, as it does those with keys on several."""
        id, raw = self.scripts.pop(session.slot)
        cdef list args = split_command(raw)
        cdef bint is_script = self.table.specs[<uint32_t>id].flags & FLAG_SCRIPT
        if not is_script and (session.input_ended or session.state & STATE_CLOSED):
            session.complete_barrier(b"")       # as in Redis it waits no longer
        elif not is_script:
            queued_ns = int(args.pop())
            self.host.wait_again(session, self.table.table.by_id[id], args, queued_ns)
        else:
            session.last_command = id
            self.host.run_barrier(session, self.table.table.by_id[id], args)

    cdef bint _must_wait(self, Session session, int32_t shard) noexcept:
        """Whether the session needs its replies from another shard before it sends to this one.

        A bulk command has no place in the order until its bytes have arrived.
        """
        if ring_is_empty(&session.ring):
            session.sent_bulk = False
            return False
        return unlikely(self.strict_order or session.sent_bulk) and ring_last(&session.ring).shard != shard

    cdef int finish(self, Session session) except -1:
        """Close the open run: copy it into its shard's batch."""
        if self.run_shard < 0:
            return 0
        self._append_run(
            session, self.run_shard, self.run_count, self.headers, self.run_start,
            self.run_end - self.run_start, NULL, session.run_flags, self.run_writes)
        self.run_shard = -1
        self.run_count = 0
        self.run_end = NULL
        return 0

    cdef int _append_run(self, Session session, int32_t shard, uint32_t count,
                         const CommandHeader *headers, const char *raw, size_t size, char *memory,
                         uint16_t flags, bint writes) except -1:
        """Add a run to its shard's batch, and reserve the place of its replies.

        Unless `memory` is NULL, `raw` lies in it and goes by the bulk link, which frees it.
        """
        cdef ShardState *state = &self.shards[shard]
        cdef RunHeader run
        cdef TransactionHeader label
        describe_client(&run, session)
        run.client = session.slot
        run.sequence = session.ring.tail
        run.commands = count
        run.flags = flags
        if likely(memory == NULL):
            run.bytes = size
        else:
            (<Link>self.bulk_links[shard]).send_owned(<char *>raw, size, release_memory, memory)
            state.bulk_sent += 1
            state.bulk_due = session.sent_bulk = True
            run.flags |= RUN_BULK
            run.bulk = state.bulk_sent
            size = bulk_counted(size)
            state.bytes_in_flight += size
        if not ring_is_empty(&session.ring):
            self._couple(session, shard)
        if unlikely(session.attention & ATTENTION_SCRIPT):
            run.round = session.round
        if unlikely(flags & RUN_ATOMIC and session.watched is not None):
            run.watches = len(session.watched) != 0
        if unlikely(session.pinned >= 0):
            run.flags |= RUN_INTERNAL
            run.client_id = session.behalf
            run.user = session.run_user
            if session.transaction is not None:
                run.flags |= RUN_TRANSACTION
                label.id, label.number, label.time_ms = session.transaction
        elif unlikely(self.gate is not None):
            run.cluster = session.cluster_flags
        self.append(shard, &run, &label, headers, raw)
        # A prepared run is only stored.
        session.open_pending(shard, count, size, writes and not flags & RUN_PREPARE)
        self.hold_back(session, shard)
        return 0

    cdef void _couple(self, Session session, int32_t shard) noexcept:
        """Keep a client's next run from leaving before its previous one, which may still be held."""
        cdef const Pending *last = ring_last(&session.ring)
        cdef int32_t previous = last.shard
        if previous < 0 or last.done:   # a transaction or a local reply hides the earlier runs
            self.coupled = True
        elif previous != shard and self.shards[previous].batch.used:
            self.shards[previous].coupled = self.shards[shard].coupled = True

    cdef int _limit_round(self, Session session) except -1:
        """Send a large round before another client adds to it, so that it fits into the outbox.

        Shards have to wait for this worker if a round does not (actors/ipc/rounds).
        """
        if session.slot != self.last_client and session.pinned < 0:
            self.last_client = session.slot
            if unlikely(self.batched_bytes > COPY_BYTES_MAX // 2):
                self.receive_due |= self._send_round(True)
        return 0

    cdef int _wake_full(self) except -1:
        """Resume the sessions whose shard has room again."""
        cdef Session session
        cdef list waiting = self.full
        if not waiting:
            return 0
        self.full = []
        for session, shard in waiting:
            if self.shards[<int32_t>shard].bytes_in_flight > self.shard_bytes_max // 2:
                self.full.append((session, shard))
                continue
            session.state &= ~STATE_SHARD_FULL
            session.resume()
        return 0

    cdef bint flush(self) except -1:
        """Send the shards their batches; whether `receive` is due, as sending can have eaten a wake-up
        (see actors.mailbox, rule 4).
        """
        cdef int32_t shard
        if self.on_flush is not None:
            self.on_flush()
        cdef bint due = self._send_round(self.is_urgent)
        self.is_urgent = False
        for shard in sorted(self.cancels) if self.cancels else ():
            if self.shards[shard].batch.used == 0:
                self._send_cancels(shard)
                due = True
        return due

    cdef bint _keeps(self, ShardState *state) except -1:
        """Whether a batch had better wait for more commands."""
        if state.messages_in_flight and state.batch.used < self.batch_bytes_kept_max:
            # It goes when the answer is here, with what comes until then: a message costs tens of
            # microseconds in both processes, a command in it a fraction of one.
            return True
        if unlikely(state.group.runs_awaited) and group_waits(
                &state.group, self._now_ns(), state.runs):
            self.host.flush_later()
            return True
        return False

    cdef int64_t _number_round(self) noexcept:
        """Finish the batches that leave now; their position."""
        cdef uint32_t span = 0
        cdef int32_t i
        cdef ShardState *state
        cdef RequestHeader *header
        cdef bint group_leaves = False
        for state in self.shards[:self.shard_count]:
            group_leaves |= state.leaves and state.coupled
        self.batched_bytes = 0
        for state in self.shards[:self.shard_count]:
            state.leaves |= (self.coupled or group_leaves and state.coupled) and state.batch.used != 0
            if state.leaves:
                state.coupled = False
                span = max(span, <uint32_t>(self.order - state.first))
            else:
                self.batched_bytes += state.batch.used
        self.coupled = False
        self.sequencer.begin(self.outbox)
        for i in range(self.shard_count):
            state = &self.shards[i]
            if state.leaves:
                header = <RequestHeader *>state.batch.data
                header.kind = MESSAGE_RUNS
                header.epoch = state.epoch
                header.runs = state.runs
                header.first = self.order - span
                self.sequencer.add(self.outbox, i, state.epoch, state.batch.data, state.batch.used)
        if self.journal is not None:
            self.journal.seal()
        self.sequencer.seal(self.outbox, span)
        cdef int64_t position = self.sequencer.number(self.outbox)
        if self.journal is not None:
            self.journal.stamp(position)
        return position

    cdef bint _send_round(self, bint urgent) except -1:
        """Send the batches that need not wait, or all if `urgent`; whether `receive` is due."""
        cdef bint due = False, leaves = False
        cdef int32_t i
        cdef ShardState *state
        cdef Link link
        for state in self.shards[:self.shard_count]:
            state.leaves = state.batch.used != 0 and (urgent or not self._keeps(state))
            leaves |= state.leaves
        if not leaves:
            return False
        cdef int64_t position = self._number_round()
        for i in range(self.shard_count):
            state = &self.shards[i]
            if not state.leaves:
                continue
            (<RequestHeader *>state.batch.data).position = position
            link = self.links[i]
            link.send(state.batch.data, state.batch.used)
            self.sequencer.mark_sent(self.outbox, i, position)
            if unlikely(not link.wakes):
                due = state.due = True
            if unlikely(state.syncs):
                state.group.sent_ns = self._now_ns()
            state.messages += 1
            state.messages_in_flight += 1
            state.runs = 0
            state.batch.used = 0
            if state.batch.size > BATCH_KEEP_BYTES:
                buffer_free(&state.batch)
        return due

    cdef int64_t _now_ns(self) except -1:
        return clock_ns(CLOCK_MONOTONIC) if self.clock is None else self.clock()

    cdef int _note_synced(self, ShardState *state, const ReplyHeader *header) except -1:
        """A shard whose log has been synced for each of its last answers does so for the next one, too."""
        cdef bint synced = header.durable != state.durable
        state.durable = header.durable
        if not synced:
            state.syncs = False
        elif not state.syncs:
            state.syncs = True
            state.group.sent_ns = self._now_ns()
        elif self.single and state.messages_in_flight == 0:
            # With several shards nobody knows where a client's next command goes.
            group_answered(&state.group, self._now_ns(), header.parts, state.runs)
        return 0

    cdef int end_blocking(self, Session session, uint8_t action) except -1:
        cdef const Pending *pending
        if ring_is_empty(&session.ring):
            self.host.input_ended(session)
            return 0
        pending = ring_last(&session.ring)
        if pending.shard >= 0 and not pending.done and self.shards[pending.shard].up:
            self.cancels.setdefault(pending.shard, []).append(
                (session.slot, action, session.ring.tail - 1))
        return 0

    def unblock(self, Session session not None, bint error):
        if session.waits_for_keys:
            return self.host.unblock(session, error)
        if not session.blocked:
            return False
        future = self.host.loop.create_future()
        self.unblocking.setdefault(session.slot, []).append(future)
        self.end_blocking(session, CANCEL_ERROR if error else CANCEL_TIMEOUT)
        self.host.schedule_flush()
        return future

    cdef int _settle_unblocking(self, Session session, bint done) except -1:
        """Tell who has asked whether CLIENT UNBLOCK was what has ended a command."""
        for future in self.unblocking.pop(session.slot, ()):
            if not future.done():
                future.set_result(bool(done))
                done = False
        return 0

    cdef int cancel(self, Session session) except -1:
        """Cancel the last runs of a client that has gone. O(runs under way)

        Those before its last change of shard still execute, as later ones may already have.
        """
        cdef uint32_t sequence = session.ring.tail
        cdef const Pending *pending
        cdef int32_t shard = -1
        if session.pinned >= 0:
            return 0
        while sequence != session.ring.head:
            pending = ring_at(&session.ring, sequence - 1)
            if pending.shard != -1:
                if pending.done or (shard != -1 and pending.shard != shard):
                    break
                shard = pending.shard
            sequence -= 1
        if shard >= 0 and self.shards[shard].up:
            self.cancels.setdefault(shard, []).append((session.slot, CANCEL_GONE, sequence))
        if self.unblocking:
            self._settle_unblocking(session, False)
        return 0

    cdef int _send_cancels(self, int32_t shard) except -1:
        cdef CancelHeader header
        cdef uint32_t slot
        for slot, action, sequence in self.cancels.pop(shard):
            if self.slots[slot] != NULL and (<Session>self.slots[slot]).state & (
                    STATE_CLOSED if action == CANCEL_GONE else STATE_BLOCKED):
                header = CancelHeader(
                    MESSAGE_CANCEL, action, [0, 0], self.shards[shard].epoch, slot, sequence)
                self._send_control(shard, &header, sizeof(header))
        return 0

    cdef int _send_control(self, int32_t shard, const void *message, size_t n) except -1:
        """Send a message that is not part of a round."""
        cdef Link link = self.links[shard]
        link.send(<const char *>message, n)
        self.shards[shard].due |= not link.wakes
        return 0

    def trim_idle(self):
        """The same also for transactions."""
        self.trimmed_bytes += self.coordinator.trim()
        super().trim_idle()

    def send_kept(self):
        """Send the batches that `flush` is holding back."""
        self._send_round(True)

    def post(self):
        """`flush`, for drivers in Python."""
        self.flush()

    cdef void link_due(self, int32_t shard) noexcept:
        self.shards[shard].due = True

    def wake(self, int32_t shard, bint bulk):
        """The file descriptor of a shard's link has become readable."""
        if bulk:
            self.shards[shard].bulk_due = True
        else:
            self.shards[shard].due = True

    def collect(self):
        """Take what the shards have sent, without waiting for wake-ups; for drivers in Python."""
        for shard in range(self.shard_count):
            self.wake(shard, False)
            self.wake(shard, True)
        self.receive()

    cdef int receive(self) except -1:
        """Take what has come on the links that are due; batches that this lets go are sent, too.

        Only those: asking a link that has nothing costs system calls (four inside libzmq).

        What the shards hold back until they hear that this was read is for the next call, which is due
        then: the clients' output, and its limits, are looked at in between.
        """
        cdef int32_t i
        cdef bint more = True, has_looked = False
        self.receive_due = False
        while more:
            for i in range(self.shard_count):
                if not self.shards[i].up:
                    continue
                try:
                    if unlikely(self.shards[i].bulk_due):
                        self._receive_bulk(i, self.bulk_links[i])
                    if self.shards[i].due:
                        self._receive_main(i, self.links[i])
                except EnvelopeError as error:
                    logger.error("Disconnecting from shard %d after a protocol error: %s", i, error)
                    self.host.link_broken(i)
            if unlikely(len((<Subscriptions>self.subscriptions).order.waiting) > 0):
                if not has_looked and self._wake_publishers():
                    has_looked = True   # only once: what is still missing will wake this process
                    continue
                (<Subscriptions>self.subscriptions).deliver()
            self._wake_full()
            self.coordinator.wake()
            more = self.flush()
        self._report_read()
        if unlikely(self.on_received is not None):
            self.on_received()
        return 0

    cdef int _receive_main(self, int32_t shard, Link link) except -1:
        cdef Message message
        self.shards[shard].due = False
        while link.receive(&message):
            self.shards[shard].stuck = False    # before the supervisor has found out
            self.shards[shard].bytes_read += message.size
            try:
                self._demux(shard, message.data, message.size)
            finally:
                message_release(&message)
        return 0

    cdef bint _wake_publishers(self) noexcept:
        """Mark the links on which published messages are in flight; whether there are any."""
        cdef MessageOrder order = (<Subscriptions>self.subscriptions).order
        cdef bint found = False
        cdef int32_t i
        for i in range(self.shard_count):
            if is_in_flight(order, i):
                found = self.shards[i].due = True
        return found

    # -- subscriptions

    def hearing_shards(self):
        """The shards that have to know what clients subscribe to."""
        return [i for i in range(self.shard_count) if self.shards[i].up]

    def send_subscriptions(
            self, int32_t shard, uint32_t number, bytes entries not None, int64_t since_ns=0):
        """Tell a shard what clients of this process want to hear; it answers if `number` is not 0."""
        cdef bytes message = subscribe_message(self.shards[shard].epoch, number, entries, since_ns)
        self._send_control(shard, <const char *>message, len(message))

    cdef int _take_push(self, int32_t shard, uint32_t kind, const char *data, size_t n) except -1:
        """Take published messages (FORWARDS), or changes to keys that clients have read."""
        try:
            if kind == FORWARDS:
                (<Subscriptions>self.subscriptions).take(shard, data, n)
            else:
                (<Trackers>self.trackers).take(shard, data, n)
        except ValueError as error:
            raise EnvelopeError(str(error)) from None
        return 0

    cdef int _report_read(self) except -1:
        """Tell the shards what has been read of their replies, where that is much."""
        cdef int32_t i
        cdef ReadHeader header
        cdef ShardState *state
        for i in range(self.shard_count):
            state = &self.shards[i]
            if unlikely(state.bytes_read >= self.read_bytes_min) and state.up and state.bytes_read:
                header = ReadHeader(MESSAGE_READ, [0, 0, 0], state.epoch, state.bytes_read)
                state.bytes_read = 0
                self._send_control(i, &header, sizeof(header))
                self.receive_due = True
        return 0

    cdef int _demux(self, int32_t shard, const char *data, size_t n) except -1:
        cdef ShardState *state = &self.shards[shard]
        cdef const char *end = data + n
        cdef ReplyHeader header
        cdef PartHeader part
        cdef Output *output
        if unlikely(n < sizeof(ForwardHeader)):     # the shortest one
            raise EnvelopeError(f"invalid message ({n} bytes)")
        if unlikely(<uint8_t>data[0] == MESSAGE_CLAIM):     # keys are locked for a blocked command
            if n != sizeof(ClaimHeader):
                raise EnvelopeError(f"invalid wake-up message ({n} bytes)")
            if (<const ClaimHeader *>data).epoch == state.epoch:
                self.host.claimed(shard, (<const ClaimHeader *>data).id)
            return 0
        if unlikely(<uint8_t>data[0] == MESSAGE_FORWARD):
            if (<const ForwardHeader *>data).epoch != state.epoch:
                return 0
            data += sizeof(ForwardHeader)
            return self._take_push(shard, FORWARDS, data, end - data)
        if unlikely(n < sizeof(ReplyHeader)):
            raise EnvelopeError(f"invalid message ({n} bytes)")
        memcpy(&header, data, sizeof(ReplyHeader))
        if header.epoch != state.epoch or header.kind != MESSAGE_REPLIES:
            return 0
        state.messages_in_flight -= min(state.messages_in_flight, <uint32_t>header.messages)
        if unlikely(state.syncs or header.durable != state.durable):
            self._note_synced(state, &header)
        data += sizeof(ReplyHeader)
        while data < end:
            if unlikely(<size_t>(end - data) < sizeof(PartHeader)):
                raise EnvelopeError("truncated reply chunk header")
            memcpy(&part, data, sizeof(PartHeader))
            data += sizeof(PartHeader)
            if unlikely(part.bytes > <size_t>(end - data)):
                raise EnvelopeError("reply chunk is longer than its message")
            if likely(part.client < self.slots_size and self.slots[part.client] != NULL):
                self._take_reply(<Session>self.slots[part.client], shard, &part, data)
            elif part.client == <uint32_t>INVALIDATIONS or part.client == <uint32_t>FORWARDS:
                self._take_push(shard, part.client, data, part.bytes)
            else:
                output = self.coordinator.take(shard, &part, data)
                if output != NULL and self._append_block(part.client, output, shard, part.bulk):
                    self.coordinator.take_block(part.client, shard)
            data += part.bytes
        return 0

    cdef int _take_reply(self, Session session, int32_t shard, PartHeader *part,
                         const char *data) except -1:
        cdef ShardState *state = &self.shards[shard]
        cdef Output *output
        if unlikely(not ring_has(&session.ring, part.sequence)):
            raise EnvelopeError(f"reply to request {part.sequence}, which is not in flight")
        cdef Pending *pending = ring_at(&session.ring, part.sequence)
        if unlikely(pending.shard != shard or pending.done or part.commands > pending.commands):
            raise EnvelopeError(f"wrong shard or status in reply to request {part.sequence}")
        if unlikely(part.flags & PART_ELSEWHERE):
            if session.attention & ATTENTION_SCRIPT and part.bytes:
                part.flags &= ~<uint8_t>PART_ELSEWHERE
                self._take_back_all(session, data, part.bytes)
            else:
                self._take_back(session, pending, part, data)
        elif likely(not session.state & STATE_CLOSED):
            output = session.output_for(part.sequence)
            buffer_append(&output.tail, data, part.bytes)
        if unlikely(part.flags):
            if part.flags & PART_SLOW and session.pinned < 0:
                self.host.note_slow_client(session)
            if part.flags & PART_UNBLOCKED:
                self._settle_unblocking(session, True)
            if part.flags & PART_BULK:
                output = NULL if session.state & STATE_CLOSED else session.output_for(part.sequence)
                self._append_block(session.slot, output, shard, part.bulk)
                pending.writes = True   # a reply that has begun can't become an error any more
        pending.commands -= part.commands
        if likely(part.status == PART_DONE):
            state.bytes_in_flight -= pending.bytes
            if (
                unlikely(session.state & STATE_BLOCKED) and part.sequence == session.ring.tail - 1
                and not part.flags & PART_ELSEWHERE
            ):
                self.scripts.pop(session.slot, None)        # it has run, and may be large
            if unlikely(session.blocked) and self.unblocking:
                self._settle_unblocking(session, False)
            session.complete_pending(part.sequence)
        elif part.status == PART_BLOCKED:
            # It may wait for long, and nobody has to wait for room because of it.
            session.blocked = not session.state & STATE_CLOSED
            state.bytes_in_flight -= pending.bytes
            session.ring.bytes -= pending.bytes
            pending.bytes = 0
        return 0

    def send_turn(self, int32_t shard, uint64_t id, bint ends):
        """Tell a shard that a command that waits wants no turn there now, or never again."""
        cdef TurnHeader header = TurnHeader(
            MESSAGE_TURN, TURN_END if ends else TURN_PAUSE, [0, 0], self.shards[shard].epoch, id)
        if self.shards[shard].up:
            self._send_control(shard, &header, sizeof(header))
            self.host.schedule_flush()

    cdef bint _append_block(self, uint32_t slot, Output *output, int32_t shard, uint32_t bulk) except -1:
        """The large reply `bulk` is due in an output, or in none; whether it has come already."""
        cdef Block *block = <Block *><uintptr_t>self.early_bulks.pop((shard, bulk), 0)
        cdef bint ready = block != NULL
        if not ready:
            block = block_new()
            self.blocks[shard, bulk] = <uintptr_t>block
        block.slot = slot
        block.shard = shard
        if output != NULL:
            output_append_block(output, block)
        elif ready:
            block_free(block)
        else:
            block.orphan = True
        return ready

    cdef int _receive_bulk(self, int32_t shard, Link link) except -1:
        cdef Message message
        cdef Block *block
        self.shards[shard].bulk_due = False
        while link.receive(&message):
            self.shards[shard].bulk_received += 1
            self.shards[shard].bytes_read += bulk_counted(message.size)
            key = shard, self.shards[shard].bulk_received
            waiting = self.blocks.pop(key, None)
            block = block_new() if waiting is None else <Block *><uintptr_t>waiting
            block.size = message.size
            if message.holder == NULL:
                block.data = <char *>message.data
                message_move_zmq(&message, block.context)
                block.release = release_zmq_block
            else:
                block.data = duplicate(message.data, message.size)
                block.release = _release_buffer
                message_release(&message)
            block.ready = True
            if waiting is None:
                self.early_bulks[key] = <uintptr_t>block
            elif block.orphan:
                block_free(block)
            elif unlikely(self.slots[block.slot] == NULL):
                self.coordinator.take_block(block.slot, shard)
            else:
                (<Session>self.slots[block.slot]).mark_dirty()
        return 0

    def statistics(self):
        """Messages and commands sent to each shard, bytes in flight."""
        return [
            {
                "messages": self.shards[i].messages,
                "commands": self.shards[i].commands,
                "bytes_in_flight": self.shards[i].bytes_in_flight,
            }
            for i in range(self.shard_count)
        ]
