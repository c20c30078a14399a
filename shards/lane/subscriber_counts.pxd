"""How many subscribers each process has, by channel or pattern.

Every shard stores every name, so they are packed like the fields of a large hash. A name's value is
an array of `Share`, with one element for each process that has subscribers.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.memory.allocation cimport Pool
from shards.types.dict cimport Dict, DictItem, DictRules

cdef packed struct Share:
    uint32_t member
    uint32_t clients            # never 0

cdef class SubscriberCounts:
    cdef Dict *names            # owned; NULL while there are none
    cdef DictRules rules
    cdef Pool pool
    cdef readonly uint64_t memory
    cdef Buffer shares          # of the name that is being changed

    # Returns the change in the number of names. A count stops at 0. O(members)
    cdef int add(self, uint32_t member, const char *name, size_t n, int64_t clients) noexcept
    cdef bint find(self, const char *name, size_t n, DictItem *item) noexcept


cdef inline Share *shares_of(const DictItem *item) noexcept nogil:
    return <Share *>item.value


cdef inline size_t share_count(const DictItem *item) noexcept nogil:
    return item.value_length // sizeof(Share)
