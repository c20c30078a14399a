"""Native handlers of the commands that hash.py declares, except HSCAN."""

from libc.math cimport isfinite
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append
from protocol.native cimport likely, unlikely
from protocol.numbers cimport format_long_double, parse_long_double
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport fail, fail_arity, read_integer
from shards.commands.hash_access cimport (
    MISSING, OPENED, WRONG, Opened, open_to_read, open_to_write, reply_field, save, save_deletion,
    set_all,
)
from shards.commands.drawing cimport (
    SPARSE_SHARE, Seen, read_draws, reply_draws, seen_add, seen_new,
)
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.effects cimport log_argument
from shards.lane.events cimport EVENT_HINCRBY, EVENT_HINCRBYFLOAT, EVENT_HSET
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_log, shard_log_arg, shard_logs,
)
from shards.keyspace.keyspace cimport ENCODING_HT, Entry, store_random
from shards.types.hash cimport (
    HASH_NO_INTEGER, HASH_OVERFLOW, Hash, HashIncrement, HashItem, HashIterator, hash_deadline,
    hash_delete, hash_get, hash_has, hash_increment, hash_length, hash_make, hash_next,
    hash_random, hash_update,
)


cdef enum:
    LONG_DOUBLE_BYTES_MAX = 5 * 1024

cdef enum Part:             # of a pair
    PART_FIELD = 1
    PART_VALUE = 2


