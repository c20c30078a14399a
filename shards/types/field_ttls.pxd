"""Storage for the expiry times (deadlines) of hash fields, in Unix milliseconds; 0 means none.

    listpackex   field, value, deadline, ...   earliest first, fields without a TTL last
    hashtable    the usual dict, plus a sorted set of the fields that have a TTL

A hash gets this storage with its first TTL and keeps it. A field is *due* once its deadline is
below the current time. Changing a deadline in a dict counts as a change of the field and its
bucket, so undo logs and snapshots need no other hook.
"""

from libc.stdint cimport int64_t, uint8_t, uint64_t

from shards.memory.allocation cimport Pool
from shards.types.dict cimport Dict, DictRules
from shards.types.kinds cimport ENCODING_HT, ENCODING_LISTPACK_EX, EntryEncoding
from shards.types.listpack cimport Listpack
from shards.types.scoretree cimport Zset

cdef extern from *:
    const int64_t DEADLINE_MAX "((1LL << 46) - 1)"      # Redis's limit; exact as a double


cdef inline bint has_ttl_storage(EntryEncoding encoding, const void *value) noexcept nogil:
    if encoding == ENCODING_HT:
        return (<const Dict *>value).deadlines != NULL
    return encoding == ENCODING_LISTPACK_EX


# For any hash. The first is O(1), the second O(log n) in a dict.
cdef int64_t earliest_deadline(EntryEncoding encoding, const void *value) noexcept nogil
cdef uint64_t count_due(EntryEncoding encoding, const void *value, int64_t now_ms) noexcept nogil
# The field with the earliest deadline, which must exist. `digits` has 24 bytes.
cdef const char *earliest_field(EntryEncoding encoding, const void *value, char *digits,
                                size_t *n) noexcept nogil

# Add, move or (with 0) remove a name in a tree of deadlines.
cdef void tree_set_deadline(Pool *pool, Zset *tree, const char *name, size_t n,
                            int64_t deadline) noexcept nogil

cdef int64_t dict_deadline(const Dict *dict, const char *field, size_t n) noexcept nogil
# `rules` are those of sorted sets.
cdef void dict_set_deadline(Pool *pool, const DictRules *rules, Dict *dict, const char *field,
                            size_t n, int64_t deadline) noexcept nogil
# These also take a dict without TTLs. The last two are O(1).
cdef void dict_copy_deadlines(Pool *pool, const Dict *source, Dict *target) noexcept nogil
cdef void dict_free_deadlines(Pool *pool, Dict *dict) noexcept nogil
cdef uint64_t dict_deadline_count(const Dict *dict) noexcept nogil
cdef uint64_t dict_deadline_bytes(const Dict *dict) noexcept nogil

# `field` points at the first element of a triple.
cdef int64_t pack_deadline(const uint8_t *field) noexcept nogil
cdef Listpack *pack_set_deadline(Pool *pool, Listpack *pack, uint8_t *field,
                                 int64_t deadline) noexcept nogil
# A new listpack: triples without TTLs made from pairs, or pairs made from triples.
cdef Listpack *repack(Pool *pool, Listpack *pack, bint to_triples) noexcept nogil

cdef int check_deadlines(EntryEncoding encoding, const void *value) except -1
