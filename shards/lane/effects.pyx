"""The effects of changes; see effects.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset, strcmp, strlen

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport CLOCK_MONOTONIC, DEBUG, clock_ns, fatal, unlikely
from protocol.numbers cimport format_int64
from protocol.table cimport LOG_APART, LOG_VERBATIM
from shards.keyspace.entry cimport Entry, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    LISTEN_BEFORE, LISTEN_CHANGED, LISTEN_COMMANDS, LISTEN_LENT, LISTEN_RECORDS, LISTEN_REMOVED,
    REMOVED_DELETED, REMOVED_EVICTED, REMOVED_EXPIRED, REMOVED_OVERWRITTEN, Key, RemoveReason,
    Store, store_find, store_hook_nodes, store_is_expired,
)
from shards.lane.channels cimport Channels
from shards.lane.deletions cimport (
    LAZY_ALL, LAZY_EVICTION, LAZY_EXPIRE, LAZY_SERVER_DEL, deletion_name,
)
from shards.lane.events cimport (
    CLASS_EVICTED, CLASS_EXPIRED, CLASS_GENERIC, CLASS_HASH, CLASS_KEY_MISS, CLASS_LIST, CLASS_NEW,
    CLASS_OVERWRITTEN, CLASS_SET, CLASS_STREAM, CLASS_STRING, CLASS_TYPE_CHANGED, CLASS_ZSET,
    EVENT_COPY_TO, EVENT_COUNT, EVENT_EVICTED, EVENT_EXPIRE, EVENT_EXPIRED, EVENT_GEORADIUSSTORE,
    EVENT_GEOSEARCHSTORE, EVENT_GROUP_STATE, EVENT_HSET, EVENT_KEY_MISS, EVENT_MOVE_TO, EVENT_NEW,
    EVENT_NONE, EVENT_OVERWRITTEN, EVENT_RENAME_TO, EVENT_RESTORE, EVENT_SDIFFSTORE, EVENT_SET,
    EVENT_SINTERSTORE, EVENT_SORTSTORE, EVENT_SUNIONSTORE, EVENT_TYPE_CHANGED, EVENT_ZDIFFSTORE,
    EVENT_ZINTERSTORE, EVENT_ZRANGESTORE, EVENT_ZUNIONSTORE, Event, EventClass,
)
from shards.lane.records cimport MULTI_BYTES, command_length, read_select
from shards.lane.module_events cimport CLASS_MODULE, EVENTS_MAX
from shards.types.kinds cimport EntryEncoding, TypeHooks

cdef enum:
    LOG_KEEP_BYTES = 1 << 20    # a larger log's memory is given back after its record
    UNTIL_RECORD_ENDS = 4       # a bit of `excluded`

TO_AOF = AUDIENCE_AOF
TO_REPLICAS = AUDIENCE_REPLICAS

# In the order of the enum in events.pxd.
cdef list EVENTS = [
    (b"", 0),
    *((name, CLASS_GENERIC) for name in (
        b"del", b"expire", b"persist", b"rename_from", b"rename_to", b"move_from", b"move_to",
        b"copy_to", b"restore")),
    (b"expired", CLASS_EXPIRED), (b"evicted", CLASS_EVICTED), (b"new", CLASS_NEW),
    (b"keymiss", CLASS_KEY_MISS), (b"overwritten", CLASS_OVERWRITTEN),
    (b"type_changed", CLASS_TYPE_CHANGED),
    *((name, CLASS_STRING) for name in (
        b"set", b"setrange", b"append", b"incrby", b"incrbyfloat", b"setbit", b"pfadd")),
    *((name, CLASS_LIST) for name in (
        b"lpush", b"rpush", b"lpop", b"rpop", b"lset", b"linsert", b"lrem", b"ltrim",
        b"sortstore")),
    *((name, CLASS_SET) for name in (
        b"sadd", b"srem", b"spop", b"sinterstore", b"sunionstore", b"sdiffstore")),
    *((name, CLASS_HASH) for name in (
        b"hset", b"hdel", b"hincrby", b"hincrbyfloat", b"hexpire", b"hpersist", b"hexpired")),
    *((name, CLASS_ZSET) for name in (
        b"zadd", b"zincr", b"zrem", b"zremrangebyrank", b"zremrangebyscore", b"zremrangebylex",
        b"zpopmin", b"zpopmax", b"zrangestore", b"zinterstore", b"zunionstore", b"zdiffstore",
        b"geosearchstore", b"georadiusstore")),
    *((name, CLASS_STREAM) for name in (
        b"xadd", b"xtrim", b"xdel", b"xsetid", b"xgroup-create", b"xgroup-setid",
        b"xgroup-destroy", b"xgroup-createconsumer", b"xgroup-delconsumer")),
    (b"", 0),
]
NO_EVENT = b""
GROUP_STATE = b"group"          # not the name of an event
cdef dict EVENT_NUMBERS = {name: number for number, (name, _) in enumerate(EVENTS)}
EVENT_NUMBERS[NO_EVENT] = EVENT_NONE
EVENT_NUMBERS[GROUP_STATE] = EVENT_GROUP_STATE
cdef const char *names[<int>EVENTS_MAX]
cdef int classes[<int>EVENTS_MAX]
assert len(EVENTS) == EVENT_COUNT
for _number in range(len(EVENTS)):
    names[_number] = PyBytes_AS_STRING(EVENTS[_number][0])
    classes[_number] = EVENTS[_number][1]


cdef const char *event_name(Event event) noexcept nogil:
    return names[<int>event]


cdef EventClass event_class(Event event) noexcept nogil:
    return <EventClass>classes[<int>event]


cdef Event event_named(bytes name) except *:
    """The event of that name; an unknown one is a mistake of ours. KeyError"""
    number = EVENT_NUMBERS.get(name)
    if number is None:
        if b"." not in name or len(EVENTS) == EVENTS_MAX:
            raise KeyError(name)
        number = EVENT_NUMBERS[name] = len(EVENTS)
        EVENTS.append((name, CLASS_MODULE))
        names[<int>number] = PyBytes_AS_STRING(name)
        classes[<int>number] = CLASS_MODULE
    return <Event><int>number


cdef uint32_t logical_database(const Store *store, uint32_t physical) noexcept nogil:
    """O(databases)"""
    cdef uint32_t logical = 0
    while store.physical[logical] != physical:
        logical += 1
    return logical


# What the store's hooks and the lanes call

cdef inline bint is_foreign(const EffectsState *state, const Key *key) noexcept nogil:
    """Whether another shard has lent the key, which that one tells of."""
    return state.own_slots != NULL and not state.own_slots[key.slot]


cdef inline bint is_undo_log(const Store *store, const Consumer *consumer) noexcept nogil:
    return store.hooks.keeper != NULL and consumer.owner == store.hooks.keeper


cdef void on_before_change(void *effects, Store *store, const Key *key,
                           Entry *entry) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>effects
    cdef Consumer *consumer = state.consumers
    cdef uint32_t wanted = LISTEN_LENT if is_foreign(state, key) else LISTEN_BEFORE
    while consumer != NULL:
        if consumer.wants & wanted and consumer.before_change != NULL:
            consumer.before_change(consumer.owner, store, key, entry)
        consumer = consumer.next


cdef void on_before_node(void *effects, const void *structure, const void *node) noexcept nogil:
    cdef Consumer *consumer = (<EffectsState *>effects).consumers
    if structure == NULL:       # an Edit (shards/types/edits)
        if is_undo_log((<EffectsState *>effects).store, consumer):
            consumer.before_node(consumer.owner, NULL, node)
        return
    while consumer != NULL:
        if consumer.wants & LISTEN_BEFORE and consumer.before_node != NULL:
            consumer.before_node(consumer.owner, structure, node)
        consumer = consumer.next


cdef bint on_keep_value(void *effects, const TypeHooks *hooks, EntryEncoding encoding,
                        void *value) noexcept nogil:
    cdef Consumer *consumer = (<EffectsState *>effects).consumers
    while consumer != NULL:
        if consumer.keep_value != NULL and consumer.keep_value(
                consumer.owner, hooks, encoding, value):
            return True
        consumer = consumer.next
    return False


cdef void tell_changed(Store *store, const Key *key, Event event, int64_t count) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    if unlikely(state.replaced.exists):
        tell_with_overwrites(&state.replaced, store, key, event, count)
    else:
        tell_consumers(store, key, event, count)


cdef void tell_with_overwrites(Replaced *replaced, Store *store, const Key *key, Event event,
                               int64_t count) noexcept nogil:
    """Derive `overwritten` and `type_changed`, in Redis's order, so that no handler raises them.

    A key is overwritten if it has lost its value, and its next event stores a whole one. So SET and
    RENAME overwrite, but INCRBYFLOAT and a DEL before a SET do not.
    """
    cdef bint follows = event in (EVENT_RENAME_TO, EVENT_COPY_TO, EVENT_MOVE_TO, EVENT_RESTORE)
    cdef bint precedes = event in (
        EVENT_SET, EVENT_EXPIRE,    # MSETEX raises that first
        EVENT_HSET, EVENT_SORTSTORE, EVENT_SINTERSTORE, EVENT_SUNIONSTORE, EVENT_SDIFFSTORE,
        EVENT_ZRANGESTORE, EVENT_ZINTERSTORE, EVENT_ZUNIONSTORE, EVENT_ZDIFFSTORE,
        EVENT_GEOSEARCHSTORE, EVENT_GEORADIUSSTORE)
    cdef const Entry *entry = NULL
    if event != EVENT_NEW and key.hash == replaced.hash and key.database == replaced.database:
        replaced.exists = False
        if follows or precedes:
            entry = store_find(store, key)
    if not precedes:
        tell_consumers(store, key, event, count)
    if entry != NULL:
        tell_consumers(store, key, EVENT_OVERWRITTEN, 0)
        if entry_type(entry) != replaced.type:
            tell_consumers(store, key, EVENT_TYPE_CHANGED, 0)
    if precedes:
        tell_consumers(store, key, event, count)


cdef void tell_consumers(Store *store, const Key *key, Event event, int64_t count) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef Consumer *consumer = state.consumers
    cdef uint32_t wanted = LISTEN_LENT if is_foreign(state, key) else LISTEN_CHANGED
    while consumer != NULL:
        if consumer.wants & wanted:
            consumer.changed(consumer.owner, store, key, event, count)
        consumer = consumer.next


cdef void on_created(void *effects, Store *store, const Key *key) noexcept nogil:
    tell_changed(store, key, EVENT_NEW, 0)


cdef void on_missed(void *effects, Store *store, const Key *key) noexcept nogil:
    tell_changed(store, key, EVENT_KEY_MISS, 0)


cdef void on_removed(void *effects, Store *store, const Key *key, Entry *entry,
                     RemoveReason reason) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>effects
    cdef Consumer *consumer = state.consumers
    if (unlikely(store.listening & LISTEN_OVERWRITES)
            and reason in (REMOVED_OVERWRITTEN, REMOVED_DELETED)
            and not store_is_expired(store, entry)):
        state.replaced = Replaced(True, entry_type(entry), key.database, key.hash)
    if is_foreign(state, key):
        if reason == REMOVED_EXPIRED:
            tell_changed(store, key, EVENT_EXPIRED, 0)
        return
    while consumer != NULL:
        if consumer.wants & LISTEN_REMOVED and consumer.removed != NULL:
            consumer.removed(consumer.owner, store, key, entry, reason)
        consumer = consumer.next
    if reason == REMOVED_EXPIRED or reason == REMOVED_EVICTED:
        if store.listening & LISTEN_CHANGED:
            tell_changed(
                store, key, EVENT_EXPIRED if reason == REMOVED_EXPIRED else EVENT_EVICTED, 0)
        if store.listening & LISTEN_RECORDS:
            log_deletion(store, key, LAZY_EXPIRE if reason == REMOVED_EXPIRED else LAZY_EVICTION)


cdef void on_emptied(void *effects, Store *store, uint32_t database) noexcept nogil:
    cdef Consumer *consumer = (<EffectsState *>effects).consumers
    while consumer != NULL:
        if consumer.emptied != NULL:
            consumer.emptied(consumer.owner, store, database)
        consumer = consumer.next


cdef void on_swapped(void *effects, Store *store, uint32_t first, uint32_t second) noexcept nogil:
    cdef Consumer *consumer = (<EffectsState *>effects).consumers
    while consumer != NULL:
        if consumer.swapped != NULL:
            consumer.swapped(consumer.owner, store, first, second)
        consumer = consumer.next


# Consumers

cdef void listen(Store *store) noexcept nogil:
    """Find out anew what is wanted."""
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef Consumer *consumer = state.consumers
    cdef uint32_t wanted = 0
    cdef bint nodes = False
    while consumer != NULL:
        wanted |= consumer.wants
        nodes = nodes or consumer.before_node != NULL
        consumer = consumer.next
    store.listening = wanted if wanted & LISTEN_RECORDS else wanted & ~<uint32_t>LAZY_ALL
    store_hook_nodes(store, &state.node_hook if nodes else NULL)


cdef inline void reset_command(EffectsState *state) noexcept nogil:
    """Clear the outermost command's state. Expiry and eviction log records without a command."""
    state.depth = 0
    state.transaction = 0
    if unlikely(state.excluded & UNTIL_RECORD_ENDS):
        state.excluded = 0


