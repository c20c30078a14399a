"""How native handlers open the hash at a command's key, and save it."""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.native cimport likely, unlikely
from protocol.reply cimport reply_bulk, reply_null
from shards.commands.common_native cimport reply_wrong_type
from shards.keyspace.keyspace cimport (
    EXPIRE_NONE, TYPE_HASH, Entry, entry_type, store_drop_if_empty, store_read, store_set_value,
    store_write,
)
from shards.lane.events cimport EVENT_DEL, EVENT_HDEL
from shards.lane.handler cimport Arg, Argv, Shard, shard_changed, shard_notify
from shards.types.hash cimport Hash, HashItem, hash_get, hash_set, hash_will_grow
from shards.views.field_expiry cimport (
    expire_for_read, expire_for_write, expire_named, has_due_fields,
)
from shards.views.hash_entry cimport hash_load, hash_store

cdef enum Opened:
    OPENED = 0
    MISSING = 1
    WRONG = 2               # it is no hash, and that is the reply


cdef inline Opened refuse(Buffer *out) noexcept nogil:
    reply_wrong_type(out)
    return WRONG


cdef inline Opened open_to_read(Shard *shard, const Argv *argv, Buffer *out, Hash *hash) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if has_due_fields(shard.store, entry):
        entry = expire_for_read(shard.store, &argv.key, entry)
    if entry == NULL:
        return MISSING
    if unlikely(entry_type(entry) != TYPE_HASH):
        return refuse(out)
    hash_load(shard.store, &argv.key, entry, hash)
    return OPENED


cdef inline Entry *entry_to_write(Shard *shard, const Argv *argv) noexcept:
    """The key's entry, in which no argument names an expired field any more."""
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef uint32_t i = 2
    if has_due_fields(shard.store, entry):
        entry = expire_for_write(shard.store, &argv.key, entry)
        while i < argv.argc and has_due_fields(shard.store, entry):
            entry = expire_named(
                shard.store, &argv.key, entry, argv.args[i].data, argv.args[i].length)
            i += 1
    return entry


cdef inline Opened open_to_write(Shard *shard, const Argv *argv, Buffer *out, Entry **entry,
                                 Hash *hash) noexcept:
    entry[0] = entry_to_write(shard, argv)
    if entry[0] != NULL and unlikely(entry_type(entry[0]) != TYPE_HASH):
        return refuse(out)
    hash_load(shard.store, &argv.key, entry[0], hash)
    return OPENED if entry[0] != NULL else MISSING


cdef inline Entry *save(Shard *shard, const Argv *argv, Entry *entry, const Hash *hash) noexcept:
    """Put a hash that is not empty back, or as a new key's value. Returns its entry."""
    if unlikely(entry == NULL):
        return store_set_value(
            shard.store, &argv.key, TYPE_HASH, hash.encoding, hash.value, EXPIRE_NONE)
    hash_store(shard.store, &argv.key, entry, hash)
    return entry


cdef inline void save_deletion(Shard *shard, const Argv *argv, Entry *entry, const Hash *hash,
                               uint64_t count) noexcept:
    """Put a hash back after fields were deleted. The key goes with the last one."""
    hash_store(shard.store, &argv.key, entry, hash)
    cdef bint emptied = store_drop_if_empty(shard.store, &argv.key, entry)
    shard_changed(shard, &argv.key, EVENT_HDEL, count)
    if emptied:
        shard_notify(shard, &argv.key, EVENT_DEL)


cdef inline int64_t set_all(Hash *hash, const Arg *words, uint32_t count) noexcept nogil:
    """Set fields to values, which alternate in `words`. Returns how many fields are new."""
    cdef size_t longest = 0, total = 0
    cdef int64_t added = 0
    cdef uint32_t i
    for i in range(count):
        total += words[i].length
        if words[i].length > longest:
            longest = words[i].length
    hash_will_grow(hash, count // 2, longest, total)
    for i in range(0, count, 2):
        added += hash_set(
            hash, words[i].data, words[i].length, words[i + 1].data, words[i + 1].length)
    return added


cdef inline void reply_field(Shard *shard, const Hash *hash, const Arg *field,
                             Buffer *out) noexcept nogil:
    cdef HashItem item
    if likely(hash_get(hash, field.data, field.length, &item)):
        reply_bulk(out, item.value, item.value_length)
    else:
        reply_null(out, shard.resp)
