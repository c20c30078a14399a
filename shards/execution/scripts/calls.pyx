"""Executes the calls that a worker sends in bulk for a script or EXEC (protocol/calls.pxd)."""

from protocol.errors import OVERSIZE_REPLY

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.calls cimport (
    CALL_CAPTURES, CALL_FOR_CLIENT, CALL_QUIET, CALL_REPLICATES_ONLY, CALLS_CONFLICT,
    CALLS_TOO_LARGE, CALLS_WITH_LOCKS, CallHeader, ResultHeader,
)
from protocol.cross cimport CROSS_STEPWISE, TRAIT_MAY_LEAVE_DATABASE
from protocol.envelope cimport RUN_INTERNAL, RUN_NO_TOUCH, RUN_QUIET
from protocol.numbers cimport format_int64, parse_int64
from protocol.oversize cimport OVERSIZE_BYTES_MIN, REPLY_FOR_CLIENT
from protocol.reply cimport reply_bulk, reply_header, reply_integer
from protocol.resp cimport Span
from protocol.table cimport CommandSpec
from shards.execution.call.runner cimport Call, Runner
from shards.execution.call.serving cimport Serving, has_notes
from shards.execution.state.locks cimport MODE_ALONE, MODE_CHANGES, Locks, Ticket
from shards.execution.state.waiting cimport Transaction
from shards.keyspace.entry cimport EXPIRE_NONE, entry_expire_ms, entry_type
from shards.keyspace.keyspace cimport Entry, Key, Store, store_find
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_list
from shards.lane.effects cimport AUDIENCE_ALL, EffectsState
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_logs
from shards.lane.keyspace_events cimport KeyspaceEvents
from shards.lane.marks cimport log_mark
from shards.lane.records cimport read_length
from shards.types.kinds cimport TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STRING, TYPE_ZSET

cdef enum:
    FIRST_BYTES = 512

cdef bytes OVERSIZE = OVERSIZE_REPLY


cdef void ignore_miss(void *effects, Store *store, const Key *key) noexcept nogil:
    pass


cdef int32_t command_id(Runner runner, const char *raw) except -1:
    cdef const char *at = raw
    cdef Span names[2]
    cdef uint32_t i, count = min(read_length(&at), <size_t>2)
    for i in range(count):
        names[i].length = read_length(&at)
        names[i].offset = at - raw
        at += names[i].length + 2
    cdef int32_t id = runner.table.lookup(raw, names, count)
    if id < 0:
        raise ValueError("unknown command")
    return id


cdef int run_quietly(Runner runner, Call call, Buffer *out) except -1:
    cdef Store *store = runner.shard.store
    cdef uint64_t hits = store.hits, misses = store.misses
    cdef void (*missed)(void *, Store *, const Key *) noexcept nogil
    missed = store.hooks.missed
    store.hooks.missed = ignore_miss
    store.quiet = True
    call.flags |= RUN_QUIET | RUN_NO_TOUCH
    call.tracker = 0
    try:
        return runner.run_inline(&call, out)
    finally:
        store.hooks.missed = missed
        store.quiet = False
        store.hits, store.misses = hits, misses


cdef bint has_timeless_keys(Runner runner, const Call *call) noexcept:
    """Whether a call names all its keys, and none of them holds a deadline or a timestamp.

    If that is true before and after the call, it would have done the same at any later time.
    """
    cdef const CommandSpec *spec = &runner.table.specs[call.id]
    cdef Store *store = runner.shard.store
    cdef Entry *entry
    cdef Key key
    cdef uint32_t i
    if (not call.keyed or spec.incomplete or spec.strategy == CROSS_STEPWISE
            or spec.traits & TRAIT_MAY_LEAVE_DATABASE):
        return False
    for i in range(runner.find_keys(call.id, &call.argv)):
        key_at(&runner.shard, &call.argv.args[runner.key_indexes[i]], &key)
        key.database = store.physical[call.database]
        entry = store_find(store, &key)
        if entry == NULL:
            continue
        if entry_expire_ms(entry) != EXPIRE_NONE:
            return False
        if entry_type(entry) == TYPE_HASH:
            if store.databases[key.database].field_index != NULL:
                return False
        elif entry_type(entry) not in (TYPE_STRING, TYPE_LIST, TYPE_SET, TYPE_ZSET):
            return False
    return True