cdef void forget_unheard(Store *store, EffectsState *state) noexcept nogil:
    """After consumers have gone: what commands under way have begun for them ends here."""
    if store.listening == 0:
        reset_command(state)    # they have no end that anybody sees
    if not store.listening & LISTEN_RECORDS:
        state.commands = 0      # what they have logged belongs into no later log
        state.log.used = 0
        state.tagged = False


cdef void effects_attach(Store *store, Consumer *consumer) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef Consumer **last = &state.consumers
    # The undo log goes first: a deleted value that may come back must not go to a snapshot.
    # The replicas' consumer stays last, so that it can take the pages of a large record.
    while (last[0] != NULL and not is_undo_log(store, consumer)
           and not last[0].wants & LISTEN_REPLICAS):
        last = &last[0].next
    consumer.next = last[0]
    last[0] = consumer
    listen(store)


cdef void effects_detach(Store *store, Consumer *consumer) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef Consumer **at = &state.consumers
    while at[0] != NULL and at[0] != consumer:
        at = &at[0].next
    if at[0] != NULL:
        at[0] = consumer.next
    listen(store)
    forget_unheard(store, state)


# Commands and their records

cdef void begin_command(Store *store, uint32_t database, const char *raw, size_t n,
                        uint8_t logging, uint64_t transaction) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef Consumer *consumer = state.consumers
    state.depth += 1
    state.database = database
    state.raw = raw
    state.raw_length = n
    state.logging = logging
    state.changes_before = store.changes
    state.said = state.replaced.exists = False
    if state.depth > 1:
        return
    state.transaction = transaction
    if store.listening & LISTEN_COMMANDS:
        while consumer != NULL:
            if consumer.begin != NULL:
                consumer.begin(consumer.owner, store)
            consumer = consumer.next


