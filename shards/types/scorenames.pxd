"""Finds the members of a large sorted set by name.

The index is a dict of *references*. Each has the ID of a member's leaf and the member's tag, so it
stays valid while the leaf changes or moves. Members of one leaf and bucket can have the same tag.
Their references are then equal, and the first one stands for the first such member.

`leaves` is the tree's table of leaves by ID.
"""

from libc.stdint cimport uint32_t, uint64_t

from shards.memory.allocation cimport Pool
from shards.types.dict cimport Dict
from shards.types.scoreleaf cimport Leaf, Scored

cdef enum:
    CACHED_MEMBERS_MAX = 16384  # so many probably stay in the CPU's cache, and need no prefetching
    PREFETCHED_MEMBERS_MAX = 16

ctypedef void (*NameVisit)(void *context, const Leaf *leaf, uint32_t place) noexcept nogil

# The member's leaf, or NULL. O(1)
cdef Leaf *names_find(const Dict *names, Leaf **leaves, uint64_t hash, const char *member, size_t n,
                      uint32_t *place) noexcept nogil
# A hint that names_find comes next for up to PREFETCHED_MEMBERS_MAX hashes.
cdef void names_prefetch(const Dict *names, Leaf **leaves, const uint64_t *hashes,
                         uint32_t count) noexcept nogil
# The same for the index alone, which is cheap enough for leaves that may be in the cache already.
cdef void names_prefetch_buckets(const Dict *names, const uint64_t *hashes,
                                 uint32_t count) noexcept nogil
# The member must be in that leaf already, and all other references must be correct.
cdef void names_add(Pool *pool, Dict *names, Leaf **leaves, uint64_t hash,
                    uint32_t id) noexcept nogil
# Index the `count` members of the leaves from `first` on. `names` is empty. `members` has them in
# order; if it is NULL, they are hashed, and their tags are set.
cdef void names_add_all(Pool *pool, Dict *names, Leaf **leaves, Leaf *first, const Scored *members,
                        size_t count) noexcept nogil
cdef void names_remove(Pool *pool, Dict *names, const Leaf *leaf, uint32_t place,
                       uint32_t count) noexcept nogil
# One member, or all of a leaf's, change from one ID to another.
cdef void names_move(Dict *names, uint64_t hash, uint32_t old_id, uint32_t id) noexcept nogil
cdef void names_move_all(Dict *names, const Leaf *leaf, uint32_t old_id, uint32_t id) noexcept nogil
# Each leaf has got a new `id`, but is still in its old place in `leaves`. O(n)
cdef void names_renumber(Dict *names, Leaf **leaves) noexcept nogil
# As dict_scan.
cdef uint64_t names_scan(const Dict *names, Leaf **leaves, uint64_t cursor, NameVisit visit,
                         void *context) noexcept nogil
# Every reference stands for a member of its own. O(n). Raises AssertionError.
cdef int names_check(const Dict *names, Leaf **leaves, uint32_t ids) except -1