cdef int64_t set_pairs(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """Set args[2:] and record it; how many fields are new, or -1 if the key is no hash."""
    cdef Entry *entry
    cdef Hash hash
    cdef Opened opened = open_to_write(shard, argv, out, &entry, &hash)
    if unlikely(opened == WRONG):
        return -1
    if opened == MISSING:
        hash_make(&hash)
    cdef int64_t added = set_all(&hash, &argv.args[2], argv.argc - 2)
    save(shard, argv, entry, &hash)
    shard_changed(shard, &argv.key, EVENT_HSET, argv.argc // 2 - 1)
    return added


cdef int hset(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef int64_t added
    if unlikely(argv.argc % 2):
        return fail_arity(out, argv)
    added = set_pairs(shard, argv, out)
    if likely(added >= 0):
        reply_integer(out, added)
    return NATIVE_DONE


cdef int hmset(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    if unlikely(argv.argc % 2):
        return fail_arity(out, argv)
    if likely(set_pairs(shard, argv, out) >= 0):
        buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int hsetnx(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry
    cdef Hash hash
    cdef Opened opened = open_to_write(shard, argv, out, &entry, &hash)
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    if opened == MISSING:
        hash_make(&hash)
    elif hash_has(&hash, argv.args[2].data, argv.args[2].length):
        reply_integer(out, 0)
        return NATIVE_DONE
    set_all(&hash, &argv.args[2], 2)
    save(shard, argv, entry, &hash)
    shard_changed(shard, &argv.key, EVENT_HSET, 1)
    reply_integer(out, 1)
    return NATIVE_DONE


cdef int hget(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Hash hash
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    if likely(opened == OPENED):
        reply_field(shard, &hash, &argv.args[2], out)
    elif opened == MISSING:
        reply_null(out, shard.resp)
    return NATIVE_DONE


cdef int hmget(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Hash hash
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    cdef uint32_t i
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        if likely(opened == OPENED):
            reply_field(shard, &hash, &argv.args[i], out)
        else:
            reply_null(out, shard.resp)
    return NATIVE_DONE


cdef int reply_all(Shard *shard, const Argv *argv, Buffer *out, int parts) noexcept:
    """The fields, the values or both of a hash."""
    cdef Hash hash
    cdef HashIterator iterator
    cdef HashItem item
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    cdef int64_t count
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    count = <int64_t>hash_length(&hash) if opened == OPENED else 0
    if parts != PART_FIELD | PART_VALUE:
        reply_header(out, c"*", count)
    elif shard.resp == 2:
        reply_header(out, c"*", count * 2)
    else:
        reply_header(out, c"%", count)
    if opened == MISSING:
        return NATIVE_DONE
    memset(&iterator, 0, sizeof(iterator))
    while hash_next(&hash, &iterator, &item):
        if parts & PART_FIELD:
            reply_bulk(out, item.field, item.field_length)
        if parts & PART_VALUE:
            reply_bulk(out, item.value, item.value_length)
    return NATIVE_DONE


cdef int hgetall(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_all(shard, argv, out, PART_FIELD | PART_VALUE)


cdef int hkeys(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_all(shard, argv, out, PART_FIELD)


cdef int hvals(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_all(shard, argv, out, PART_VALUE)


cdef int hlen(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Hash hash
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    if opened != WRONG:
        reply_integer(out, <int64_t>hash_length(&hash) if opened == OPENED else 0)
    return NATIVE_DONE


cdef int hexists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Hash hash
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    if opened != WRONG:
        reply_integer(out, opened == OPENED and hash_has(
            &hash, argv.args[2].data, argv.args[2].length))
    return NATIVE_DONE


cdef int hstrlen(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Hash hash
    cdef HashItem item
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    if opened == WRONG:
        return NATIVE_DONE
    if opened == OPENED and hash_get(&hash, argv.args[2].data, argv.args[2].length, &item):
        reply_integer(out, <int64_t>item.value_length)
    else:
        reply_integer(out, 0)
    return NATIVE_DONE


cdef int hdel(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry
    cdef Hash hash
    cdef Opened opened = open_to_write(shard, argv, out, &entry, &hash)
    cdef int64_t deleted = 0
    cdef uint32_t i
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    if opened == OPENED:
        for i in range(2, argv.argc):
            if hash_delete(&hash, argv.args[i].data, argv.args[i].length):
                deleted += 1
                if hash_length(&hash) == 0:
                    break
        if deleted:
            save_deletion(shard, argv, entry, &hash, <uint64_t>deleted)
    reply_integer(out, deleted)
    return NATIVE_DONE


cdef int hincrby(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry
    cdef Hash hash
    cdef int64_t by, result
    if not read_integer(&argv.args[3], &by, out):
        return NATIVE_DONE
    cdef Opened opened = open_to_write(shard, argv, out, &entry, &hash)
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    if opened == MISSING:
        hash_make(&hash)
    # It always succeeds on an empty hash, so a new one cannot leak.
    cdef HashIncrement outcome = hash_increment(
        &hash, argv.args[2].data, argv.args[2].length, by, &result)
    if unlikely(outcome == HASH_NO_INTEGER):
        return fail(out, b"ERR hash value is not an integer")
    if unlikely(outcome == HASH_OVERFLOW):
        return fail(out, b"ERR increment or decrement would overflow")
    save(shard, argv, entry, &hash)
    shard_changed(shard, &argv.key, EVENT_HINCRBY, 1)
    reply_integer(out, result)
    return NATIVE_DONE


cdef int hincrbyfloat(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """It is logged as the HSET of its result: another machine may round differently."""
    cdef const Arg *field = &argv.args[2]
    cdef Entry *entry
    cdef Hash hash
    cdef HashItem item
    cdef long double by, value = 0
    cdef char text[LONG_DOUBLE_BYTES_MAX]
    cdef bint has_ttl
    if not parse_long_double(argv.args[3].data, argv.args[3].length, &by):
        return fail(out, b"ERR value is not a valid float")
    if not isfinite(by):
        return fail(out, b"ERR value is NaN or Infinity")
    cdef Opened opened = open_to_write(shard, argv, out, &entry, &hash)
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    if (opened == OPENED and hash_get(&hash, field.data, field.length, &item)
            and not parse_long_double(item.value, item.value_length, &value)):
        return fail(out, b"ERR hash value is not a float")
    value += by
    if not isfinite(value):
        return fail(out, b"ERR increment would produce NaN or Infinity")
    cdef size_t n = <size_t>format_long_double(text, value)
    if opened == MISSING:
        hash_make(&hash)
    hash_update(&hash, field.data, field.length, text, n)
    save(shard, argv, entry, &hash)
    if shard_logs(shard):
        has_ttl = hash_deadline(&hash, field.data, field.length) != 0
        if has_ttl:
            shard_log(shard, 7, b"HSETEX", 6)
        else:
            shard_log(shard, 4, b"HSET", 4)
        shard_log_arg(shard, &argv.args[1])
        if has_ttl:
            log_argument(shard.store, b"KEEPTTL", 7)
            log_argument(shard.store, b"FIELDS", 6)
            log_argument(shard.store, b"1", 1)
        shard_log_arg(shard, field)
        log_argument(shard.store, text, n)
    shard_changed(shard, &argv.key, EVENT_HINCRBYFLOAT, 1)
    reply_bulk(out, text, n)
    return NATIVE_DONE


cdef inline void reply_drawn(Shard *shard, const HashItem *item, bint with_value,
                             Buffer *out) noexcept nogil:
    if with_value and shard.resp == 3:
        reply_header(out, c"*", 2)
    reply_bulk(out, item.field, item.field_length)
    if with_value:
        reply_bulk(out, item.value, item.value_length)


cdef void reply_sample(Shard *shard, const Hash *hash, uint64_t count, bint with_values,
                       Buffer *out) noexcept nogil:
    """So many different fields, in the order they are stored in. O(n)"""
    cdef HashIterator iterator
    cdef HashItem item
    cdef uint64_t left = hash_length(hash)
    memset(&iterator, 0, sizeof(iterator))
    while count and hash_next(hash, &iterator, &item):
        # Each is taken with the chance that makes every choice of fields as likely as another.
        if ((store_random(shard.store) >> 32) * left) >> 32 < count:
            reply_drawn(shard, &item, with_values, out)
            count -= 1
        left -= 1


cdef void reply_few(Shard *shard, const Hash *hash, uint64_t count, bint with_values,
                    Buffer *out) noexcept nogil:
    """So many different fields of a dict that has SPARSE_SHARE times more. Expected O(count)"""
    cdef HashItem item
    cdef Seen seen = seen_new(count)
    while count:
        hash_random(hash, store_random(shard.store), &item)
        if seen_add(&seen, item.field):
            reply_drawn(shard, &item, with_values, out)
            count -= 1
    free(seen.slots)


cdef uint64_t draw(Shard *shard, const void *hash, uint64_t count, bint with_values,
                   Buffer *out) noexcept nogil:
    cdef HashItem item
    cdef uint64_t size = 0
    for _ in range(count):
        hash_random(<const Hash *>hash, store_random(shard.store), &item)
        reply_drawn(shard, &item, with_values, out)
        size += item.field_length + item.value_length
    return size


cdef int hrandfield(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Hash hash
    cdef HashItem item
    cdef Opened opened
    cdef int64_t count = 0
    cdef uint64_t length
    cdef bint with_values = argv.argc == 4
    if not read_draws(argv, b"withvalues", &count, out):
        return NATIVE_DONE
    opened = open_to_read(shard, argv, out, &hash)
    if unlikely(opened == WRONG):
        return NATIVE_DONE
    if argv.argc == 2:
        if opened == MISSING or hash_length(&hash) == 0:
            reply_null(out, shard.resp)
        else:
            hash_random(&hash, store_random(shard.store), &item)
            reply_bulk(out, item.field, item.field_length)
        return NATIVE_DONE
    length = hash_length(&hash) if opened == OPENED else 0
    if length and count < 0:
        return reply_draws(ctx, shard, argv, draw, &hash, <uint64_t>-count, out)
    count = min(count, <int64_t>length) if length else 0
    reply_header(out, c"*", 2 * count if with_values and shard.resp == 2 else count)
    if count > 0:
        if hash.encoding != ENCODING_HT or <uint64_t>count * SPARSE_SHARE > length:
            reply_sample(shard, &hash, <uint64_t>count, with_values, out)
        else:
            reply_few(shard, &hash, <uint64_t>count, with_values, out)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("HSET", hset)
    lane.add("HMSET", hmset)
    lane.add("HSETNX", hsetnx)
    lane.add("HGET", hget)
    lane.add("HMGET", hmget)
    lane.add("HGETALL", hgetall)
    lane.add("HKEYS", hkeys)
    lane.add("HVALS", hvals)
    lane.add("HLEN", hlen)
    lane.add("HEXISTS", hexists)
    lane.add("HSTRLEN", hstrlen)
    lane.add("HDEL", hdel)
    lane.add("HINCRBY", hincrby)
    add_with_context(lane, "HRANDFIELD", hrandfield)
    lane.add("HINCRBYFLOAT", hincrbyfloat)
