"""Measures the keys of slots, so that a move can be planned before it copies anything."""

from persistence.migration.streaming import has_sender, has_tables, piece_finders, receives_parts

from libc.stdint cimport uint32_t, uint64_t

from persistence.rdb.core_types cimport core_type
from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport (
    TYPE_HASH, TYPE_STRING, Entry, EntryType, entry_encoding, entry_key, entry_pointer,
    entry_saving, entry_type,
)
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport (
    Database, Store, store_entry_footprint, store_find, store_value_length, store_walk,
)
from shards.keyspace.table cimport table_size
from shards.migration.pinning cimport is_pinned
from shards.types.dict cimport Dict, DictItem, dict_scan
from shards.types.idtree cimport IdCursor, idcursor_entry, idcursor_next, idtree_seek_first
from shards.types.kinds cimport ENCODING_HT, ENCODING_QUICKLIST, ENCODING_SKIPLIST, ENCODING_STREAM
from shards.types.listpack cimport Listpack
from shards.types.quicklist cimport Quicklist, QuicklistNode
from shards.types.scoreleaf cimport Leaf, leaf_member
from shards.types.scoretree cimport Zset, zset_scan
from shards.types.stream cimport Group, NamePlace, Stream, names_next

cdef enum:
    KEYS_PER_STEP = 1024
    BUCKET_BYTES = 16           # per key, in a table that is half full
    BUCKETS_PER_STEP = 256
    SEARCHED_BYTES_MIN = 2 << 20    # no piece of a smaller collection exceeds a limit
    PENDING_BYTES = 41          # serialized: its ID twice, a time and a count
    CONSUMER_BYTES = 32         # serialized, with a short name


cdef inline bint is_compressed(const Entry *entry) noexcept:
    return (entry_encoding(entry) == ENCODING_QUICKLIST
            and (<const Quicklist *>entry_pointer(entry)).compress_depth != 0)


cdef uint64_t largest_list_piece(const Quicklist *quicklist) noexcept:
    cdef const QuicklistNode *node = quicklist.head
    cdef uint64_t largest = 0
    while node != NULL:
        largest = max(largest, node.bytes)
        node = node.next
    return largest


cdef uint64_t largest_stream_piece(const Stream *stream) noexcept:
    """All consumer groups, with their pending entries, form one piece."""
    cdef uint64_t largest = stream.pending * PENDING_BYTES
    cdef NamePlace place = NamePlace(0, 0)
    cdef IdCursor cursor
    for _ in range(stream.groups.count):
        largest += (<Group *>names_next(&stream.groups, &place)).consumers.count * CONSUMER_BYTES
    idtree_seek_first(&stream.nodes, &cursor)
    for _ in range(stream.nodes.count):
        largest = max(largest, <uint64_t>(<const Listpack *>idcursor_entry(&cursor).value).bytes)
        idcursor_next(&cursor)
    return largest


cdef void add_item(void *total, const DictItem *item) noexcept nogil:
    (<uint64_t *>total)[0] += item.length + item.value_length


cdef void add_member(void *total, const Leaf *leaf, uint32_t place) noexcept nogil:
    cdef size_t n = 0
    leaf_member(leaf, place, &n)
    (<uint64_t *>total)[0] += n


cdef tuple search_step(Keyspace keyspace, int database, bytes name, place):
    """Return the next cursor, and the largest piece in this part of a collection.

    A list or a stream takes one step, in O(nodes), as the start of its copy does.
    """
    cdef Key key = keyspace.key(name, database)
    cdef const Entry *entry = store_find(keyspace.store, &key)
    cdef bint is_path = isinstance(place, list)     # the key's type may have changed meanwhile
    cdef uint64_t bucket, largest = 0, cursor = 0 if is_path else place
    if entry != NULL and <int>entry_type(entry) in piece_finders:
        place, largest = piece_finders[<int>entry_type(entry)](
            <size_t>entry_pointer(entry), place if is_path else [])
        return place or 0, largest
    if entry == NULL or entry_type(entry) == TYPE_STRING or core_type(entry_type(entry)) == NULL:
        return 0, 0
    cdef const void *value = entry_pointer(entry)
    cdef bint is_sorted = entry_encoding(entry) == ENCODING_SKIPLIST
    if entry_encoding(entry) == ENCODING_QUICKLIST:
        return 0, largest_list_piece(<const Quicklist *>value)
    if entry_encoding(entry) == ENCODING_STREAM:
        return 0, largest_stream_piece(<const Stream *>value)
    if entry_encoding(entry) != ENCODING_HT and not is_sorted:
        return 0, store_entry_footprint(keyspace.store, entry)      # a compact value has one piece
    for _ in range(<int>BUCKETS_PER_STEP):
        bucket = 0
        if is_sorted:
            cursor = zset_scan(<const Zset *>value, cursor, add_member, &bucket)
        else:
            cursor = dict_scan(<const Dict *>value, cursor, add_item, &bucket)
        largest = max(largest, bucket)
        if cursor == 0:
            break
    return cursor, largest


cdef tuple measure_step(Store *store, uint32_t database, uint32_t slot, uint64_t cursor,
                        bint streams, list large):
    cdef uint64_t size, total = 0, documents = 0, element = 0, whole = 0, pinned = 0, saved = 0
    cdef EntryType type
    cdef Entry *entry
    cdef size_t i, length
    cdef const char *name
    store.scratch.count = 0
    cursor = store_walk(store, database, False, cursor, KEYS_PER_STEP, slot, slot, &store.scratch)
    for i in range(store.scratch.count):
        entry = store.scratch.entries[i]
        type, size = entry_type(entry), store_entry_footprint(store, entry)
        total += size + BUCKET_BYTES
        name = entry_key(entry, &length)
        element = max(element, <uint64_t>length)
        if type == TYPE_STRING:
            saved += entry_saving(entry)
            continue
        if is_pinned(entry):
            pinned += size
        if type == TYPE_HASH or core_type(type) == NULL:
            documents += size
        if large is not None and (size > SEARCHED_BYTES_MIN or is_compressed(entry)):
            large.append(name[:length])
        if core_type(type) != NULL or (size > whole and receives_parts(type)):
            element = max(element, size // max(store_value_length(store, entry), <uint64_t>1))
        elif size > whole and not (has_tables(type) or (streams and has_sender(type))):
            whole = size
    if database != store.physical[0]:
        documents = 0
    return cursor, (total, documents, element, whole, pinned, saved)


def measure_slot(Keyspace keyspace not None, uint32_t slot, bint streams=True, bint pieces=False):
    cdef list large = [] if pieces else None
    for database in keyspace.slot_databases(slot):
        cursor = None
        while cursor != 0:
            cursor, sizes = measure_step(
                keyspace.store, keyspace.number(database), slot, cursor or 0, streams, large)
            yield sizes
            while large:
                name, place = large.pop(), None
                while place != 0:
                    place, piece = search_step(keyspace, database, name, place or 0)
                    yield 0, 0, piece, 0, 0, 0


def add_key_counts(Keyspace keyspace not None, int number, uint32_t[::1] counts not None):
    cdef const Database *database = keyspace.store.databases[keyspace.number(number)]
    cdef uint32_t slot
    if counts.shape[0] != SLOTS:
        raise ValueError("one counter per slot is needed")
    if database != NULL:
        for slot in range(<uint32_t>SLOTS):
            counts[slot] += table_size(database.keys[slot])
