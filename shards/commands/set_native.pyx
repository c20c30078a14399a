"""Native handlers of the commands that set.py declares, except SSCAN and the counts."""

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport likely, unlikely
from protocol.reply cimport (
    reply_bulk, reply_bulk_integer, reply_header, reply_integer, reply_null,
)
from shards.commands.arguments_native cimport fail_syntax, read_count
from shards.commands.common_native cimport reply_wrong_type
from shards.commands.drawing cimport read_draws, reply_draws
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.events cimport (
    EVENT_DEL, EVENT_SADD, EVENT_SDIFFSTORE, EVENT_SINTERSTORE, EVENT_SPOP, EVENT_SREM,
    EVENT_SUNIONSTORE, Event,
)
from shards.lane.deletions cimport LAZY_SERVER_DEL, deletion_name
from shards.lane.effects cimport log_argument, log_number
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_notify, key_at, shard_log,
    shard_log_arg, shard_logs,
)
from shards.keyspace.keyspace cimport (
    EXPIRE_NONE, TYPE_SET, Entry, Key, entry_type, store_delete, store_drop_if_empty, store_random,
    store_read, store_set_value, store_write,
)
from shards.keyspace.store cimport store_clear
from shards.types.listpack cimport Element, element_text
from shards.types.set cimport (
    Set, set_add, set_draw, set_free, set_has, set_length, set_make, set_pop, set_random,
    set_remove, set_sample, set_visit, set_will_grow,
)
from shards.types.set_algebra cimport set_intersect, set_subtract, set_unite, set_visit_common
from shards.views.set cimport set_load, set_save

cdef enum:
    LOGGED_MEMBERS_MAX = 1024   # in each SREM that SPOP logs

cdef struct Drawn:
    Buffer *out
    uint64_t size               # of the members so far

cdef enum Operation:
    UNION
    INTERSECTION
    DIFFERENCE


cdef inline int reply_count(Buffer *out, int64_t count) noexcept nogil:
    reply_integer(out, count)
    return NATIVE_DONE


cdef inline int reply_set_header(Shard *shard, Buffer *out, uint64_t count) noexcept nogil:
    reply_header(out, c"~" if shard.resp == 3 else c"*", <int64_t>count)
    return NATIVE_DONE


cdef void reply_member(void *context, const Element *member) noexcept nogil:
    if member.data != NULL:
        reply_bulk(<Buffer *>context, member.data, member.length)
    else:
        reply_bulk_integer(<Buffer *>context, member.number)


