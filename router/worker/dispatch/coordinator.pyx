"""See coordinator.pxd."""

from collections import deque

from persistence.commit.debts import release_command
from protocol.commands import F, Response
from protocol.errors import LOADING
from protocol.strategies import Compute, PerKey
from router.common.paths import RequestPath
from router.worker.dispatch.reply_merging import EnvelopeError

cimport cython
from cpython.array cimport array
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memchr, memset

from actors.ipc.hold_board cimport lift_hold
from actors.ipc.page cimport SHARDS_MAX, page_reserve_serials
from actors.ipc.rounds cimport Rounds, hold_table
from persistence.aof.log cimport PARTICIPANTS_MAX, PARTICIPANT_BITS
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.bundles cimport BundleHeader, SharedCommand
from protocol.counters cimport COUNTER_START
from protocol.cross cimport CROSS_FAN_OUT, CROSS_PER_STREAM
from protocol.envelope cimport (
    BULK_BYTES_MIN, PART_BULK, PART_DONE, RUN_AT_ONCE, RUN_COMMIT, RUN_INTERNAL, RUN_KEYS,
    RUN_LOCKS, RUN_MULTI, RUN_NO_TOUCH, RUN_PREPARE, RUN_RELEASE, RUN_TRANSACTION, RUN_WAIT,
    TRANSACTION_COUNTER_BITS, CommandHeader, PartHeader, RunHeader, TransactionHeader,
)
from protocol.marks cimport SHARE_TAG, Share
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, prefetch, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob, observed
from protocol.oversize cimport PART_OVERSIZE, RUN_FOR_CLIENT
from protocol.part_times cimport executed_ns, slow_commands, slow_count
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport Scan, Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport LOG_VERBATIM, has_one_key
from router.worker.dispatch.batches cimport await_replies, describe_client, share_time
from router.worker.dispatch.bundler cimport may_follow, seal_before
from router.worker.dispatch.dataset cimport is_large
from router.worker.dispatch.journal_queue cimport ROOM_LATER, ROOM_NONE, ROOM_NOW
from router.worker.dispatch.keyless cimport BY_KEY, Item, Planner, Slice
from router.worker.dispatch.long_replies cimport LongReply
from router.worker.dispatch.reply_merging cimport MergedRequest, drop_reply
from router.worker.dispatch.short_ttls cimport starts_ttl, ttl_syntaxes
from router.worker.dispatch.split_request cimport (
    PHASE_COMMIT, PHASE_IDLE, PHASE_LOCK, PHASE_ONLY, PHASE_RELEASE, POLICY_EXEC, POLICY_FAN_OUT,
    POLICY_INTERLEAVE, POLICY_NONE, POLICY_SINGLE, POLICY_STREAMS, POLICY_SUCCEEDED, POLICY_SUM,
    POLICY_SUMMARY, Participant, has_commands, is_merged,
)
from router.worker.dispatch.spreading cimport append_shares
from router.worker.dispatch.stream_order cimport ALONE, ANYWHERE, bundle_place, would_overtake
from router.worker.dispatch.stream_reads cimport add_stream_read, count_streams, list_streams
from sessions.buffers.output cimport output_bytes, output_free
from sessions.buffers.queue cimport add_command, split_command
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.rules cimport CLASS_NORMAL, is_short
from sessions.core.session cimport (
    ATTENTION_SCRIPT, HOLD, STATE_CLOSED, STATE_SHARD_FULL, TAKEN, WAIT,
)
from sessions.push.observers cimport OBSERVES_COMMANDS, is_observed
from shards.series_tables.links cimport needs_links

cdef enum:
    REPLY_BYTES_MAX = 8 << 20           # for all open transactions together
    REPLIES_EXPECTED_FIRST = 64         # the first estimate is this fraction of the above
    REPLY_DECAY = 8                     # a smaller reply lowers it by this fraction of the gap
    UNKNOWN_REPLY_BYTES = 8 << 20       # see `expect_large_replies`
    REPLIES_EXPECTED_MIN = 2
    IDLE_MS = 50                        # after so long, the last replies say nothing about the next
    HOT_EXECS = 1024                    # a contended slot counts as hot for so many EXECs
    COORDINATED = -2                    # the shard of a transaction's place in its client's ring
    PHASE_BITS = 2                      # a run's sequence is the serial number, then the phase
    SAMPLED_COMMANDS_MAX = 24           # of one EXEC
    SAMPLED_KEY_BYTES_MAX = 256
    NUMBERS_RESERVED = 1024             # transaction numbers taken from the shared page at a time
    SHORT_TTL_MS_MAX = 30_000           # an EXEC that starts such a TTL always locks
    SILENT_MS_MAX = 20                  # a shard that has not answered for longer may be busy
    SUMMARIZED_KEYS_MIN = 5             # fewer are cheaper to copy
    SUMMARY_OPEN_MAX = 4                # with more open transactions, a batch is cheaper
    LONG_READS_MAX = 2                  # open at once
    FOLLOWER_BYTES_MAX = 16 << 10
    CACHE_LINE = 64
    # A read of many short keys may exceed PART_BYTES_MAX so many times: the others wait far longer
    # for its lookups than for its bytes, whichever path it takes.
    READ_PART_FACTOR = 32
    SHORT_KEY_BYTES = 256
    PREFETCH_BYTES_MAX = 1024           # of one buffer

cdef Knob OPEN_MAX = knob("open-transactions", 1024, lowest=2)
# Others wait behind it, on the main link.
cdef Knob PART_BYTES_MAX = knob("subtransaction-bytes", 1 << 20, lowest=64)
# EXECs are not batched while their replies are larger.
cdef Knob BATCHED_REPLY_BYTES_MAX = knob("batched-reply-bytes", 16 << 10, lowest=16)

cdef uint64_t ID_COUNTER_MAX = (<uint64_t>1 << TRANSACTION_COUNTER_BITS) - 1
cdef uint64_t FIRST_ID_COUNTER = ID_COUNTER_MAX - 3     # so that every test crosses the wrap
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAG_LINKED = F.LINKED
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAGS_NEVER_FOLLOW = (
    F.BLOCKING | F.NO_MANDATORY_KEYS | F.PUBSUB | F.LINKED | F.INTERNAL)

cdef uint8_t PATH_FAN_OUT = RequestPath.FAN_OUT
cdef uint8_t PATH_SUMMARY = RequestPath.SUMMARY
cdef uint8_t PATH_LOCK_FREE_READ = RequestPath.LOCK_FREE_READ
cdef uint8_t PATH_ONE_PHASE = RequestPath.ONE_PHASE
cdef uint8_t PATH_BUNDLE = RequestPath.BUNDLE
cdef uint8_t PATH_TWO_PHASE = RequestPath.TWO_PHASE

cdef dict POLICIES = {
    Response.DEFAULT: POLICY_INTERLEAVE,
    Response.AGG_SUM: POLICY_SUM,
    Response.ALL_SUCCEEDED: POLICY_SUCCEEDED,
}


cdef inline bint reads_values(uint8_t policy) noexcept:
    """Whether the reply has an element for each item, and so can be large."""
    return policy in (POLICY_INTERLEAVE, POLICY_STREAMS) or has_commands(policy)


cdef inline bint has_hard_limit(Session session) noexcept:
    return session.rules.output_hard[session.output_class] != 0


cdef inline bint is_pipelining(Session session) noexcept:
    return session.unparsed != 0 or not ring_is_empty(&session.ring)


cdef inline bint can_follow(Coordinator coordinator, Session session) noexcept:
    """Whether a request that needs no bundle should join one: see bundler.pxd."""
    return (
        may_follow(coordinator.bundler, session) and is_pipelining(session)
        and not coordinator.is_volatile() and session.pinned < 0
        and not (session.tracking or session.attention & ATTENTION_SCRIPT)
    )


