"""Commands of cluster-aware clients, from a session straight into the executor; see dispatcher.pxd.

What is refused here, and in which order, is what a node of a Redis Cluster refuses: a slot nobody
serves, keys of different slots, a cluster that is down, keys that have gone ahead to the node that
their slot moves to (ASK), or some of them (TRYAGAIN), and a slot of another node (MOVED).
"""

from protocol.commands import F, Place
from protocol.errors import CLUSTER_DOWN, CLUSTER_DOWN_READS, CROSS_SLOT, SLOT_UNSERVED, TRY_AGAIN
from protocol.instants import time_reply

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t, uintptr_t
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcmp, memset, strlen

from protocol.buffer cimport Buffer, buffer_append
from protocol.envelope cimport (
    CANCEL_ERROR, CANCEL_GONE, CANCEL_TIMEOUT, RUN_INTERNAL, RUN_MULTI, RUN_REPLY_OFF, CommandHeader, RunHeader,
)
from protocol.native cimport likely, out_of_memory, prefetch, ticks, unlikely
from protocol.resp cimport Span
from protocol.slots cimport key_slot
from protocol.table cimport EXTRACT_MIGRATE, KEYS_DECLARED, KEYS_RANGE, CommandSpec, NativeTable
from sessions.core.dispatcher cimport Dispatcher
from sessions.buffers.output cimport (
    CHUNK_BYTES, OUTPUT_KEEP_BYTES, Block, Output, block_new, output_append_block, output_borrow,
    output_limit_tail,
)
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.push.tracking cimport Trackers
from sessions.core.rules cimport note_traffic
from sessions.core.session cimport (
    ATTENTION_ASKING, HOLD, STATE_BLOCKED, STATE_CLOSING, STATE_SHARD_FULL, TAKEN, WAIT, Session,
)
from shards.execution.state.blocking cimport LINK_PORT
from shards.execution.batch.executor cimport Executor
from shards.execution.batch.parked cimport is_untouched
from shards.execution.call.exec_time cimport time_exec
from shards.execution.call.runner cimport (
    CALL_PORT, RAN_BLOB, RAN_BLOCKED, Call, Runner, load_key, parse_command,
)
from shards.execution.call.serving cimport Serving, has_notes
from shards.lane.handler cimport Arg
from shards.keyspace.keyspace cimport (
    Blob, Database, Entry, Key, Store, blob_release, store_find, store_hash, store_is_expired,
    store_prefetch_bucket, store_prefetch_entry, store_prefetch_table,
)
from shards.execution.call.tickets cimport ticket_of_block, ticket_of_command
from shards.execution.state.locks cimport Ticket
from shards.execution.state.watches cimport Watches
from shards.lane.effects cimport LISTEN_REPLICAS, effects_begin, effects_end

cdef extern from "strings.h" nogil:
    int strncasecmp(const char *, const char *, size_t)

cdef enum:
    ARGS_FIRST = 256
    ARGS_KEEP = 8192            # a larger pool is given back
    INDEXES_FIRST = 64
    OUTPUT_CHECK_BYTES = 65536  # of replies in a row: then the client's limit is looked at
    SLOW_PER_MS = 32            # a command is slow if fewer of its calls fit, on average

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_PROTECTED = F.PROTECTED
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_ASKING = F.ASKING
cdef uint8_t PLACE_SESSION = Place.SESSION.value
cdef uint8_t PLACE_ADMIN = Place.ADMIN.value
cdef uint8_t PLACE_HOST = Place.HOST.value
cdef bytes EXEC_ABORTED = b"EXECABORT Transaction discarded because of previous errors."
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS


cdef inline bint may_be_slow(Runner runner, const CommandSpec *spec) noexcept:
    """Such a command ends its window, so that the parser can end the client's turn after it."""
    return spec.flags & FLAG_SCRIPT != 0 or (
        runner.command_ticks[spec.id] * <uint64_t>SLOW_PER_MS
        >= runner.calls[spec.id] * <uint64_t>runner.ticks_per_ms)


cdef bint is_option(const char *raw, const Span *span, const char *name) noexcept:
    """Compare an argument with an option name as Redis does: up to a NUL, ignoring case."""
    cdef size_t n = strlen(name)
    if span.length < n or strncasecmp(raw + span.offset, name, n) != 0:
        return False
    return span.length == n or raw[span.offset + n] == 0


