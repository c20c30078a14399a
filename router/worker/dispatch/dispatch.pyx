"""Runs into batches, replies back to sessions; see dispatch.pxd and protocol/envelope.pxd.

What a worker must get right, and where: the order of one client's replies (the session's ring);
the order of one client's commands (its batches leave in one round); that of all requests for locks,
which therefore never go by the bulk link; bounded bytes in flight per client (session.pyx) and per shard
(here); nothing from a dead incarnation of a shard (the epoch).
"""

import logging

from protocol.commands import F, Place
from protocol.errors import LOADING as LOADING_ERROR
from protocol.errors import OUT_OF_MEMORY
from router.worker.dispatch.coordinator import EnvelopeError
from sessions.push.subscriptions import subscribe_message

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t, uintptr_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memchr, memcpy, memset

from actors.ipc.mailbox cimport (
    Link, Message, message_move_zmq, message_release, release_memory, zmq_message_close,
)
from actors.ipc.page cimport SHARDS_MAX
from actors.ipc.rounds cimport Rounds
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
from protocol.numbers cimport format_int64
from protocol.reply cimport reply_error
from protocol.resp cimport SCAN_COMMAND, Progress, scan
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport EXTRACT_MIGRATE, KEYS_DECLARED, KEYS_RANGE, CommandSpec, NativeTable
from router.worker.dispatch.batches cimport Batches, ShardState, add_command, some_are_busy
from router.worker.dispatch.coordinator cimport Coordinator
from router.worker.dispatch.group_commit cimport group_answered, group_waits
from sessions.buffers.output cimport Block, Output, block_free, block_new, output_append_block
from sessions.buffers.queue cimport MANY_SHARDS, NO_SHARD, CommandQueue, split_command
from sessions.buffers.ring cimport Pending, ring_at, ring_count, ring_has, ring_is_empty, ring_last
from sessions.cluster.gate cimport Gate
from sessions.core.session cimport (
    ATTENTION_ASKING, ATTENTION_CACHING, ATTENTION_MULTI, ATTENTION_SCRIPT, ATTENTION_SKIP, HOLD, STATE_BLOCKED,
    STATE_CLOSED, STATE_BARRIER, STATE_SHARD_FULL, TAKEN, WAIT, Session,
)
from sessions.push.subscriptions cimport Subscriptions
from sessions.push.tracking cimport Trackers

cdef enum:
    RUN_COMMANDS_MAX = 1024
    KEY_INDEXES_MAX = 1024              # more keys than this are looked at by the host, in Python
    DELIVERY_PASSES_MAX = 4             # over all shards, so that constant publishing cannot starve clients
    LONE_SCRIPTS = 63                   # of a client, after one that has come back with what was behind it
    BATCH_KEEP_BYTES = 1 << 20          # a larger empty batch buffer is given back
    BATCH_BYTES_KEPT_MAX = 8192         # a smaller batch waits while the shard has a message unanswered

cdef int32_t ANY_SHARD = 0
cdef int32_t SEVERAL_SHARDS = -1
cdef int32_t PUBLISHES = -2             # no key says where: see `_publish`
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

cdef bytes LOADING = LOADING_ERROR
cdef const char *loading = LOADING
cdef size_t loading_length = len(LOADING)


cdef void release_zmq_block(void *block) noexcept nogil:
    zmq_message_close((<Block *>block).context)


cdef void release_malloc_block(void *block) noexcept nogil:
    free((<Block *>block).data)


