"""Storage for the TTLs of hash fields; see field_ttls.pxd."""

from libc.string cimport memcpy, memmove, memset

from shards.memory.allocation cimport before_node, pool_alloc, pool_free
from shards.types.dict cimport dict_bucket, dict_find, dict_hash
from shards.types.edits cimport before_member
from shards.types.listpack cimport (
    Element, listpack_append_many, listpack_end, listpack_first, listpack_get, listpack_new,
    listpack_next, listpack_replace_integer, listpack_shrink, listpack_skip, listpack_text,
)
from shards.types.scoretree cimport (
    ZsetCursor, ZsetRange, zcursor_member, zcursor_next, zcursor_score, zset_check, zset_copy,
    zset_count_below, zset_find, zset_insert, zset_new, zset_remove, zset_seek_first, zset_update,
)


cdef inline uint8_t *next_triple(const uint8_t *field) noexcept nogil:
    return listpack_next(listpack_skip(listpack_skip(field)))


cdef int64_t earliest_deadline(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef ZsetCursor cursor
    cdef uint8_t *first
    if not has_ttl_storage(encoding, value):
        return 0
    if encoding == ENCODING_LISTPACK_EX:
        first = listpack_first(<Listpack *>value)
        return pack_deadline(first) if first != NULL else 0
    if not zset_seek_first(dict_deadlines(<const Dict *>value), &cursor):
        return 0
    return <int64_t>zcursor_score(&cursor)


cdef uint64_t count_due(EntryEncoding encoding, const void *value, int64_t now_ms) noexcept nogil:
    cdef ZsetRange alive
    cdef uint64_t count = 0
    if not 0 < earliest_deadline(encoding, value) < now_ms:
        return 0
    if encoding == ENCODING_HT:
        memset(&alive, 0, sizeof(alive))
        alive.min_score = <double>now_ms
        return zset_count_below(dict_deadlines(<const Dict *>value), &alive)
    cdef uint8_t *p = listpack_first(<Listpack *>value)
    while p != NULL and 0 < pack_deadline(p) < now_ms:
        count += 1
        p = next_triple(p)
    return count


cdef const char *earliest_field(EntryEncoding encoding, const void *value, char *digits,
                                size_t *n) noexcept nogil:
    cdef ZsetCursor cursor
    if encoding == ENCODING_LISTPACK_EX:
        return listpack_text(listpack_first(<Listpack *>value), digits, n)
    zset_seek_first(dict_deadlines(<const Dict *>value), &cursor)
    return zcursor_member(&cursor, n)


# Dicts

cdef void tree_set_deadline(Pool *pool, Zset *tree, const char *name, size_t n,
                            int64_t deadline) noexcept nogil:
    cdef uint64_t hash = dict_hash(tree.members, name, n)
    cdef ZsetCursor cursor
    if not zset_find(tree, hash, name, n, &cursor):
        if deadline:
            zset_insert(pool, tree, hash, <double>deadline, name, n)
    elif deadline == 0:
        zset_remove(pool, tree, &cursor)
    elif zcursor_score(&cursor) != <double>deadline:
        zset_update(pool, tree, hash, &cursor, <double>deadline)


cdef int64_t dict_deadline(const Dict *dict, const char *field, size_t n) noexcept nogil:
    cdef Zset *tree = dict_deadlines(dict)
    cdef ZsetCursor cursor
    if tree == NULL or not zset_find(tree, dict_hash(tree.members, field, n), field, n, &cursor):
        return 0
    return <int64_t>zcursor_score(&cursor)


cdef void dict_set_deadline(Pool *pool, const DictRules *rules, Dict *dict, const char *field,
                            size_t n, int64_t deadline) noexcept nogil:
    if deadline == 0 and dict_deadlines(dict) == NULL:
        return
    cdef size_t bucket = dict_bucket(dict, dict_hash(dict, field, n))
    before_member(pool, dict, field, n)
    before_node(pool, dict, <const void *>(bucket + 1))
    if dict_deadlines(dict) == NULL:
        dict.deadlines = zset_new(pool, rules)
    tree_set_deadline(pool, dict_deadlines(dict), field, n, deadline)


cdef void dict_copy_deadlines(Pool *pool, const Dict *source, Dict *target) noexcept nogil:
    if dict_deadlines(source) != NULL:
        target.deadlines = zset_copy(pool, dict_deadlines(source))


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
    cdef ZsetCursor cursor
    cdef const char *field
    cdef uint8_t *p
    cdef size_t n = 0
    if encoding == ENCODING_LISTPACK_EX:
        p = listpack_first(<Listpack *>value)
        while p != NULL:
            deadline = pack_deadline(p) or DEADLINE_MAX + 1
            if deadline < previous:
                raise AssertionError("fields are not ordered by deadline")
            previous = deadline
            p = next_triple(p)
    elif has_ttl_storage(encoding, value):
        zset_check(dict_deadlines(dict))
        zset_seek_first(dict_deadlines(dict), &cursor)
        while cursor.leaf != NULL:
            field = zcursor_member(&cursor, &n)
            if not dict_find(dict, dict_hash(dict, field, n), field, n, NULL):
                raise AssertionError("a deleted field has a deadline")
            zcursor_next(&cursor)
    return 0