cdef int anchor(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Runner runner = ctx.runner
    cdef int64_t position = (<Transaction>ctx.transaction).ticket.position
    if runner.timeline is not None and position > 1:
        runner.timeline.time_of(position - 1, shard.store.now_ms, True)
    reply_integer(out, position)
    return NATIVE_DONE


cdef int run_calls(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Runner runner = ctx.runner
    cdef Calls calls = Calls.__new__(Calls)
    cdef Ticket ticket = (<Transaction>ctx.transaction).ticket
    cdef Shard outer = shard[0]
    cdef int64_t bytes_max = 0, position = 0, time_us = 0
    calls.runner = runner
    if ticket is not None:      # otherwise this is the redo of a committed transaction
        parse_int64(argv.args[2].data, argv.args[2].length, &bytes_max)
        parse_int64(argv.args[3].data, argv.args[3].length, &position)
        if argv.argc > 5:
            parse_int64(argv.args[4].data, argv.args[4].length, &time_us)
            if not calls._lock(ticket, position, time_us, arg_list(argv, 5)):
                reply_integer(out, CALLS_CONFLICT)
                return NATIVE_DONE
    calls.is_timeless = position == CALLS_WITH_LOCKS
    runner.depth += 1
    shard.adopt = NULL
    try:
        buffer_reserve(&calls.results, FIRST_BYTES)
        if calls._run_all(argv.args[1], bytes_max):
            if position == CALLS_WITH_LOCKS:
                buffer_append(&calls.results, &calls.is_timeless, 1)
            reply_bulk(out, calls.results.data, calls.results.used)
        else:
            reply_integer(out, CALLS_TOO_LARGE)
    finally:
        runner.depth -= 1
        shard[0] = outer
        ctx.database = outer.database
    return NATIVE_DONE


def register(NativeLane lane not None):
    add_with_context(lane, "SHARDIS.ANCHOR", anchor)
    add_with_context(lane, "SHARDIS.CALLS", run_calls)


@cython.final
@cython.no_gc
@cython.freelist(1)
cdef class Calls:
    """One SHARDIS.CALLS while it runs."""

    cdef Runner runner
    cdef Buffer args, results
    cdef size_t client_bytes    # of the replies to calls with CALL_FOR_CLIENT
    cdef uint8_t is_timeless    # no call so far has depended on the time

    def __dealloc__(self):
        buffer_free(&self.args)
        buffer_free(&self.results)

    cdef bint _lock(self, Ticket ticket, int64_t position, int64_t time_us, list keys) except -1:
        """Take late locks, unless a key is locked, or was used at a later position or TIME."""
        context = self.runner.context
        cdef Locks locks = (<Serving>context.serving).locks
        if ticket.mode == MODE_ALONE:
            return True
        if not locks.extend(ticket, locks.ticket(dict.fromkeys(keys, True), MODE_CHANGES, None)):
            return False
        is_unused = context.scripts.lock_queries.backdate(position - 1, keys, time_us)
        ticket.position = position
        return is_unused

    cdef bint _run_all(self, Arg calls, int64_t bytes_max) except -1:
        cdef Runner runner = self.runner
        cdef Store *store = runner.shard.store
        cdef const char *at = calls.data
        cdef const char *end = at + calls.length
        cdef int64_t before = store.used_memory
        cdef const CallHeader *header
        cdef Call call
        memset(&call, 0, sizeof(call))
        call.flags = runner.shard.flags & RUN_NO_TOUCH | RUN_INTERNAL
        call.tracker = runner.tracker
        call.user = runner.user
        while at < end:
            if 0 < bytes_max < <int64_t>(self.results.used + store.used_memory) - before:
                return False
            header = <const CallHeader *>at
            at += sizeof(CallHeader)
            if at > end or header.length > <size_t>(end - at):
                raise ValueError("truncated call")
            self._run_one(&call, header, at)
            at += header.length
        return True

    cdef int _run_for_client(self, Call call) except -1:
        cdef size_t start = self.results.used
        call.flags |= REPLY_FOR_CLIENT
        self.runner.run_inline(&call, &self.results)
        self.client_bytes += self.results.used - start
        if (self.client_bytes > OVERSIZE_BYTES_MIN
                and 0 < self.runner.context.settings.reply_bytes_max <= self.client_bytes):
            self.results.used = start
            buffer_append(&self.results, <const char *>OVERSIZE, len(OVERSIZE))
        return 0

    cdef int _run_one(self, Call *call, const CallHeader *header, const char *raw) except -1:
        cdef Runner runner = self.runner
        cdef Store *store = runner.shard.store
        cdef EffectsState *effects = <EffectsState *>store.hooks.effects
        cdef KeyspaceEvents events = runner.context.keyspace_events
        cdef Buffer *out = &self.results
        cdef uint8_t excluded = effects.excluded
        cdef uint64_t begun = runner.begun
        cdef ResultHeader result = ResultHeader(0, 0, 0, -<int64_t>store.used_memory, 0)
        cdef list captured = [] if header.mode & CALL_CAPTURES else None
        cdef char digits[24]
        cdef bytes word
        buffer_append(out, &result, sizeof(result))
        cdef size_t start = out.used
        if header.sequence and shard_logs(&runner.shard):
            log_mark(store, header.database, digits, format_int64(digits, header.sequence), raw,
                     header.length if header.mode & CALL_REPLICATES_ONLY else 0)
        call.id = <uint16_t>command_id(runner, raw)
        call.database = header.database
        call.resp = header.resp
        runner.load(call, &self.args, raw, header.length)
        self.is_timeless = self.is_timeless and has_timeless_keys(runner, call)
        effects.excluded |= AUDIENCE_ALL & ~header.audience
        events.captured = captured
        try:
            if header.mode & CALL_QUIET:
                run_quietly(runner, call[0], out)
            elif header.mode & CALL_FOR_CLIENT:
                self._run_for_client(call[0])
            elif not header.mode & CALL_REPLICATES_ONLY:
                runner.run_inline(call, out)
        finally:
            effects.excluded = excluded
            events.captured = None
        self.is_timeless = self.is_timeless and has_timeless_keys(runner, call)
        result.reply_length = out.used - start
        if captured:
            reply_header(out, c"*", 1 + len(captured))
            for word in [b"SHARDIS.ANNOUNCE", *captured]:
                reply_bulk(out, word, len(word))
            result.events_length = out.used - start - result.reply_length
        result.nanoseconds = <uint64_t>((runner.begun - begun) * runner.ns_per_tick)
        result.growth += store.used_memory
        serving = runner.context.serving
        result.wakes = serving is not None and has_notes(<Serving>serving)
        memcpy(out.data + start - sizeof(result), &result, sizeof(result))
        return 0
