"""The index by name of large sorted sets; see scorenames.pxd."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp

from protocol.native cimport fatal, load32, out_of_memory, prefetch, store32, unlikely
from shards.memory.allocation cimport Pool, c_free, c_malloc
from shards.memory.prefetching cimport keep_call, prefetch_lines
from shards.types.dict cimport (
    REFERENCE_BYTES, Block, Dict, block_records, dict_bucket, dict_check, dict_hash,
    dict_insert_reference, dict_place, dict_remove_reference, dict_reserve_references,
    dict_reserved_reference, dict_scan_bucket,
)
from shards.types.scoreleaf cimport (
    LEAF_ENTRIES_MAX, Leaf, Scored, leaf_ends, leaf_member, leaf_scores, leaf_tags, name_tag,
)

cdef enum:
    NOWHERE = LEAF_ENTRIES_MAX
    BLOCK_LINES = 3             # of a typical bucket
    LEAF_LINES = 16             # of a typical leaf


# A reference is the tag, followed by the leaf's ID.

cdef inline uint8_t *reference_at(const Block *block, uint32_t i) noexcept nogil:
    return block_records(block) + i * REFERENCE_BYTES


cdef inline uint32_t leaf_id(const uint8_t *reference) noexcept nogil:
    return load32(reference + 1)


cdef inline void write_reference(uint8_t *reference, uint64_t hash, uint32_t id) noexcept nogil:
    reference[0] = name_tag(hash)
    store32(reference + 1, id)


cdef inline Block *block_of(const Dict *names, uint64_t hash) noexcept nogil:
    return dict_place(names, dict_bucket(names, hash))[0]


cdef inline uint8_t *find_reference(const Dict *names, uint64_t hash, uint32_t id) noexcept nogil:
    cdef const Block *block = block_of(names, hash)
    cdef uint8_t *reference = block_records(block)
    cdef uint8_t *end = reference + block.used
    while leaf_id(reference) != id or reference[0] != name_tag(hash):
        reference += <size_t>REFERENCE_BYTES
        if unlikely(reference == end):
            fatal("a member of a sorted set is not in its index")
    return reference


cdef inline void prefetch_cold(const Dict *names, const void *start, uint32_t lines) noexcept nogil:
    if names.count > CACHED_MEMBERS_MAX:
        prefetch_lines(start, lines)


cdef inline uint32_t next_tagged(const Leaf *leaf, uint32_t place, uint8_t tag) noexcept nogil:
    cdef const uint8_t *tags = leaf_tags(leaf)
    cdef const uint8_t *found = <const uint8_t *>memchr(tags + place, tag, leaf.count - place)
    return <uint32_t>(found - tags) if found != NULL else <uint32_t>NOWHERE


cdef inline uint64_t hash_at(const Dict *names, const Leaf *leaf, uint32_t place) noexcept nogil:
    cdef size_t n = 0
    cdef const char *member = leaf_member(leaf, place, &n)
    return dict_hash(names, member, n)


cdef void hash_all(const Dict *names, const Leaf *leaf, uint32_t place, uint32_t count,
                   uint64_t *hashes) noexcept nogil:
    """Their blocks are prefetched."""
    cdef uint32_t i
    for i in range(count):
        hashes[i] = hash_at(names, leaf, place + i)
        prefetch(dict_place(names, dict_bucket(names, hashes[i])))
    for i in range(count):
        prefetch_cold(names, block_of(names, hashes[i]), BLOCK_LINES)


cdef void names_prefetch_buckets(const Dict *names, const uint64_t *hashes,
                                 uint32_t count) noexcept nogil:
    cdef uint32_t i
    for i in range(count):
        prefetch(dict_place(names, dict_bucket(names, hashes[i])))
    for i in range(count):
        prefetch_cold(names, block_of(names, hashes[i]), BLOCK_LINES)
    keep_call()


cdef void names_prefetch(const Dict *names, Leaf **leaves, const uint64_t *hashes,
                         uint32_t count) noexcept nogil:
    cdef uint32_t ids[PREFETCHED_MEMBERS_MAX]
    cdef const Block *block
    cdef uint32_t i, at
    names_prefetch_buckets(names, hashes, count)
    for i in range(count):
        block, ids[i] = block_of(names, hashes[i]), 0
        for at in range(block.count if block != NULL else 0):
            if reference_at(block, at)[0] == name_tag(hashes[i]):
                ids[i] = leaf_id(reference_at(block, at))
                prefetch(&leaves[ids[i]])
                break
    for i in range(count):
        prefetch_cold(names, leaves[ids[i]], LEAF_LINES if ids[i] else 0)


cdef Leaf *names_find(const Dict *names, Leaf **leaves, uint64_t hash, const char *member, size_t n,
                      uint32_t *place) noexcept nogil:
    cdef const Block *block = block_of(names, hash)
    cdef uint8_t tag = name_tag(hash)
    cdef const char *other
    cdef size_t length = 0
    cdef Leaf *leaf
    cdef uint32_t i, at
    prefetch_cold(names, block, BLOCK_LINES)
    for i in range(block.count if block != NULL else 0):
        if unlikely(reference_at(block, i)[0] == tag):
            leaf = leaves[leaf_id(reference_at(block, i))]
            prefetch_cold(names, leaf, LEAF_LINES)
            at = next_tagged(leaf, 0, tag)
            while at != NOWHERE:
                other = leaf_member(leaf, at, &length)
                if length == n and memcmp(other, member, n) == 0:
                    place[0] = at
                    return leaf
                at = next_tagged(leaf, at + 1, tag)
    return NULL


cdef uint32_t resolve(const Dict *names, const Leaf *leaf, uint32_t bucket,
                      uint32_t i) noexcept nogil:
    """The place in `leaf` of the member that a bucket's reference number `i` stands for."""
    cdef const Block *block = dict_place(names, bucket)[0]
    cdef uint8_t tag = reference_at(block, i)[0]
    cdef uint32_t other, following, twins = 0, place = next_tagged(leaf, 0, tag)
    if place == NOWHERE or (following := next_tagged(leaf, place + 1, tag)) == NOWHERE:
        return place
    for other in range(i):
        twins += ((leaf_id(reference_at(block, other)) == leaf.id)
                  & (reference_at(block, other)[0] == tag))
    while following != NOWHERE:     # the last candidate needs no hash
        if dict_bucket(names, hash_at(names, leaf, place)) == bucket:
            if twins == 0:
                break
            twins -= 1
        place, following = following, next_tagged(leaf, following + 1, tag)
    return place