cdef void end_command(Store *store) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef Consumer *consumer = state.consumers
    if state.depth == 0:
        reset_command(state)    # nobody listened when it began, or at some point since
        return
    if (not state.said and store.changes != state.changes_before
            and store.listening & LISTEN_RECORDS):
        if DEBUG and not state.logging & LOG_VERBATIM:
            fatal("a non-verbatim command modified data without propagating it")
        log_raw(store)
    state.depth -= 1
    if state.depth:
        state.said = True       # the outer one is logged as what it ran
        state.logging = 0       # with the inner one's LOG_APART, an eviction would split the record
        return
    send_record(state)
    reset_command(state)
    if store.listening & LISTEN_COMMANDS:
        while consumer != NULL:
            if consumer.end != NULL:
                consumer.end(consumer.owner, store)
            consumer = consumer.next


cdef void effects_set_aside(Store *store, EffectsState *kept) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    kept[0] = state[0]
    memset(&state.log, 0, sizeof(Buffer))
    state.depth = 0
    state.commands = 0
    state.transaction = 0
    state.excluded = 0


cdef void effects_take_up(Store *store, EffectsState *kept) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    buffer_free(&state.log)
    kept.consumers = state.consumers
    kept.own_slots = state.own_slots
    state[0] = kept[0]
    forget_unheard(store, state)
    memset(kept, 0, sizeof(EffectsState))


