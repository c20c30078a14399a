"""Internal commands that run at high rates: the writes of a batch, and key counts for INFO."""

from persistence.rdb.dump import as_restore
from shards.commands.generic import copy_for_redis
from shards.lane.effects import TO_AOF, TO_REPLICAS

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memchr

from actors.ipc.live_counts cimport Record
from persistence.migration.parcel cimport parcel_put
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_int64
from protocol.reply cimport Reply, reply_bulk
from shards.keyspace.census cimport count_database
from shards.keyspace.keyspace cimport TYPE_LIST, Entry, entry_type, store_write
from shards.keyspace.store cimport store_clear
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.effects cimport effects_changed
from shards.lane.events cimport EVENT_DEL, EVENT_LPOP, EVENT_NONE, EVENT_RPOP
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_log, shard_log_arg, shard_logs, shard_notify,
)
from shards.lane.marks cimport log_mark
from shards.types.list cimport List, list_pop
from shards.views.list cimport list_keep_rest, list_of


cdef int put(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *parcel = &argv.args[2]
    cdef int64_t changes = 0
    parse_int64(argv.args[3].data, argv.args[3].length, &changes)
    if argv.argc == 4:      # without OVERWRITE
        store_clear(shard.store, &argv.key)
    parcel_put(shard.store, &argv.key, <const uint8_t *>parcel.data, parcel.length)
    if shard_logs(shard) and parcel.length:
        ctx.propagate(as_restore(ctx, arg_bytes(&argv.args[1])))
    elif shard_logs(shard):
        shard_log(shard, 2, b"DEL", 3)
        shard_log_arg(shard, &argv.args[1])
    effects_changed(shard.store, &argv.key, EVENT_NONE, changes)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int pop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef bint at_tail = argv.args[2].data[0] == c"R"
    cdef bint is_gone
    cdef List list
    buffer_append(out, b"+OK\r\n", 5)
    if entry == NULL or entry_type(entry) != TYPE_LIST:
        return NATIVE_DONE
    list_of(shard.store, argv.key.database, entry, &list)
    list_pop(&list, at_tail)
    is_gone = list_keep_rest(shard.store, &argv.key, entry, &list)
    if shard_logs(shard):
        shard_log(shard, 2, b"RPOP" if at_tail else b"LPOP", 4)
        shard_log_arg(shard, &argv.args[1])
    shard_notify(shard, &argv.key, EVENT_RPOP if at_tail else EVENT_LPOP)
    if is_gone:
        shard_notify(shard, &argv.key, EVENT_DEL)
    return NATIVE_DONE


cdef extern from "<strings.h>":
    int strncasecmp(const char *, const char *, size_t)


cdef bint is_copy(const Arg *whole) noexcept:
    """Whether a command in RESP is a COPY."""
    cdef const char *name = <const char *>memchr(whole.data, c"$", whole.length)
    return (name != NULL and whole.data + whole.length - name > 8
            and strncasecmp(name, b"$4\r\ncopy", 8) == 0)


cdef int mark(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *sequence = &argv.args[1]
    cdef const Arg *whole = &argv.args[2]
    cdef uint64_t changes = shard.store.changes
    cdef Reply reply
    if argv.argc > 3:
        reply = Reply(shard.resp)
        reply.out = out
        with ctx.effects.only(TO_AOF):
            ctx.runner.run_arguments(arg_list(argv, 3), reply)
    else:
        buffer_append(out, b"+OK\r\n", 5)
    if not shard_logs(shard):
        return NATIVE_DONE
    cdef size_t length = whole.length if shard.store.changes != changes else 0
    instead = copy_for_redis(ctx, arg_bytes(whole)) if length and is_copy(whole) else None
    log_mark(shard.store, shard.database, sequence.data, sequence.length, whole.data,
             0 if instead else length)
    if instead:
        with ctx.effects.only(TO_REPLICAS):
            ctx.propagate(*instead)
    return NATIVE_DONE


cdef int key_counts(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer records = Buffer(NULL, 0, 0)
    cdef Record record
    cdef uint32_t number
    for number in range(shard.store.database_count):
        record.number = number
        record.counts = count_database(shard.store, number)
        if record.counts.keys:
            buffer_append(&records, &record, sizeof(record))
    reply_bulk(out, records.data if records.used else <char *>b"", records.used)
    buffer_free(&records)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "SHARDIS.PUT", put)
    lane.add("SHARDIS.POP", pop)
    add_with_context(lane, "SHARDIS.PART", mark)
    lane.add("SHARDIS.KEYCOUNTS", key_counts)