cdef inline void prefetch_bytes(const void *data, size_t size) noexcept nogil:
    cdef size_t line
    for line in range(min(size, <size_t>PREFETCH_BYTES_MAX) // CACHE_LINE + 1):
        prefetch(<const char *>data + line * CACHE_LINE)


@cython.final
@cython.internal
cdef class Coordination(MergedRequest):
    """A pooled transaction. It keeps its client slot and its buffers between uses."""

    cdef Coordinator coordinator
    cdef Coordination next           # in the pool; while in use, the one that starts after it
    cdef uint32_t slot
    cdef uint32_t serial            # counts its uses
    cdef uint8_t is_open            # counted in the coordinator's `open`
    cdef uint8_t was_used           # since the coordinator's last `trim`
    cdef uint8_t is_merging         # all shards have answered, and a task will finish it
    cdef list debts                 # the parts that dead shards owe, for RELEASE; or None
    cdef int64_t started_ns
    cdef Span name                  # of a multi-key command, in `request`
    cdef uint32_t key_step
    cdef Span shared                # what all shards get after the last key, or before streams
    cdef uint32_t shared_count
    cdef array path_counts          # the host's PathCounters.counts

    def __dealloc__(self):
        self.trim()

    cdef size_t trim(self) noexcept:
        """Free the buffers, and return their size."""
        cdef size_t freed = self.request.size + self.plan.items.size + self.spreads.size
        cdef Participant *participant
        for participant in self.participants[:self.capacity]:
            freed += participant.output.tail.size
            output_free(&participant.output)
        free(self.participants)
        self.participants = NULL
        self.count = self.capacity = 0
        buffer_free(&self.request)
        buffer_free(&self.spreads)
        buffer_free(&self.plan.items)
        return freed

    cdef int reset(self, Session session, uint8_t policy, uint16_t command, uint32_t flags,
                   uint32_t item_count) except -1:
        """Prepare for a new request. The caller fills in the items."""
        if unlikely(self.capacity < <uint32_t>self.batches.shard_count):
            self.trim()
            self.participants = <Participant *>calloc(self.batches.shard_count, sizeof(Participant))
            if self.participants == NULL:
                raise MemoryError
            self.capacity = self.batches.shard_count
        self.reserve_items(item_count)
        self.serial += 1
        self.policy = policy
        self.command = command
        self.writes = flags & FLAG_WRITE != 0
        self.client = session.slot
        self.count = self.total = self.reply_bytes = self.request.used = self.spreads.used = 0
        self.journaled = self.watch_failed = self.is_planned = self.is_oversize = False
        self.is_summarized = self.is_long = False
        self.watched_until_ms = INT64_MAX
        self.error = self.slow = self.merged = None
        self.executed_ns = 0
        describe_client(&self.run, session)
        self.run.client = self.slot
        self.run.flags = RUN_INTERNAL | session.run_flags & RUN_NO_TOUCH
        if not is_merged(policy) and (has_hard_limit(session) or (
                not self.writes and (self.batches.client_limit or reads_values(policy)
                                     and session.output_class == CLASS_NORMAL))):
            self.run.flags |= RUN_FOR_CLIENT
        return 0

    cdef inline void reserve_items(self, uint32_t count) noexcept:
        self.plan.items.used = 0
        self.items = <Item *>buffer_reserve(&self.plan.items, count * sizeof(Item))
        self.item_count = count

    cdef bint list_commands(self, const CommandHeader *header, uint32_t count) noexcept:
        """Make an item of each command. False: the planner has to place a keyless one."""
        cdef uint32_t offset = 0
        cdef Item *item
        self.run.flags |= RUN_MULTI
        self.reserve_items(count)
        for item in self.items[:count]:
            if not (header.key_offset or self.batches.table.specs[header.id].flags & FLAG_PUBSUB):
                return False
            item.header = header[0]
            item.offset = offset
            offset += header.length
            header += 1
        return True

    cdef void prefetch_following(self) noexcept:
        """Prefetch for the next three transactions, each one pointer deeper than the one after.

        With hundreds in flight, as in a pipeline, most of the time would go into cache misses.
        """
        cdef Participant *participant
        # The reference is a side effect, without which GCC drops calls to this function.
        cdef Coordination first = self.next
        if first is not None and first.next is not None:
            for participant in first.participants[:min(first.count, <uint32_t>2)]:
                prefetch(participant.output.tail.data)
            prefetch_bytes(first.next.participants, 2 * sizeof(Participant))
            prefetch_bytes(<void *>first.next.next, sizeof(Coordination))

    cdef Participant *find(self, int32_t shard) noexcept:
        cdef Participant *participant
        for participant in self.participants[:self.count]:
            if participant.shard == shard:
                return participant
        return NULL

    # -- splitting

    cdef size_t split(self, int32_t keyless_shard, set watching) except? 0:
        """Group the items by shard, and return the size of the largest group. O(items + shards)"""
        cdef const uint16_t *owner = self.batches.owner
        cdef Item *groups[SHARDS_MAX]
        cdef Item *item = self.items + self.item_count
        cdef Participant *participant
        cdef int32_t shard
        cdef size_t size, largest = 0
        memset(groups, 0, self.batches.shard_count * sizeof(Item *))
        while item != self.items:
            item -= 1
            shard = owner[item.header.slot] if item.header.key_offset else keyless_shard
            if unlikely(self.is_planned) and item.shard != BY_KEY:
                shard = item.shard
                if shard < 0:
                    continue        # no shard runs it
            item.next = groups[shard]
            groups[shard] = item
        for shard in range(self.batches.shard_count):
            item = groups[shard]
            if item == NULL and (watching is None or shard not in watching):
                continue
            participant = &self.participants[self.count]
            self.count += 1
            participant.shard = shard
            participant.first = item
            participant.watches = watching is not None and shard in watching
            participant.item_count = size = 0
            while item != NULL:
                participant.item_count += 1
                size += item.header.length
                item = item.next
            largest = max(largest, size)
        return largest

    cdef CommandQueue subtransaction(self, const Participant *participant):
        """A participant's commands, valid until the next call. O(their bytes)"""
        cdef CommandQueue queue = self.coordinator.scratch
        cdef const Item *item = participant.first
        cdef CommandHeader header
        queue.count = queue.raw.used = queue.headers.used = 0
        if unlikely(self.is_planned):
            self.planner.add_commands(queue, item, self.request.data, self.run.database)
            return queue
        if has_commands(self.policy):
            while item != NULL:
                queue.add(&item.header, self.request.data + item.offset, 0, 0)
                item = item.next
            return queue
        if self.policy == POLICY_STREAMS:
            add_stream_read(
                queue, item, participant.item_count, self.request.data,
                Slice(self.request.data + self.shared.offset, self.shared.length),
                self.shared_count)
            return queue
        reply_header(
            &queue.raw, c"*", 1 + participant.item_count * self.key_step + self.shared_count)
        reply_bulk(&queue.raw, self.request.data + self.name.offset, self.name.length)
        header = item.header
        header.key_offset += queue.raw.used
        while item != NULL:
            buffer_append(&queue.raw, self.request.data + item.offset, item.header.length)
            item = item.next
        buffer_append(&queue.raw, self.request.data + self.shared.offset, self.shared.length)
        header.length = queue.raw.used
        buffer_append(&queue.headers, &header, sizeof(header))
        queue.count = 1
        return queue

    cdef uint32_t share_bytes(self, const Participant *participant) noexcept:
        """With replicas, a shard is told the indexes of its keys (protocol/marks). 0: it is not."""
        cdef const CommandSpec *spec = &self.batches.table.specs[self.command]
        if not (self.coordinator.replicated and self.count > 1 and not has_commands(self.policy)
                and spec.logging & LOG_VERBATIM and spec.key_last == -1):
            return 0
        return sizeof(Share) + participant.item_count * sizeof(uint32_t)

    cdef void append_share(self, Buffer *out, const Participant *participant) noexcept:
        cdef Share share = Share(SHARE_TAG, self.item_count, participant.item_count)
        cdef const Item *item = participant.first
        cdef uint32_t index
        buffer_append(out, &share, sizeof(share))
        while item != NULL:
            index = <uint32_t>(item - self.items)
            buffer_append(out, &index, sizeof(index))
            item = item.next

    cdef CommandQueue commit_command(self, const Participant *participant):
        cdef Coordinator coordinator = self.coordinator
        if not self.share_bytes(participant):
            return coordinator.commit
        cdef CommandQueue queue = coordinator.scratch
        cdef CommandHeader header = coordinator.commit.header(0)[0]
        queue.raw.used = queue.headers.used = 0
        reply_header(&queue.raw, c"*", 2)
        reply_bulk(&queue.raw, b"SHARDIS.COMMIT", 14)
        reply_header(&queue.raw, c"$", self.share_bytes(participant))
        self.append_share(&queue.raw, participant)
        buffer_append(&queue.raw, b"\r\n", 2)
        header.length = queue.raw.used
        buffer_append(&queue.headers, &header, sizeof(header))
        queue.count = 1
        return queue

    # -- starting

    cdef int start(self, Session session, const char *raw, size_t length, size_t largest) except -1:
        """Send the first phase, if the shards can take it. Returns TAKEN, WAIT or HOLD."""
        cdef Coordinator coordinator = self.coordinator
        cdef Participant *participant
        cdef bint is_exec = self.policy == POLICY_EXEC
        cdef bint watches = is_exec and session.watched
        for participant in self.participants[:self.count]:
            absence = self.batches.absence(participant.shard)
            if unlikely(absence is not None):
                if is_exec:
                    session._refuse(self.command, absence)
                else:
                    session._fail(self.command, absence)
                return TAKEN
        for participant in self.participants[:self.count]:
            if unlikely(self.batches.hold_back(session, participant.shard)):
                return WAIT
        cdef size_t keys_read = 0 if self.writes else self.item_count
        if unlikely(observed(largest > part_limit(coordinator, keys_read), PART_BYTES_MAX)):
            return HOLD
        cdef bint locks = watches or self.needs_locks() or (self.is_planned and self.has_time())
        cdef bint commits = self.writes and self.count > 1
        cdef int room = ROOM_NONE
        if not locks and (commits or unlikely(can_follow(coordinator, session))):
            room = self.find_room(session, raw, length)
            if room == ROOM_LATER:
                return WAIT
            locks = commits and room == ROOM_NONE
        if unlikely(self.awaits_order(session, room)):
            return WAIT
        if not watches and locks and is_exec and (self.replicates_spreads() or self.is_contended()):
            return HOLD
        self.take_place(session, room)
        if watches:
            self.writes = True      # nothing may run before all shards have checked their watches
            session.end_watches()
        self.open(session, raw, length)
        if room == ROOM_NOW and not coordinator.is_volatile():
            return self.join_bundle(session)
        self.journaled = room == ROOM_NOW
        seal_before(coordinator.bundler, session)
        self.count_path(self.unbundled_path(locks))
        self.launch(locks)
        if unlikely(self.is_planned and self.plan.stops or self.policy == POLICY_SUMMARY):
            await_replies(session)
        return TAKEN

    cdef inline int64_t place(self, int room) noexcept:
        """See stream_order.pxd."""
        return bundle_place(self.coordinator.bundler.next_serial()) if room == ROOM_NOW else ALONE

    cdef inline bint awaits_order(self, Session session, int room) noexcept:
        """Stop the client if this write could pass an earlier one in the replication stream."""
        if self.writes and self.coordinator.replicated and would_overtake(
                session, self.place(room)):
            await_replies(session)
            return True
        return False

    cdef inline void take_place(self, Session session, int room) noexcept:
        if self.writes and self.coordinator.replicated:
            session.write_place = self.place(room)

    cdef inline uint8_t unbundled_path(self, bint locks) noexcept:
        if locks:
            return PATH_TWO_PHASE
        if self.policy == POLICY_FAN_OUT:
            return PATH_FAN_OUT
        if self.policy == POLICY_SUMMARY:
            return PATH_SUMMARY
        return PATH_ONE_PHASE if self.writes else PATH_LOCK_FREE_READ

    cdef inline void count_path(self, uint8_t path) noexcept:
        self.path_counts.data.as_ulonglongs[path] += 1

    cdef int open(self, Session session, const char *raw, size_t length) except -1:
        """Leave the pool, and take a place in the client's ring."""
        cdef Coordinator coordinator = self.coordinator
        coordinator.idle = self.next
        if self.next is not None:
            self.prefetch_following()
            prefetch_bytes(self.next.items, self.item_count * sizeof(Item))
            prefetch_bytes(self.next.request.data, length)
        if self.policy == POLICY_EXEC and self.count > 1:
            coordinator.commands += session.waiting.count + 2
            if unlikely(coordinator.until_sample == 0):
                self.sample(raw)
            else:
                coordinator.until_sample -= 1
        elif not has_commands(self.policy):
            coordinator.commands += 1
        self.set_open(True)
        self.was_used = True
        self.started_ns = clock_ns(CLOCK_MONOTONIC)
        self.sequence = session.ring.tail
        session.open_pending(COORDINATED, 1, <uint32_t>length, False)
        buffer_append(&self.request, raw, length)
        return 0

    cdef int find_room(self, Session session, const char *raw, size_t length) except -1:
        """Whether it may commit in one phase, as a journal_queue.Room."""
        if self.writes and has_commands(self.policy) and self.starts_short_ttl(session, raw):
            return ROOM_NONE
        if not (self.coordinator.is_volatile() or self.may_bundle(session, raw)):
            return ROOM_NONE
        return self.coordinator.journal_queue.find_room(
            session, self.journal_bytes(length), self.count)

    cdef bint starts_short_ttl(self, Session session, const char *raw) except -1:
        cdef const char *syntaxes = self.coordinator.ttl_syntaxes
        cdef Item *item
        for item in self.items[:self.item_count]:
            if syntaxes[item.header.id] and starts_ttl(
                    raw + item.offset, syntaxes[item.header.id],
                    self.ttl_at_risk(is_pipelining(session))):
                return True
        return False

    cdef bint may_bundle(self, Session session, const char *raw) except -1:
        cdef Bundler bundler = self.coordinator.bundler
        cdef Participant *participant
        cdef const Item *item
        if self.is_planned or self.policy in (POLICY_STREAMS, POLICY_SUMMARY):
            return False
        for participant in self.participants[:self.count]:
            if not bundler.accepts(participant.shard, is_pipelining(session)):
                return False
            item = participant.first
            while self.writes and item and bundler.contention[participant.shard].awaited_keys:
                if bundler.may_wake(participant.shard, &item.header, raw + item.offset):
                    return False
                item = item.next
        return True

    cdef int join_bundle(self, Session session) except -1:
        cdef Bundler bundler = self.coordinator.bundler
        cdef Participant *participant
        cdef CommandQueue commands
        cdef SharedCommand only = SharedCommand(0, 0)
        cdef size_t length
        self.count_path(PATH_BUNDLE)
        bundler.join(self, session, not (self.writes and self.count > 1))
        self.phase = PHASE_ONLY
        cdef RunHeader run = self.run
        run.sequence = self.serial << PHASE_BITS | PHASE_ONLY
        run.flags |= RUN_AT_ONCE
        self.run.flags |= RUN_TRANSACTION
        for participant in self.participants[:self.count]:
            participant.locked = participant.prepared = False
            participant.pending = True
            participant.awaited = 1 << PHASE_ONLY
            commands = self.subtransaction(participant)
            length = commands.raw.used
            if self.share_bytes(participant):
                buffer_append(&commands.raw, &only, sizeof(only))
                self.append_share(&commands.raw, participant)
            elif self.replicates_spreads():
                append_shares(&commands.raw, &self.spreads, self.items, participant.first)
            run.commands = commands.count
            run.bytes = commands.raw.used
            bundler.add(participant.shard, &run, commands, run.bytes - length)
        return TAKEN

    cdef inline bint replicates_spreads(self) noexcept:
        """Whether replicas need its spread commands whole, which only a bundle can provide."""
        return self.spreads.used and self.writes and self.coordinator.replicated

    cdef int conclude(self, bint is_lost) except -1:
        self.is_bundled = False
        if is_lost:
            self.error = LOADING
        self.prefetch_following()
        return self.advance()

    cdef inline bint needs_locks(self) noexcept:
        """Contract 4. A single shard is atomic by itself."""
        return not self.coordinator.orders_all and self.count > 1

    cdef int64_t ttl_at_risk(self, bint is_pipelined) except -1:
        """The longest TTL that needs locks, so that it does not start before a busy shard is ready.

        Idle shards are silent too, but then the locks cost no throughput. A pipeline expects to
        queue, so it is as patient as a bundle.
        """
        cdef Participant *participant
        cdef int64_t since_ms = self.batches.now_ms - <int>SILENT_MS_MAX
        for participant in self.participants[:self.count]:
            if self.coordinator.answered_ms[participant.shard] < since_ms and not (
                    is_pipelined and self.coordinator.bundler.accepts(participant.shard, True)):
                return INT64_MAX
        return SHORT_TTL_MS_MAX

    cdef bint has_time(self) except -1:
        """Whether it contains TIME. Only grants tell the worker which time the shards use."""
        cdef Item *item
        for item in self.items[:self.item_count]:
            if self.is_time(item):
                return True
        return False

    cdef int launch(self, bint locks) except -1:
        """Send the first phase to all participants."""
        cdef Coordinator coordinator = self.coordinator
        cdef Participant *participant
        cdef uint32_t parts_left = self.count
        self.label = TransactionHeader(coordinator._next_id(), 0, 0)
        self.phase = PHASE_LOCK if locks else PHASE_ONLY
        cdef uint16_t flags = 0
        if locks:
            self.run.flags |= RUN_TRANSACTION
            flags = RUN_LOCKS | RUN_KEYS | RUN_WAIT | (RUN_PREPARE if self.writes else 0)
        elif has_commands(self.policy) or self.writes:
            self.run.flags |= RUN_TRANSACTION | RUN_AT_ONCE
            flags = RUN_WAIT if self.is_long else 0
            if self.policy != POLICY_FAN_OUT and self.count > 1:
                self.label.number = coordinator._next_number(self.count)
        for participant in self.participants[:self.count]:
            participant.locked = locks
            participant.prepared = False
            self.send(participant, flags, self.subtransaction(participant))
            if self.count > 1:
                share_time(self.batches, participant.shard, parts_left)
                parts_left -= 1
            if self.journaled:
                participant.journal_at = self.batches.journal_last_run(participant.shard)
        return 0

    cdef int sample(self, const char *raw) except -1:
        """Report the first key of each command of this EXEC."""
        cdef Item *item
        cdef const char *key
        if self.coordinator.on_sample is None:
            return 0
        keys = []
        for item in self.items[:min(self.item_count, <uint32_t>SAMPLED_COMMANDS_MAX)]:
            if item.header.key_offset:
                key = raw + item.offset + item.header.key_offset
                keys.append(key[:min(item.header.key_length, <uint32_t>SAMPLED_KEY_BYTES_MAX)])
        self.coordinator.until_sample = self.coordinator.on_sample(keys)
        return 0

    cdef size_t journal_bytes(self, size_t length) noexcept:
        """An upper bound for its runs, with those of a new bundle around them."""
        cdef size_t overhead = sizeof(RunHeader) + sizeof(TransactionHeader)    # of each run
        cdef size_t share = sizeof(SharedCommand) + sizeof(Share)
        if not self.coordinator.is_volatile():
            overhead += sizeof(RunHeader) + sizeof(BundleHeader) + share
            # The key indexes of spread commands take less than their originals in `length`.
            length += self.item_count * (share if self.spreads.used else sizeof(uint32_t))
        if has_commands(self.policy):
            length = self.plan.bytes if self.is_planned else length
            length += self.item_count * sizeof(CommandHeader)
        else:
            overhead += sizeof(CommandHeader) + self.items[0].offset + self.shared.length
        return length + self.count * overhead

    cdef bint is_contended(self) noexcept:
        """Whether other clients' EXECs queue for a slot that this one would lock. O(commands)"""
        cdef Coordinator coordinator = self.coordinator
        cdef Item *item
        cdef SlotUse *use
        cdef bint hot = False
        if coordinator.unbatched:
            coordinator.unbatched -= 1
            return False
        if not self.writes or exceeds(coordinator.reply_bytes, BATCHED_REPLY_BYTES_MAX):
            return False
        coordinator.execs += 1
        for item in self.items[:self.item_count]:
            if item.header.key_offset == 0:
                return False
            use = &coordinator.slot_uses[item.header.slot]
            if use.last != NULL and (<Coordination>use.last).blocks(use.serial, self.client):
                use.hot_until = coordinator.execs + HOT_EXECS
            hot |= coordinator.execs < use.hot_until
            use.last = <void *>self
            use.serial = self.serial
        return hot

    cdef bint blocks(self, uint32_t serial, uint32_t client) noexcept:
        """Whether its use `serial` still needs its locks, for a client other than this one."""
        return self.serial == serial and self.client != client and self.phase < PHASE_RELEASE

    cdef void set_open(self, bint is_open) noexcept:
        cdef int change = is_open - self.is_open
        self.is_open = is_open
        self.coordinator.open += change
        if likely(not self.is_long):
            self.coordinator.reading += change * reads_values(self.policy)
        elif change > 0:
            self.coordinator.long_reads.append(self)
        elif change < 0:
            self.coordinator.long_reads.remove(self)

    # -- phases

    cdef int send(self, Participant *participant, uint16_t flags, CommandQueue commands) except -1:
        cdef RunHeader run = self.run
        run.sequence = self.serial << PHASE_BITS | self.phase
        run.flags |= flags
        run.watches = participant.watches
        run.commands = commands.count
        run.bytes = commands.raw.used
        participant.pending = True
        participant.awaited |= 1 << self.phase
        participant.bytes_in_flight += run.bytes
        return self.batches.append(
            participant.shard, &run, &self.label, <const CommandHeader *>commands.headers.data,
            commands.raw.data)

    cdef int received(self, Participant *participant) except -1:
        """Continue if the participant's reply is complete."""
        if participant.awaited or participant.blocks:
            return 0
        if self.phase != PHASE_RELEASE and unlikely(self.is_long):
            self.take_long(&participant.output)
        elif self.phase != PHASE_RELEASE:
            self.parse(participant)
            if unlikely(self.batches.client_limit or participant.reply.size > BULK_BYTES_MIN
                        or has_hard_limit(<Session>self.batches.slots[self.client])):
                self.limit_reply(participant)
        participant.pending = False
        return self.advance()

    cdef bint merge_summaries(self) except -1:
        """Put the reply into `merged`. False: the shards have to count the lookups first."""
        cdef Item *item
        if self.is_summarized:
            return True
        self.is_summarized = True
        self.batches.host.batcher.note_dependent(self.request.data[:self.request.used])
        if self.merged is not None:
            self.item_count = self.total
        else:
            self.merged = self.planner.strategies[self.command].summary.merge([
                self.participants[i].reply.data[:self.participants[i].reply.size]
                for i in range(self.count)])
        cdef bytes name = b"EXISTS" if self.run.flags & RUN_NO_TOUCH else b"TOUCH"
        cdef uint16_t id = <uint16_t>self.batches.table.find(name, len(name))
        for item in self.items[:self.item_count]:
            item.header.id = id
        return self.item_count == 0 or not self.relaunch()

    cdef bint relaunch(self) except -1:
        """Start another round with the current items. False: a shard is unavailable."""
        cdef Participant *participant
        for participant in self.participants[:self.count]:
            participant.output.tail.used = 0
        self.serial += 1
        self.count = 0
        self.run.flags &= ~RUN_AT_ONCE
        self.split(0, None)
        for participant in self.participants[:self.count]:
            participant.locked = False
            self.error = self.error or self.batches.absence(participant.shard)
        if likely(self.error is None):
            self.launch(self.needs_locks())
        return self.error is None

    cdef int advance(self) except -1:
        """Enter the next phase once no participant is pending."""
        cdef Participant *participant
        cdef bint prepared = False
        if self.is_bundled or unlikely(self.is_merging):
            return 0
        for participant in self.participants[:self.count]:
            if participant.pending:
                return 0
            prepared |= participant.prepared
        if self.phase == PHASE_RELEASE:
            self.retire()
        elif self.phase == PHASE_LOCK and prepared and not (self.error or self.watch_failed):
            self.phase = PHASE_COMMIT
            if self.writes:
                self.label.number = self.coordinator._next_number(self.count)
            for participant in self.participants[:self.count]:
                if participant.prepared:
                    participant.output.tail.used = 0
                    self.send(participant, RUN_COMMIT, self.commit_command(participant))
        elif not is_merged(self.policy) or self.error is not None or (
                self.merge_fan_out() if self.policy == POLICY_FAN_OUT else self.merge_summaries()):
            self.finish()
        return 0

    cdef bint merge_fan_out(self) except -1:
        """Merge the replies into `merged`. False: a task does, or a SCAN asks more shards."""
        cdef Planner planner = self.planner
        cdef Participant *participant
        cdef size_t size = 0
        if unlikely(self.is_long) and self.merged is None:
            return True
        for participant in self.participants[:self.count]:
            if unlikely(self.is_long):
                size += (<LongReply>self.merged).add(&participant.output)
            else:
                size += participant.reply.size
        if ((self.is_long or planner.strategies[self.command].rounds is not None)
                and self.batches.host.services.long_merges.is_long(size)):
            self.is_merging = True
            self.started_ns = max(self.started_ns, self.coordinator.ended_ns)
            self.batches.host.spawn(self.finish_long_merge())
            return False
        self.merged = self.merge_command()
        if not (self.plan.stops and self.plan.window.is_short and planner.widen(&self.plan)):
            return True
        self.adopt_plan()
        return not self.relaunch()

    async def finish_long_merge(self):
        """It stays open meanwhile, which keeps its buffers and its place in the client's ring."""
        host = self.batches.host
        self.merged = await host.services.long_merges.run(
            lambda: self.merge_command(), <Session>self.batches.slots[self.client])
        self.is_merging = False
        self.coordinator.ended_ns = self.started_ns     # it was not waiting for the others
        self.finish()
        self.coordinator.wake()
        host.schedule_flush()

    cdef int shard_down(self, int32_t shard) except -1:
        cdef Participant *participant = self.find(shard)
        if self.phase == PHASE_IDLE or participant == NULL:
            return 0
        debts = self.coordinator.debts
        if participant.pending and self.phase == PHASE_COMMIT and self.writes and debts is not None:
            queue = self.subtransaction(participant)
            debt = (shard, self.label.number, self.label.time_ms, self.run.database,
                    queue.raw.data[:queue.raw.used])
            debts.owe(*debt)
            if self.coordinator.logged:
                self.debts = (self.debts or []) + [debt]
        if participant.pending or self.phase == PHASE_LOCK or not self.run.flags & RUN_TRANSACTION:
            self.error = LOADING
        if participant.blocks:
            output_free(&participant.output)
        participant.pending = participant.locked = False
        participant.awaited = participant.blocks = participant.bytes_in_flight = 0
        return self.advance()

    # -- ending

    cdef bint may_have_written(self) noexcept:
        return self.writes and self.phase in (PHASE_COMMIT, PHASE_ONLY)

    cdef int give_up(self) except -1:
        """Abort if it waits for an unavailable shard. Late replies are then discarded."""
        cdef Participant *participant
        if self.phase == PHASE_RELEASE or self.is_bundled or self.may_have_written():
            return 0
        for participant in self.participants[:self.count]:
            if participant.pending and (absence := self.batches.absence(participant.shard)):
                return self.abort(absence)
        return 0

    cdef int abort(self, bytes error) except -1:
        self.error = error
        self.set_open(False)
        self.mark_parked_reads()
        return self.finish()

    cdef void mark_parked_reads(self) noexcept:
        """Have `finish` cancel unanswered one-phase reads: while parked, they block writes.

        RELEASE drops such a run like any lock request, and is refused if it has already run.
        """
        cdef Participant *participant
        if self.run.flags & RUN_AT_ONCE == RUN_AT_ONCE:
            self.run.flags &= ~RUN_AT_ONCE
            for participant in self.participants[:self.count]:
                participant.locked = participant.pending

    cdef int finish(self) except -1:
        """Release the locks and answer the client."""
        cdef Coordinator coordinator = self.coordinator
        cdef Session session = <Session>self.batches.slots[self.client]
        cdef Participant *participant
        cdef bint in_doubt = self.error is not None and self.may_have_written()
        cdef bint uncommitted = self.phase == PHASE_LOCK
        cdef Rounds rounds = coordinator.bundler.rounds
        cdef uint64_t size = 0
        cdef int64_t now_ns = clock_ns(CLOCK_MONOTONIC)
        # Exclude the time spent behind other transactions, or a whole pipeline would look slow.
        cdef uint64_t elapsed = now_ns - max(self.started_ns, coordinator.ended_ns)
        coordinator.ended_ns = now_ns
        self.duration_ns = min(self.executed_ns, <uint64_t>(now_ns - self.started_ns))
        cdef CommandQueue release = coordinator.release
        if unlikely(self.debts is not None):
            release = add_command(None, self.batches.table, release_command(self.debts), 0)
            self.debts = None
        self.phase = PHASE_RELEASE
        for participant in self.participants[:self.count]:
            size += output_bytes(&participant.output)
            if uncommitted and participant.watches:
                self.batches.host.unwatch(session, participant.shard)
            if participant.locked:
                if self.writes and not in_doubt and rounds is not None:
                    lift_hold(hold_table(rounds, participant.shard), self.label.id)
                self.send(participant, RUN_RELEASE, release)
            if self.journaled:
                self.batches.journal.end(participant.journal_at)
        if unlikely(in_doubt):
            # As when redis-server dies: no reply would be true, and no later command may run.
            session.abort()
        elif not session.state & STATE_CLOSED:
            self.answer(session, elapsed, size)
        self.merged = None
        if unlikely(size > BULK_BYTES_MIN):     # RELEASE may queue behind many other replies
            for participant in self.participants[:self.count]:
                if participant.blocks == 0:
                    output_free(&participant.output)
        if reads_values(self.policy) and self.error is None and not self.is_long:
            size = max(size, self.reply_bytes)      # with those that were dropped
            coordinator.reply_bytes = size if size > coordinator.reply_bytes else (
                coordinator.reply_bytes - (coordinator.reply_bytes - size) // REPLY_DECAY)
        if self.batches.pacer is not None:
            self.batches.pacer.spend(session.slot, self.duration_ns, size)
            if self.policy == POLICY_EXEC:
                self.batches.pacer.window(session.slot).has_small_blocks = (
                    size * <size_t>REPLIES_EXPECTED_FIRST <= coordinator.reply_bytes_max)
        session.complete_pending(self.sequence)
        return self.advance()

    cdef void retire(self) noexcept:
        """Return to the pool. Every run has been answered, so no stale reply can follow."""
        cdef Participant *participant
        for participant in self.participants[:self.count]:
            participant.output.tail.used = 0
            if participant.output.tail.size > BULK_BYTES_MIN or participant.output.first != NULL:
                output_free(&participant.output)
        self.set_open(False)
        self.phase = PHASE_IDLE
        self.next = <Coordination>self.coordinator.idle
        self.coordinator.idle = self


cdef bint has_room(Coordinator coordinator, uint8_t policy) noexcept:
    """Contract 7."""
    cdef bint is_full = observed(coordinator.open >= coordinator.open_max, OPEN_MAX)
    return coordinator.open == 0 or not is_full and (
        not reads_values(policy) or coordinator.reading == 0
        or (coordinator.reading + 1) * coordinator.reply_bytes <= coordinator.reply_bytes_max)


cdef void expect_large_replies(Coordinator coordinator, Session session, uint8_t policy) noexcept:
    """Open only as many transactions as the clients' memory allows if their replies are large.

    Shards pause lock-free reads while the worker is behind. They cannot pause the others. A
    pipeline whose last block had a small reply gets more, or it would be little faster than none.
    """
    cdef bint has_small_blocks = (
        policy == POLICY_EXEC and (session.unparsed or not ring_is_empty(&session.ring))
        and coordinator.batches.pacer is not None
        and coordinator.batches.pacer.window(session.slot).has_small_blocks)
    cdef uint64_t count = max(
        coordinator.batches.client_limit // <uint64_t>UNKNOWN_REPLY_BYTES,
        <uint64_t>(<int>REPLIES_EXPECTED_FIRST if has_small_blocks else <int>REPLIES_EXPECTED_MIN))
    if is_short(coordinator.batches):
        count = REPLIES_EXPECTED_MIN
    coordinator.reply_bytes = max(coordinator.reply_bytes, coordinator.reply_bytes_max // count)


cdef Coordination admit(Coordinator coordinator, Session session, uint8_t policy, bint publishes):
    """The idle transaction that a client may start now. None: the client is resumed later."""
    cdef Coordination transaction
    if ring_is_empty(&session.ring):
        session.sent_bulk = False
        session.write_place = ANYWHERE
    elif coordinator.batches.strict_order or session.sent_bulk or publishes:
        await_replies(session)
        return None
    if unlikely(not has_room(coordinator, policy)):
        session.state |= STATE_SHARD_FULL
        coordinator.waiting.append(session)
        return None
    if unlikely(coordinator.batches.client_limit) and reads_values(policy) and (
        not coordinator.orders_all or coordinator.reading == 0
        and coordinator.batches.now_ms - coordinator.ended_ns // 1_000_000 > IDLE_MS
    ):
        expect_large_replies(coordinator, session, policy)
    if unlikely(coordinator.idle is None):
        coordinator.idle = transaction = Coordination()
        transaction.coordinator = coordinator
        transaction.batches = coordinator.batches
        transaction.planner, transaction.spreader = coordinator.planner, coordinator.spreader
        transaction.path_counts = coordinator.batches.host.paths.counts
        transaction.serial = COUNTER_START
        transaction.phase = PHASE_IDLE
        transaction.slot = coordinator.batches.take_slot()
        coordinator.transactions += [None] * (transaction.slot + 1 - len(coordinator.transactions))
        coordinator.transactions[transaction.slot] = transaction
    return <Coordination>coordinator.idle


cdef bint may_summarize(Coordinator coordinator, Session session, uint32_t keys) noexcept:
    """A summary stops its pipeline, and its second round may find other keys than the first."""
    return (
        keys >= SUMMARIZED_KEYS_MIN and coordinator.open < SUMMARY_OPEN_MAX
        and coordinator.orders_all and session.unparsed == 0 and not session.tracking
        and not (coordinator.orders_events and is_observed(coordinator.batches, OBSERVES_COMMANDS))
    )


cdef int resume_waiting(Session session) except -1:
    if not session.state & STATE_CLOSED:
        session.state &= ~STATE_SHARD_FULL
        session.resume()
    return 0


cdef int begin_fan_out(Coordinator coordinator, Session session, const CommandSpec *spec,
                       const char *raw) except -1:
    cdef Batches batches = coordinator.batches
    cdef const Scan *scan = &batches.scan
    cdef size_t length = scan.spans[scan.argc - 1].offset + scan.spans[scan.argc - 1].length + 2
    if unlikely(batches.page is not None and batches.page.index_builds()) and scan.argc > 1:
        builds = batches.host.index_builds
        if builds.is_overdue(session):
            return HOLD
        if builds.holds(session, spec.id, split_command(raw), batches.page):
            session.state |= STATE_SHARD_FULL
            return WAIT
    strategy = coordinator.planner.strategies[spec.id]
    cdef list args = None
    if strategy.rounds is not None or strategy.survey is not None or strategy.long is not None:
        args = split_command(raw)
    cdef bint is_long = (coordinator.orders_all or batches.shard_count == 1) and (
        strategy.long.when(args) if strategy.long is not None
        else spec.id == batches.table.find(b"KEYS", 4) and is_large(batches.page, session.database))
    # Rounds fetch what other shards know, which a long read on a single shard does not need.
    if (strategy.rounds is not None and not (is_long and batches.shard_count == 1)
            and strategy.rounds.when(args)):
        return HOLD
    if strategy.survey is not None and strategy.survey.when(args):
        return HOLD
    if is_long and len(coordinator.long_reads) >= LONG_READS_MAX:
        session.state |= STATE_SHARD_FULL
        coordinator.long_waiting.append(session)
        return WAIT
    cdef Coordination transaction = admit(coordinator, session, POLICY_FAN_OUT, False)
    if transaction is None:
        return WAIT
    transaction.reset(session, POLICY_FAN_OUT, spec.id, spec.flags, 0)
    transaction.is_long = is_long
    if is_long and strategy.long is not None:
        transaction.merged = LongReply(
            strategy.long, session.rules.output_hard[session.output_class])
    coordinator.planner.plan_command(
        &transaction.plan, session, spec.id, raw, length, coordinator.orders_all)
    transaction.adopt_plan()
    return transaction.start(session, raw, length, transaction.split(0, None))


cdef int begin_stream_read(Coordinator coordinator, Session session, const CommandSpec *spec,
                           const char *raw) except -1:
    cdef Batches batches = coordinator.batches
    cdef const Scan *scan = &batches.scan
    cdef uint32_t count = count_streams(batches.table, spec.id, scan, raw)
    if count == 0 or batches.open_slots is not None or batches.may_block(spec, raw):
        return HOLD
    cdef Coordination transaction = admit(coordinator, session, POLICY_STREAMS, False)
    if transaction is None:
        return WAIT
    cdef size_t length = scan.spans[scan.argc - 1].offset + scan.spans[scan.argc - 1].length + 2
    transaction.reset(session, POLICY_STREAMS, spec.id, spec.flags, count)
    list_streams(transaction.items, count, spec.id, scan, raw)
    transaction.shared.offset = <const char *>memchr(raw, c"\r", length) + 2 - raw
    transaction.shared.length = transaction.items[0].offset - transaction.shared.offset
    transaction.shared_count = scan.argc - 2 * count
    transaction.split(0, None)
    return transaction.start(session, raw, length, length)


cdef inline size_t part_limit(Coordinator coordinator, size_t keys_read) noexcept:
    cdef size_t usual = <size_t>coordinator.part_bytes_max
    return max(usual, min(keys_read * SHORT_KEY_BYTES, usual * READ_PART_FACTOR))


@cython.final
cdef class Coordinator(Labeler):
    """The coordinator of one worker's Batches."""

    def __cinit__(self, Batches batches not None):
        self.batches = batches
        self.planner = Planner(batches)
        self.spreader = Spreader(batches)
        self.bundler = Bundler(batches, self)
        self.journal_queue = JournalQueue(batches)
        self.begun = FIRST_ID_COUNTER
        self.transactions = []
        self.waiting = deque()
        self.long_reads, self.long_waiting = [], deque()
        self.commit = add_command(None, batches.table, [b"SHARDIS.COMMIT"], 0)
        self.release = add_command(None, batches.table, [b"SHARDIS.RELEASE"], 0)
        self.scratch = CommandQueue()
        self.open_max = OPEN_MAX.value
        self.part_bytes_max = PART_BYTES_MAX.value
        self.reply_bytes_max = REPLY_BYTES_MAX
        self.reply_bytes = REPLY_BYTES_MAX // REPLIES_EXPECTED_FIRST
        self.slot_uses = <SlotUse *>calloc(SLOTS, sizeof(SlotUse))
        if self.slot_uses == NULL:
            raise MemoryError
        policies = bytearray(batches.table.count)
        for command in batches.table.table:
            if isinstance(command.cross, PerKey) and len(command.keys) == 1:
                policies[command.id] = POLICIES.get(command.response, POLICY_NONE)
            elif isinstance(command.cross, Compute) and command.cross.summary is not None:
                policies[command.id] = POLICY_SUMMARY
        self.policies = bytes(policies)
        self.eventless = bytes(batches.table.count)
        self.ttl_syntaxes = ttl_syntaxes(batches.table)

    def __dealloc__(self):
        free(self.slot_uses)

    def next_id(self):
        """The id of a new transaction, whoever drives it."""
        return self._next_id()

    cdef uint64_t _next_id(self) noexcept:
        """Ids only tell open transactions apart, so the counter may wrap. It skips 0."""
        self.begun = self.begun + 1 if self.begun < ID_COUNTER_MAX else 1
        return self.incarnation << TRANSACTION_COUNTER_BITS | self.begun

    def next_number(self, uint32_t participants):
        """The number of a transaction that commits on so many shards."""
        return self._next_number(participants)

    cdef uint64_t _next_number(self, uint32_t participants) noexcept:
        """A 52-bit serial that no worker has used, then the participant count."""
        if unlikely(self.numbered % NUMBERS_RESERVED == 0):
            if self.batches.page is not None:
                self.numbered = page_reserve_serials(self.batches.page, NUMBERS_RESERVED)
            elif self.numbered == 0:    # outside a server, there is no shared counter
                self.numbered = self.incarnation << TRANSACTION_COUNTER_BITS - PARTICIPANT_BITS
        self.numbered += 1
        return self.numbered << PARTICIPANT_BITS | min(participants, <uint32_t>PARTICIPANTS_MAX)

    cdef TransactionHeader next_label(self, uint32_t participants) noexcept:
        return TransactionHeader(self._next_id(), self._next_number(participants), 0)

    cdef bint is_volatile(self) noexcept:
        return not self.logged and not self.replicated

    cdef bint must_order_events(self, const CommandHeader *headers, uint32_t count) noexcept:
        cdef const CommandHeader *header
        for header in headers[:count if unlikely(self.orders_events) else 0]:
            if not (<const char *>self.eventless)[header.id]:
                return self.replicated or is_observed(self.batches, OBSERVES_COMMANDS)
        return False

    cdef int begin(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        cdef const Span *span = self.batches.scan.spans
        cdef uint32_t arguments = self.batches.scan.argc + spec.key_last, step = spec.key_step
        cdef uint8_t policy = (<const char *>self.policies)[spec.id]
        cdef Item *item
        if spec.strategy == CROSS_FAN_OUT and not spec.flags & FLAG_WRITE:
            return begin_fan_out(self, session, spec, raw)
        if spec.strategy == CROSS_PER_STREAM and not spec.flags & FLAG_WRITE:
            return begin_stream_read(self, session, spec, raw)
        if (
            policy == POLICY_NONE or arguments % step or self.batches.open_slots is not None
            or (self.orders_events and spec.flags & FLAG_WRITE
                and not (<const char *>self.eventless)[spec.id]
                and is_observed(self.batches, OBSERVES_COMMANDS))
            or self.batches.scan.length > self.batches.shard_count * part_limit(
                self, 0 if spec.flags & FLAG_WRITE else arguments)
            or (spec.flags & FLAG_LINKED and needs_links(spec, raw))
            or (policy == POLICY_SUMMARY and not may_summarize(self, session, arguments))
        ):
            return HOLD
        cdef uint16_t id = spec.id      # a shard goes by this, and not by the name
        if unlikely(policy == POLICY_SUMMARY):
            partial = <bytes>self.planner.strategies[id].summary.partial
            id = <uint16_t>self.batches.table.find(partial, len(partial))
        cdef Coordination transaction = admit(self, session, policy, False)
        if transaction is None:
            return WAIT
        transaction.reset(session, policy, spec.id, spec.flags, arguments // step)
        transaction.name = span[0]
        transaction.key_step = step
        cdef size_t end = span.offset + span.length + 2
        for item in transaction.items[:transaction.item_count]:
            item.offset = end
            item.header.id = id
            item.header.slot = key_slot(raw + span[1].offset, span[1].length)
            item.header.key_offset = span[1].offset - end
            item.header.key_length = span[1].length
            span += step
            end = span.offset + span.length + 2
            item.header.length = end - item.offset
        span = &self.batches.scan.spans[self.batches.scan.argc - 1]
        transaction.shared.offset = end
        transaction.shared.length = span.offset + span.length + 2 - end
        transaction.shared_count = self.batches.scan.argc - 1 - arguments
        return transaction.start(
            session, raw, end + transaction.shared.length,
            transaction.items[0].offset + transaction.split(0, None) + transaction.shared.length)

    cdef int begin_exec(self, Session session, CommandQueue queue, uint16_t id) except -1:
        cdef const CommandHeader *header
        cdef int32_t publisher = 0      # one shard publishes all messages, to keep them in order
        if queue.mixed and queue.raw.used > <size_t>self.part_bytes_max * self.batches.shard_count:
            return HOLD
        cdef Coordination transaction = admit(self, session, POLICY_EXEC, queue.flags & FLAG_PUBSUB)
        if transaction is None:
            return WAIT
        if unlikely(self.batches.client_limit or is_short(self.batches)) and (
                queue.flags & FLAG_READONLY and (queue.flags & FLAG_WRITE or session.watched)):
            expect_large_replies(self, session, POLICY_EXEC)
        transaction.reset(session, POLICY_EXEC, id, queue.flags, 0)
        if queue.mixed:
            queue = self.spreader.spread(queue, &transaction.spreads)
        for header in queue.header(0)[:queue.count]:
            if header.key_offset:
                publisher = self.batches.owner[header.slot]
                break
        if unlikely(not transaction.list_commands(queue.header(0), queue.count)):
            if transaction.spreads.used or not self.planner.plan_block(
                    &transaction.plan, session, queue.header(0), queue.count, queue.raw.data):
                return HOLD
            transaction.adopt_plan()
        cdef size_t largest = transaction.split(
            publisher, set(session.watched.values()) if session.watched else None)
        if (queue.flags & FLAG_WRITE and transaction.count > 1
                and self.must_order_events(queue.header(0), queue.count)):
            return HOLD
        return transaction.start(session, queue.raw.data, queue.raw.used, largest)

    cdef int follow(self, Session session, const CommandHeader *header, const char *raw) except -1:
        cdef uint8_t policy = POLICY_EXEC if header == NULL else POLICY_SINGLE
        cdef uint16_t id = self.batches.exec_id if header == NULL else header.id
        cdef const CommandSpec *spec = &self.batches.table.specs[id]
        cdef uint32_t flags = spec.flags, count = 1
        cdef size_t length
        if (not can_follow(self, session) or session.sent_bulk or self.batches.strict_order
                or self.batches.single or not self.orders_all):
            return HOLD
        if header == NULL:
            header, count = session.waiting.header(0), session.waiting.count
            raw, length = session.waiting.raw.data, session.waiting.raw.used
            flags = session.waiting.flags
        elif flags & FLAG_DENYOOM and self.batches.memory_full():
            return HOLD
        elif has_one_key(spec) or (<const char *>self.policies)[id] != POLICY_NONE:
            length = header.length
        else:
            return HOLD
        if (flags & FLAGS_NEVER_FOLLOW or length > FOLLOWER_BYTES_MAX
                or self.must_order_events(header, count)):
            return HOLD
        cdef Coordination transaction = admit(self, session, policy, False)
        if transaction is None:
            return WAIT
        transaction.reset(session, policy, id, flags, 0)
        if not transaction.list_commands(header, count):
            return HOLD
        transaction.split(0, None)
        if unlikely(self.batches.absence(transaction.participants.shard) is not None):
            return HOLD
        cdef int room = transaction.find_room(session, raw, length)
        if room != ROOM_NOW:
            return WAIT if room == ROOM_LATER else HOLD
        if unlikely(transaction.awaits_order(session, room)):
            return WAIT
        transaction.take_place(session, room)
        transaction.open(session, raw, length)
        return transaction.join_bundle(session)

    cdef Output *take(self, int32_t shard, const PartHeader *chunk, const char *data) except? NULL:
        cdef Coordination transaction = None
        if chunk.client < len(self.transactions):
            transaction = <Coordination>self.transactions[chunk.client]
        if transaction is None:
            if chunk.client == self.bundler.slot and self.bundler.take(shard, chunk):
                return NULL
            raise EnvelopeError(f"reply for unknown client {chunk.client}")
        transaction.prefetch_following()
        cdef Participant *participant = transaction.find(shard)
        cdef uint32_t phase = chunk.sequence & ((1 << PHASE_BITS) - 1)
        if unlikely(
            participant == NULL or not participant.awaited & (1 << phase)
            or chunk.sequence != transaction.serial << PHASE_BITS | phase
        ):
            raise EnvelopeError("unsolicited transaction reply")
        if phase != PHASE_RELEASE:
            buffer_append(&participant.output.tail, data, chunk.bytes)
        transaction.executed_ns += executed_ns(chunk)
        if unlikely(slow_count(chunk)) and phase != PHASE_RELEASE:
            transaction.note_slow(participant, slow_commands(chunk, data))
        transaction.is_oversize |= chunk.flags & PART_OVERSIZE
        if unlikely(chunk.flags & PART_BULK):
            if chunk.status == PART_DONE or phase == PHASE_RELEASE:
                raise EnvelopeError("unexpected bulk reply")
            participant.blocks += 1
            return &participant.output
        if chunk.status == PART_DONE:
            participant.awaited &= ~(1 << phase)
            self.batches.shards[shard].bytes_in_flight -= participant.bytes_in_flight
            participant.bytes_in_flight = 0
            transaction.received(participant)
        return NULL

    cdef int take_block(self, uint32_t slot, int32_t shard) except -1:
        cdef Coordination transaction = self.transactions[slot]
        cdef Participant *participant = transaction.find(shard)
        participant.blocks -= 1
        return transaction.received(participant)

    cdef int shard_down(self, int32_t shard) except -1:
        for transaction in filter(None, self.transactions):
            (<Coordination>transaction).shard_down(shard)
        return self.bundler.shard_down(shard, self.debts if self.logged else None)

    def give_up(self):
        """Abort the transactions that wait for an unavailable shard. O(clients + transactions)"""
        for transaction in filter(None, self.transactions):
            (<Coordination>transaction).give_up()
        self.wake()

    cdef int wake(self) except -1:
        self.journal_queue.wake()
        while self.waiting and has_room(self, POLICY_INTERLEAVE):
            resume_waiting(self.waiting.popleft())
        while self.long_waiting and len(self.long_reads) < LONG_READS_MAX:
            resume_waiting(self.long_waiting.popleft())
        return 0

    def drop_replies(self, Session session not None):
        """Free the partial replies to a client that has gone. O(clients + transactions)"""
        cdef Coordination transaction
        cdef Participant *participant
        for transaction in self.transactions:
            if (transaction is not None and transaction.client == session.slot
                    and transaction.reply_bytes
                    and transaction.phase not in (PHASE_RELEASE, PHASE_IDLE)):
                for participant in transaction.participants[:transaction.count]:
                    if not participant.pending:
                        drop_reply(participant)

    def cancel_long_reads(self):
        """Abort those whose client has gone. A merge notices that by itself."""
        cdef Coordination transaction
        for transaction in list(self.long_reads):
            if transaction.is_merging or not transaction.is_open:
                continue
            if transaction.phase == PHASE_ONLY and (
                    <Session>self.batches.slots[transaction.client]).state & STATE_CLOSED:
                transaction.abort(b"ERR the client has disconnected")
        self.wake()
        self.batches.host.schedule_flush()

    def resume(self, Session session not None):
        """Let a client that was told to wait submit its command again."""
        resume_waiting(session)

    def trim(self):
        """Free the buffers unused since the last call, and return their size. O(transactions)"""
        cdef Coordination transaction = self.idle
        cdef size_t freed = 0
        while transaction is not None:
            if not transaction.was_used:
                freed += transaction.trim()
            transaction.was_used = False
            transaction = transaction.next
        self.scratch.clear()
        if self.open == 0:
            freed += self.spreader.trim() + self.bundler.trim()
        return freed

    def check(self):
        """Raise AssertionError if an invariant is broken. O(clients + transactions)"""
        cdef Coordination transaction = self.idle
        cdef Participant *participant
        cdef uint32_t open = 0, reading = 0, pending
        idle = set()
        self.bundler.check()
        while transaction is not None:
            assert transaction not in idle and not transaction.is_open
            idle.add(transaction)
            transaction = transaction.next
        for transaction in filter(None, self.transactions):
            assert self.transactions[transaction.slot] is transaction
            assert self.batches.slots[transaction.slot] == NULL
            pending = transaction.is_merging + transaction.is_bundled
            for participant in transaction.participants[:transaction.count]:
                assert participant.pending == (participant.awaited + participant.blocks > 0)
                pending += participant.pending
            assert (transaction in idle) == (transaction.phase == PHASE_IDLE) == (pending == 0)
            open += transaction.is_open
            reading += (
                transaction.is_open and not transaction.is_long
                and reads_values(transaction.policy))
            assert (transaction in self.long_reads) == bool(
                transaction.is_open and transaction.is_long)
        assert open == self.open and reading == self.reading
