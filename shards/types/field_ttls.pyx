"""Storage for the TTLs of hash fields; see field_ttls.pxd."""

from libc.math cimport INFINITY
from libc.string cimport memcpy, memmove, memset

from shards.memory.allocation cimport before_node, pool_alloc, pool_free
from shards.types.dict cimport dict_bucket, dict_find, dict_hash
from shards.types.edits cimport before_member
from shards.types.kinds cimport ENCODING_LISTPACK, ENCODING_SKIPLIST
from shards.types.listpack cimport (
    Element, listpack_append_many, listpack_end, listpack_first, listpack_get, listpack_new,
    listpack_next, listpack_replace_integer, listpack_shrink, listpack_skip, listpack_text,
)
from shards.types.scoretree cimport (
    ZsetCursor, ZsetRange, zcursor_score, zset_check, zset_find, zset_insert, zset_remove,
    zset_update,
)
from shards.types.zset cimport (
    SortedCursor, SortedItem, SortedSet, copy_zset, free_zset, sorted_add, sorted_count_range,
    sorted_find, sorted_item, sorted_length, sorted_new, sorted_remove, sorted_seek_rank,
    sorted_step, zset_footprint_of,
)

cdef enum:
    # A tree takes 300 bytes even if it is nearly empty, so a few deadlines are kept in a listpack.
    PACKED_DEADLINES_MAX = 16
    PACKED_FIELD_BYTES_MAX = 256
    IS_PACKED = 1               # a flag in `Dict.deadlines`


cdef inline SortedSet deadlines_of(const Dict *dict) noexcept nogil:
    """To change it, fill in `pool` and `rules`, and call `keep_deadlines` afterwards."""
    cdef size_t tagged = <size_t>dict.deadlines
    return SortedSet(NULL, NULL, PACKED_DEADLINES_MAX, PACKED_FIELD_BYTES_MAX,
                     ENCODING_LISTPACK if tagged & IS_PACKED else ENCODING_SKIPLIST,
                     <void *>(tagged & ~<size_t>IS_PACKED))


cdef inline void keep_deadlines(Dict *dict, const SortedSet *set) noexcept nogil:
    dict.deadlines = <char *>set.value + <size_t>(
        IS_PACKED if set.encoding == ENCODING_LISTPACK else 0)


cdef inline bint earliest_item(const Dict *dict, SortedItem *item) noexcept nogil:
    cdef SortedSet set = deadlines_of(dict)
    cdef SortedCursor cursor
    if not sorted_seek_rank(&set, 0, &cursor):
        return False
    sorted_item(&cursor, item)
    return True


cdef inline uint8_t *next_triple(const uint8_t *field) noexcept nogil:
    return listpack_next(listpack_skip(listpack_skip(field)))