cdef void send_record(EffectsState *state) noexcept nogil:
    if state.commands == 0 and state.transaction == 0:
        return
    if unlikely(state.tagged):
        deliver_tagged(state)
        state.tagged = False
    else:
        deliver(state, AUDIENCE_ALL)
    state.log.used = 0
    state.commands = 0
    if state.log.size > LOG_KEEP_BYTES:
        buffer_free(&state.log)


cdef inline void deliver(EffectsState *state, uint8_t audience) noexcept nogil:
    cdef Consumer *consumer = state.consumers
    cdef Record record
    record.transaction = state.transaction
    record.time_ns = clock_ns(CLOCK_MONOTONIC)
    record.database = state.first_database
    record.last_database = state.last_database
    if state.commands == 0:
        record.data = NULL      # a transaction has a part here that changes nothing
        record.length = 0
    elif state.commands > 1:
        buffer_append(&state.log, b"*1\r\n$4\r\nEXEC\r\n", 14)
        record.data = state.log.data
        record.length = state.log.used
    else:
        record.data = state.log.data + MULTI_BYTES
        record.length = state.log.used - MULTI_BYTES
    while consumer != NULL:
        if consumer.wants & LISTEN_RECORDS and audience & (
                AUDIENCE_REPLICAS if consumer.wants & LISTEN_REPLICAS else AUDIENCE_AOF):
            consumer.record(consumer.owner, &record)
        consumer = consumer.next