cdef class WorkerDispatcher(Batches):
    """The Dispatcher of an I/O worker."""

    def __cinit__(self, NativeTable table, int shard_count):
        self.headers = <CommandHeader *>calloc(RUN_COMMANDS_MAX, sizeof(CommandHeader))
        if self.headers == NULL:
            raise MemoryError
        self.join(Rounds(), 0, 1)
        self.coordinator = Coordinator(self)
        self.links = [None] * shard_count
        self.bulk_links = [None] * shard_count
        self.batch_bytes_kept_max = BATCH_BYTES_KEPT_MAX
        self.read_bytes_min = READ_BYTES_MIN
        self.run_shard = -1
        self.single = shard_count == 1
        self.cancels = [[] for _ in range(shard_count)]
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

    def __dealloc__(self):
        free(self.headers)

    # -- topology

    def join(self, Rounds rounds not None, int worker, uint32_t epoch):
        """Share one order with the other workers. Call this before anything is sent."""
        self.outbox = rounds.join(worker, epoch)
        self.sequencer = rounds

    def set_shard_count(self, int32_t count):
        """There are more shards from now on, which are not up yet, or fewer: the last ones have been left."""
        cdef Session session
        if count == self.shard_count:
            return
        if not 0 < count <= <int32_t>SHARDS_MAX:
            raise ValueError(f"invalid shard count {count}")
        while len(self.links) < count:
            self.links.append(None)
            self.bulk_links.append(None)
            self.cancels.append([])
        self.shard_count = count
        self.single = count == 1
        self.trackers.set_shards(count)
        (<Subscriptions>self.subscriptions).sorts = count > 1
        for session in self.sessions:
            if session is not None and session.attention & ATTENTION_MULTI:
                session.waiting.rechecks = True     # what is queued was looked at for the old number

    def shard_up(self, int32_t shard, uint32_t epoch, Link link, Link bulk_link):
        """A new incarnation of the shard serves on these links."""
        if self.coordinator.debts is not None:
            self.coordinator.debts.forget(shard)
        self.links[shard] = link
        self.bulk_links[shard] = bulk_link
        self.shards[shard].epoch = epoch
        self.shards[shard].bulk_sent = 0
        self.shards[shard].bulk_received = 0
        self.shards[shard].messages_in_flight = 0
        self.shards[shard].syncs = False
        self.shards[shard].group.runs_awaited = 0
        self.shards[shard].bytes_read = 0
        self.shards[shard].due = True
        self.shards[shard].bulk_due = True
        self.shards[shard].up = True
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
        state.up = False
        state.batch.used = 0
        state.runs = 0
        self.cancels[shard].clear()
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
        cdef bint lost
        cdef Output *output
        lost = self._waits_for_block(&session.output, shard)
        for i in range(ring_count(&session.ring)):
            pending = ring_at(&session.ring, session.ring.head + i)
            if pending.shard == shard and not pending.done and (pending.writes or session.returned):
                lost = True
            elif self._waits_for_block(&pending.output, shard):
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
                            self.counts.count_error(loading, loading_length)
                        if not pending.muted:
                            reply_error(&output.tail, loading, loading_length)
                session.complete_pending(sequence)
            sequence += 1
        return 0

    cdef bint _waits_for_block(self, const Output *output, int32_t shard) noexcept:
        """Whether a reply was begun whose large part this shard has yet to send."""
        cdef const Block *block = output.first
        while block != NULL:
            if not block.ready and block.shard == shard:
                return True
            block = block.next
        return False

    # -- requests

    cdef int32_t _place(self, Session session, const CommandSpec *spec, const char *raw,
                        uint32_t *key_offset, uint32_t *key_length, uint16_t *slot) noexcept:
        """The shard of a command, its first key and slot; SEVERAL_SHARDS when they differ."""
        cdef uint32_t argc = self.scan.argc
        cdef uint32_t first = 0, index
        cdef int32_t last, shard, found = 0
        cdef uint32_t indexes[KEY_INDEXES_MAX]
        cdef int32_t i
        key_offset[0] = 0
        key_length[0] = 0
        slot[0] = 0
        if likely(spec.key_mode == KEYS_RANGE):
            first = spec.key_first
            if first >= argc:
                return ANY_SHARD if session.pinned < 0 else session.pinned
        elif spec.key_mode == KEYS_DECLARED:
            found = self.table.key_indexes(spec.id, raw, self.scan.spans, argc, indexes, KEY_INDEXES_MAX)
            if found <= 0:
                return ANY_SHARD if session.pinned < 0 else session.pinned
            if (found > KEY_INDEXES_MAX and self.gate is None) or (
                    unlikely(spec.extractor == EXTRACT_MIGRATE) and session.pinned < 0):
                return SEVERAL_SHARDS       # the host speaks to the other server
            first = indexes[0]
        elif session.pinned >= 0:
            return session.pinned
        elif self.shard_count > 1 and (spec.route_at or spec.id == self.scan_id):
            if spec.flags & FLAG_PUBSUB:
                return self.owner[key_slot(raw + self.scan.spans[1].offset, self.scan.spans[1].length)]
            return SEVERAL_SHARDS       # the host decides, by the arguments
        elif spec.id == <uint32_t>self.publish_id and self.shard_count > 1:
            return PUBLISHES
        else:
            return ANY_SHARD
        key_offset[0] = <uint32_t>self.scan.spans[first].offset
        key_length[0] = <uint32_t>self.scan.spans[first].length
        slot[0] = <uint16_t>key_slot(raw + key_offset[0], key_length[0])
        if unlikely(session.pinned >= 0):
            return session.pinned
        shard = self.owner[slot[0]]
        if unlikely(self.open_slots is not None) and (
                slot[0] in self.open_slots or spec.key_last != spec.key_first or spec.key_mode != KEYS_RANGE):
            return SEVERAL_SHARDS       # the host finds out where its keys are
        if likely(spec.key_last == spec.key_first and spec.key_mode == KEYS_RANGE) or self.shard_count == 1:
            return shard
        if unlikely(self.gate is not None):
            return shard                # the gate admits one slot only
        if spec.key_mode == KEYS_DECLARED:
            for index in range(2, argc if spec.incomplete else 0):
                if memchr(raw + self.scan.spans[index].offset, c"*", self.scan.spans[index].length):
                    return SEVERAL_SHARDS   # a SORT pattern
            for i in range(1, found):
                index = indexes[i]
                if self.owner[key_slot(raw + self.scan.spans[index].offset, self.scan.spans[index].length)] != shard:
                    return SEVERAL_SHARDS
            return shard
        last = spec.key_last if spec.key_last >= 0 else <int32_t>argc + spec.key_last
        index = first + spec.key_step
        while <int32_t>index <= last and index < argc:
            if self.owner[key_slot(raw + self.scan.spans[index].offset, self.scan.spans[index].length)] != shard:
                return SEVERAL_SHARDS
            index += spec.key_step
        return shard

    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        cdef CommandHeader *header
        cdef CommandHeader single
        cdef uint32_t key_offset, key_length
        cdef uint16_t slot
        cdef int32_t shard = self._place(session, spec, raw, &key_offset, &key_length, &slot)
        if unlikely(spec.flags & FLAGS_ALONE) and session.pinned < 0 and self._goes_alone(
                session, shard, spec, raw, length):
            single.length = <uint32_t>length
            single.key_offset = key_offset
            single.key_length = key_length
            single.id = spec.id
            single.slot = slot
            if spec.flags & FLAG_SCRIPT:
                return self._submit_script(session, shard, spec, raw, length, &single)
            return self._submit_blocking(session, shard, spec, raw, length, &single)
        if unlikely(shard != self.run_shard or raw != self.run_end or self.run_count == RUN_COMMANDS_MAX
                    or length > BULK_BYTES_MIN):
            self.finish(session)
            if unlikely(shard == PUBLISHES):
                shard = self._publish(session)
                if shard < 0:
                    return WAIT
            if unlikely(shard < 0):
                if spec.flags & FLAG_DENYOOM and session.pinned < 0 and self.memory_full():
                    session._refuse(spec.id, OUT_OF_MEMORY)
                    return TAKEN
                return self.coordinator.begin(session, spec, raw)
            if unlikely(self._must_wait(session, shard) and session.pinned < 0):
                return HOLD
            if unlikely(not self.shards[shard].up):
                self.unreachable += 1
                session._refuse(spec.id, LOADING)
                return TAKEN
            # Who has sent a script before it waits for that.
            if unlikely(some_are_busy(self)) and session.pinned < 0 and (
                    not session.attention & ATTENTION_SCRIPT or ring_is_empty(&session.ring)
            ) and self._refuse_busy(session, spec.id, shard):
                return TAKEN
            if unlikely(length > BULK_BYTES_MIN) and not session.run_flags & RUN_LOCKS:
                single.length = <uint32_t>length
                single.key_offset = key_offset
                single.key_length = key_length
                single.id = spec.id
                single.slot = slot
                self._submit_bulk(session, shard, spec, raw, length, &single)
                return TAKEN
            self.run_shard = shard
            self.run_start = raw
            self.run_writes = False
        header = &self.headers[self.run_count]
        self.run_count += 1
        header.length = <uint32_t>length
        header.key_offset = key_offset
        header.key_length = key_length
        header.id = spec.id
        header.slot = slot
        self.run_writes |= (spec.flags & FLAGS_WRITES) != 0
        self.run_end = raw + length
        return TAKEN

    cdef int _publish(self, Session session) except -2:
        """The shard in which a client's message is published: after all that the client has sent before.

        Who hears it may look at once at what was written then. -1: the client waits for its answers.
        """
        cdef uint32_t i
        cdef int32_t shard, found = -1
        cdef const Pending *pending
        for i in range(ring_count(&session.ring)):
            pending = ring_at(&session.ring, session.ring.head + i)
            shard = pending.shard
            if pending.done:
                continue
            if shard < 0 or (found >= 0 and shard != found):
                session.waits_for_barrier = True
                session.state |= STATE_BARRIER
                return -1
            found = shard
        return found if found >= 0 else ANY_SHARD

    # -- MULTI

    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        cdef CommandQueue queue = session.waiting
        cdef CommandHeader header
        cdef int32_t shard
        cdef uint32_t key_offset = 0, key_length = 0
        cdef uint16_t slot = 0
        if spec.place == PLACE_SHARD or (
            spec.place == PLACE_FANOUT and self.single and not spec.flags & FLAG_PROTECTED
        ):
            shard = self._place(session, spec, raw, &key_offset, &key_length, &slot)
            if (shard < 0 and shard != PUBLISHES) or (spec.flags & FLAG_SCRIPT and not self.single):
                queue.mixed = True      # nobody knows which keys a script will need
            elif key_offset:
                if unlikely(not self.shards[shard].up):
                    self.unreachable += 1
                    session._refuse(spec.id, LOADING)
                    return HOLD
                queue.note_shard(shard)
        else:
            queue.mixed = True
        header.length = <uint32_t>length
        header.key_offset = key_offset
        header.key_length = key_length
        header.id = spec.id
        header.slot = slot
        queue.add(&header, raw, spec.flags, self._argument_bytes())
        return TAKEN

    cdef size_t _argument_bytes(self) noexcept:
        """What Redis counts for the scanned command in a client's queue."""
        cdef uint32_t i
        cdef size_t total = self.scan.argc * sizeof(void *)
        for i in range(self.scan.argc):
            total += self.scan.spans[i].length
        return total

    cdef int submit_exec(self, Session session, const char *raw) except -1:
        """An EXEC whose keys, and what it watches, are all in one shard is a run of its own."""
        cdef CommandQueue queue = session.waiting
        cdef int32_t shard = queue.shard
        cdef int submitted
        if queue.mixed or queue.rechecks or self.open_slots is not None or (unlikely(self.feed.on) and session.watched):
            return HOLD                 # MONITOR shows what runs, and only the shard knows whether it does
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
            shard = ANY_SHARD
        if self._must_wait(session, shard):
            return HOLD
        if not self.shards[shard].up:
            self.unreachable += 1
            session._refuse(self.exec_id, LOADING)
            return TAKEN
        if self._refuse_busy(session, <uint16_t>self.exec_id, shard):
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
        cdef char digits[24]
        cdef int32_t shard
        cdef uint32_t slot
        if not ring_is_empty(&session.ring):
            return HOLD
        cdef list args = split_command(raw)
        cdef bytes id = digits[:format_int64(digits, <int64_t>session.id)]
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
        session.waits_for_barrier = True
        session.state |= STATE_BARRIER
        return TAKEN

    cdef int _send_watch(self, Session session, int32_t shard, list args, bint muted) except -1:
        cdef CommandQueue queue = add_command(None, self, args, 0)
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
        cdef CommandHeader header
        cdef int32_t shard = session.pinned
        cdef bytes raw
        last = None
        for args in commands:
            if args is last:            # SHARDIS.COMMIT, for each command of a part
                queue.add(&header, PyBytes_AS_STRING(raw), self.table.specs[header.id].flags, 0)
                continue
            last = args
            args = list(args)
            id = self.table.lookup_list(args)
            if id < 0:
                raise ValueError(f"unknown command {args[0]!r}")
            if not self.shards[shard].up:
                self.unreachable += 1
                session._refuse(id, LOADING)
                last = None
                continue
            words = [b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args]
            head = b"*%d\r\n" % len(args)
            raw = head + b"".join(words)
            memset(&header, 0, sizeof(header))
            positions = self.table.keys(id, args)
            if positions:
                at = positions[0]
                header.key_length = len(args[at])
                header.key_offset = (
                    len(head) + sum(map(len, words[:at])) + len(words[at]) - len(args[at]) - 2)
                header.slot = <uint16_t>key_slot(
                    PyBytes_AS_STRING(raw) + header.key_offset, header.key_length)
            header.id = id
            header.length = <uint32_t>len(raw)
            queue.add(&header, PyBytes_AS_STRING(raw), self.table.specs[<uint32_t>id].flags, 0)
        if queue.count:
            self._append_queue(session, shard, queue, session.run_flags, queue.count)

    cdef int _append_queue(self, Session session, int32_t shard, CommandQueue queue, uint16_t flags,
                           uint32_t replies) except -1:
        cdef ShardState *state = &self.shards[shard]
        cdef size_t size = queue.raw.used
        cdef size_t counted = size
        cdef const CommandHeader *headers = <const CommandHeader *>queue.headers.data
        if likely(size <= BULK_BYTES_MIN) or flags & RUN_LOCKS:
            self._append_run(session, shard, queue.count, headers, queue.raw.data, size, flags, 0)
        else:
            state.bulk_sent += 1
            (<Link>self.bulk_links[shard]).send_owned(queue.raw.data, size, release_memory, queue.raw.data)
            memset(&queue.raw, 0, sizeof(Buffer))
            state.bulk_due = True
            self._append_run(
                session, shard, queue.count, headers, NULL, 0, flags | RUN_BULK, state.bulk_sent)
            counted = bulk_counted(size)
            state.bytes_in_flight += counted
        session.open_pending(
            shard, replies, <uint32_t>counted, queue.flags & FLAG_WRITE and not flags & RUN_PREPARE)
        self.hold_back(session, shard)
        return 0

    cdef int unwatch(self, Session session) except -1:
        for shard in set(session.watched.values()):
            self.host.unwatch(session, shard)
        return 0

    cdef int _submit_blocking(self, Session session, int32_t shard, const CommandSpec *spec, const char *raw,
                              size_t length, const CommandHeader *header) except -1:
        """A command that may wait is a run of its own, and the session's last one until it is answered."""
        cdef Pending *pending
        self.finish(session)
        if shard < 0 and spec.flags & FLAG_DENYOOM and self.memory_full():
            session._refuse(spec.id, OUT_OF_MEMORY)
            return TAKEN
        if shard < 0 or self._must_wait(session, shard):
            return HOLD
        if not self.shards[shard].up:
            self.unreachable += 1
            session._refuse(spec.id, LOADING)
            return TAKEN
        if self._refuse_busy(session, spec.id, shard):
            return TAKEN
        if length > BULK_BYTES_MIN:
            self._submit_bulk(session, shard, spec, raw, length, header)
        else:
            self._append_run(session, shard, 1, header, raw, length, session.run_flags, 0)
            session.open_pending(shard, 1, <uint32_t>length, True)
        pending = ring_last(&session.ring)
        pending.writes = True       # a client that waits on a shard that dies is disconnected
        session.state |= STATE_BLOCKED
        if unlikely(session.input_ended):
            self.end_blocking(session, CANCEL_ENDED)
        return TAKEN

    cdef bint _goes_alone(self, Session session, int32_t shard, const CommandSpec *spec, const char *raw,
                          size_t length) except -1:
        """Whether the session goes on only when this command is answered."""
        if not spec.flags & FLAG_SCRIPT:
            return self.may_block(spec, raw)
        if self.single:
            return False
        if (
            shard < 0 or session.hosts_script or session.gathers_scripts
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
        """Whether a command may be sent behind a script: to the same shard, which can give it back."""
        cdef uint32_t key_offset, key_length
        cdef uint16_t slot
        return (
            not spec.flags & FLAG_BLOCKING and self.scan.length <= BULK_BYTES_MIN
            and self._place(session, spec, raw, &key_offset, &key_length, &slot) == session.script_shard
            and (self.gate is None or (<Gate>self.gate).check_command(
                spec, raw, &self.scan, session.cluster_flags, self.now_ms, None) is None)
        )

    cdef int _submit_script(self, Session session, int32_t shard, const CommandSpec *spec, const char *raw,
                            size_t length, const CommandHeader *header) except -1:
        """A script runs in the shard of its keys. If it needs others, it is back, and a barrier then."""
        cdef bytes kept
        cdef int submitted
        if (
            session.hosts_script or session.gathers_scripts
            # They are about this command, and would be forgotten if it came back.
            or unlikely(session.attention & (ATTENTION_SKIP | ATTENTION_CACHING | ATTENTION_ASKING))
        ):
            self.finish(session)
            session.gathers_scripts = session.gathers_scripts and shard >= 0 and not session.hosts_script
            session.hosts_script = False
            return HOLD
        kept = PyBytes_FromStringAndSize(raw, length)
        if unlikely(self.open_slots is not None):
            shard = SEVERAL_SHARDS      # it may need keys that nobody has named
        submitted = self._submit_blocking(session, shard, spec, raw, length, header)
        if submitted == TAKEN and session.state & STATE_BLOCKED:
            self.scripts[session.slot] = spec.id, kept
        return submitted

    cdef bint _refuse_busy(self, Session session, uint16_t id, int32_t shard) except -1:
        """Whether the shard runs a script for too long already, and the command was refused for that."""
        cdef bytes busy = self.busy(shard)
        if likely(busy is None):
            return False
        self.finish(session)
        session._refuse(id, busy)
        return True

    cdef int32_t _returned(self, const char *raw, size_t n) except -1:
        """Which command a shard gives back: the first of these bytes."""
        cdef Progress progress
        cdef int32_t id = -1
        memset(&progress, 0, sizeof(progress))
        if (
            raw[0] == c"*" and scan(&self.scan, &progress, &self.no_limits, raw, n) == SCAN_COMMAND
            and self.scan.argc
        ):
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
            self.scripts[session.slot] = id, PyBytes_FromStringAndSize(raw, part.bytes)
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
        if (session.input_ended or session.state & STATE_CLOSED) and not (
                self.table.specs[<uint32_t>id].flags & FLAG_SCRIPT):
            session.complete_barrier(b"")       # as in Redis it waits no longer
            return
        if self.gate is not None and not self.table.specs[<uint32_t>id].flags & FLAG_SCRIPT:
            self.host.loop.call_soon(self.host.resubmit, session, split_command(PyBytes_AS_STRING(raw)))
            return
        session.last_command = id
        self.host.run_barrier(session, self.table.table.by_id[id], split_command(PyBytes_AS_STRING(raw)))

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
            self.run_end - self.run_start, session.run_flags, 0,
        )
        session.open_pending(
            self.run_shard, self.run_count, <uint32_t>(self.run_end - self.run_start),
            self.run_writes and not session.run_flags & RUN_PREPARE     # which is only kept
        )
        self.hold_back(session, self.run_shard)
        self.run_shard = -1
        self.run_count = 0
        self.run_end = NULL
        return 0

    cdef int _append_run(self, Session session, int32_t shard, uint32_t count, const CommandHeader *headers,
                         const char *raw, size_t bytes, uint16_t flags, uint32_t bulk) except -1:
        cdef RunHeader run
        cdef TransactionHeader label
        memset(&run, 0, sizeof(run))
        run.client = session.slot
        run.sequence = session.ring.tail
        run.bytes = <uint32_t>bytes
        run.bulk = bulk
        run.client_id = session.id
        run.tracks = session.tracks
        run.user = session.run_user if unlikely(session.pinned >= 0) else session.permissions.number
        run.commands = count
        run.database = <uint16_t>session.database
        run.resp = <uint8_t>session.resp
        run.flags = flags
        session.sent_bulk |= flags & RUN_BULK != 0
        self.coupled |= not ring_is_empty(&session.ring)
        if unlikely(session.attention & ATTENTION_SCRIPT):
            run.round = session.round
        if unlikely(flags & RUN_ATOMIC and session.watched is not None):
            run.watches = len(session.watched) != 0
        if unlikely(session.pinned >= 0):
            run.flags |= RUN_INTERNAL
            run.client_id = session.behalf
            if session.transaction is not None:
                run.flags |= RUN_TRANSACTION
                label.id, label.number, label.time_ms = session.transaction
        elif unlikely(self.gate is not None):
            run.cluster = session.cluster_flags
        return self.append(shard, &run, &label, headers, raw)

    cdef int _submit_bulk(self, Session session, int32_t shard, const CommandSpec *spec, const char *raw,
                          size_t length, const CommandHeader *header) except -1:
        """One large command: its bytes go by the bulk link, uncopied if they fill the session's buffer."""
        cdef ShardState *state = &self.shards[shard]
        cdef char *memory = session.detach_input(raw, length)
        cdef char *copy
        cdef Link link = self.bulk_links[shard]
        if memory == NULL:
            copy = <char *>malloc(length)
            if copy == NULL:
                out_of_memory(length)
            memcpy(copy, raw, length)
            raw = copy
            memory = copy
        state.bulk_sent += 1
        link.send_owned(<char *>raw, length, release_memory, memory)
        state.bulk_due = True
        self._append_run(session, shard, 1, header, NULL, 0, session.run_flags | RUN_BULK, state.bulk_sent)
        state.bytes_in_flight += bulk_counted(length)
        session.open_pending(
            shard, 1, <uint32_t>bulk_counted(length),
            spec.flags & FLAG_WRITE and not session.run_flags & RUN_PREPARE
        )
        self.hold_back(session, shard)
        return 0

    cdef bint _wake_full(self) except -1:
        """Let sessions go on whose shard has room again; whether there were any."""
        cdef Session session
        cdef list waiting = self.full
        cdef bint woken = False
        if not waiting:
            return False
        self.full = []
        for session, shard in waiting:
            if self.shards[<int32_t>shard].bytes_in_flight > self.shard_bytes_max // 2:
                self.full.append((session, shard))
                continue
            woken = True
            session.state &= ~STATE_SHARD_FULL
            session.resume()
        return woken

    cdef bint flush(self) except -1:
        """Send the shards their batches; whether `receive` is due, as sending can have eaten a wake-up
        (see actors.mailbox, rule 4).
        """
        cdef bint due = False, leaves = False
        cdef int32_t i
        cdef ShardState *state
        if self.on_flush is not None:
            self.on_flush()
        for i in range(self.shard_count):
            state = &self.shards[i]
            state.leaves = state.batch.used != 0 and (self.is_urgent or not self._keeps(state))
            leaves |= state.leaves
        self.is_urgent = False
        if leaves:
            due = self._send_round()
        for i in range(self.shard_count):
            if unlikely(len(self.cancels[i]) > 0) and self.shards[i].batch.used == 0:
                self._send_cancels(i)
                due = True
        return due

    cdef bint _keeps(self, ShardState *state) except -1:
        """Whether a batch had better wait for more commands."""
        if state.messages_in_flight and state.batch.used < self.batch_bytes_kept_max:
            # It goes when the answer is here, with what comes until then: a message costs tens of
            # microseconds in both processes, a command in it a fraction of one.
            return True
        return unlikely(state.group.runs_awaited) and self._awaits_group(state)

    cdef int64_t _number_round(self) noexcept:
        """Finish the batches that leave now; their position."""
        cdef uint32_t span = 0
        cdef int32_t i
        cdef ShardState *state
        cdef RequestHeader *header
        for i in range(self.shard_count):
            state = &self.shards[i]
            state.leaves |= self.coupled and state.batch.used != 0
            if state.leaves:
                span = max(span, <uint32_t>(self.order - state.first))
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

    cdef bint _send_round(self) except -1:
        cdef int64_t position = self._number_round()
        cdef bint due = False
        cdef int32_t i
        cdef ShardState *state
        cdef Link link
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

    cdef bint _awaits_group(self, ShardState *state) except -1:
        if not group_waits(&state.group, self._now_ns(), state.runs):
            return False
        self.host.flush_later()
        return True

    cdef int end_blocking(self, Session session, uint8_t action) except -1:
        cdef const Pending *pending
        if ring_is_empty(&session.ring):
            self.host.input_ended(session)
            return 0
        pending = ring_last(&session.ring)
        if pending.shard >= 0 and not pending.done and self.shards[pending.shard].up:
            self.cancels[pending.shard].append((session.slot, action, session.ring.tail - 1))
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
            self.cancels[shard].append((session.slot, CANCEL_GONE, sequence))
        if self.unblocking:
            self._settle_unblocking(session, False)
        return 0

    cdef int _send_cancels(self, int32_t shard) except -1:
        cdef CancelHeader header
        cdef list cancels = self.cancels[shard]
        cdef Session session
        memset(&header, 0, sizeof(header))
        header.kind = MESSAGE_CANCEL
        header.epoch = self.shards[shard].epoch
        for slot, action, sequence in cancels:
            if self.slots[<uint32_t>slot] == NULL:
                continue
            session = <Session>self.slots[<uint32_t>slot]
            if session.state & (STATE_CLOSED if action == CANCEL_GONE else STATE_BLOCKED):
                header.client = <uint32_t>slot
                header.action = action
                header.sequence = sequence
                (<Link>self.links[shard]).send(<const char *>&header, sizeof(header))
                self.shards[shard].due = True
        cancels.clear()
        return 0

    def trim_idle(self):
        """The same also for transactions."""
        self.trimmed_bytes += self.coordinator.trim()
        super().trim_idle()

    def send_kept(self):
        """Send the batches that `flush` is holding back."""
        cdef bint leaves = False
        cdef int32_t i
        for i in range(self.shard_count):
            self.shards[i].leaves = self.shards[i].batch.used != 0
            leaves |= self.shards[i].leaves
        if leaves:
            self._send_round()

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
        cdef Message message
        cdef Link link
        cdef ShardState *state
        cdef bint more = True
        broken = None
        self.receive_due = False
        while more:
            for i in range(self.shard_count):
                state = &self.shards[i]
                if not state.up:
                    continue
                if unlikely(state.bulk_due):
                    state.bulk_due = False
                    link = self.bulk_links[i]
                    self._receive_bulk(i, link)
                if state.due:
                    state.due = False
                    link = self.links[i]
                    while link.receive(&message):
                        state.stuck = False     # before the supervisor has found out
                        state.bytes_read += message.size
                        try:
                            self._demux(i, message.data, message.size)
                        except EnvelopeError as error:
                            broken = error
                        finally:
                            message_release(&message)
                        if unlikely(broken is not None):
                            logger.error("Disconnecting from shard %d after a protocol error: %s", i, broken)
                            broken = None
                            self.host.link_broken(i)
                            break
            if unlikely(len((<Subscriptions>self.subscriptions).waiting) > 0) and not self._deliver():
                continue
            self._wake_full()
            self.coordinator.wake()
            more = self.flush()
        self._report_read()
        if unlikely(self.on_received is not None):
            self.on_received()
        return 0

    cdef bint _deliver(self) except -1:
        """Deliver what was published in several shards; False: these must be looked at first.

        What led to a message that has come was published before it, and is here by now. The same goes
        for a message found during that pass, so passes repeat until one finds nothing new.
        """
        cdef int32_t i
        cdef Py_ssize_t found = len((<Subscriptions>self.subscriptions).waiting)
        if found > self.messages_found and self.passes < DELIVERY_PASSES_MAX:
            self.messages_found = found
            self.passes += 1
            for i in range(self.shard_count):
                self.shards[i].due = self.shards[i].up
            return False
        self.messages_found = self.passes = 0
        (<Subscriptions>self.subscriptions).deliver()
        return True

    # -- subscriptions

    def hearing_shards(self):
        """The shards that have to know what clients subscribe to."""
        return [i for i in range(self.shard_count) if self.shards[i].up]

    def send_subscriptions(
            self, int32_t shard, uint32_t number, bytes entries not None, int64_t since_ns=0):
        """Tell a shard what clients of this process want to hear; it answers if `number` is not 0."""
        cdef bytes message = subscribe_message(self.shards[shard].epoch, number, entries, since_ns)
        (<Link>self.links[shard]).send(PyBytes_AS_STRING(message), len(message))
        self.shards[shard].due = True

    cdef int _take_forwards(self, int32_t shard, const char *data, size_t n) except -1:
        try:
            (<Subscriptions>self.subscriptions).take(shard, data, n)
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
            if likely(state.bytes_read < self.read_bytes_min) or not state.up or state.bytes_read == 0:
                continue
            memset(&header, 0, sizeof(header))
            header.kind = MESSAGE_READ
            header.epoch = state.epoch
            header.bytes = state.bytes_read
            state.bytes_read = 0
            (<Link>self.links[i]).send(<const char *>&header, sizeof(header))
            state.due = True
            self.receive_due = True
        return 0

    cdef int _demux(self, int32_t shard, const char *data, size_t n) except -1:
        cdef ShardState *state = &self.shards[shard]
        cdef const char *end = data + n
        cdef ReplyHeader header
        cdef PartHeader part
        cdef Pending *pending
        cdef Output *output
        cdef Session session
        if unlikely(n < sizeof(ForwardHeader)):     # the shortest one
            raise EnvelopeError(f"invalid message ({n} bytes)")
        if unlikely(<uint8_t>data[0] == MESSAGE_CLAIM):
            return self._take_claim(shard, data, n)
        if unlikely(<uint8_t>data[0] == MESSAGE_FORWARD):
            if (<const ForwardHeader *>data).epoch != state.epoch:
                return 0
            return self._take_forwards(shard, data + sizeof(ForwardHeader), n - sizeof(ForwardHeader))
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
            if unlikely(part.client == <uint32_t>INVALIDATIONS):
                self._take_invalidations(shard, data, part.bytes)
                data += part.bytes
                continue
            if unlikely(part.client == <uint32_t>FORWARDS):
                self._take_forwards(shard, data, part.bytes)
                data += part.bytes
                continue
            if unlikely(part.client >= self.slots_size or self.slots[part.client] == NULL):
                output = self.coordinator.take(shard, &part, data)
                if unlikely(output != NULL):
                    if self._append_block(part.client, output, shard, part.bulk):
                        self.coordinator.take_block(part.client, shard)
                data += part.bytes
                continue
            session = <Session>self.slots[part.client]
            if unlikely(not ring_has(&session.ring, part.sequence)):
                raise EnvelopeError(f"reply to request {part.sequence}, which is not in flight")
            pending = ring_at(&session.ring, part.sequence)
            if unlikely(pending.shard != shard or pending.done or part.commands > pending.commands):
                raise EnvelopeError(f"wrong shard or status in reply to request {part.sequence}")
            if unlikely(part.flags & PART_ELSEWHERE):
                if session.attention & ATTENTION_SCRIPT and part.bytes:
                    part.flags &= ~<uint8_t>PART_ELSEWHERE
                    self._take_back_all(session, data, part.bytes)
                else:
                    self._take_back(session, pending, &part, data)
            elif likely(not session.state & STATE_CLOSED):
                output = session.output_for(part.sequence)
                buffer_append(&output.tail, data, part.bytes)
            data += part.bytes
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

    cdef int _take_invalidations(self, int32_t shard, const char *data, size_t n) except -1:
        """Keys have changed that clients have read."""
        try:
            (<Trackers>self.trackers).take(shard, data, n)
        except ValueError as error:
            raise EnvelopeError(str(error)) from None
        return 0

    cdef int _take_claim(self, int32_t shard, const char *data, size_t n) except -1:
        """A shard has locked keys for a command that waits for them."""
        cdef ClaimHeader header
        if unlikely(n != sizeof(ClaimHeader)):
            raise EnvelopeError(f"invalid wake-up message ({n} bytes)")
        memcpy(&header, data, sizeof(ClaimHeader))
        if header.epoch == self.shards[shard].epoch:
            self.host.claimed(shard, header.id)
        return 0

    def send_turn(self, int32_t shard, uint64_t id, bint ends):
        """Tell a shard that a command that waits wants no turn there now, or never again."""
        cdef TurnHeader header
        if not self.shards[shard].up:
            return
        memset(&header, 0, sizeof(header))
        header.kind = MESSAGE_TURN
        header.action = TURN_END if ends else TURN_PAUSE
        header.epoch = self.shards[shard].epoch
        header.id = id
        (<Link>self.links[shard]).send(<const char *>&header, sizeof(header))
        self.shards[shard].due = True
        self.host.schedule_flush()

    cdef bint _append_block(self, uint32_t slot, Output *output, int32_t shard, uint32_t bulk) except -1:
        """The large reply `bulk` is due in an output, or in none; whether it has come already."""
        cdef Block *block
        cdef bint ready
        early = self.early_bulks.pop((shard, bulk), None)
        if early is not None:
            block = <Block *><uintptr_t>early
        else:
            block = block_new()
            self.blocks[shard, bulk] = <uintptr_t>block
        block.slot = slot
        block.shard = shard
        ready = block.ready
        if output == NULL:
            if ready:
                block_free(block)
            else:
                block.orphan = True
        else:
            output_append_block(output, block)
        return ready

    cdef int _receive_bulk(self, int32_t shard, Link link) except -1:
        cdef Message message
        cdef Block *block
        cdef Session session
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
                block.data = <char *>malloc(message.size if message.size else 1)
                if block.data == NULL:
                    out_of_memory(message.size)
                memcpy(block.data, message.data, message.size)
                block.release = release_malloc_block
                message_release(&message)
            block.ready = True
            if waiting is None:
                self.early_bulks[key] = <uintptr_t>block
            elif block.orphan:
                block_free(block)
            elif unlikely(self.slots[block.slot] == NULL):
                self.coordinator.take_block(block.slot, shard)
            else:
                session = <Session>self.slots[block.slot]
                session.mark_dirty()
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
