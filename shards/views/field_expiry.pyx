"""Lazy and active expiry of hash fields; see field_expiry.pxd."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from shards.keyspace.field_index cimport schedule_visit
from shards.keyspace.hidden cimport is_hidden
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    REMOVED_EXPIRED, Database, store_changing, store_drop_if_empty, store_find, store_is_expired,
    store_remove,
)
from shards.lane.effects cimport (
    EffectsState, effects_changed, effects_logs, log_argument, log_command, log_done,
    logical_database,
)
from shards.lane.events cimport EVENT_DEL, EVENT_HEXPIRED
from shards.types.field_ttls cimport count_due, earliest_field
from shards.types.hash cimport Hash, hash_deadline, hash_delete
from shards.types.scoretree cimport (
    Zset, ZsetCursor, zcursor_member, zcursor_score, zset_count, zset_seek_first,
)
from shards.views.hash_entry cimport hash_load, hash_store

cdef enum:
    STEP_FIELDS_MAX = 512       # deleted at once, in one HDEL
    RETRY_MS = 100              # until active expiry returns to a key that it had to skip

cdef uint64_t expired_count = 0


cdef inline bint is_foreign(const Store *store, const Key *key) noexcept nogil:
    cdef const EffectsState *state = <const EffectsState *>store.hooks.effects
    return state != NULL and state.own_slots != NULL and not state.own_slots[key.slot]


cdef bint must_spare(Store *store, const Key *key) noexcept:
    """Whether a transaction has locked the key, or its slot belongs to another shard."""
    return (is_foreign(store, key) or is_hidden(store.databases[key.database].keys_tree, key.slot)
            or (store.locked != NULL and store.locked(store.locks, key.hash, key.slot)))


cdef bint begin_deletion(Store *store, const Key *key, uint64_t count) noexcept:
    """Announce the change and start its HDEL. False: it is not logged."""
    global expired_count
    cdef EffectsState *state = <EffectsState *>store.hooks.effects
    store_changing(store, key)
    if not is_foreign(store, key):
        expired_count += count
    if not effects_logs(store) or is_foreign(store, key):
        return False
    cdef bint said = state.said
    cdef uint8_t excluded = state.excluded
    state.excluded = 0          # expiry is propagated even under redis.set_repl
    log_command(store, logical_database(store, key.database), <uint32_t>count + 2)
    state.excluded = excluded
    state.said = said           # the running command is still logged as usual
    log_argument(store, b"HDEL", 4)
    log_argument(store, key.data, key.length)
    return True


cdef Entry *end_deletion(Store *store, const Key *key, Entry *entry, const Hash *hash) noexcept:
    hash_store(store, key, entry, hash)
    cdef bint emptied = store_drop_if_empty(store, key, entry)
    effects_changed(store, key, EVENT_HEXPIRED, 0)
    if emptied:
        effects_changed(store, key, EVENT_DEL, 0)
    log_done(store)
    return NULL if emptied else entry


cdef Entry *expire_for_read(Store *store, const Key *key, Entry *entry) noexcept:
    if store.quiet or store.replica or must_spare(store, key):
        return entry
    return expire_for_write(store, key, entry)


cdef Entry *expire_for_write(Store *store, const Key *key, Entry *entry) noexcept:
    cdef Hash hash
    cdef Buffer name            # a copy, because deleting the field frees the original
    cdef char digits[24]
    cdef const char *field
    cdef size_t n = 0
    hash_load(store, key, entry, &hash)
    cdef uint64_t _, count = min(
        count_due(hash.encoding, hash.value, store.now_ms), <uint64_t>STEP_FIELDS_MAX)
    cdef bint logged = begin_deletion(store, key, count)
    memset(&name, 0, sizeof(name))
    buffer_reserve(&name, sizeof(digits))
    for _ in range(count):
        field = earliest_field(hash.encoding, hash.value, digits, &n)
        name.used = 0
        buffer_append(&name, field, n)
        if logged:
            log_argument(store, name.data, n)
        hash_delete(&hash, name.data, n)
    buffer_free(&name)
    return end_deletion(store, key, entry, &hash)


cdef Entry *expire_named(Store *store, const Key *key, Entry *entry, const char *field,
                         size_t n) noexcept:
    cdef Hash hash
    hash_load(store, key, entry, &hash)
    if not 0 < hash_deadline(&hash, field, n) < store.now_ms:
        return entry
    if begin_deletion(store, key, 1):
        log_argument(store, field, n)
    hash_delete(&hash, field, n)
    return end_deletion(store, key, entry, &hash)


cdef bint visit_next(Keyspace keyspace, int logical) except -1:
    """Take one step in the hash that has waited longest. False: none is due."""
    cdef Store *store = keyspace.store
    cdef Database *database = store.databases[store.physical[logical]]
    cdef ZsetCursor cursor
    cdef size_t n = 0
    if database == NULL or database.field_index == NULL:
        return False
    zset_seek_first(<Zset *>database.field_index, &cursor)
    if zcursor_score(&cursor) >= store.now_ms:
        return False
    cdef const char *member = zcursor_member(&cursor, &n)
    cdef bytes name = member[:n]
    cdef Key key = keyspace.key(name, logical)
    cdef Entry *entry = store_find(store, &key)
    if must_spare(store, &key):
        schedule_visit(&database.pool, &database.field_index, entry, store.now_ms + RETRY_MS)
    elif store_is_expired(store, entry):
        store_remove(store, &key, entry, REMOVED_EXPIRED)
    else:
        expire_for_write(store, &key, entry)
    return True


def expire_fields(Keyspace keyspace not None, int64_t budget_us) -> bool:
    """Delete expired hash fields for about this long (0: no limit); True if time ran out."""
    cdef Store *store = keyspace.store
    cdef int64_t end_ns = clock_ns(CLOCK_MONOTONIC) + budget_us * 1000
    cdef uint32_t i
    if store.replica or store.replaying:
        return False
    for i in range(store.database_count):
        # The clock picks the first database, so that a busy one cannot starve the others.
        while visit_next(keyspace, <int>((store.now_ms + i) % store.database_count)):
            if budget_us and clock_ns(CLOCK_MONOTONIC) > end_ns:
                return True
    return False


def expired_fields() -> int:
    """How many fields have expired in this process."""
    return expired_count


def hashes_with_field_ttls(Keyspace keyspace not None, int logical) -> int:
    """How many hashes of a database have a field with a TTL. O(1)"""
    cdef Database *database = keyspace.store.databases[keyspace.store.physical[logical]]
    if database == NULL or database.field_index == NULL:
        return 0
    return zset_count(<Zset *>database.field_index)


def has_field_ttls(Keyspace keyspace not None) -> bool:
    """Whether any database has a hash field with a TTL. O(databases)"""
    cdef Store *store = keyspace.store
    cdef uint32_t i
    for i in range(store.database_count):
        if store.databases[i] != NULL and store.databases[i].field_index != NULL:
            return True
    return False