cdef inline uint8_t audience_of(const char *command) noexcept nogil:
    return AUDIENCE_ALL if command[0] == c"*" else AUDIENCE_ALL & ~<uint8_t>command[0]


cdef void deliver_tagged(EffectsState *state) noexcept nogil:
    """Deliver a separate record to each audience. The tags are inline to survive rollbacks."""
    cdef Buffer tagged = state.log
    cdef uint32_t database = state.first_database
    cdef uint8_t audience
    if state.commands == 1 and state.transaction == 0:
        audience = audience_of(state.log.data + MULTI_BYTES)
        state.log.data[<int>MULTI_BYTES] = c"*"
        deliver(state, audience)
        return
    if state.commands == 0:
        tagged.used = 0
    memset(&state.log, 0, sizeof(Buffer))
    for audience in range(<uint8_t>AUDIENCE_AOF, <uint8_t>AUDIENCE_ALL):
        filter_log(state, &tagged, database, audience)
        if state.commands or state.transaction:
            deliver(state, audience)
    buffer_free(&tagged)


cdef void filter_log(EffectsState *state, const Buffer *tagged, uint32_t database,
                     uint8_t audience) noexcept nogil:
    """Rebuild the record from the commands that are meant for one audience."""
    cdef size_t at = MULTI_BYTES, n
    cdef const char *command
    state.commands = 0
    while at < tagged.used:
        command = tagged.data + at
        n = command_length(command)
        if not read_select(command, n, &database) and audience_of(command) & audience:
            log_begin(state, database)
            buffer_append(&state.log, b"*", 1)
            buffer_append(&state.log, command + 1, n - 1)
        at += n


