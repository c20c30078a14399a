"""The checks behind Keyspace.check(); they trust nothing that the store keeps as a figure."""

from libc.stdint cimport uint32_t, uint64_t

from protocol.regrouping cimport former_slot, is_relinking
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.entry cimport (
    ENCODING_INT,
    FLAG_EXPIRES,
    TYPE_STRING,
    Entry,
    entry_blob,
    entry_bytes,
    entry_encoding,
    entry_is_compressed,
    entry_key,
    entry_pointer,
    entry_string_length,
    entry_type,
    entry_value,
    entry_value_length,
)
from shards.keyspace.field_index cimport entry_field_deadline
from shards.keyspace.hidden cimport is_hidden
from shards.memory.allocation cimport malloc_usable_size, mapped_bytes
from shards.memory.compression cimport check_compressed
from shards.keyspace.store cimport (
    CompressedStrings, Database, Store, store_entry_footprint, store_hash,
)
from shards.keyspace.table cimport (
    TABLE_MAP_BYTES,
    TAG_MASK,
    Table,
    bucket_entry,
    bucket_home,
    table_buckets,
    table_footprint,
    table_find,
    table_find_bits,
    table_room,
    table_size,
)
from shards.types.dict cimport dict_hash
from shards.types.registry cimport data_types
from shards.types.scoretree cimport (
    Zset, ZsetCursor, zcursor_member, zcursor_next, zcursor_score, zset_check, zset_find,
    zset_footprint, zset_seek_first,
)


cdef int require(bint holds, str what) except -1:
    if not holds:
        raise AssertionError(what)
    return 0


cdef uint64_t *find_in(Store *store, Table *table, const char *key, size_t n) noexcept:
    return table_find(table, store_hash(store, key, n), key, n) if table != NULL else NULL


cdef int check_entry(Store *store, Entry *entry, uint64_t bucket, uint32_t slot) except -1:
    cdef size_t n
    cdef const char *key = entry_key(entry, &n)
    require(<size_t>entry % 16 == 0, "an entry is not aligned to 16 bytes")
    require(bucket & TAG_MASK == store_hash(store, key, n) & TAG_MASK, "a bucket's tag is wrong")
    require(key_slot(key, n) == slot or (is_relinking() and former_slot(key, n) == slot),
            "a key is in the wrong slot")
    require(entry_bytes(entry) <= malloc_usable_size(entry), "an entry exceeds its allocation")
    if entry_encoding(entry) == ENCODING_INT:
        require(1 <= entry_value_length(entry) <= 8, "an integer must have 1 to 8 bytes")
    if entry_blob(entry) != NULL:
        require(entry_blob(entry).references > 0, "a blob without references")
    return 0


cdef int check_table(Store *store, Database *database, Table *head, Table *table, uint32_t slot,
                     bint expiring, uint64_t *flagged, uint64_t *bytes) except -1:
    """One table of a slot, the new or the old one; `head` is where lookups start."""
    cdef uint64_t *buckets = table_buckets(table)
    cdef size_t i, home, size = <size_t>table.mask + 1
    cdef uint32_t count = 0
    cdef Entry *entry
    cdef const char *key
    cdef size_t n
    cdef uint64_t hash
    require(size & (size - 1) == 0 and size >= store.rules.buckets_min, "a table's size is wrong")
    bytes[0] += table_footprint(table)
    for i in range(size):
        if buckets[i] == 0:
            continue
        count += 1
        entry = bucket_entry(buckets[i])
        check_entry(store, entry, buckets[i], slot)
        home = bucket_home(&store.rules, buckets[i], table.mask)
        while home != i:
            require(buckets[home] != 0, "a gap between an entry's home and its place")
            home = (home + 1) & table.mask
        key = entry_key(entry, &n)
        hash = store_hash(store, key, n)
        require(table_find(head, hash, key, n) == &buckets[i], "a key is there twice, or not found")
        if key_slot(key, n) != slot:
            require(find_in(store, database.keys[key_slot(key, n)], key, n) == NULL,
                    "a key is in two slots")
        if expiring:
            require(entry.key_flags & FLAG_EXPIRES != 0, "a key without a TTL in the TTL index")
            require(table_find_bits(database.keys[slot], hash, buckets[i]) != NULL,
                    "the TTL index has an entry that is no key")
        else:
            flagged[0] += entry.key_flags & FLAG_EXPIRES != 0
            bytes[0] += store_entry_footprint(store, entry)
            if entry_type(entry) != TYPE_STRING:
                data_types()[<int>entry_type(entry)].check(
                    entry_encoding(entry), entry_pointer(entry))
            if entry_field_deadline(entry):
                require(is_indexed(database, key, n), "field TTLs are not indexed")
    require(count == table.count, "a table's count is wrong")
    require(count < size, "a table is full")
    return 0


