"""Run one command, whoever sent it; the contract is in runner.pxd."""

import logging

from protocol.commands import F, Place
from protocol.introspection.error_stats import add_error, error_code
from protocol.errors import CONTAINER_FULL, INTERNAL_ERROR, OUT_OF_MEMORY, CommandError
from protocol.instants import instant_us
from protocol.client.requests import encode
from shards.lane.context import NeedKeys

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from actors.ipc.delegations cimport shared_load
from actors.ipc.rounds cimport Rounds
from actors.ipc.shared_state cimport shared_state
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    RUN_ATOMIC, RUN_COMMIT, RUN_INTERNAL, RUN_MULTI, RUN_NO_TOUCH, RUN_QUIET, RUN_TRANSACTION,
)
from protocol.histogram cimport Histograms, histogram_record
from protocol.native cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns, likely, ticks, unlikely
from protocol.reply cimport Reply, reply_error
from protocol.resp cimport Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport KEYS_DECLARED, KEYS_RANGE, CommandSpec, NativeTable, has_one_key
from protocol.timestamps cimport expiry_time, timestamp_of, wall_time
from sessions.cluster.gate cimport Gate, gate_refresh, gate_serves
from sessions.core.session cimport Session
from shards.execution.state.last_use cimport LastUse
from shards.execution.state.memory_limit cimport MemoryLimit
from shards.keyspace.keyspace cimport (
    Entry, Key, Keyspace, Store, blob_release, store_find, store_hash, store_is_expired,
)
from shards.inspect.request_sampler cimport BURST_OVER, KEYS_MAX, WANTS_KEYS, RequestSampler
from shards.inspect.survey cimport Survey
from shards.execution.state.tracking cimport LIMITED_AT_ONCE, TrackingTable, remember
from shards.lane cimport wall_clock
from shards.lane.effects cimport effects_begin, effects_end
from shards.lane.context cimport Context
from shards.lane.context_handler cimport arg_list, context_handler
from shards.lane.handler cimport (
    NATIVE_BLOCKS, NATIVE_DONE, NATIVE_ELSEWHERE, Arg, Argv, NativeLane, Shard, key_at,
    native_handler,
)
from shards.lane.wall_clock cimport wall_ms

cdef enum:
    SLOW_ARGUMENTS_MAX = 32             # of a slow command that are handed to the monitor,
    SLOW_ARGUMENT_BYTES_MAX = 256       # and of each so much
    DEPTH_MAX = 4                       # of commands that run others
    LAG_MS_MAX = 20                     # of a stopped clock, before the wall clock leaves it behind

cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAG_INTERNAL = F.INTERNAL
# The keys of PUBSUB commands are channels; of scripts (NOSCRIPT) only what they call has read anything.
cdef uint32_t FLAGS_TRACKED = F.READONLY | F.PUBSUB | F.NOSCRIPT
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAG_WRITE_OR_SCRIPT = F.WRITE | F.NO_MANDATORY_KEYS

logger = logging.getLogger("shardis")


cdef inline bint redirects(Runner runner, const Call *call, Buffer *out) except -1:
    """Answer a command that this cluster node does not serve. EXEC and scripts check their own."""
    cdef bytes error
    if runner.depth or call.flags & RUN_ATOMIC:
        return False
    gate_refresh(<Gate>runner.gate)     # also for a script that declares no keys
    if not call.keyed or likely(gate_serves(
            <Gate>runner.gate, call.argv.key.slot, runner.table.specs[call.id].flags, call.cluster,
            lease_stamp(runner))):
        return False
    error = (<Gate>runner.gate).refusal(call.id, call.argv.raw, call.cluster)
    if error is not None:
        reply_error(out, error, len(error))
    return error is not None


cdef int run_with_context(Runner runner, const Call *call, Buffer *out) except -1:
    """Run a context handler or a Python handler, and turn its exception into an error reply."""
    cdef context_handler handler = <context_handler><void *>runner.natives[2 * call.id + 1]
    cdef Context context = runner.context
    cdef size_t start = out.used
    cdef bytes message
    runner.user = call.user
    context.now_ms = wall_ms(runner.shard.store)
    context.database = call.database
    if runner.depth == 0:
        context.cluster = call.flags & CALL_PORT != 0 or (
            runner.gate is not None and not runner.shard.store.replaying)
    try:
        if handler != NULL:
            return handler(context, &runner.shard, &call.argv, out)
        return runner.run_python(call, out)
    except CommandError as error:
        message = error.message
    except Exception as mistake:
        if runner.depth and isinstance(mistake, NeedKeys):
            out.used = start
            effects_end(runner.shard.store)
            raise                   # for the command that runs this one
        # The keyspace is consistent after each of its calls, so the shard keeps serving.
        logger.exception("%s failed", runner.table.table.by_id[call.id].name)
        message = INTERNAL_ERROR
    out.used = start
    reply_error(out, message, len(message))
    return NATIVE_DONE