cdef void log_header(Buffer *log, char kind, int64_t number) noexcept nogil:
    cdef char *at = buffer_reserve(log, 24)
    cdef size_t n
    at[0] = kind
    n = 1 + <size_t>format_int64(at + 1, number)
    at[n] = c"\r"
    at[n + 1] = c"\n"
    log.used += n + 2


cdef void log_begin(EffectsState *state, uint32_t database) noexcept nogil:
    """Room for one more command, in its database."""
    if state.commands == 0:
        state.log.used = 0
        buffer_append(&state.log, b"*1\r\n$5\r\nMULTI\r\n", MULTI_BYTES)
        state.first_database = database
    elif database != state.last_database:
        buffer_append(&state.log, b"*2\r\n$6\r\nSELECT\r\n", 16)
        log_number(state.store, database)
    state.last_database = database
    state.commands += 1


cdef inline void tag_command(EffectsState *state, size_t at) noexcept nogil:
    if unlikely(state.excluded):
        state.log.data[at] = <char>state.excluded
        state.tagged = True


cdef void log_raw(Store *store) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    if not store.listening & LISTEN_RECORDS or state.depth == 0:
        return
    state.said = True
    log_begin(state, state.database)
    buffer_append(&state.log, state.raw, state.raw_length)
    tag_command(state, state.log.used - state.raw_length)


cdef void log_published(Store *store) noexcept nogil:
    if not store.listening & LISTEN_PUBLISHED:
        return
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef uint8_t excluded = state.excluded
    state.excluded |= AUDIENCE_AOF
    log_raw(store)
    state.excluded = excluded


cdef void log_nothing(Store *store) noexcept nogil:
    if store.listening & LISTEN_RECORDS:
        (<EffectsState *>store.hooks.effects).said = True


cdef void log_command(Store *store, uint32_t database, uint32_t argc) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    if not store.listening & LISTEN_RECORDS:
        return
    state.said = True
    log_begin(state, database)
    cdef size_t at = state.log.used
    log_header(&state.log, c"*", argc)
    tag_command(state, at)


cdef void log_argument(Store *store, const char *data, size_t n) noexcept nogil:
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    if not store.listening & LISTEN_RECORDS:
        return
    log_header(&state.log, c"$", <int64_t>n)
    buffer_append(&state.log, data, n)
    buffer_append(&state.log, b"\r\n", 2)


cdef void log_number(Store *store, int64_t number) noexcept nogil:
    cdef char text[24]
    log_argument(store, text, <size_t>format_int64(text, number))


cdef void log_done(Store *store) noexcept nogil:
    """What is logged beside a command is a record of its own."""
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    if state != NULL and state.depth == 0:
        send_record(state)


cdef void log_deletion(Store *store, const Key *key, uint32_t cause) noexcept nogil:
    """A key has expired or was evicted; the running command is still logged as it says."""
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    cdef bint said = state.said
    cdef uint8_t excluded = state.excluded
    cdef const char *name = deletion_name(store, cause)
    state.excluded = 0          # expiry is propagated even under redis.set_repl
    log_command(store, logical_database(store, key.database), 2)
    state.excluded = excluded
    log_argument(store, name, strlen(name))
    log_argument(store, key.data, key.length)
    log_done(store)
    if state.depth == 1 and state.logging & LOG_APART:
        send_record(state)      # what SCAN meets is no transaction
    state.said = said


# Python

