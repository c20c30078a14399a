"""The writes of a speculative execution; see writes.pxd."""

from protocol.commands import F
from shards.arguments.read_limits import exact_calls, has_limits, split_parts

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint16_t, uint32_t

from persistence.migration.parcel cimport parcel_is_large, parcel_write
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.cross cimport (
    CROSS_FIRST_NON_EMPTY, CROSS_NONDETERMINISTIC, CROSS_PER_KEY, CROSS_PER_STREAM, CROSS_RENAME,
    TRAIT_CONVERTS, is_move,
)
from protocol.envelope cimport CommandHeader
from protocol.native cimport likely, unlikely
from protocol.numbers cimport format_int64
from protocol.slots cimport key_slot
from protocol.table cimport CommandSpec
from sessions.buffers.queue cimport CommandQueue, add_command, split_command
from shards.execution.call.runner cimport Call, Runner
from shards.execution.call.serving cimport Serving
from shards.execution.state.blocking cimport blocking_queue_of
from shards.keyspace.entry cimport ENCODING_SKIPLIST, entry_encoding
from shards.keyspace.keyspace cimport Entry, Key, Store, store_find, store_is_expired
from shards.keyspace.store cimport LISTEN_CHANGED, LISTEN_LENT
from shards.lane.effects cimport LISTEN_REPLICAS, event_class, event_name
from shards.lane.events cimport (
    CLASS_EVICTED, CLASS_EXPIRED, EVENT_EXPIRED, EVENT_KEY_MISS, EVENT_NEW, Event,
)
from shards.lane.handler cimport Arg
from shards.lane.keyspace_events cimport KeyspaceEvents
from shards.views.field_expiry cimport has_due_fields

cdef enum:
    PENDING_MAX = 64
    LARGE_PENDING_MAX = 2       # the request is unfit unless it deletes or shrinks them

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_LINKED = F.LINKED
cdef uint32_t FLAG_READONLY = F.READONLY


cdef packed struct Raised:      # an event, followed by its key
    Event event
    int64_t changes
    size_t length