cdef enum:
    GUARD_DISK = 1 << 12        # beside Guard: the AOF is down to its reserved space
    GUARD_REQUESTS = 1 << 13    # a burst of request sampling is running
    GUARD_INDEXING = 1 << 14    # the running command has added to a long search backlog
    LARGE_WRITE_BYTES = 64 << 10


cdef bint lacks_disk_space(Runner runner, const Call *call, Buffer *out) except -1:
    """Refuse a client's write that the AOF has no space for.

    The workers learn of a full disk too late to hold back what is in flight.
    """
    cdef uint32_t flags = runner.table.specs[call.id].flags
    cdef bint is_large = call.argv.raw_length >= LARGE_WRITE_BYTES
    if (runner.depth or flags & (FLAG_INTERNAL | FLAG_READONLY)
            or not flags & (FLAG_WRITE_OR_SCRIPT if is_large else FLAG_DENYOOM)
            or call.flags & (RUN_MULTI | RUN_ATOMIC | RUN_COMMIT | RUN_INTERNAL | RUN_TRANSACTION)):
        return False
    reserve = runner.context.settings.reserve_aof
    cdef bytes error = b"" if reserve is None else reserve(call.argv.raw_length)
    if error:
        reply_error(out, PyBytes_AS_STRING(error), PyBytes_GET_SIZE(error))
    return len(error) > 0


cdef int sample_request(Runner runner, const Call *call) except -1:
    cdef RequestSampler sampler = runner.context.settings.request_sampler
    cdef uint32_t i
    cdef int verdict = sampler.note(
        &runner.table.specs[call.id], &call.argv, runner.depth != 0,
        call.flags & (RUN_MULTI | RUN_ATOMIC) != 0, &runner.command_ticks[call.id])
    if verdict == BURST_OVER:
        set_guard(runner, GUARD_REQUESTS, False)
    elif verdict == WANTS_KEYS:
        for i in range(min(runner.find_keys(call.id, &call.argv), <uint32_t>KEYS_MAX)):
            sampler.add_key(&call.argv.args[runner.key_indexes[i]])
    return 0


cdef void set_guard(Runner runner, uint32_t guard, bint on) noexcept:
    runner.guards = runner.guards & ~guard | (guard if on else 0)


cdef void follow_pressure(Runner runner) noexcept:
    """Neither a primary's stream nor data that is being loaded is ever refused."""
    cdef MemoryLimit limit = runner.memory_limit
    cdef Store *store = runner.shard.store
    limit.is_pressed = limit.is_refusing[0] and not (
        limit.is_loading or store.replica or store.replaying)
    set_guard(runner, GUARD_MEMORY, limit.maximum or limit.is_pressed)


cdef int index_writes(Runner runner) except -1:
    set_guard(runner, GUARD_INDEXING, False)
    if runner.shard.store.hooks.keeper == NULL:     # otherwise they may still be rolled back
        runner.context.search.index_writes()
    return 0


cdef double measured_ticks_per_ms = 0


cdef double tick_rate() noexcept:
    """Ticks per millisecond. The first call in a process spins for 2 ms to measure them."""
    global measured_ticks_per_ms
    if measured_ticks_per_ms:
        return measured_ticks_per_ms
    cdef int64_t started = clock_ns(CLOCK_MONOTONIC)
    cdef uint64_t first = ticks()
    while clock_ns(CLOCK_MONOTONIC) - started < 2_000_000:
        pass
    measured_ticks_per_ms = (ticks() - first) * 1e6 / (clock_ns(CLOCK_MONOTONIC) - started)
    return measured_ticks_per_ms