cdef int64_t earliest_deadline(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef SortedItem item
    cdef uint8_t *first
    if not has_ttl_storage(encoding, value):
        return 0
    if encoding == ENCODING_LISTPACK_EX:
        first = listpack_first(<Listpack *>value)
        return pack_deadline(first) if first != NULL else 0
    return <int64_t>item.score if earliest_item(<const Dict *>value, &item) else 0


cdef uint64_t count_due(EntryEncoding encoding, const void *value, int64_t now_ms) noexcept nogil:
    cdef ZsetRange due
    cdef SortedSet set
    cdef uint64_t count = 0
    if not 0 < earliest_deadline(encoding, value) < now_ms:
        return 0
    if encoding == ENCODING_HT:
        memset(&due, 0, sizeof(due))
        due.min_score, due.max_score, due.max_exclusive = -INFINITY, <double>now_ms, True
        set = deadlines_of(<const Dict *>value)
        return sorted_count_range(&set, &due)
    cdef uint8_t *p = listpack_first(<Listpack *>value)
    while p != NULL and 0 < pack_deadline(p) < now_ms:
        count += 1
        p = next_triple(p)
    return count


cdef const char *earliest_field(EntryEncoding encoding, const void *value, char *digits,
                                size_t *n) noexcept nogil:
    cdef SortedItem item
    if encoding == ENCODING_LISTPACK_EX:
        return listpack_text(listpack_first(<Listpack *>value), digits, n)
    earliest_item(<const Dict *>value, &item)
    n[0] = item.length
    if item.member == item.scratch:
        return <const char *>memcpy(digits, item.scratch, item.length)
    return item.member


# Dicts

cdef void tree_set_deadline(Pool *pool, Zset *tree, const char *name, size_t n,
                            int64_t deadline) noexcept nogil:
    cdef uint64_t hash = dict_hash(tree.members, name, n)
    cdef ZsetCursor cursor
    if not zset_find(tree, hash, name, n, &cursor):
        if deadline:
            zset_insert(pool, tree, hash, <double>deadline, name, n, False)
    elif deadline == 0:
        zset_remove(pool, tree, &cursor)
    elif zcursor_score(&cursor) != <double>deadline:
        zset_update(pool, tree, hash, &cursor, <double>deadline)


cdef int64_t dict_deadline(const Dict *dict, const char *field, size_t n) noexcept nogil:
    cdef SortedSet set = deadlines_of(dict)
    cdef double deadline
    if set.value == NULL or not sorted_find(&set, field, n, &deadline, NULL):
        return 0
    return <int64_t>deadline


cdef void dict_set_deadline(Pool *pool, const DictRules *rules, Dict *dict, const char *field,
                            size_t n, int64_t deadline) noexcept nogil:
    cdef double stored
    if deadline == 0 and dict.deadlines == NULL:
        return
    cdef size_t bucket = dict_bucket(dict, dict_hash(dict, field, n))
    before_member(pool, dict, field, n)
    before_node(pool, dict, <const void *>(bucket + 1))
    cdef SortedSet set = deadlines_of(dict)
    set.pool, set.rules = pool, rules
    if set.value == NULL:
        sorted_new(&set, 1, n)
    if deadline:
        sorted_add(&set, 0, <double>deadline, field, n, &stored)
    else:
        sorted_remove(&set, field, n)
    keep_deadlines(dict, &set)


cdef void dict_copy_deadlines(Pool *pool, const Dict *source, Dict *target) noexcept nogil:
    cdef SortedSet set = deadlines_of(source)
    if set.value != NULL:
        set.value = copy_zset(pool, set.encoding, set.value)
        keep_deadlines(target, &set)


cdef void dict_free_deadlines(Pool *pool, Dict *dict) noexcept nogil:
    cdef SortedSet set = deadlines_of(dict)
    if set.value != NULL:
        free_zset(pool, set.encoding, set.value)
        dict.deadlines = NULL


cdef uint64_t dict_deadline_count(const Dict *dict) noexcept nogil:
    cdef SortedSet set = deadlines_of(dict)
    return sorted_length(&set) if set.value != NULL else 0


cdef uint64_t dict_deadline_bytes(const Dict *dict) noexcept nogil:
    cdef SortedSet set = deadlines_of(dict)
    return zset_footprint_of(set.encoding, set.value) if set.value != NULL else 0


# Listpacks

cdef int64_t pack_deadline(const uint8_t *field) noexcept nogil:
    cdef Element element
    element.number = 0
    listpack_get(listpack_skip(listpack_skip(field)), &element)
    return element.number


cdef Listpack *pack_set_deadline(Pool *pool, Listpack *pack, uint8_t *field,
                                 int64_t deadline) noexcept nogil:
    cdef size_t offset = field - <uint8_t *>pack
    cdef uint8_t *p = listpack_skip(listpack_skip(field))
    if deadline == 0 and pack_deadline(field) == 0:
        return pack
    pack = listpack_replace_integer(pool, pack, &p, deadline)
    field = <uint8_t *>pack + offset
    cdef size_t size = listpack_skip(p) - field
    p = listpack_first(pack) if deadline else NULL
    while p != NULL and (p == field or 0 < pack_deadline(p) < deadline):
        p = next_triple(p)
    move_before(pool, field, size, p if p != NULL else listpack_end(pack))
    return pack


cdef void move_before(Pool *pool, uint8_t *start, size_t size, uint8_t *target) noexcept nogil:
    """Move `size` bytes so that they end up right before what is now at `target`."""
    cdef void *moved = pool_alloc(pool, size)
    memcpy(moved, start, size)
    if target < start:
        memmove(target + size, target, start - target)
    else:
        target -= size
        memmove(start, start + size, target - start)
    memcpy(target, moved, size)
    pool_free(pool, moved)


cdef Listpack *repack(Pool *pool, Listpack *pack, bint to_triples) noexcept nogil:
    cdef Listpack *result = listpack_new(pool, pack.bytes)
    cdef uint8_t *p = listpack_first(pack)
    cdef Element triple[3]
    memset(triple, 0, sizeof(triple))
    while p != NULL:
        listpack_get(p, &triple[0])
        listpack_get(listpack_skip(p), &triple[1])
        result = listpack_append_many(pool, result, triple, 3 if to_triples else 2)
        p = listpack_next(listpack_skip(p)) if to_triples else next_triple(p)
    return listpack_shrink(pool, result)


cdef int check_deadlines(EntryEncoding encoding, const void *value) except -1:
    cdef const Dict *dict = <const Dict *>value
    cdef int64_t deadline, previous = 1
    cdef SortedSet set
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef bint more
    cdef uint8_t *p
    if encoding == ENCODING_LISTPACK_EX:
        p = listpack_first(<Listpack *>value)
        while p != NULL:
            deadline = pack_deadline(p) or DEADLINE_MAX + 1
            if deadline < previous:
                raise AssertionError("fields are not ordered by deadline")
            previous = deadline
            p = next_triple(p)
    elif has_ttl_storage(encoding, value):
        set = deadlines_of(dict)
        if set.encoding != ENCODING_LISTPACK:
            zset_check(<Zset *>set.value)
        more = sorted_seek_rank(&set, 0, &cursor)
        while more:
            sorted_item(&cursor, &item)
            if item.score < previous:
                raise AssertionError("fields are not ordered by deadline")
            previous = <int64_t>item.score
            if not dict_find(dict, dict_hash(dict, item.member, item.length), item.member,
                             item.length, NULL):
                raise AssertionError("a deleted field has a deadline")
            more = sorted_step(&cursor, False)
    return 0