cdef void on_changed(void *events, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef Raised raised
    raised.event = event
    raised.changes = count
    raised.length = key.length
    buffer_append(<Buffer *>events, &raised, sizeof(raised))
    buffer_append(<Buffer *>events, key.data, key.length)


@cython.final
cdef class Writes:
    def __cinit__(self, Runner runner not None, Serving serving not None, uint16_t home_slot):
        cdef KeyspaceEvents events = runner.context.keyspace_events
        self.runner = runner
        self.serving = serving
        self.home_slot = home_slot
        self.database = runner.shard.database
        self.queue = CommandQueue()
        self.awaited = set()
        self.pending = {}
        self.large = []
        self.consumer.owner = &self.events
        self.consumer.wants = LISTEN_CHANGED | LISTEN_LENT
        self.consumer.changed = on_changed
        if events.attached and events.hook.classes & ~<uint32_t>(CLASS_EXPIRED | CLASS_EVICTED):
            self.announced = events.hook.classes

    def __dealloc__(self):
        buffer_free(&self.events)

    cdef void begin(self, const Call *call) noexcept:
        self.may_convert = (self.runner.table.specs[call.id].traits & TRAIT_CONVERTS
                            and not is_skiplist(self, &call.argv.key))
        self.is_absorbed = False
        self.events.used = 0
        self.referred = None
        self.hits = self.runner.shard.store.hits
        self.misses = self.runner.shard.store.misses

    cdef bint prepare(self, const Call *call, bint local) except -1:
        cdef const CommandSpec *spec = &self.runner.table.specs[call.id]
        cdef const Arg *key
        cdef list names = []
        if (len(self.pending) > PENDING_MAX or spec.incomplete      # it may read any key
                or (spec.flags & FLAG_LINKED and spec.strategy != CROSS_RENAME)):
            return self.flush()
        cdef uint32_t i, count = self.runner.find_keys(call.id, &call.argv)
        for i in range(count):
            key = &call.argv.args[self.runner.key_indexes[i]]
            name = PyBytes_FromStringAndSize(key.data, key.length)
            if name in self.pending:
                names.append(name)
        self.is_absorbed = count and <uint32_t>len(names) == count
        if self.is_absorbed or not (local or splits(spec)):
            return True
        return put_pending(self, names)

    cdef bint flush(self) except -1:
        return put_pending(self, list(self.pending))

    cdef bint end(self, const Call *call, bint local, const char *reply, size_t n) except -1:
        if not add_changes(self, call, local, reply, n):
            return False
        if unlikely(call.tracker) and self.runner.table.specs[call.id].flags & FLAG_READONLY:
            args = split_command(call.argv.raw)
            for at in self.runner.table.keys(call.id, args) or ():
                add(self, [b"SHARDIS.READ", args[at]], 1)
        return True


cdef bint add_changes(Writes writes, const Call *call, bint local, const char *reply,
                      size_t n) except -1:
    cdef Runner runner = writes.runner
    cdef const CommandSpec *spec = &runner.table.specs[call.id]
    cdef bint is_write = spec.flags & FLAG_WRITE or not call.keyed
    if (unlikely(writes.may_convert) and not (local and is_write and reply[0] != c"-")
            and is_skiplist(writes, &call.argv.key)):
        runner.shard.store.hits -= 1        # this lookup counts where it is repeated
        source = call.argv.key.data[:call.argv.key.length]
        add(writes, runner.table.table.by_id[call.id].cross.converts(source), 1)
    if writes.events.used == 0 and not is_write:
        return True
    # Reading for a consumer group also changes streams without raising events.
    cdef bint repeats = not writes.is_absorbed and (
        local or (is_write and spec.strategy == CROSS_PER_STREAM))
    cdef dict changed = None if repeats and spec.strategy != CROSS_NONDETERMINISTIC else {}
    cdef set created = None if changed is None else set()
    if not take_events(writes, changed, created) and not (
            is_write and repeats and reply[0] != c"-"):
        return True
    if likely(changed is None):
        runner.shard.store.hits = writes.hits     # the lookups count where it is repeated
        runner.shard.store.misses = writes.misses
        # What fits into MAXSIZE depends on the RESP version, which a repeated command may not have.
        if likely(local) and not (spec.strategy == CROSS_PER_STREAM and is_write
                                  and has_limits(split_command(call.argv.raw))):
            repeat(writes, call)
        else:
            repeat_per_stream(writes, call, reply[:n])
    elif writes.is_absorbed or not splits(spec):
        return put_all(writes, call, changed, created)
    elif changed:
        split(writes, spec, split_command(call.argv.raw), changed, reply[:n])
    return True


cdef bint is_skiplist(Writes writes, const Key *key) noexcept:
    cdef Entry *entry = store_find(writes.runner.shard.store, key)
    return entry != NULL and entry_encoding(entry) == ENCODING_SKIPLIST


cdef bint take_events(Writes writes, dict changed, set created) except -1:
    """Add the last command's expiries and events; whether it has changed anything.

    Unless they are None, `changed` gets the number of changes per key, and `created` the new keys.
    """
    cdef Runner runner = writes.runner
    cdef const Raised *raised
    cdef size_t at = 0
    cdef uint16_t slot = writes.home_slot
    cdef bint has_changed = False, is_change
    cdef bint has_waiters = len(writes.awaited) or writes.serving.table.key_count
    cdef bytes key
    cdef Key native
    while at < writes.events.used:
        raised = <const Raised *>(writes.events.data + at)
        at += sizeof(Raised) + raised.length
        is_change = raised.event != EVENT_EXPIRED and raised.event != EVENT_KEY_MISS
        has_changed |= is_change
        if likely(raised.event != EVENT_EXPIRED and changed is None
                  and not (has_waiters or writes.announced)):
            continue
        key = PyBytes_FromStringAndSize(<const char *>(raised + 1), raised.length)
        if raised.event == EVENT_EXPIRED:
            add(writes, [b"SHARDIS.MEET", key], 1)
        if is_change and changed is not None:
            changed[key] = changed.get(key, 0) + raised.changes
            if raised.event == EVENT_NEW:
                created.add(key)
        if is_change and has_waiters:
            native = runner.keyspace.key(key, runner.shard.database)
            writes.wakes |= key in writes.awaited or blocking_queue_of(
                writes.serving.table, runner.shard.database, &native) != NULL
        if unlikely(writes.announced & event_class(raised.event)):
            if runner.context.settings.cluster_enabled:
                slot = <uint16_t>key_slot(key, len(key))    # a shard port announces its own keys
            append(writes, [b"SHARDIS.ANNOUNCE", b"%d" % runner.shard.database, key,
                            <bytes>event_name(raised.event)], slot)
    return has_changed


cdef bint put_all(Writes writes, const Call *call, dict changed, set created) except -1:
    """Add the new values of a command's keys; False if one is large."""
    cdef list keys = replicated_keys(writes, call, changed), args
    if keys is None:
        return defer(writes, changed, created)
    cdef list head = [b"SHARDIS.PART", b"%d" % writes.queue.count]
    cdef bytes whole = call.argv.raw[:call.argv.raw_length]
    for key, count in changed.items():
        args = put(writes, key, count, key in created)
        if args is None:
            return False
        args = [*head, whole if count else b"", *args]
        append(writes, [b"SHARDIS.SILENT", *args] if writes.announced else args,
               key_slot(key, len(key)))
        if count:
            whole = b""
    for slot in {key_slot(key, len(key)): None for key in keys if key not in changed}:
        append(writes, [*head, b""], slot)
    return True


cdef bint defer(Writes writes, dict changed, set created) except -1:
    for key, count in changed.items():
        before, is_new = writes.pending.get(key, (0, False))
        writes.pending[key] = before + count, is_new or key in created
    if writes.wakes or not writes.may_defer:    # blocked clients are served in the order of writes
        return writes.flush()
    for key in changed:
        if key not in writes.large and is_large(writes, key):
            writes.large = [one for one in writes.large if is_large(writes, one)] + [key]
    return len(writes.large) <= LARGE_PENDING_MAX


cdef bint is_large(Writes writes, bytes name) except -1:
    cdef Key key = writes.runner.keyspace.key(name, writes.database)
    cdef Entry *entry = store_find(writes.runner.shard.store, &key)
    return entry != NULL and parcel_is_large(writes.runner.shard.store, entry)


cdef bint put_pending(Writes writes, list names) except -1:
    for name in names:
        if name in writes.pending:      # else it is repeated
            changes, is_new = writes.pending.pop(name)
            args = put(writes, name, changes, is_new)
            if args is None:
                return False
            add(writes, args, 1)
    return True


cdef list replicated_keys(Writes writes, const Call *call, dict changed):
    """All keys that a command has used, if replicas are to run the command itself; else None."""
    cdef Runner runner = writes.runner
    cdef Store *store = runner.shard.store
    cdef Key key
    if not store.listening & LISTEN_REPLICAS:
        return None
    cdef list args = split_command(call.argv.raw)
    if not runner.table.table.by_id[call.id].is_replicated_whole(args):
        return None
    cdef list keys = [args[at] for at in runner.table.keys(call.id, args)]
    if writes.referred is None:
        return keys
    for name in writes.referred:
        # A replica would still find expired fields, whether they were deleted here or skipped.
        key = runner.keyspace.key(name, call.database)
        if name in changed or has_due_fields(store, store_find(store, &key)):
            return None
    return keys + writes.referred


cdef list put(Writes writes, bytes name, int64_t changes, bint is_new):
    """The command that gives a key its new value; None if that is large."""
    cdef Store *store = writes.runner.shard.store
    cdef Key key = writes.runner.keyspace.key(name, writes.database)
    cdef Entry *entry = store_find(store, &key)
    cdef Buffer *parcel = &writes.events    # which have been taken, or are yet to be raised
    cdef char digits[24]
    cdef size_t n = format_int64(digits, changes)
    parcel.used = 0
    if entry != NULL and not store_is_expired(store, entry):
        if parcel_is_large(store, entry):
            return None
        parcel_write(parcel, entry)
    cdef list args = [b"SHARDIS.PUT", name, parcel.data[:parcel.used], digits[:n]]
    if parcel.used and not is_new:
        args.append(b"OVERWRITE")
    parcel.used = 0
    return args


cdef int split(Writes writes, const CommandSpec *spec, list args, dict changed,
               bytes reply) except -1:
    """Add the single-key equivalents of a command that has changed these keys."""
    cdef Py_ssize_t at, step = spec.key_step
    command = writes.runner.table.table.by_id[spec.id]
    strategy = command.cross
    if is_move(spec.strategy):
        for half in strategy.writes(args, reply):
            add_in_order(writes, half)
    elif spec.strategy == CROSS_FIRST_NON_EMPTY:
        at = command.keys[0].count_at
        if at:
            add(writes, [*args[:at], b"1", *changed, *args[at + 1 + int(args[at]):]], at + 1)
        else:
            at = len(args) + spec.key_last + 1      # after the keys
            add(writes, [*args[:spec.key_first], *changed, *args[at:]], spec.key_first)
    elif spec.strategy == CROSS_PER_KEY:
        for at in range(1, len(args), step):
            if args[at] in changed:
                add_in_order(writes, [args[0], *args[at:at + step]])
    else:
        add(writes, strategy.effect(args, reply), 1)
    return 0


cdef int repeat(Writes writes, const Call *call) except -1:
    """Add a command as it was called."""
    cdef const Key *key = &call.argv.key
    cdef CommandHeader header = CommandHeader(
        call.argv.raw_length, key.data - call.argv.raw, key.length, call.id,
        key.slot if call.keyed else writes.home_slot)
    if unlikely(orders_all(writes)):
        mark(writes, header.slot)
    if unlikely(writes.announced) and call.keyed:
        return append(writes, [b"SHARDIS.SILENT", *split_command(call.argv.raw)], key.slot)
    writes.queue.add(&header, call.argv.raw, 0, 0)
    return 0


cdef int repeat_per_stream(Writes writes, const Call *call, bytes reply) except -1:
    """Add a command once for each of its streams."""
    cdef list args = split_command(call.argv.raw)
    cdef list keys = writes.runner.table.keys(call.id, args)
    cdef list calls = [[*args[:keys[0]], args[at], args[at + len(keys)]] for at in keys]
    if has_limits(args) and not reply.startswith(b"-"):
        calls = exact_calls(calls, split_parts(reply, [args[at] for at in keys]))
    for args in calls:
        add(writes, args, len(args) - 2)
    return 0


cdef int add_in_order(Writes writes, list args) except -1:
    """Add a command on its first argument that replicas must get after the earlier ones."""
    if writes.runner.shard.store.listening & LISTEN_REPLICAS and not orders_all(writes):
        mark(writes, key_slot(args[1], len(args[1])))
    return add(writes, args, 1)


cdef inline bint orders_all(Writes writes) except -1:
    """Whether replicas get all writes in order, because they probably raise keyspace events too."""
    return writes.runner.shard.store.listening & LISTEN_REPLICAS and bool(
        (<KeyspaceEvents>writes.runner.context.keyspace_events).hook.classes
        & ~<uint32_t>(CLASS_EXPIRED | CLASS_EVICTED))


cdef int mark(Writes writes, uint16_t slot) except -1:
    """Keep the next write of a slot's shard in its place in the replication stream."""
    return append(writes, [b"SHARDIS.PART", b"%d" % writes.queue.count, b""], slot)


cdef int add(Writes writes, list args, Py_ssize_t key_at) except -1:
    """Add a command whose only key is the argument `key_at`."""
    if unlikely(orders_all(writes)):
        mark(writes, key_slot(args[key_at], len(args[key_at])))
    if unlikely(writes.announced):
        return append(writes, [b"SHARDIS.SILENT", *args], key_slot(args[key_at], len(args[key_at])))
    add_command(writes.queue, writes.runner.table, args, key_at)
    return 0


cdef int append(Writes writes, list args, uint16_t slot) except -1:
    """Add a command that declares no key, for the owner of a slot."""
    add_command(writes.queue, writes.runner.table, args, 0)
    (<CommandHeader *>writes.queue.header(writes.queue.count - 1)).slot = slot
    return 0
