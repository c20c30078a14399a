"""A large sorted set: a counted B+ tree by score and member, and an index by name.

    Zset -> root: Page -> ... -> IDs of leaves
         -> leaves: the table of leaves by ID      they hold the members (scoreleaf.pxd)
         -> members: the index by name             it leads to a member's leaf (scorenames.pxd)

    Page: count, capacity | scores | first leaves | counts | children, except above leaves

A page's entry has the first score and the first leaf below its child, and the number of members
there, so ranks cost O(log n) too. Only the table has a leaf's address, so a leaf can move cheaply.

Contract
1. A cursor, and a member that was read through it, are valid until the next change.
2. Every change takes the pool that the set was made with. zset_footprint is exact and O(1); for
   freeing on another thread see dict.pxd.
3. Scores are not NaN (asserted in debug builds).
4. A member given to a function must not lie in the same set.
5. Ranks count from 0. A set has fewer than 2^32 members.
6. A scan has the guarantees that dict.pxd describes.
7. A leaf or page that gets too large is split in the middle, except at either end of the set, so
   ascending and descending scores leave full leaves. One that is at most half full is joined with a
   neighbour if both take at most 3/4 of one.
"""

from libc.stdint cimport int8_t, uint8_t, uint16_t, uint32_t, uint64_t

from protocol.native cimport prefetch
from shards.memory.allocation cimport Pool
from shards.types.dict cimport Dict, DictMove, DictRules, dict_count
from shards.types.scoreleaf cimport Leaf, Scored, leaf_member, leaf_score
from shards.types.scorenames cimport NameVisit, names_find, names_scan

cdef enum:
    PAGE_CAPACITY = 62          # entries of a page or leaf; one more fits until it is split
    HEIGHT_MAX = 32             # levels of pages

cdef struct Page:               # the arrays follow
    uint32_t count              # at least 1, and 2 in the root
    uint32_t capacity           # the set's plus one, or less in the root

cdef struct Zset:
    Page *root                  # owned; NULL if there is only one leaf, which may be empty
    Leaf **leaves               # owned. ID 0 is NULL, and an unused ID has (the next one << 1 | 1)
    Dict *members               # owned
    uint64_t bytes              # allocated, all included
    uint32_t first              # the IDs of the leaves at the ends
    uint32_t last
    uint32_t leaf_count
    uint32_t ids                # the size of `leaves`
    uint32_t unused_id          # or 0
    uint16_t capacity           # of pages and leaves, at least 4
    uint8_t height              # levels of pages

cdef struct ZsetCursor:
    Leaf *leaf                  # NULL: nowhere
    uint32_t index
    Leaf **leaves

cdef enum ZsetBy:
    BY_SCORE = 0
    BY_LEX = 1                  # right only if all scores are the same

cdef struct ZsetRange:
    ZsetBy by
    bint min_exclusive
    bint max_exclusive
    double min_score            # BY_SCORE; infinities are just numbers
    double max_score
    const char *min_member      # BY_LEX
    const char *max_member
    size_t min_length
    size_t max_length
    int8_t min_infinite         # BY_LEX: -1 is below all members (`-`), 1 is above them (`+`)
    int8_t max_infinite

# Rules for the `members` of all sorted sets of a store.
cdef void zset_rules_default(DictRules *rules, const uint64_t *seed) noexcept nogil
cdef Zset *zset_new(Pool *pool, const DictRules *rules) noexcept nogil
cdef void zset_free(Pool *pool, Zset *zset) noexcept nogil                         # O(n)
cdef Zset *zset_copy(Pool *pool, const Zset *zset) noexcept nogil                  # O(n)

# A bulk load: append members to a new set, in order, and then index them. Neither the order nor
# their uniqueness is checked, and no other function may be used in between. O(n) in all.
cdef void zset_append(Pool *pool, Zset *zset, double score, const char *member,
                      size_t n) noexcept nogil
cdef void zset_index(Pool *pool, Zset *zset) noexcept nogil
# The same in one step, and several times as fast, for members that are all at hand.
cdef void zset_fill(Pool *pool, Zset *zset, const Scored *members, size_t count) noexcept nogil

# All O(log n). The hash is dict_hash(zset.members, member, n).
# A member that is not there, which is not checked. With `more_follow`, a leaf at either end grows
# to its full size at once, because many small steps leave gaps in the heap. Call zset_trim later.
cdef void zset_insert(Pool *pool, Zset *zset, uint64_t hash, double score, const char *member,
                      size_t n, bint more_follow) noexcept nogil
# Free the spare room of the leaves at the ends. No snapshot may be reading the set. O(1)
cdef void zset_trim(Pool *pool, Zset *zset) noexcept nogil
cdef void zset_update(Pool *pool, Zset *zset, uint64_t hash, const ZsetCursor *cursor,
                      double score) noexcept nogil
cdef void zset_remove(Pool *pool, Zset *zset, const ZsetCursor *cursor) noexcept nogil