cdef class Listener:
    """A consumer that is a Python object: its methods are what it wants."""
    cdef Consumer native
    cdef readonly object consumer

    def __cinit__(self, consumer):
        cdef Consumer *native = &self.native
        memset(native, 0, sizeof(Consumer))
        native.owner = <void *>self
        self.consumer = consumer
        if hasattr(consumer, "before_change"):
            native.wants |= LISTEN_BEFORE
            native.before_change = py_before_change
        if hasattr(consumer, "before_node"):
            native.wants |= LISTEN_BEFORE
            native.before_node = py_before_node
        if hasattr(consumer, "changed"):
            native.wants |= LISTEN_CHANGED
            native.changed = py_changed
        if hasattr(consumer, "removed"):
            native.wants |= LISTEN_REMOVED
            native.removed = py_removed
        if hasattr(consumer, "emptied"):
            native.wants |= LISTEN_REMOVED
            native.emptied = py_emptied
        if hasattr(consumer, "swapped"):
            native.wants |= LISTEN_REMOVED
            native.swapped = py_swapped
        if hasattr(consumer, "record"):
            native.wants |= LISTEN_RECORDS
            native.record = py_record


cdef bytes key_bytes(const Key *key):
    return PyBytes_FromStringAndSize(key.data, key.length)


cdef void py_before_change(void *owner, Store *store, const Key *key,
                           Entry *entry) noexcept with gil:
    (<Listener>owner).consumer.before_change(
        logical_database(store, key.database), key_bytes(key), entry != NULL)


cdef void py_before_node(void *owner, const void *structure, const void *node) noexcept with gil:
    (<Listener>owner).consumer.before_node(<size_t>structure, <size_t>node)


cdef void py_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept with gil:
    (<Listener>owner).consumer.changed(
        logical_database(store, key.database), key_bytes(key), EVENTS[<int>event][0],
        EVENTS[<int>event][1], count)


cdef void py_removed(void *owner, Store *store, const Key *key, Entry *entry,
                     RemoveReason reason) noexcept with gil:
    (<Listener>owner).consumer.removed(
        logical_database(store, key.database), key_bytes(key), <int>reason)


cdef void py_emptied(void *owner, Store *store, uint32_t database) noexcept with gil:
    (<Listener>owner).consumer.emptied(logical_database(store, database))


cdef void py_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept with gil:
    (<Listener>owner).consumer.swapped(first, second)


cdef void py_record(void *owner, const Record *record) noexcept with gil:
    (<Listener>owner).consumer.record(
        record.transaction, record.time_ns, record.database, record.last_database,
        PyBytes_FromStringAndSize(record.data, record.length))