@cython.final
cdef class Runner:
    """Runs the commands of one shard incarnation, one at a time, and keeps their figures.

    `context` is what Python handlers get; `clock`, for tests, is a callable that gives Unix time in
    milliseconds.
    """

    def __cinit__(self, NativeTable table, Keyspace keyspace, object context, NativeLane lane, clock=None):
        cdef size_t n = table.count
        wall_clock.expiry_lag_ms = 0    # an earlier simulation may have left one
        self.table = table
        self.keyspace = keyspace
        self.context = context
        self.clock = clock
        self.shard.store = keyspace.store
        self.shard.bulk_bytes_max = 512 << 20
        self.memory_limit = MemoryLimit(keyspace)
        self.shard.channels = <void *>(<Context>context).channels
        self.reply = Reply(2)
        self.errors = {}
        self.histograms = Histograms(n)
        self.latency_tracking = True
        self.slow_ticks = <uint64_t>-1
        self.natives = <native_handler *>calloc(2 * n, sizeof(native_handler))
        self.calls = <uint64_t *>calloc(4 * n, sizeof(uint64_t))
        if self.natives == NULL or self.calls == NULL:
            raise MemoryError
        self.failed = self.calls + n
        self.rejected = self.calls + 2 * n
        self.command_ticks = self.calls + 3 * n
        for command in table.table:
            # Each command has a slot for a native_handler, then one for a context_handler.
            address, takes_context = lane.handler_of(command) or (0, False)
            self.natives[2 * command.id + takes_context] = <native_handler><void *><size_t>address
        context.runner = self
        self.set_slots(None)
        self.ticks_per_ms = tick_rate()
        self.ns_per_tick = 1e6 / self.ticks_per_ms

    def __dealloc__(self):
        free(self.natives)
        free(self.calls)
        buffer_free(&self.args)
        buffer_free(&self.ticket_args)
        buffer_free(&self.key_scratch)

    def set_limits(self, int64_t bulk_bytes_max):
        """Apply proto-max-bulk-len."""
        self.shard.bulk_bytes_max = bulk_bytes_max

    def set_monitor(self, monitor, bint latency_tracking):
        """Apply the slowlog-*, latency-monitor-threshold and latency-tracking directives."""
        self.monitor = monitor
        self.memory_limit.monitor = monitor
        self.slow_ticks = <uint64_t>min(monitor.least_us * 1e-3 * self.ticks_per_ms, 1e19)
        self.latency_tracking = latency_tracking

    def set_memory_limit(self, maximum, policy, samples, tenacity, databases=()):
        """Apply maxmemory-*; see MemoryLimit.configure."""
        set_guard(self, GUARD_MEMORY, maximum or self.memory_limit.is_pressed)
        self.memory_limit.configure(maximum, policy, samples, tenacity, databases)

    def set_disk_full(self, bint is_full):
        set_guard(self, GUARD_DISK, is_full)

    def request_indexing(self):
        """Have the running command index the documents that it changes, before it ends."""
        self.guards |= GUARD_INDEXING

    def may_allocate(self, size):
        """Whether maxmemory lets the running command add so many bytes. A replayed one may."""
        cdef MemoryLimit limit = self.memory_limit
        return not (self.guards & GUARD_MEMORY and limit.maximum) or limit.can_fit(size)

    # -- slots

    def set_slots(self, bytes owned):
        """Refuse keys of slots that are not ours: a byte for each slot, 1: it is; None: all are."""
        cdef uint32_t slot
        self.context.own_slots = owned
        set_guard(self, GUARD_SLOTS, owned is not None)
        memset(self.owned, 0xFF, sizeof(self.owned))
        if owned is None:
            return
        for slot in range(<uint32_t>SLOTS):
            if not owned[slot]:
                self.owned[slot >> 3] &= ~<uint8_t>(1 << (slot & 7))

    def set_gate(self, Gate gate not None):
        """Redirect clients' commands as a cluster node does."""
        self.gate = gate
        self.guards |= GUARD_CLUSTER

    def has_key(self, bytes name not None):
        """Whether database 0 has the key. Unlike a lookup, this has no side effects."""
        cdef Key key = self.keyspace.key(name, 0)
        cdef Entry *entry = store_find(self.shard.store, &key)
        return entry != NULL and not store_is_expired(self.shard.store, entry)

    def lend(self, keys):
        """Let the commands that run from now on use these keys, whatever their slots."""
        self.lent = set(keys)

    def end_loan(self):
        """No key is lent any more."""
        self.lent = None

    cdef bint is_foreign(self, const char *key, size_t n, uint32_t slot):
        if likely(owns_slot(self, slot)):
            return False
        return self.lent is None or PyBytes_FromStringAndSize(key, n) not in self.lent

    cdef uint32_t find_keys(self, uint16_t id, const Argv *argv) noexcept:
        cdef const CommandSpec *spec = &self.table.specs[id]
        # No spec yields an argument twice, but several specs may overlap.
        cdef uint32_t i, size = argv.argc * (spec.key_spec_count + 2)
        cdef Span *spans = <Span *>reserve_scratch(
            &self.key_scratch, argv.argc * sizeof(Span) + size * sizeof(uint32_t))
        self.key_indexes = <uint32_t *>(spans + argv.argc)
        if spec.key_mode == KEYS_DECLARED:      # the other modes only depend on argc
            for i in range(argv.argc):
                spans[i].offset = argv.args[i].data - argv.raw
                spans[i].length = argv.args[i].length
        return max(0, self.table.key_indexes(
            id, argv.raw, spans, argv.argc, self.key_indexes, size))

    cdef void load(self, Call *call, Buffer *scratch, const char *raw, size_t n) noexcept:
        cdef const CommandSpec *spec = &self.table.specs[call.id]
        cdef Arg no_key = Arg(raw, 0)
        cdef uint32_t first = spec.key_first
        parse_command(scratch, raw, n, &call.argv)
        if unlikely(spec.key_mode != KEYS_RANGE):
            first = self.key_indexes[0] if self.find_keys(call.id, &call.argv) else 0
        call.keyed = 0 < first < call.argv.argc
        key_at(&self.shard, &call.argv.args[first] if call.keyed else &no_key, &call.argv.key)
        call.argv.key.database = self.shard.store.physical[call.database]

    cdef bint foreign(self, const Call *call) noexcept:
        """Whether a command has a key that is neither ours nor lent to us. O(keys)

        The first key has been looked at before, and is all that most commands have.
        """
        cdef const CommandSpec *spec = &self.table.specs[call.id]
        cdef const Arg *key
        cdef uint32_t i, first = spec.key_mode == KEYS_RANGE
        if has_one_key(spec):
            return False
        for i in range(first, self.find_keys(call.id, &call.argv)):
            key = &call.argv.args[self.key_indexes[i]]
            if self.is_foreign(key.data, key.length, key_slot(key.data, key.length)):
                return True
        return False

    # -- time

    cdef int start_batch(self) except -1:
        """Read the time of the latest admitted position, and what others use of maxmemory."""
        if unlikely(self.memory_limit.is_refusing[0] | self.memory_limit.is_pressed):
            follow_pressure(self)
        if unlikely(self.guards & GUARD_MEMORY):
            self.memory_limit.refresh()
        self.move_to(self.admitted[0] if self.timeline is not None else 0, False)
        return 0

    cdef void move_to(self, int64_t position, bint pins) noexcept:
        """Run the next commands at a position's time. `pins`: other shards must get the same."""
        self.position = position
        self.request_us = 0
        self.begun = ticks()
        self.tick(self.begun, pins)

    cdef void keep_time(self, int64_t position, bint pins) noexcept:
        self.position = position
        self.shard.store.now_ms = self.stopped_ms
        wall_clock.expiry_lag_ms = 0
        self.is_current = False
        self.next_ms_ticks = <uint64_t>-1 if pins else self.late_ticks

    cdef void tick(self, uint64_t now, bint pins=False) noexcept:
        cdef int64_t ns, now_ms, left_ms
        if unlikely(self.clock is not None):
            now_ms = self.clock()
            self.next_ms_ticks = 0      # it may advance before any command
        else:
            ns = clock_ns(CLOCK_REALTIME)
            now_ms = ns // 1_000_000
            # The millisecond ends this many ticks from now.
            self.next_ms_ticks = now + <uint64_t>(
                (1_000_000 - ns % 1_000_000) * 1e-6 * self.ticks_per_ms)
        self.valid_until = INT64_MAX
        self.stopped_ms = now_ms
        self.is_current = True
        wall_clock.expiry_lag_ms = 0
        if self.timeline is not None:
            self.stopped_ms = self.timeline.time_of(self.position, now_ms, pins)
            if self.timeline.fixed_until:
                self.valid_until = self.timeline.fixed_until
                left_ms = self.stopped_ms + <int64_t>LAG_MS_MAX - now_ms
                if self.stopped_ms < self.last_wall_ms <= now_ms:
                    left_ms = 0         # the wall time must not go backwards
                self.late_ticks = 0
                if left_ms > 0 and self.clock is None:
                    self.late_ticks = now + <uint64_t>(left_ms * self.ticks_per_ms)
                self.is_current = left_ms <= 0 and not pins
                if self.is_current:
                    self.last_wall_ms = now_ms
                    wall_clock.expiry_lag_ms = now_ms - self.stopped_ms
                else:
                    self.next_ms_ticks = <uint64_t>-1 if pins else self.late_ticks
        self.keyspace.store.now_ms = self.stopped_ms

    cpdef int64_t timestamp(self) noexcept:
        return timestamp_of(self.shard.store.now_ms, wall_ms(self.shard.store))

    def read_time(self, bint advances=False):
        """What TIME reports to the running EXEC or script: more than to any before it on its keys.

        advances: read the system clock again, as for a busy script.
        """
        cdef int64_t time_us
        if advances or not self.request_us:
            time_us = instant_us(0 if advances else wall_ms(self.shard.store))
            if 0 <= self.reported_us - time_us < 1000 * <int64_t>LAG_MS_MAX:
                time_us = self.reported_us + 1
            if self.timeline is not None:
                time_us = self.timeline.rounds.next_time(time_us, self.is_current)
            self.request_us = self.reported_us = time_us
            if self.last_use is not None:
                self.last_use.note_time(self.position, time_us)
        return self.request_us

    cdef void note_release(self, int64_t position) noexcept:
        if self.last_use is not None and self.timeline is not None:
            self.last_use.note_time(
                position, shared_load(&shared_state((<Rounds>self.timeline.rounds).base).time_us))

    cdef int64_t system_ms(self) except -1:
        """For timeouts and budgets. Keys only ever see `store.now_ms`."""
        return clock_ns(CLOCK_REALTIME) // 1_000_000 if self.clock is None else self.clock()

    cpdef void freeze_time(self, int64_t timestamp) noexcept:
        """Stop the clock at this time until `start_batch` or `move_to`."""
        self.begun = ticks()
        self.keyspace.store.now_ms = expiry_time(timestamp)
        wall_clock.expiry_lag_ms = wall_time(timestamp) - self.keyspace.store.now_ms
        self.next_ms_ticks = <uint64_t>-1
        self.valid_until = -1

    def restore_time(self, int64_t timestamp, int64_t time_us):
        """Return to a request's clock and its `read_time`, after other work may have run."""
        self.freeze_time(timestamp)
        self.request_us = time_us

    def refresh_time(self):
        """Set the keyspace's clock, for work outside commands (active expiry)."""
        self.start_batch()
        return self.keyspace.store.now_ms

    # -- commands that turn out to run again

    cdef tuple counts(self):
        cdef size_t n = 4 * self.table.count * sizeof(uint64_t)     # calls, failed, rejected and ticks
        return ((<const char *>self.calls)[:n], self.commands_processed, dict(self.errors),
                self.shard.store.hits, self.shard.store.misses, self.slow_count)

    cdef int take_back_counts(self, tuple counts) except -1:
        cdef bytes arrays
        arrays, self.commands_processed, errors, hits, misses, slow_count = counts
        memcpy(self.calls, <const char *>arrays, len(arrays))
        self.errors.clear()
        self.errors.update(errors)
        self.shard.store.hits = hits
        self.shard.store.misses = misses
        return self.truncate_slow_log(slow_count)

    cdef int truncate_slow_log(self, uint64_t slow_count) except -1:
        while self.slow_count > slow_count:
            self.slow_count -= 1
            if self.monitor.entries:
                self.monitor.entries.pop()
        return 0

    # -- commands

    cdef int run_one(self, Call *call, Buffer *out) except -1:
        cdef native_handler handler = self.natives[2 * call.id]
        cdef size_t start = out.used
        cdef int status
        cdef int ran = 0
        cdef uint64_t now, elapsed
        if unlikely(self.begun >= self.next_ms_ticks) and not (
                self.depth and is_clock_stopped(self)):
            self.tick(self.begun)
        self.shard.database = call.database
        self.shard.resp = call.resp
        self.shard.flags = <uint8_t>call.flags
        self.shard.may_block = call.may_block
        self.shard.store.no_touch = call.flags & RUN_NO_TOUCH != 0
        if (self.guards == 0 and call.argv.raw_length < LARGE_WRITE_BYTES) or not self.refused(call, out):
            effects_begin(self.shard.store, call.database, call.argv.raw, call.argv.raw_length,
                          self.table.specs[call.id].logging, call.transaction)
            if likely(handler != NULL):
                status = handler(&self.shard, &call.argv, out)
            else:
                status = run_with_context(self, call, out)
            if unlikely(status != NATIVE_DONE):
                if status == NATIVE_BLOCKS:
                    ran = RAN_BLOCKED
                    self.waiting = self.context.waiting
                    self.context.waiting = None
                elif status == NATIVE_ELSEWHERE:
                    ran = RAN_ELSEWHERE
                else:
                    ran = RAN_BLOB
            effects_end(self.shard.store)
            if unlikely(self.guards & GUARD_LAST_USE):
                self.note_use(call)
            if unlikely(self.guards & GUARD_INDEXING) and self.depth == 0:
                index_writes(self)
            if unlikely(self.guards & (GUARD_TRACKING | GUARD_PAUSED)):
                self.shard.store.quiet = call.flags & RUN_QUIET != 0
                if self.guards & GUARD_TRACKING:
                    self.track(call)
        elif not call.flags & RUN_INTERNAL:
            self.begun = ticks()
            self.note_rejected(call.id, out, start)
            return 0
        now = ticks()
        if unlikely(ran & (RAN_BLOCKED | RAN_ELSEWHERE)):
            self.begun = now        # it is counted once it has been answered
            return ran
        if unlikely(call.flags & RUN_INTERNAL):
            # A worker's own command is part of one that is counted where it was split, errors included.
            # Its share of a search still counts in this shard's latency.
            if (unlikely(self.table.specs[call.id].place == PLACE_FANOUT) and self.latency_tracking
                    and self.table.specs[call.id].flags & FLAG_INTERNAL
                    and self.table.specs[call.id].flags & FLAG_READONLY):
                histogram_record(self.histograms, call.id, <uint64_t>((now - self.begun) * self.ns_per_tick))
            self.begun = now
            return ran
        if unlikely(out.used > start and out.data[start] == c"-"):
            self.count_error(call.id, out.data + start + 1, out.used - start - 1)
        elapsed = now - self.begun
        self.begun = now
        self.calls[call.id] += 1
        self.commands_processed += 1
        self.command_ticks[call.id] += elapsed
        if likely(self.latency_tracking):
            histogram_record(self.histograms, call.id, <uint64_t>(elapsed * self.ns_per_tick))
        if unlikely(elapsed >= self.slow_ticks) and self.note_slow(call, elapsed):
            self.slow_count += 1
            ran |= RAN_SLOW
        return ran

    cdef bint refused(self, const Call *call, Buffer *out) except -1:
        """Whether a guard has refused a command, and answered it."""
        if self.guards == 0:
            return lacks_disk_space(self, call, out)
        if unlikely(self.guards & GUARD_INDEXING) and self.depth == 0:
            set_guard(self, GUARD_INDEXING, False)      # expiry has set it, and not this command
        if unlikely(call.cluster) and redirects(self, call, out):
            return True
        if self.guards & GUARD_SLOTS and call.keyed and (
                self.is_foreign(call.argv.key.data, call.argv.key.length, call.argv.key.slot)
                or self.foreign(call)):
            self.refuse_foreign(call, out)
            return True
        if (self.guards & GUARD_MEMORY and self.depth == 0 and not call.flags & (RUN_MULTI | RUN_ATOMIC | RUN_COMMIT)
                and not self.memory_limit.make_room() and not call.flags & (RUN_INTERNAL | RUN_TRANSACTION)
                and self.table.specs[call.id].flags & FLAG_DENYOOM):
            error = CONTAINER_FULL if self.memory_limit.is_pressed else OUT_OF_MEMORY
            reply_error(out, PyBytes_AS_STRING(<bytes>error), PyBytes_GET_SIZE(<bytes>error))
            return True
        if (unlikely(self.guards & GUARD_DISK or call.argv.raw_length >= LARGE_WRITE_BYTES)
                and lacks_disk_space(self, call, out)):
            return True
        if unlikely(self.guards & GUARD_REQUESTS):
            sample_request(self, call)
        if unlikely(self.guards & (GUARD_PAUSED | GUARD_SAMPLED)):
            if self.guards & GUARD_PAUSED:
                self.shard.store.quiet = (
                    call.flags & RUN_QUIET != 0 or self.table.specs[call.id].flags & FLAG_READONLY != 0)
            if self.guards & GUARD_SAMPLED and call.keyed and not self.survey.note(
                    call.database, call.argv.key.data, call.argv.key.length, call.argv.key.slot):
                self.guards &= ~<uint32_t>GUARD_SAMPLED
        if self.guards & GUARD_TRACKING and self.depth == 0:
            self.tracking.table.current = call.client_id
            self.tracker = call.tracker
        return False

    cdef int64_t last_used(self, uint64_t hash) except -1:
        """The latest position that may have used a key. The first call starts the recording."""
        if self.last_use is None:
            self.last_use = LastUse(self.shard.store.position)
            self.guards |= GUARD_LAST_USE
        return self.last_use.of(hash)

    cdef int note_use(self, const Call *call) except -1:
        cdef const CommandSpec *spec = &self.table.specs[call.id]
        cdef Store *store = self.shard.store
        cdef int64_t position = self.script_position or store.position
        cdef const Arg *key
        cdef uint32_t i
        if not call.keyed:
            # A fan-out without locks (DBSIZE, SCAN), or an internal one, has read all keys.
            if (spec.place == PLACE_FANOUT and spec.flags & FLAG_READONLY
                    and (self.context.transaction is None or spec.flags & FLAG_INTERNAL)):
                self.last_use.start = max(self.last_use.start, position)
            return 0
        if self.context.transaction is not None:
            position = self.context.transaction.position
        self.last_use.note(call.argv.key.hash, position)
        if not has_one_key(spec) and not spec.flags & FLAG_SCRIPT:
            for i in range(self.find_keys(call.id, &call.argv)):
                key = &call.argv.args[self.key_indexes[i]]
                self.last_use.note(store_hash(store, key.data, key.length), position)
        return 0

    def set_paused(self, bint on):
        """CLIENT PAUSE has begun, or is over."""
        set_guard(self, GUARD_PAUSED, on)

    def set_survey(self, Survey survey):
        """Show the next commands to a survey, until it has seen enough; None: to none."""
        self.survey = survey
        set_guard(self, GUARD_SAMPLED, survey is not None)

    def new_sampler(self):
        return RequestSampler(self.ticks_per_ms)

    def sample_requests(self, RequestSampler sampler):
        """Start a burst of request sampling. None stops it."""
        self.context.settings.request_sampler = sampler
        set_guard(self, GUARD_REQUESTS, sampler is not None)
        if sampler is not None:
            sampler.begin()

    def set_tracking(self, bint on):
        """Tell `tracking` whose commands run, and what they read for clients that track."""
        set_guard(self, GUARD_TRACKING, on)

    cdef int track(self, const Call *call) except -1:
        """A command has run: remember what it has read, if its client tracks. O(keys)

        As in Redis even if it has found nothing, or failed.
        """
        cdef const CommandSpec *spec = &self.table.specs[call.id]
        cdef const Argv *argv = &call.argv
        cdef TrackingTable *table = &self.tracking.table
        cdef const Arg *key
        cdef uint32_t i
        if self.depth == 0:
            table.current = 0
            self.tracker = 0
        if call.tracker == 0 or spec.flags & FLAGS_TRACKED != FLAG_READONLY:
            return 0
        # A borrowed key is tracked by the shard that owns it.
        if likely(call.keyed and has_one_key(spec)):
            if not self.guards & GUARD_SLOTS or owns_slot(self, argv.key.slot):
                remember(table, argv.key.hash, argv.key.data, argv.key.length, call.tracker)
        else:
            for i in range(self.find_keys(call.id, argv)):
                key = &argv.args[self.key_indexes[i]]
                if not self.guards & GUARD_SLOTS or owns_slot(self, key_slot(key.data, key.length)):
                    remember(table, store_hash(table.store, key.data, key.length), key.data,
                             key.length, call.tracker)
        if unlikely(0 < self.tracking.keys_max < table.keys.count):
            self.tracking.limit(LIMITED_AT_ONCE)
        return 0

    cdef int run_inline(self, Call *call, Buffer *out) except -1:
        cdef int ran = self.run_one(call, out)
        if unlikely(ran & RAN_BLOB):
            buffer_append(out, self.shard.blob.data, self.shard.blob.length)
            buffer_append(out, b"\r\n", 2)
            blob_release(self.shard.blob)
            self.shard.blob = NULL
        return ran

    def run_arguments(self, list args not None, Reply reply not None):
        """Run a command for a Python handler that runs; where and how is that one's. O(the command)

        Raises NeedKeys, for the caller to run again with more keys lent.
        """
        cdef Call call
        cdef bytes raw = encode(args)
        cdef int32_t id = self.table.lookup_list(args)
        cdef Shard outer = self.shard
        cdef Buffer scratch = Buffer(NULL, 0, 0)
        if id < 0:
            raise ValueError("unknown command")
        if self.depth >= DEPTH_MAX:
            raise RecursionError("commands are nested too deeply")
        memset(&call, 0, sizeof(call))
        call.id = <uint16_t>id
        call.flags = outer.flags | RUN_INTERNAL
        call.tracker = self.tracker
        call.resp = <uint8_t>reply.resp
        call.user = self.user
        call.database = <uint32_t>self.context.database
        self.load(&call, &scratch, raw, len(raw))
        self.depth += 1
        self.shard.adopt = NULL
        try:
            self.run_inline(&call, reply.out)
        finally:
            buffer_free(&scratch)
            self.depth -= 1
            self.shard = outer
            self.shard.store.no_touch = outer.flags & RUN_NO_TOUCH != 0
            self.context.database = <int>outer.database

    cdef int refuse_foreign(self, const Call *call, Buffer *out) except -1:
        """A mistake in routing, which must not become a value where nobody finds it."""
        name = self.table.table.by_id[call.id].name
        logger.error("Rejected %s: the slot belongs to another shard", name)
        reply_error(out, PyBytes_AS_STRING(<bytes>INTERNAL_ERROR), PyBytes_GET_SIZE(<bytes>INTERNAL_ERROR))
        return 0

    cdef int run_python(self, const Call *call, Buffer *out) except -1:
        cdef Reply reply = self.reply if self.depth == 0 else Reply(2)
        reply.out = out
        reply.resp = call.resp
        try:
            self.table.table.by_id[call.id].handler(self.context, arg_list(&call.argv, 0), reply)
        finally:
            reply.out = &reply.own
        return NATIVE_DONE

    # -- figures

    cdef int count_error(self, uint16_t id, const char *message, size_t n) except -1:
        """Count an error reply by its code."""
        self.failed[id] += 1
        if unlikely(self.shard.counted):
            self.shard.counted = False
            return 0
        return self._count_code(message, n)

    cdef int _count_code(self, const char *message, size_t n) except -1:
        add_error(self.errors, error_code(PyBytes_FromStringAndSize(message, n)))
        return 0

    cdef int note_rejected(self, uint16_t id, const Buffer *reply, size_t start) except -1:
        """Count a command that was refused before it ran; its error is what was replied from `start` on."""
        self.rejected[id] += 1
        return self._count_code(reply.data + start + 1, reply.used - start - 1)

    cdef bint note_slow(self, const Call *call, uint64_t elapsed) except -1:
        """Tell the monitor of a slow command; whether it is in the slow log now."""
        cdef uint32_t i
        cdef const Argv *argv = &call.argv
        cdef list arguments = [
            PyBytes_FromStringAndSize(
                argv.args[i].data, min(argv.args[i].length, <size_t>SLOW_ARGUMENT_BYTES_MAX)
            )
            for i in range(min(argv.argc, <uint32_t>SLOW_ARGUMENTS_MAX))
        ]
        cdef list lengths = [argv.args[i].length for i in range(argv.argc)]
        address, name = "", b""         # of a worker's client: the worker knows
        if call.session != NULL:
            address = (<Session>call.session).address
            name = (<Session>call.session).name
        return self.monitor.note(
            arguments, int(elapsed * self.ns_per_tick / 1000), call.client_id, address, name,
            fast=F.FAST in self.table.table.by_id[call.id].flags, lengths=lengths,
        )

    cdef int note_unblocked(self, uint16_t id, const Buffer *reply) except -1:
        """Count a command that was blocked and is answered without another run."""
        if reply.used and reply.data[0] == c"-":
            self.count_error(id, reply.data + 1, reply.used - 1)
        self.calls[id] += 1
        self.commands_processed += 1
        if self.latency_tracking:
            histogram_record(self.histograms, id, 0)
        return 0

    def reset_statistics(self):
        memset(self.calls, 0, 4 * self.table.count * sizeof(uint64_t))
        self.errors.clear()
        self.histograms.clear()
        self.commands_processed = 0

    def load_figures(self):
        """The commands so far, and their microseconds. A script's calls count twice in those."""
        cdef uint64_t total = 0
        for i in range(self.table.count):
            total += self.command_ticks[i]
        return self.commands_processed, total * 1000 / self.ticks_per_ms

    def command_statistics(self):
        """{name: [calls, microseconds, rejected, failed]} of commands that ran here."""
        cdef size_t id
        return {
            self.table.table.by_id[id].name.lower(): [
                self.calls[id],
                int(self.command_ticks[id] * 1000 / self.ticks_per_ms),
                self.rejected[id],
                self.failed[id],
            ]
            for id in range(self.table.count)
            if self.calls[id] or self.rejected[id] or self.command_ticks[id]
        }