cdef uint64_t zset_rank(const Zset *zset, const ZsetCursor *cursor) noexcept nogil
# False: there is none.
cdef bint zset_seek_rank(const Zset *zset, uint64_t rank, ZsetCursor *cursor) noexcept nogil
# To the first in a range, or backwards the last.
cdef bint zset_seek_range(const Zset *zset, const ZsetRange *range, bint backwards,
                          ZsetCursor *cursor) noexcept nogil
# The members below the range, and those not above it; ranks of its ends, in other words.
cdef uint64_t zset_count_below(const Zset *zset, const ZsetRange *range) noexcept nogil
cdef uint64_t zset_count_range(const Zset *zset, const ZsetRange *range) noexcept nogil
# For going on from member to member until the range ends.
cdef bint zset_is_below(const ZsetRange *range, const Leaf *leaf, uint32_t place) noexcept nogil
cdef bint zset_is_above(const ZsetRange *range, const Leaf *leaf, uint32_t place) noexcept nogil

# Remove what is in the range, or has the ranks first..last; how many that were. O(log n + m).
cdef uint64_t zset_remove_range(Pool *pool, Zset *zset, const ZsetRange *range) noexcept nogil
cdef uint64_t zset_remove_ranks(Pool *pool, Zset *zset, uint64_t first,
                                uint64_t last) noexcept nogil

# List all leaves, from the last to the first, without reading them. O(leaves)
cdef void zset_leaves(const Zset *zset, Leaf **leaves) noexcept nogil

# Give some allocations to `move`, and update `zset`. Start with step 0. Returns the next step, or 0
# after the last. The set may change in between.
cdef uint32_t zset_relocate(Pool *pool, Zset **zset, uint32_t step, DictMove move,
                            void *context) noexcept

# Every invariant, and the bytes recounted. O(n log n). AssertionError.
cdef int zset_check(const Zset *zset) except -1


cdef inline uint64_t zset_count(const Zset *zset) noexcept nogil:
    return dict_count(zset.members)


cdef inline uint64_t zset_footprint(const Zset *zset) noexcept nogil:
    """Bytes of memory, all included. O(1)."""
    return zset.bytes


cdef inline Leaf *leaf_with_id(const Zset *zset, uint32_t id) noexcept nogil:
    """NULL if the ID is not in use."""
    return NULL if id >= zset.ids or <size_t>zset.leaves[id] & 1 else zset.leaves[id]


cdef inline bint zset_find(const Zset *zset, uint64_t hash, const char *member, size_t n,
                           ZsetCursor *cursor) noexcept nogil:
    """O(1)"""
    cursor.leaves = zset.leaves
    cursor.leaf = names_find(zset.members, zset.leaves, hash, member, n, &cursor.index)
    return cursor.leaf != NULL


cdef inline uint64_t zset_scan(const Zset *zset, uint64_t cursor, NameVisit visit,
                               void *context) noexcept nogil:
    return names_scan(zset.members, zset.leaves, cursor, visit, context)


cdef inline double zcursor_score(const ZsetCursor *cursor) noexcept nogil:
    return leaf_score(cursor.leaf, cursor.index)


cdef inline const char *zcursor_member(const ZsetCursor *cursor, size_t *n) noexcept nogil:
    return leaf_member(cursor.leaf, cursor.index, n)


cdef inline bint zcursor_enter(ZsetCursor *cursor, uint32_t id, bint backwards) noexcept nogil:
    """Go to the first member of a leaf, or backwards to its last."""
    cdef Leaf *leaf = cursor.leaves[id]
    cursor.leaf, cursor.index = NULL, 0
    if leaf == NULL or leaf.count == 0:
        return False
    prefetch(cursor.leaves[leaf.previous if backwards else leaf.next])
    cursor.leaf = leaf
    if backwards:
        cursor.index = <uint32_t>leaf.count - 1
    return True


cdef inline bint zset_seek_first(const Zset *zset, ZsetCursor *cursor) noexcept nogil:
    cursor.leaves = zset.leaves
    return zcursor_enter(cursor, zset.first, False)


cdef inline bint zset_seek_last(const Zset *zset, ZsetCursor *cursor) noexcept nogil:
    cursor.leaves = zset.leaves
    return zcursor_enter(cursor, zset.last, True)


cdef inline bint zcursor_next(ZsetCursor *cursor) noexcept nogil:
    """False: that was the last one, and the cursor is nowhere."""
    cursor.index += 1
    return cursor.index < cursor.leaf.count or zcursor_enter(cursor, cursor.leaf.next, False)


cdef inline bint zcursor_previous(ZsetCursor *cursor) noexcept nogil:
    """False: that was the first one, and the cursor is nowhere."""
    if cursor.index == 0:
        return zcursor_enter(cursor, cursor.leaf.previous, True)
    cursor.index -= 1
    return True
