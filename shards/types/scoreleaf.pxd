"""A leaf of a large sorted set: a run of members and their scores, packed into one allocation.

    Leaf | scores | ends | tags | members

- A score keeps only the bits in which the scores of its leaf differ: `width` bytes from bit `shift`
  on. The other bits are in `base`. Nearby integers take a byte or two, and equal scores none.
- An end is the offset just past a member. A long member is *far*: it has an allocation of its own,
  and the leaf holds a pointer.
- A tag is the top byte of a member's hash, so a search by name compares few members.

A leaf has little spare room, so a change may reallocate it. The functions that do so return the new
address, and keep `id` and the links. None of them checks the order.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.native cimport load64, unlikely
from shards.memory.allocation cimport Pool
from shards.types.dict cimport DictMove

cdef enum:
    LEAF_ENTRIES_MAX = 64
    LEAF_BYTES = 3072           # of members; a leaf with more is split
    NEAR_BYTES_MAX = 255        # a longer member is far
    END_FAR = 0x8000            # a flag in an end
    END_OFFSET = 0x7FFF

cdef packed struct Leaf:
    uint64_t base
    uint32_t id                 # in its tree
    uint32_t previous           # IDs, or 0
    uint32_t next
    uint16_t used               # bytes of members
    uint16_t room
    uint8_t count
    uint8_t capacity            # a multiple of 4
    uint8_t width
    uint8_t shift

cdef struct Record:             # an entry outside a leaf. It owns a far member
    double score
    uint16_t size               # of `data`, with END_FAR
    uint8_t tag
    char data[NEAR_BYTES_MAX]

cdef struct Scored:             # a member for a new set
    const char *member          # borrowed
    size_t length
    double score
    uint64_t hash

cdef void record_new(Pool *pool, Record *record, double score, uint8_t tag, const char *member,
                     size_t n) noexcept nogil
# The record takes over a far member, so the entry must be removed next.
cdef void record_take(Record *record, const Leaf *leaf, uint32_t place) noexcept nogil

cdef Leaf *leaf_empty(Pool *pool) noexcept nogil
# A leaf without links or spare room for the first of `count` members: as many as fit, at least one.
cdef Leaf *leaf_of(Pool *pool, const Scored *members, uint32_t count) noexcept nogil
# With `more_follow`, a leaf that has to grow gets its full size at once.
cdef Leaf *leaf_insert(Pool *pool, Leaf *leaf, uint32_t place, const Record *record,
                       bint more_follow) noexcept nogil
# This frees no far member.
cdef Leaf *leaf_remove(Pool *pool, Leaf *leaf, uint32_t place, uint32_t count) noexcept nogil
cdef void leaf_free_far(Pool *pool, const Leaf *leaf, uint32_t place, uint32_t count) noexcept nogil

# New leaves without spare room, with the ID and links of the first argument. They share its far
# members, so it must be released with pool_free.
cdef Leaf *leaf_part(Pool *pool, const Leaf *leaf, uint32_t place, uint32_t count) noexcept nogil
cdef Leaf *leaf_joined(Pool *pool, const Leaf *left, const Leaf *right) noexcept nogil

cdef Leaf *leaf_copy(Pool *pool, const Leaf *leaf) noexcept nogil
cdef Leaf *leaf_relocate(Pool *pool, Leaf *leaf, DictMove move, void *context) noexcept
# Returns the bytes that it has allocated. Raises AssertionError.
cdef uint64_t leaf_check(const Leaf *leaf) except 0


cdef inline uint8_t name_tag(uint64_t hash) noexcept nogil:
    return <uint8_t>(hash >> 56)


cdef inline uint8_t *leaf_scores(const Leaf *leaf) noexcept nogil:
    return <uint8_t *>(leaf + 1)


cdef inline uint16_t *leaf_ends(const Leaf *leaf) noexcept nogil:
    return <uint16_t *><void *>(leaf_scores(leaf) + <size_t>leaf.capacity * leaf.width)


cdef inline uint8_t *leaf_tags(const Leaf *leaf) noexcept nogil:
    return <uint8_t *>(leaf_ends(leaf) + leaf.capacity)


cdef inline char *leaf_members(const Leaf *leaf) noexcept nogil:
    return <char *>leaf_tags(leaf) + leaf.capacity


cdef inline uint64_t width_mask(uint32_t width) noexcept nogil:
    return (<uint64_t>1 << 4 * width << 4 * width) - 1      # one shift by 64 would be undefined


cdef inline uint64_t leaf_score_bits(const Leaf *leaf, uint32_t place) noexcept nogil:
    """The load reads past the last score, but not past the tags."""
    cdef uint64_t stored = load64(leaf_scores(leaf) + place * leaf.width)
    return leaf.base | (stored & width_mask(leaf.width)) << leaf.shift


cdef inline double leaf_score(const Leaf *leaf, uint32_t place) noexcept nogil:
    cdef uint64_t bits = leaf_score_bits(leaf, place)
    cdef double score = 0
    memcpy(&score, &bits, sizeof(score))
    return score


cdef inline uint32_t leaf_start(const Leaf *leaf, uint32_t place) noexcept nogil:
    return leaf_ends(leaf)[place - 1] & END_OFFSET if place else 0


cdef inline const char *stored_member(const char *data, uint32_t size, size_t *n) noexcept nogil:
    """A far member's allocation holds its length and then its bytes."""
    n[0] = size
    if unlikely(size & END_FAR):
        data = <const char *><size_t>load64(data)
        n[0] = load64(data)
        data += sizeof(uint64_t)
    return data


cdef inline const char *leaf_member(const Leaf *leaf, uint32_t place, size_t *n) noexcept nogil:
    cdef uint32_t start = leaf_start(leaf, place)
    return stored_member(leaf_members(leaf) + start, leaf_ends(leaf)[place] - start, n)


cdef inline void *leaf_far(const Leaf *leaf, uint32_t place) noexcept nogil:
    """The allocation of a far member, or NULL."""
    if not leaf_ends(leaf)[place] & END_FAR:
        return NULL
    return <void *><size_t>load64(leaf_members(leaf) + leaf_start(leaf, place))
