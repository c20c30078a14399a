"""Internal commands that run at high rates: the writes of a batch, and key counts for INFO."""

from libc.stdint cimport int64_t, uint8_t, uint32_t

from actors.ipc.live_counts cimport Record
from persistence.migration.parcel cimport parcel_put
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_int64
from protocol.reply cimport reply_bulk
from shards.keyspace.census cimport count_database
from shards.keyspace.keyspace cimport TYPE_LIST, Entry, entry_type, store_write
from shards.keyspace.store cimport store_clear
from shards.lane.effects cimport effects_changed
from shards.lane.events cimport EVENT_DEL, EVENT_LPOP, EVENT_NONE, EVENT_RPOP
from shards.lane.handler cimport (
    NATIVE_DECLINED, NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_log, shard_log_arg,
    shard_logs, shard_notify,
)
from shards.lane.marks cimport log_mark
from shards.types.list cimport List, list_pop
from shards.views.list cimport list_keep_rest, list_of


cdef int put(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *parcel = &argv.args[2]
    cdef int64_t changes = 0
    if shard_logs(shard):
        if parcel.length:
            return NATIVE_DECLINED
        shard_log(shard, 2, b"DEL", 3)
        shard_log_arg(shard, &argv.args[1])
    parse_int64(argv.args[3].data, argv.args[3].length, &changes)
    if argv.argc == 4:      # without OVERWRITE
        store_clear(shard.store, &argv.key)
    parcel_put(shard.store, &argv.key, <const uint8_t *>parcel.data, parcel.length)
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


cdef int mark(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    if argv.argc > 3:       # with a write
        return NATIVE_DECLINED
    if shard_logs(shard):
        log_mark(shard.store, shard.database, argv.args[1].data, argv.args[1].length, b"", 0)
    buffer_append(out, b"+OK\r\n", 5)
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
    lane.add("SHARDIS.PUT", put)
    lane.add("SHARDIS.POP", pop)
    lane.add("SHARDIS.PART", mark)
    lane.add("SHARDIS.KEYCOUNTS", key_counts)