cdef int check_index(Store *store, Database *database, Table **tables, uint32_t *tree,
                     uint64_t size, bint expiring, uint64_t *flagged,
                     uint64_t *bytes) except -1:
    cdef uint32_t slot, span
    cdef uint64_t total = 0, shown
    cdef uint32_t sums[SLOTS + 1]
    cdef Table *table
    sums[0] = 0
    for slot in range(<uint32_t>SLOTS):
        table = tables[slot]
        if not is_hidden(database.keys_tree, slot):
            total += table_size(table)
        sums[slot + 1] = <uint32_t>total
        span = (slot + 1) & (0 - (slot + 1))
        require(tree[slot] == sums[slot + 1] - sums[slot + 1 - span], "a Fenwick sum is wrong")
        if table == NULL:
            continue
        shown = flagged[0]
        require(table_size(table) > 0, "an empty table is kept")
        require(table_size(table) <= table_room(<size_t>table.mask + 1), "a table is too full")
        check_table(store, database, table, table, slot, expiring, flagged, bytes)
        if table.old != NULL:
            require(table.old.old == NULL, "two resizes at once")
            require(table.old.count > 0, "an old table is kept though it is empty")
            check_table(store, database, table, table.old, slot, expiring, flagged, bytes)
        if is_hidden(database.keys_tree, slot):
            flagged[0] = shown
    require(total == size, "a database's size is wrong")
    bytes[0] += malloc_usable_size(tables) + malloc_usable_size(tree)
    return 0


cdef int check_compressed_in(Table *table, CompressedStrings *found) except -1:
    cdef const Entry *entry
    cdef uint64_t bucket
    for bucket in table_buckets(table)[:<size_t>table.mask + 1]:
        entry = bucket_entry(bucket)
        if bucket and entry_is_compressed(entry):
            require(entry_type(entry) == TYPE_STRING, "only a string can be compressed")
            check_compressed(entry_value(entry), entry_value_length(entry))
            found.count += 1
            found.stored_bytes += entry_value_length(entry)
            found.plain_bytes += entry_string_length(entry)
    return check_compressed_in(table.old, found) if table.old != NULL else 0


cdef int check_compressed_strings(const Database *database) except -1:
    cdef CompressedStrings found = CompressedStrings(0, 0, 0)
    cdef uint32_t slot
    for slot in range(<uint32_t>SLOTS):
        if database.keys[slot] != NULL:
            check_compressed_in(database.keys[slot], &found)
    return require(
        found.count == database.compressed.count
        and found.stored_bytes == database.compressed.stored_bytes
        and found.plain_bytes == database.compressed.plain_bytes,
        "compressed strings are counted wrongly")


cdef bint is_indexed(const Database *database, const char *key, size_t n) noexcept:
    cdef const Zset *index = <Zset *>database.field_index
    cdef ZsetCursor cursor
    return index != NULL and zset_find(index, dict_hash(index.members, key, n), key, n, &cursor)


cdef int check_field_index(Store *store, Database *database, uint64_t *bytes) except -1:
    cdef const Zset *index = <Zset *>database.field_index
    cdef ZsetCursor cursor
    cdef uint64_t *bucket
    cdef const char *key
    cdef size_t n = 0
    if index == NULL:
        return 0
    zset_check(index)
    bytes[0] += zset_footprint(index)
    require(zset_seek_first(index, &cursor), "an empty index of field TTLs is kept")
    while cursor.leaf != NULL:
        key = zcursor_member(&cursor, &n)
        bucket = find_in(store, database.keys[key_slot(key, n)], key, n)
        if bucket == NULL and is_relinking():
            bucket = find_in(store, database.keys[former_slot(key, n)], key, n)
        require(bucket != NULL, "the index of field TTLs has a deleted key")
        require(0 < entry_field_deadline(bucket_entry(bucket[0])) <= zcursor_score(&cursor),
                "a hash is scheduled before its earliest deadline")
        zcursor_next(&cursor)
    return 0


cdef int store_check(Store *store) except -1:
    cdef uint64_t total, bytes, flagged
    cdef uint32_t i
    cdef Database *database
    bytes = (malloc_usable_size(store) + malloc_usable_size(store.databases)
             + malloc_usable_size(store.physical))
    if store.scratch.entries != NULL:
        bytes += malloc_usable_size(store.scratch.entries)
    require(bytes == store.pool.bytes, "the store's own memory is counted wrongly")
    total = bytes + store.kept.bytes
    for i in range(store.database_count):
        database = store.databases[i]
        if database == NULL:
            continue
        bytes = malloc_usable_size(database)
        flagged = 0
        check_index(store, database, database.keys, database.keys_tree, database.size, False,
                    &flagged, &bytes)
        require(flagged == database.expiring_size, "a key with a TTL is not in the TTL index")
        if database.expiring != NULL:
            check_index(store, database, database.expiring, database.expiring_tree,
                        database.expiring_size, True, &flagged, &bytes)
        check_field_index(store, database, &bytes)
        check_compressed_strings(database)
        require(bytes == database.pool.bytes, "a database's memory is counted wrongly")
        total += bytes
    require(total == store.used_memory, "used_memory is wrong")
    return 0