@cython.final
@cython.no_gc_clear
cdef class Effects:
    def __init__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.listeners = []
        memset(&self.state, 0, sizeof(self.state))
        self.state.store = keyspace.store
        self.state.node_hook.owner = &self.state
        self.state.node_hook.before_node = on_before_node
        keyspace.store.hooks.effects = &self.state
        keyspace.store.hooks.before_change = on_before_change
        keyspace.store.hooks.keep_value = on_keep_value
        keyspace.store.hooks.created = on_created
        keyspace.store.hooks.missed = on_missed
        keyspace.store.hooks.removed = on_removed
        keyspace.store.hooks.emptied = on_emptied
        keyspace.store.hooks.swapped = on_swapped

    def __dealloc__(self):
        if self.keyspace.store.hooks.effects == &self.state:
            self.keyspace.store.listening = 0
            store_hook_nodes(self.keyspace.store, NULL)
            self.keyspace.store.hooks.effects = NULL
        buffer_free(&self.state.log)

    def attach(self, consumer):
        """Let an object see those effects that it has methods for."""
        cdef Listener listener = Listener(consumer)
        self.listeners.append(listener)
        effects_attach(self.keyspace.store, &listener.native)

    def detach(self, consumer):
        cdef Listener listener
        for listener in self.listeners:
            if listener.consumer is consumer:
                effects_detach(self.keyspace.store, &listener.native)
                self.listeners.remove(listener)
                return
        raise ValueError("no such consumer is attached")

    def begin(self, uint32_t database, bytes raw not None):
        """A command begins; `raw` must live until its `end`. For running handlers by hand."""
        effects_begin(self.keyspace.store, database, PyBytes_AS_STRING(raw), PyBytes_GET_SIZE(raw),
                      LOG_VERBATIM, 0)

    def end(self):
        effects_end(self.keyspace.store)

    @property
    def replicates(self):
        """Whether records go to a replication stream."""
        return self.keyspace.store.listening & LISTEN_REPLICAS != 0

    @property
    def has_audience(self):
        """Whether the AOF or a replica would get a command that is logged now."""
        cdef const Consumer *consumer = self.state.consumers
        while consumer != NULL:
            if consumer.wants & LISTEN_RECORDS and not self.state.excluded & (
                    AUDIENCE_REPLICAS if consumer.wants & LISTEN_REPLICAS else AUDIENCE_AOF):
                return True
            consumer = consumer.next
        return False

    def only(self, uint8_t audience):
        """A context in which logged commands go to this audience at most."""
        return Restriction(self, AUDIENCE_ALL ^ audience)

    def set_audience(self, uint8_t audience):
        """Choose the audience for the rest of the running transaction."""
        if self.state.depth:
            self.state.excluded = (AUDIENCE_ALL & ~audience) | UNTIL_RECORD_ENDS

    def set_lazy(self, *, bint expire, bint eviction, bint server_del):
        """Choose which deletions are propagated as UNLINK. An inert listener holds the bits."""
        cdef Listener listener = Listener(None)
        if None in [other.consumer for other in self.listeners]:
            self.detach(None)
        listener.native.wants = (
            expire * LAZY_EXPIRE | eviction * LAZY_EVICTION | server_del * LAZY_SERVER_DEL)
        if listener.native.wants:
            self.listeners.append(listener)
            effects_attach(self.keyspace.store, &listener.native)

    def log_expiry_for_excluded(self, uint32_t database, bytes key not None):
        """Repeat a DEL that `rewind_log` has dropped, for those who get no later command."""
        cdef uint8_t excluded = self.state.excluded
        cdef bint said = self.state.said
        if excluded & AUDIENCE_ALL:
            self.state.excluded = ~excluded & AUDIENCE_ALL
            log_command(self.keyspace.store, database, 2)
            log_argument(self.keyspace.store, b"DEL", 3)
            log_argument(self.keyspace.store, key, len(key))
            self.state.excluded, self.state.said = excluded, said

    def log_mark(self):
        """How much is logged, for `rewind_log`."""
        return self.state.commands, self.state.log.used, self.state.last_database

    def rewind_log(self, mark):
        """Forget what was logged since; the record must not have been sent."""
        self.state.commands, self.state.log.used, self.state.last_database = mark


@cython.final
@cython.internal
cdef class Restriction:
    cdef Effects effects
    cdef uint8_t excluded
    cdef uint8_t before

    def __cinit__(self, Effects effects not None, uint8_t excluded):
        self.effects = effects
        self.excluded = excluded

    def __enter__(self):
        self.before = self.effects.state.excluded
        self.effects.state.excluded |= self.excluded

    def __exit__(self, *_):
        self.effects.state.excluded = self.before


@cython.final
cdef class Gathering:
    """One record of commands between which others run: each runs `with` it; `end` logs them.

    What they publish is sent after that.
    """

    cdef Keyspace keyspace
    cdef Channels channels
    cdef EffectsState kept      # while it is not under way
    cdef list mark              # what was published before the present command
    cdef list published

    def __cinit__(self, Keyspace keyspace not None, Channels channels not None):
        self.keyspace = keyspace
        self.channels = channels
        self.published = []
        memset(&self.kept, 0, sizeof(EffectsState))
        effects_begin(keyspace.store, 0, NULL, 0, 0, 0)
        effects_set_aside(keyspace.store, &self.kept)

    def __dealloc__(self):
        buffer_free(&self.kept.log)

    def __enter__(self):
        effects_take_up(self.keyspace.store, &self.kept)
        self.mark = self.channels.mark()

    def __exit__(self, *_):
        effects_set_aside(self.keyspace.store, &self.kept)
        self.published += self.channels.take_since(self.mark)

    def end(self):
        effects_take_up(self.keyspace.store, &self.kept)
        effects_end(self.keyspace.store)
        self.channels.put(self.published)