cdef int sadd(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef uint32_t i, count = argv.argc - 2
    cdef int64_t added = 0
    cdef Set set
    if unlikely(entry != NULL and entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    if entry == NULL:
        set_make(&set, argv.args[2].data, argv.args[2].length, count)
    elif count > 1:
        set_will_grow(&set, count)
    for i in range(2, argv.argc):
        added += set_add(&set, argv.args[i].data, argv.args[i].length)
    if entry == NULL:
        store_set_value(
            shard.store, &argv.key, TYPE_SET, set.encoding, set.value, EXPIRE_NONE)
    else:
        set_save(entry, &set)
    if added:
        shard_changed(shard, &argv.key, EVENT_SADD, <uint64_t>added)
    return reply_count(out, added)


cdef int srem(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef uint32_t i
    cdef int64_t removed = 0
    cdef Set set
    if entry == NULL:
        return reply_count(out, 0)
    if unlikely(entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    for i in range(2, argv.argc):
        if set_remove(&set, argv.args[i].data, argv.args[i].length):
            removed += 1
            if set_length(&set) == 0:
                break
    if removed:
        set_save(entry, &set)
        shard_changed(shard, &argv.key, EVENT_SREM, <uint64_t>removed)
        if store_drop_if_empty(shard.store, &argv.key, entry):
            shard_notify(shard, &argv.key, EVENT_DEL)
    return reply_count(out, removed)


cdef int sismember(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef Set set
    if entry == NULL:
        return reply_count(out, 0)
    if unlikely(entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    return reply_count(out, set_has(&set, argv.args[2].data, argv.args[2].length))


cdef int smismember(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef uint32_t i
    cdef Set set
    if unlikely(entry != NULL and entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        reply_integer(out, entry != NULL and set_has(
            &set, argv.args[i].data, argv.args[i].length))
    return NATIVE_DONE


cdef int scard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef Set set
    if entry == NULL:
        return reply_count(out, 0)
    if unlikely(entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    return reply_count(out, <int64_t>set_length(&set))


cdef int smembers(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    cdef Set set
    if entry == NULL:
        return reply_set_header(shard, out, 0)
    if unlikely(entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    reply_set_header(shard, out, set_length(&set))
    set_visit(&set, reply_member, out)
    return NATIVE_DONE


cdef struct Popping:
    Shard *shard
    const Arg *key
    Buffer *out
    uint64_t count
    uint64_t logged


cdef void reply_and_log_member(void *context, const Element *member) noexcept nogil:
    cdef Popping *popping = <Popping *>context
    reply_member(popping.out, member)
    if popping.logged % LOGGED_MEMBERS_MAX == 0:
        shard_log(popping.shard,
                  2 + <uint32_t>min(popping.count - popping.logged, <uint64_t>LOGGED_MEMBERS_MAX),
                  b"SREM", 4)
        shard_log_arg(popping.shard, popping.key)
    popping.logged += 1
    if member.data != NULL:
        log_argument(popping.shard.store, member.data, member.length)
    else:
        log_number(popping.shard.store, member.number)


cdef int spop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry
    cdef int64_t count = 1
    cdef uint64_t size
    cdef bint several = argv.argc > 2
    cdef Popping popping
    cdef Set set
    if argv.argc > 3:
        return fail_syntax(out)
    if several and not read_count(&argv.args[2], &count, out):
        return NATIVE_DONE
    entry = store_write(shard.store, &argv.key)
    if unlikely(entry != NULL and entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    if entry == NULL or count == 0:
        if several:
            return reply_set_header(shard, out, 0)
        reply_null(out, shard.resp)
        return NATIVE_DONE
    set_load(shard.store, &argv.key, entry, &set)
    size = set_length(&set)
    if <uint64_t>count > size:
        count = <int64_t>size
    if several:
        if <uint64_t>count == size:
            store_read(shard.store, &argv.key, True)    # Redis reads it, and counts that
        reply_set_header(shard, out, <uint64_t>count)
    if shard_logs(shard):
        popping = Popping(shard, &argv.args[1], out, <uint64_t>count, 0)
        if several and <uint64_t>count == size:
            deletion = deletion_name(shard.store, LAZY_SERVER_DEL)
            shard_log(shard, 2, deletion, strlen(deletion))
            shard_log_arg(shard, &argv.args[1])
    if likely(<uint64_t>count < size):
        if shard_logs(shard):
            set_pop(&set, <uint64_t>count, store_random(shard.store), reply_and_log_member,
                    &popping)
        else:
            set_pop(&set, <uint64_t>count, store_random(shard.store), reply_member, out)
        set_save(entry, &set)
        shard_changed(shard, &argv.key, EVENT_SPOP, <uint64_t>count)
    else:
        if shard_logs(shard) and not several:
            set_visit(&set, reply_and_log_member, &popping)
        else:
            set_visit(&set, reply_member, out)
        store_delete(shard.store, &argv.key)
        shard_changed(shard, &argv.key, EVENT_SPOP, <uint64_t>count)
        shard_notify(shard, &argv.key, EVENT_DEL)
    return NATIVE_DONE


cdef void reply_drawn(void *context, const Element *member) noexcept nogil:
    cdef char scratch[24]
    cdef size_t n
    cdef const char *text = element_text(member, scratch, &n)
    reply_bulk((<Drawn *>context).out, text, n)
    (<Drawn *>context).size += n


cdef uint64_t draw(Shard *shard, const void *set, uint64_t count, bint with_values,
                   Buffer *out) noexcept nogil:
    cdef Drawn drawn = Drawn(out, 0)
    set_draw(<const Set *>set, count, store_random(shard.store), reply_drawn, &drawn)
    return drawn.size


cdef int srandmember(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Entry *entry
    cdef int64_t count = 1
    cdef uint64_t size
    cdef bint several = argv.argc > 2
    cdef Set set
    cdef Element member
    if argv.argc > 3:
        return fail_syntax(out)
    if not read_draws(argv, b"", &count, out):
        return NATIVE_DONE
    entry = store_read(shard.store, &argv.key, True)
    if unlikely(entry != NULL and entry_type(entry) != TYPE_SET):
        return reply_wrong_type(out)
    if entry == NULL or count == 0:
        if several:
            reply_header(out, c"*", 0)
        else:
            reply_null(out, shard.resp)
        return NATIVE_DONE
    set_load(shard.store, &argv.key, entry, &set)
    if not several:
        set_random(&set, store_random(shard.store), &member)
        reply_member(out, &member)
    elif count < 0:
        reply_draws(ctx, shard, argv, draw, &set, <uint64_t>-count, out)
    else:
        size = set_length(&set)
        reply_header(out, c"*", count if <uint64_t>count < size else <int64_t>size)
        set_sample(&set, <uint64_t>count, store_random(shard.store), reply_member, out)
    return NATIVE_DONE


cdef int smove(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *member = &argv.args[3]
    cdef Key key
    cdef Set set
    key_at(shard, &argv.args[2], &key)
    cdef Entry *source = store_write(shard.store, &argv.key)
    cdef Entry *target = store_write(shard.store, &key)
    if source == NULL:
        return reply_count(out, 0)
    if entry_type(source) != TYPE_SET or (target != NULL and entry_type(target) != TYPE_SET):
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, source, &set)
    if source == target:
        return reply_count(out, set_has(&set, member.data, member.length))
    if not set_remove(&set, member.data, member.length):
        return reply_count(out, 0)
    set_save(source, &set)
    cdef bint gone = store_drop_if_empty(shard.store, &argv.key, source)
    shard_changed(shard, &argv.key, EVENT_SREM, 1)
    if gone:
        shard_notify(shard, &argv.key, EVENT_DEL)

    set_load(shard.store, &key, target, &set)
    if target == NULL:
        set_make(&set, member.data, member.length, 1)
    cdef bint added = set_add(&set, member.data, member.length)
    if target == NULL:
        store_set_value(shard.store, &key, TYPE_SET, set.encoding, set.value, EXPIRE_NONE)
    else:
        set_save(target, &set)
    shard_changed(shard, &key, EVENT_SADD, added)
    return reply_count(out, 1)


# Several sets

cdef Set *open_sets(Shard *shard, const Arg *names, uint32_t count, Buffer *storage,
                    Buffer *out) noexcept:
    """The sets at these keys, in `storage`, which the caller frees. NULL after an error."""
    cdef Set *sets = <Set *>buffer_reserve(storage, count * sizeof(Set))
    cdef Entry *entry
    cdef Key key
    cdef uint32_t i
    for i in range(count):
        key_at(shard, &names[i], &key)
        entry = store_read(shard.store, &key, True)
        if unlikely(entry != NULL and entry_type(entry) != TYPE_SET):
            reply_wrong_type(out)
            return NULL
        set_load(shard.store, &key, entry, &sets[i])
    return sets


cdef int sinter(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer storage = Buffer(NULL, 0, 0), members = Buffer(NULL, 0, 0)
    cdef Set *sets = open_sets(shard, &argv.args[1], argv.argc - 1, &storage, out)
    if sets != NULL:
        reply_set_header(
            shard, out, set_visit_common(sets, argv.argc - 1, 0, reply_member, &members))
    if members.used:
        buffer_append(out, members.data, members.used)
    buffer_free(&members)
    buffer_free(&storage)
    return NATIVE_DONE


cdef bint combine(Shard *shard, const Argv *argv, uint32_t first, Operation operation, Set *result,
                  Buffer *out) noexcept:
    """Make a new set of those from argument `first` on. False after an error."""
    cdef Buffer storage = Buffer(NULL, 0, 0)
    cdef uint32_t count = argv.argc - first
    cdef Set *sets = open_sets(shard, &argv.args[first], count, &storage, out)
    cdef bint opened = sets != NULL
    if opened:
        set_load(shard.store, &argv.key, NULL, result)
        if operation == UNION:
            set_unite(result, sets, count)
        elif operation == INTERSECTION:
            set_intersect(result, sets, count)
        else:
            set_subtract(result, sets, count)
    buffer_free(&storage)
    return opened


cdef int reply_combined(Shard *shard, const Argv *argv, Buffer *out, Operation operation) noexcept:
    cdef Set result
    if not combine(shard, argv, 1, operation, &result, out):
        return NATIVE_DONE
    if result.value == NULL:
        return reply_set_header(shard, out, 0)
    reply_set_header(shard, out, set_length(&result))
    set_visit(&result, reply_member, out)
    set_free(&result)
    return NATIVE_DONE


cdef int store_combined(Shard *shard, const Argv *argv, Buffer *out, Operation operation,
                        Event event) noexcept:
    cdef Set result
    if not combine(shard, argv, 2, operation, &result, out):
        return NATIVE_DONE
    cdef uint64_t size = set_length(&result) if result.value != NULL else 0
    if size:
        store_set_value(
            shard.store, &argv.key, TYPE_SET, result.encoding, result.value, EXPIRE_NONE)
        shard_changed(shard, &argv.key, event, 1)
    else:
        if result.value != NULL:
            set_free(&result)
        shard_changed(shard, &argv.key, EVENT_DEL, store_clear(shard.store, &argv.key))
    return reply_count(out, <int64_t>size)


cdef int sunion(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_combined(shard, argv, out, UNION)


cdef int sdiff(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_combined(shard, argv, out, DIFFERENCE)


cdef int sunionstore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return store_combined(shard, argv, out, UNION, EVENT_SUNIONSTORE)


cdef int sinterstore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return store_combined(shard, argv, out, INTERSECTION, EVENT_SINTERSTORE)


cdef int sdiffstore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return store_combined(shard, argv, out, DIFFERENCE, EVENT_SDIFFSTORE)


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("SADD", sadd)
    lane.add("SREM", srem)
    lane.add("SISMEMBER", sismember)
    lane.add("SMISMEMBER", smismember)
    lane.add("SCARD", scard)
    lane.add("SMEMBERS", smembers)
    lane.add("SINTER", sinter)
    lane.add("SPOP", spop)
    add_with_context(lane, "SRANDMEMBER", srandmember)
    lane.add("SMOVE", smove)
    lane.add("SUNION", sunion)
    lane.add("SDIFF", sdiff)
    lane.add("SUNIONSTORE", sunionstore)
    lane.add("SINTERSTORE", sinterstore)
    lane.add("SDIFFSTORE", sdiffstore)