cdef void prefetch_leaves(Leaf **leaves, const Block *block) noexcept nogil:
    cdef uint32_t i
    for i in range(block.count):
        prefetch(leaves[leaf_id(reference_at(block, i))])
    for i in range(block.count):
        prefetch(leaf_tags(leaves[leaf_id(reference_at(block, i))]))
    keep_call()


cdef void hash_bucket(const Dict *names, void *leaves, uint32_t bucket,
                      uint64_t *hashes) noexcept nogil:
    cdef const Block *block = dict_place(names, bucket)[0]
    cdef const Leaf *leaf
    cdef size_t n = 0
    cdef uint32_t i
    prefetch_leaves(<Leaf **>leaves, block)
    for i in range(block.count):
        leaf = (<Leaf **>leaves)[leaf_id(reference_at(block, i))]
        hashes[i] = resolve(names, leaf, bucket, i)     # for now, the place
        prefetch(leaf_member(leaf, <uint32_t>hashes[i], &n))
    for i in range(block.count):
        leaf = (<Leaf **>leaves)[leaf_id(reference_at(block, i))]
        hashes[i] = hash_at(names, leaf, <uint32_t>hashes[i])


cdef void names_add(Pool *pool, Dict *names, Leaf **leaves, uint64_t hash,
                    uint32_t id) noexcept nogil:
    cdef uint8_t reference[REFERENCE_BYTES]
    write_reference(reference, hash, id)
    dict_insert_reference(pool, names, hash, reference, hash_bucket, leaves)


cdef void hash_leaves(const Dict *names, Leaf **leaves, Leaf *leaf,
                      uint64_t *hashes) noexcept nogil:
    cdef uint32_t place
    while leaf != NULL:
        for place in range(leaf.count):
            hashes[place] = hash_at(names, leaf, place)
            leaf_tags(leaf)[place] = name_tag(hashes[place])
        hashes += leaf.count
        leaf = leaves[leaf.next]


cdef void names_add_all(Pool *pool, Dict *names, Leaf **leaves, Leaf *first, const Scored *members,
                        size_t count) noexcept nogil:
    cdef uint64_t *hashes = <uint64_t *>c_malloc((count + 1) * sizeof(uint64_t))
    cdef uint64_t *hash = hashes
    cdef Leaf *leaf = first
    cdef size_t i
    if hashes == NULL:
        out_of_memory(count * sizeof(uint64_t))
    if members == NULL:
        hash_leaves(names, leaves, first, hashes)
    else:
        for i in range(count):
            hashes[i] = members[i].hash
    dict_reserve_references(pool, names, hashes, count)
    while leaf != NULL:
        for i in range(leaf.count if count > CACHED_MEMBERS_MAX else 0):
            prefetch_lines(block_of(names, hash[i]), BLOCK_LINES)
        for i in range(leaf.count):
            write_reference(dict_reserved_reference(names, hash[i]), hash[i], leaf.id)
        hash += leaf.count
        leaf = leaves[leaf.next]
    c_free(hashes)