cdef bint has_valid_read_options(const char *raw, const Span *spans, uint32_t argc) noexcept:
    """Whether only known options precede STREAMS in an XREAD or XREADGROUP."""
    cdef uint32_t i = 1
    while i < argc:
        if is_option(raw, &spans[i], b"GROUP"):
            i += 3
        elif is_option(raw, &spans[i], b"COUNT") or is_option(raw, &spans[i], b"BLOCK"):
            i += 2
        elif is_option(raw, &spans[i], b"MAXCOUNT") or is_option(raw, &spans[i], b"MAXSIZE"):
            i += 2
        elif is_option(raw, &spans[i], b"CLAIM"):
            i += 2
        elif is_option(raw, &spans[i], b"NOACK"):
            i += 1
        else:
            return is_option(raw, &spans[i], b"STREAMS")
    return False


cdef bint has_too_much_output(Session session) noexcept:
    """Whether a client exceeds client-output-buffer-limit, or maxmemory-clients all by itself."""
    return session.id != 0 and (session.exceeds_output_limit() or (
        0 < session.rules.client_limit < session.unsent() and not session.no_evict))


cdef int heed_memory(Session session, size_t replied) except -1:
    note_traffic(session.rules, replied)
    return session.heed_unread()


cdef void release_blob_block(void *block) noexcept nogil:
    blob_release(<Blob *><uintptr_t>(<Block *>block).context[0])