cdef void names_remove(Pool *pool, Dict *names, const Leaf *leaf, uint32_t place,
                       uint32_t count) noexcept nogil:
    cdef uint64_t hashes[LEAF_ENTRIES_MAX]
    cdef uint32_t i
    hash_all(names, leaf, place, count, hashes)
    for i in range(count):
        dict_remove_reference(pool, names, hashes[i], find_reference(names, hashes[i], leaf.id))


cdef void names_move(Dict *names, uint64_t hash, uint32_t old_id, uint32_t id) noexcept nogil:
    store32(find_reference(names, hash, old_id) + 1, id)


cdef void names_move_all(Dict *names, const Leaf *leaf, uint32_t old_id,
                         uint32_t id) noexcept nogil:
    cdef uint64_t hashes[LEAF_ENTRIES_MAX]
    cdef uint32_t i
    hash_all(names, leaf, 0, leaf.count, hashes)
    for i in range(leaf.count):
        names_move(names, hashes[i], old_id, id)


cdef void names_renumber(Dict *names, Leaf **leaves) noexcept nogil:
    cdef const Block *block
    cdef uint32_t bucket, i
    for bucket in range(names.buckets):
        block = dict_place(names, bucket)[0]
        for i in range(block.count if block != NULL else 0):
            store32(reference_at(block, i) + 1, leaves[leaf_id(reference_at(block, i))].id)


cdef void visit_cold(const Dict *names, Leaf **leaves, uint32_t bucket, uint32_t first,
                     uint32_t count, NameVisit visit, void *context) noexcept nogil:
    """Visit some members of a bucket, in stages whose cache misses overlap."""
    cdef const Block *block = dict_place(names, bucket)[0]
    cdef const Leaf *found[PREFETCHED_MEMBERS_MAX]
    cdef uint32_t places[PREFETCHED_MEMBERS_MAX]
    cdef size_t n = 0
    cdef uint32_t i
    for i in range(count):
        found[i] = leaves[leaf_id(reference_at(block, first + i))]
        places[i] = resolve(names, found[i], bucket, first + i)
        prefetch(leaf_scores(found[i]) + places[i] * found[i].width)
        prefetch(leaf_ends(found[i]) + places[i])
    for i in range(count):
        prefetch(leaf_member(found[i], places[i], &n))
    for i in range(count):
        visit(context, found[i], places[i])


cdef uint64_t names_scan(const Dict *names, Leaf **leaves, uint64_t cursor, NameVisit visit,
                         void *context) noexcept nogil:
    cdef uint32_t count, first = 0, bucket = dict_scan_bucket(names, &cursor)
    cdef const Block *block = dict_place(names, bucket)[0]
    cdef uint64_t following = cursor
    prefetch_cold(names, dict_place(names, dict_scan_bucket(names, &following))[0], BLOCK_LINES)
    if block != NULL:
        prefetch_leaves(leaves, block)
        while first < block.count:
            count = min(block.count - first, <uint32_t>PREFETCHED_MEMBERS_MAX)
            visit_cold(names, leaves, bucket, first, count, visit, context)
            first += count
    return cursor


cdef int names_check(const Dict *names, Leaf **leaves, uint32_t ids) except -1:
    cdef const Block *block
    cdef uint32_t bucket, i, id, place
    cdef uint64_t hash
    dict_check(names)
    for bucket in range(names.buckets):
        block, found = dict_place(names, bucket)[0], set()
        for i in range(block.count if block != NULL else 0):
            id = leaf_id(reference_at(block, i))
            if not 0 < id < ids or <size_t>leaves[id] & 1:
                raise AssertionError("a reference has an unused ID")
            place = resolve(names, leaves[id], bucket, i)
            if place == NOWHERE or (id, place) in found:
                raise AssertionError("a reference has no member of its own")
            found.add((id, place))
            hash = hash_at(names, leaves[id], place)
            if dict_bucket(names, hash) != bucket or name_tag(hash) != reference_at(block, i)[0]:
                raise AssertionError("a reference has the wrong bucket or tag")
    return 0