cdef class LocalDispatcher(Dispatcher):
    """`cluster` (sessions.cluster.Cluster) must be set before the first command is refused."""

    def __cinit__(self, NativeTable table, Executor executor, int32_t node):
        self.executor = executor
        self.node = node
        self.single = True              # what runs on every shard runs on this one
        self.trackers = Trackers(self, 1)
        self.tracking = &executor.answers.tracking.table
        executor.answers.on_told = self.tell
        self.args_size = ARGS_FIRST
        self.args = <Arg *>malloc(ARGS_FIRST * sizeof(Arg))
        self.indexes_size = INDEXES_FIRST
        self.indexes = <uint32_t *>malloc(INDEXES_FIRST * sizeof(uint32_t))
        if self.args == NULL or self.indexes == NULL:
            raise MemoryError
        memset(self.owner, 0xFF, sizeof(self.owner))
        memset(self.goes_to, 0xFF, sizeof(self.goes_to))
        memset(self.comes_from, 0xFF, sizeof(self.comes_from))
        self.closing = -1

    def __dealloc__(self):
        free(self.args)
        free(self.indexes)

    # -- topology

    def set_slots(self, ranges):
        """Install a slot map: `ranges` of (first, last, shard). O(slots)."""
        cdef int slot
        memset(self.owner, 0xFF, sizeof(self.owner))
        for first, last, shard in ranges:
            for slot in range(first, last + 1):
                self.owner[slot] = shard

    def set_down(self, bint down, bint reads_when_down):
        """Refuse commands with keys, or those of them that write, until it is up again."""
        self.down = down
        self.judges_all = down or self.any_open
        self.reads_when_down = reads_when_down

    def set_open(self, states):
        """The slots whose keys move one by one: (slot, other node, whether they go there). O(slots)"""
        cdef int slot
        memset(self.goes_to, 0xFF, sizeof(self.goes_to))
        memset(self.comes_from, 0xFF, sizeof(self.comes_from))
        self.any_open = False
        for slot, peer, gives in states:
            self.any_open = True
            if gives:
                self.goes_to[slot] = peer
            else:
                self.comes_from[slot] = peer
        self.judges_all = self.down or self.any_open

    cdef bint _is_open(self, uint32_t slot) noexcept:
        """Whether it matters which of its keys are here."""
        return (self.owner[slot] == self.node and self.goes_to[slot] >= 0) or self.comes_from[slot] >= 0

    # -- commands

    cdef int32_t _find_keys(self, const CommandSpec *spec, const char *raw) noexcept:
        """How many keys a command has whose specs are not one range; `indexes` says where."""
        cdef int32_t found
        cdef uint32_t argc = self.scan.argc
        if spec.id == self.xread_id or spec.id == self.xreadgroup_id:
            if not has_valid_read_options(raw, self.scan.spans, argc):
                return 0  # the syntax error takes precedence over MOVED and CROSSSLOT
        if unlikely(argc > self.indexes_size):
            # No command has more keys than arguments.
            self.indexes_size = argc
            self.indexes = <uint32_t *>realloc(self.indexes, argc * sizeof(uint32_t))
            if self.indexes == NULL:
                out_of_memory(argc * sizeof(uint32_t))
        found = self.table.key_indexes(
            spec.id, raw, self.scan.spans, argc, self.indexes, self.indexes_size
        )
        return found if found <= <int32_t>self.indexes_size else <int32_t>self.indexes_size

    cdef Verdict _judge(self, Session session, const CommandSpec *spec, const char *raw, uint32_t first,
                        uint32_t slot, int32_t found) noexcept:
        """Whether a command may run here: its first key is argument `first`, of `slot`. O(keys)"""
        cdef const Span *spans = self.scan.spans
        cdef const Span *key = &spans[first]
        cdef uint32_t argc = self.scan.argc
        cdef int32_t i = 1, last
        cdef uint32_t index = first + spec.key_step
        cdef uint32_t here = 0, missing = 0
        cdef bint is_open = self.any_open and self._is_open(slot)
        cdef bint several = False
        if self.owner[slot] < 0:
            return REFUSED_UNBOUND
        if unlikely(is_open):
            here = self._has(raw + key.offset, key.length, slot)
            missing = not here
        last = spec.key_last if spec.key_last >= 0 else <int32_t>argc + spec.key_last
        while True:
            if spec.key_mode == KEYS_DECLARED:
                if i >= found:
                    break
                index = self.indexes[i]
            elif <int32_t>index > last or index >= argc:
                break
            if key_slot(raw + spans[index].offset, spans[index].length) != slot:
                return REFUSED_CROSSSLOT
            if unlikely(is_open):
                if self._has(raw + spans[index].offset, spans[index].length, slot):
                    here += 1
                else:
                    missing += 1
                several |= (
                    spans[index].length != key.length
                    or memcmp(raw + spans[index].offset, raw + key.offset, key.length) != 0)
            i += 1
            index += spec.key_step
        if unlikely(self.down):
            if not self.reads_when_down:
                return REFUSED_DOWN
            if spec.flags & FLAG_WRITE:
                return REFUSED_DOWN_WRITE
        if unlikely(is_open):
            return self._judge_open(session, spec, slot, here, missing, several)
        return SERVED if self.owner[slot] == self.node else REFUSED_MOVED

    cdef Verdict _judge_open(self, Session session, const CommandSpec *spec, uint32_t slot, uint32_t here,
                             uint32_t missing, bint several) noexcept:
        """The same for a slot whose keys are on their way, some of which are here, and some missing.

        While they come together again, nobody is sent after one, and nobody makes one who was: it
        may have come back by then.
        """
        cdef bint is_closing = <int32_t>slot == self.closing
        if spec.extractor == EXTRACT_MIGRATE:
            return SERVED               # it moves them, in any direction
        if self.owner[slot] == self.node and self.goes_to[slot] >= 0:
            if missing == 0:
                return SERVED
            return REFUSED_TRYAGAIN if here or is_closing else REFUSED_ASK
        if session.attention & ATTENTION_ASKING or spec.flags & FLAG_ASKING:
            return REFUSED_TRYAGAIN if missing and (several or is_closing) else SERVED
        return SERVED if self.owner[slot] == self.node else REFUSED_MOVED

    cdef bint _has(self, const char *key, size_t n, uint32_t slot) noexcept:
        """Whether there is such a key in database 0; it leaves no trace. O(1)"""
        cdef Store *store = self.executor.store
        cdef Key native
        cdef Entry *entry
        memset(&native, 0, sizeof(native))
        native.data = key
        native.length = n
        native.slot = slot
        native.database = store.physical[0]
        native.hash = store_hash(store, key, n)
        entry = store_find(store, &native)
        if store.listening & LISTEN_REPLICAS:   # a late DEL would hit the key's successor there
            return entry != NULL
        return entry != NULL and not store_is_expired(store, entry)

    cdef Verdict _judge_queue(self, Session session) except *:
        """Whether what is queued, all of it of one slot, may run here. O(1), O(keys) if they are on their way"""
        cdef CommandQueue queue = session.waiting
        cdef int32_t slot = queue.slot
        cdef uint32_t here = 0
        cdef set keys
        cdef bytes key
        if slot < 0:
            return SERVED
        if unlikely(self.owner[slot] < 0):
            return REFUSED_UNBOUND
        if unlikely(self.down and not self.reads_when_down):
            return REFUSED_DOWN         # else it may write: as in Redis, EXEC itself is no write
        if likely(not self.any_open or not self._is_open(<uint32_t>slot)):
            return SERVED if self.owner[slot] == self.node else REFUSED_MOVED
        self._settle(session)
        keys = set()
        for id, arguments in queue.commands():
            keys.update([arguments[at] for at in self.table.keys(id, arguments) or ()])
        for key in keys:
            here += self._has(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), <uint32_t>slot)
        return self._judge_open(
            session, &self.table.specs[self.exec_id], <uint32_t>slot, here, <uint32_t>len(keys) - here,
            len(keys) > 1)

    def refusal_of_exec(self, Session session not None):
        """The error of an EXEC whose keys have gone ahead since it was looked at; None: it may run."""
        cdef Verdict verdict = self._judge_queue(session)
        return None if verdict == SERVED else self._error_of(session, verdict, <uint32_t>session.waiting.slot)

    cdef int _settle(self, Session session) except -1:
        """Have done what the client has sent before, and the right time: keys will be looked at."""
        self.finish(session)
        self.executor.runner.start_batch()
        return 0

    cdef Verdict _judge_channel(self, Session session, const char *raw, uint32_t *slot) noexcept:
        """Whether a message to a shard channel, argument 1, may be published here."""
        slot[0] = key_slot(raw + self.scan.spans[1].offset, self.scan.spans[1].length)
        if self.owner[slot[0]] < 0:
            return REFUSED_UNBOUND
        if self.owner[slot[0]] == self.node:
            return SERVED               # as long as the slot is ours, wherever its keys are
        return SERVED if self.comes_from[slot[0]] >= 0 and session.attention & ATTENTION_ASKING else REFUSED_MOVED

    cdef int _refuse(self, Session session, const CommandSpec *spec, Verdict verdict, uint32_t slot) except -1:
        return session._refuse(spec.id, self._error_of(session, verdict, slot))

    cdef bytes _error_of(self, Session session, Verdict verdict, uint32_t slot):
        cdef bytes message
        if verdict == REFUSED_MOVED:
            message = self.cluster.moved(slot, self.owner[slot], session)
        elif verdict == REFUSED_ASK:
            message = self.cluster.ask(slot, self.goes_to[slot], session)
        elif verdict == REFUSED_TRYAGAIN:
            message = TRY_AGAIN
        elif verdict == REFUSED_CROSSSLOT:
            message = CROSS_SLOT
        elif verdict == REFUSED_DOWN:
            message = CLUSTER_DOWN
        elif verdict == REFUSED_DOWN_WRITE:
            message = CLUSTER_DOWN_READS
        else:
            message = SLOT_UNSERVED
        return message

    cdef void _grow_args(self, uint32_t more) noexcept:
        cdef uint32_t size = self.args_size * 2
        if size < self.args_used + more:
            size = self.args_used + more
        self.args = <Arg *>realloc(self.args, size * sizeof(Arg))
        if self.args == NULL:
            out_of_memory(size * sizeof(Arg))
        self.args_size = size

    # -- keys that are locked for commands over several shards

    cdef bint _must_wait(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        """Whether a command needs a key that is locked; it has a place in the queue then."""
        cdef const Span *spans = self.scan.spans
        cdef Key key
        cdef Ticket ticket
        if self.admitted is session:
            self.admitted = None
            return False
        if session.pinned >= 0:
            return False
        memset(&key, 0, sizeof(key))
        if spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last:
            key.data = raw + spans[spec.key_first].offset
            key.length = spans[spec.key_first].length
            key.slot = key_slot(key.data, key.length)
            key.hash = store_hash(self.executor.store, key.data, key.length)
            if unlikely(spec.flags & FLAG_ASKING) and self.comes_from[key.slot] >= 0:
                # MIGRATE has the key locked at the source. Whoever has it locked here only waits
                # for that lock, maybe, and would wait for ever if the key could not come.
                return False
        if is_untouched(self.executor.parked, spec, &key):
            return False
        cdef const Span *last = &spans[self.scan.argc - 1]
        cdef CommandHeader header = CommandHeader(last.offset + last.length + 2, 0, 0, spec.id, 0)
        ticket = ticket_of_command(
            self.executor.runner, &header, raw,
            lambda granted: self.host.loop.call_soon(self._admit, session, granted))
        if not self.executor.locks.request_if_blocked(ticket):
            return False
        session.state |= STATE_SHARD_FULL
        return True

    def _admit(self, Session session, Ticket ticket):
        """Let a session go on, whose next command holds its keys now, and give them back then."""
        session.state &= ~STATE_SHARD_FULL
        self.admitted = session
        self.running = ticket
        session.resume()
        self.running = None
        self.admitted = None
        self.executor.locks.let_go(ticket)
        self.executor.parked.run_granted()
        self.host.schedule_flush()
        if self.on_granted is not None:
            self.on_granted()

    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        cdef const Span *spans = self.scan.spans
        cdef uint32_t argc = self.scan.argc
        cdef uint32_t first = 0, slot = 0, i
        cdef int32_t found = 0
        cdef bint keyed = False
        cdef bint blocks = False
        cdef Verdict verdict
        cdef Gathered *command
        cdef Call *call
        cdef Database *database
        cdef Arg *args
        if (
            unlikely(self.executor.parked.locks.tickets != 0) and spec.extractor != EXTRACT_MIGRATE
            and self._must_wait(session, spec, raw)
        ):
            return WAIT
        if likely(spec.key_mode == KEYS_RANGE):
            first = spec.key_first
            keyed = first < argc
        elif spec.key_mode == KEYS_DECLARED:
            found = self._find_keys(spec, raw)
            keyed = found > 0           # else the handler finds the words for what is wrong
            if keyed:
                first = self.indexes[0]
        elif unlikely(spec.route_at != 0 and spec.flags & FLAG_PUBSUB):
            verdict = self._judge_channel(session, raw, &slot)
            if verdict != SERVED:
                self.finish(session)
                self._refuse(session, spec, verdict, slot)
                return TAKEN
        if likely(keyed):
            slot = key_slot(raw + spans[first].offset, spans[first].length)
            if unlikely(
                self.owner[slot] != self.node or self.judges_all or spec.key_last != spec.key_first
                or spec.key_mode != KEYS_RANGE
            ) and session.pinned < 0:
                if unlikely(self.any_open and self._is_open(slot)):
                    self._settle(session)
                verdict = self._judge(session, spec, raw, first, slot, found)
                if unlikely(verdict != SERVED):
                    self.finish(session)
                    self._refuse(session, spec, verdict, slot)
                    return TAKEN
            if unlikely(spec.extractor == EXTRACT_MIGRATE) and session.pinned < 0:
                return HOLD                 # the shard goes on while the other server takes its time
        if unlikely(spec.flags & FLAG_BLOCKING) and session.pinned < 0 and self.may_block(spec, raw):
            blocks = True
            self.finish(session)        # the rest must not wait for it
        command = &self.window[self.count]
        call = &command.call
        call.id = spec.id
        call.flags = session.run_flags | CALL_PORT
        if unlikely(session.pinned >= 0):
            call.flags |= RUN_INTERNAL | (RUN_MULTI if self.gathers else 0)
        call.keyed = keyed
        call.resp = <uint8_t>session.resp
        call.database = <uint32_t>session.database
        call.may_block = blocks
        call.client_id = session.id
        call.tracker = self._tracker_of(session) if unlikely(session.tracks) else 0
        call.user = session.permissions.number
        call.session = <void *>session
        call.argv.argc = argc
        call.argv.raw = raw
        call.argv.raw_length = length
        call.argv.key.slot = slot
        if likely(keyed):
            call.argv.key.data = raw + spans[first].offset
            call.argv.key.length = spans[first].length
            call.argv.key.database = self.executor.store.physical[session.database]
            call.argv.key.hash = store_hash(
                self.executor.store, call.argv.key.data, call.argv.key.length
            )
            database = self.executor.store.databases[call.argv.key.database]
            if likely(database != NULL):
                prefetch(&database.keys[slot])
        else:
            call.argv.key.data = raw
            call.argv.key.length = 0
            call.argv.key.hash = 0
        if unlikely(self.args_used + argc > self.args_size):
            self._grow_args(argc)
        command.args_at = self.args_used
        args = self.args + self.args_used
        for i in range(argc):
            args[i].data = raw + spans[i].offset
            args[i].length = spans[i].length
        self.args_used += argc
        self.count += 1
        if unlikely(self.count == WINDOW or blocks or may_be_slow(self.executor.runner, spec)):
            self._run(session)
        return TAKEN

    # -- client-side caching

    cdef uint64_t _tracker_of(self, Session session) noexcept:
        return self.executor.answers.tracking.find(session.id if session.id else session.behalf, LINK_PORT)

    cdef int _invalidate(self) except -1:
        """Tell the clients here what the last command has changed, right after its reply."""
        cdef Buffer *now = &self.executor.answers.tracking.table.port.now
        cdef bytes entries
        if now.used == 0:
            return 0
        entries = PyBytes_FromStringAndSize(now.data, now.used)
        now.used = 0
        return (<Trackers>self.trackers).take(0, PyBytes_AS_STRING(entries), PyBytes_GET_SIZE(entries))

    def tell(self, bytes entries not None):
        """Tell the clients here what has changed, by whomever. Broadcasts come so, too."""
        (<Trackers>self.trackers).take(0, PyBytes_AS_STRING(entries), PyBytes_GET_SIZE(entries))
        self.host.schedule_flush()

    # -- MULTI, EXEC, WATCH

    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw, size_t length) except -1:
        cdef CommandQueue queue = session.waiting
        cdef const Span *spans = self.scan.spans
        cdef CommandHeader header
        cdef uint32_t first = 0, slot = 0, i
        cdef size_t argument_bytes = self.scan.argc * sizeof(void *)
        cdef int32_t found = 0
        cdef bint keyed = False
        cdef Verdict verdict
        if spec.key_mode == KEYS_RANGE:
            first = spec.key_first
            keyed = first < self.scan.argc
        elif spec.key_mode == KEYS_DECLARED:
            found = self._find_keys(spec, raw)
            keyed = found > 0
            if keyed:
                first = self.indexes[0]
        elif spec.route_at != 0 and spec.flags & FLAG_PUBSUB:
            verdict = self._judge_channel(session, raw, &slot)
            if verdict != SERVED:
                self._refuse(session, spec, verdict, slot)
                return HOLD
        memset(&header, 0, sizeof(header))
        if keyed:
            slot = key_slot(raw + spans[first].offset, spans[first].length)
            if unlikely(self.any_open and self._is_open(slot)):
                self._settle(session)
            verdict = self._judge(session, spec, raw, first, slot, found)
            if verdict != SERVED:
                self._refuse(session, spec, verdict, slot)
                return HOLD
            if not queue.failed:        # else it keeps nothing more
                queue.note_slot(<uint16_t>slot)
            header.key_offset = <uint32_t>spans[first].offset
            header.key_length = <uint32_t>spans[first].length
            header.slot = <uint16_t>slot
        if (
            spec.place == PLACE_ADMIN or spec.place == PLACE_HOST or spec.flags & FLAG_PROTECTED
            or spec.extractor == EXTRACT_MIGRATE
        ):
            queue.asks_router = True
        for i in range(self.scan.argc):
            argument_bytes += spans[i].length
        header.length = <uint32_t>length
        header.id = spec.id
        queue.add(&header, raw, spec.flags, argument_bytes)
        return TAKEN

    cdef bint memory_full(self) except -1:
        cdef Runner runner = self.executor.runner
        return (self.memory_maximum or runner.memory_limit.is_pressed) and (
            runner.memory_limit.is_full if self.executor.locks.has_whole
            else not runner.memory_limit.make_room())

    cdef int submit_exec(self, Session session, const char *raw) except -1:
        """Run the queue here and now, unless a key is locked or the router must be asked."""
        cdef CommandQueue queue = session.waiting
        cdef const CommandSpec *spec = &self.table.specs[self.exec_id]
        cdef Verdict verdict
        cdef int32_t slot = queue.slot  # what is discarded has none any more
        cdef bint held                  # for the host: the router must be asked
        if queue.crosses_slots:
            self.feed.retract()
            session.discard()
            self._refuse(session, spec, REFUSED_CROSSSLOT, 0)
            return TAKEN
        if queue.failed:
            session.discard()
            session._fail(self.exec_id, EXEC_ABORTED)
            return TAKEN
        held = queue.asks_router or queue.rechecks
        if unlikely(self.executor.parked.locks.tickets != 0) and not held and self._exec_must_wait(session):
            return WAIT
        verdict = self._judge_queue(session)
        if unlikely(verdict != SERVED):
            self.feed.retract()
            session.discard()
            self._refuse(session, spec, verdict, <uint32_t>slot)
            return TAKEN
        if held:
            return HOLD
        self.run_queue(session)
        return TAKEN

    cdef bint _exec_must_wait(self, Session session) except -1:
        """Whether a queued or watched key is locked; EXEC has a place in the line then."""
        cdef Ticket ticket
        if self.admitted is session:
            self.admitted = None
            return False
        ticket = ticket_of_block(
            self.executor.runner, session.waiting.header(0), session.waiting.count,
            session.waiting.raw.data, self.executor.watches.keys_of(session.id),
            lambda granted: self.host.loop.call_soon(self._admit, session, granted))
        if not self.executor.locks.request_if_blocked(ticket):
            return False
        session.state |= STATE_SHARD_FULL
        return True

    cdef int run_queue(self, Session session) except -1:
        """Run all that is queued, with nothing in between: one reply."""
        cdef CommandQueue queue = session.waiting
        cdef Runner runner = self.executor.runner
        cdef Watches watches = self.executor.answers.watches
        cdef Store *store = self.executor.store
        cdef Output *output = &session.output
        cdef Buffer *out = &output.tail
        cdef const CommandHeader *header
        cdef const char *raw = queue.raw.data
        cdef Call call
        cdef uint32_t i
        cdef size_t start
        cdef int ran
        cdef bint muted = session.run_flags & RUN_REPLY_OFF != 0
        runner.start_batch()
        cdef bint unchanged = not session.watched or watches.unchanged(session.id)
        session.unwatch()
        if not unchanged:
            self.feed.keep_last()
            session.end_multi()
            session.reply_here(b"*-1\r\n" if session.resp == 2 else b"_\r\n", 5 if session.resp == 2 else 3)
            return 0
        runner.freeze_time(store.now_ms)
        cdef uint64_t begun = runner.begun
        if unlikely(store.listening & LISTEN_REPLICAS):
            self.executor.take_position()
        data = b"*%d\r\n" % queue.count
        session.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        effects_begin(store, 0, NULL, 0, 0, 0)
        try:
            for i in range(queue.count):
                header = queue.header(i)
                if self.table.specs[header.id].place == PLACE_SESSION:
                    data = session.run_inside(header.id, split_command(raw))
                    if header.id == self.table.find(b"TIME", 4):
                        data = time_reply(runner.read_time())
                    session.reply_here(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
                else:
                    memset(&call, 0, sizeof(call))
                    parse_command(&runner.args, raw, header.length, &call.argv)
                    call.id = header.id
                    call.flags = session.run_flags | CALL_PORT | RUN_MULTI
                    call.keyed = header.key_offset != 0
                    call.resp = <uint8_t>session.resp
                    call.database = <uint32_t>session.database
                    call.client_id = session.id
                    call.tracker = self._tracker_of(session) if unlikely(session.tracks) else 0
                    call.user = session.permissions.number
                    call.session = <void *>session
                    load_key(&call.argv.key, store, call.database, header, raw)
                    runner.shard.adopt = NULL
                    start = out.used
                    ran = runner.run_one(&call, out)
                    if unlikely(muted):
                        out.used = start
                        if ran & RAN_BLOB:
                            blob_release(runner.shard.blob)
                            runner.shard.blob = NULL
                    elif unlikely(ran & RAN_BLOB):
                        self._append_blob(output)
                    output_limit_tail(output)
                raw += header.length
        finally:
            effects_end(store)
            session.end_multi()
            runner.start_batch()
        time_exec(runner, runner.begun - begun)
        if unlikely(self.tracking.due):
            self._invalidate()
        if unlikely(has_notes(self.executor.answers.serving)):
            self.executor.answers.serving.serve(self.running)
        self._send_served()
        if not session.is_dirty:
            session.mark_dirty()
        if unlikely(output.first != NULL):
            heed_memory(session, CHUNK_BYTES)
        if has_too_much_output(session):
            session.state |= STATE_CLOSING
        return 0

    cdef int submit_watch(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        cdef Watches watches = self.executor.answers.watches
        cdef uint32_t slot = key_slot(raw + self.scan.spans[1].offset, self.scan.spans[1].length)
        cdef Verdict verdict
        if unlikely(self.any_open and self._is_open(slot)):
            self._settle(session)
        verdict = self._judge(session, spec, raw, 1, slot, 0)
        if verdict != SERVED:
            self._refuse(session, spec, verdict, slot)
            return TAKEN
        self.executor.runner.start_batch()
        keys = session._arguments(raw)[1:]
        session.argument_bytes = 0
        watches.link = LINK_PORT
        for key in keys:
            watches.watch(session.id, session.database, key)
        session.note_watched({(session.database, key): self.node for key in keys})
        self.counts.calls[spec.id] += 1
        self.counts.commands += 1
        session.reply_here(b"+OK\r\n", 5)
        return TAKEN

    cdef int unwatch(self, Session session) except -1:
        return self.executor.answers.watches.unwatch(session.id)

    cdef int finish(self, Session session) except -1:
        return self._run(session) if self.count else 0

    cdef int _run(self, Session session) except -1:
        """Execute the window: three prefetch passes, then each command and its reply.

        The first command that takes the client's output over its limit is the last one, and the
        client is closed by whoever sends the output. As for redis-server, what was executed stays
        executed.
        """
        cdef Runner runner = self.executor.runner
        cdef Store *store = self.executor.store
        cdef Output *output = &session.output
        cdef Buffer *out = &output.tail
        cdef Call *call
        cdef uint32_t i, count = self.count
        cdef size_t start
        cdef size_t replied = self.replied
        cdef Serving serving = self.executor.answers.serving
        cdef int ran
        self.count = 0
        self.args_used = 0
        if runner.clock is not None:
            runner.start_batch()
        if count > 1:
            for i in range(count):
                if likely(self.window[i].call.keyed):
                    store_prefetch_table(store, &self.window[i].call.argv.key)
            for i in range(count):
                if likely(self.window[i].call.keyed):
                    store_prefetch_bucket(store, &self.window[i].call.argv.key)
            for i in range(count):
                if likely(self.window[i].call.keyed):
                    store_prefetch_entry(store, &self.window[i].call.argv.key)
        if unlikely(store.listening & LISTEN_REPLICAS):
            self.executor.take_position()
        runner.begun = ticks()
        runner.shard.adopt = NULL
        for i in range(count):
            call = &self.window[i].call
            call.argv.args = self.args + self.window[i].args_at
            call.argv.key.database = store.physical[call.database]
            start = out.used
            ran = runner.run_one(call, out)
            if unlikely(call.flags & RUN_REPLY_OFF):
                out.used = start
                if ran & RAN_BLOB:
                    blob_release(runner.shard.blob)
                    runner.shard.blob = NULL
            elif unlikely(ran & RAN_BLOB):
                replied += runner.shard.blob.length
                self._append_blob(output)
                start = 0
            replied += out.used - start
            if unlikely(out.used > OUTPUT_KEEP_BYTES // 2):
                output_limit_tail(output)
                output_borrow(output)
            if unlikely(ran & RAN_BLOCKED):
                self._block(session, call)
            if unlikely(self.tracking.due):
                self._invalidate()
            if unlikely(has_notes(serving)):
                serving.serve(self.running)
            if unlikely(replied > OUTPUT_CHECK_BYTES):
                heed_memory(session, replied)
                replied = 0
                if has_too_much_output(session):
                    session.state |= STATE_CLOSING
                    break
        self.replied = replied
        self._send_served()
        if unlikely(self.args_size > ARGS_KEEP):
            free(self.args)
            self.args_size = ARGS_FIRST
            self.args = <Arg *>malloc(ARGS_FIRST * sizeof(Arg))
            if self.args == NULL:
                out_of_memory(ARGS_FIRST * sizeof(Arg))
        if not session.is_dirty:
            session.mark_dirty()
        return 0

    cdef int _send_served(self) except -1:
        """Send what workers' clients were answered because of what has run here."""
        if unlikely(self.gathers):
            return 0                # nobody hears of it before it is logged
        if unlikely(self.executor.answers.channels.due
                    or len(self.executor.answers.served_peers) > 0
                    or len(self.executor.locks.granted) > 0
                    or self.tracking.due or self.tracking.later):
            self.executor.answers.send()
            # Others may have got their turn; they have it from the event loop.
            self.executor.parked.has_more = True
            if self.on_granted is not None:
                self.on_granted()
        return 0

    cdef int _block(self, Session session, const Call *call) except -1:
        """A command waits: the session goes on when it is answered."""
        cdef RunHeader run
        memset(&run, 0, sizeof(run))
        run.client = session.slot
        run.client_id = session.id
        run.commands = 1
        run.database = <uint16_t>call.database
        run.flags = call.flags
        run.resp = call.resp
        run.user = session.permissions.number
        session.state |= STATE_BLOCKED
        session.blocked = True
        self.executor.answers.serving.block(call, &run, LINK_PORT)
        return 0

    cdef int end_blocking(self, Session session, uint8_t action) except -1:
        if session.waits_for_keys:
            session.forget_input()
            self.host.end_waiting(session, b"")
            return 0
        self.executor.answers.serving.unblock(LINK_PORT, session.slot, 0, action)
        return 0

    cdef int cancel(self, Session session) except -1:
        self.executor.answers.serving.unblock(LINK_PORT, session.slot, 0, CANCEL_GONE)
        return 0

    def unblock(self, Session session not None, bint error):
        if session.waits_for_keys:
            return self.host.unblock(session, error)
        return self.executor.answers.serving.unblock(
            LINK_PORT, session.slot, 0, CANCEL_ERROR if error else CANCEL_TIMEOUT)

    cdef void _append_blob(self, Output *output) noexcept:
        """A stored blob is the payload of the reply: it goes out uncopied."""
        cdef Blob *blob = self.executor.runner.shard.blob
        cdef Block *block = block_new()
        self.executor.runner.shard.blob = NULL
        block.data = <char *>blob.data
        block.size = blob.length
        block.context[0] = <uint64_t><uintptr_t>blob
        block.release = release_blob_block
        block.ready = True
        output_append_block(output, block)
        buffer_append(&output.tail, b"\r\n", 2)
