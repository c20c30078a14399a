"""The sorted set for Python handlers; see zset.pyi. The key is looked up anew by every method."""

from libc.stdint cimport UINT64_MAX, int64_t, uint64_t

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE

from shards.keyspace.keyspace cimport store_changing
from shards.types.zset cimport (
    ADD_GT as NATIVE_GT, ADD_INSERTED, ADD_LT as NATIVE_LT, ADD_NX as NATIVE_NX, ADD_UPDATED, ADD_XX
    as NATIVE_XX, Added, SortedCursor, SortedItem, sorted_add, sorted_expect, sorted_find,
    sorted_item, sorted_length, sorted_remove, sorted_seek_rank, sorted_step,
)


ADD_NX, ADD_XX, ADD_GT, ADD_LT = NATIVE_NX, NATIVE_XX, NATIVE_GT, NATIVE_LT


cdef tuple pair_at(const SortedCursor *cursor):
    cdef SortedItem item
    sorted_item(cursor, &item)
    return PyBytes_FromStringAndSize(item.member, <Py_ssize_t>item.length), item.score


cdef bint bounds(int64_t length, int64_t *first, int64_t *last) noexcept nogil:
    """Two ranks, maybe from the end, as ranks from 0 within the set. False: nothing between."""
    if first[0] < 0:
        first[0] = max(first[0] + length, <int64_t>0)
    if last[0] < 0:
        last[0] += length
    if first[0] > last[0] or first[0] >= length:
        return False
    last[0] = min(last[0], length - 1)
    return True


cdef class ZsetView:
    @staticmethod
    def open(ctx, bytes key not None, bint write=False):
        # The one way to a sorted set of the running command.
        cdef ZsetView view = ZsetView.__new__(ZsetView)
        view.access(ctx, key, write, TYPE_ZSET)
        return view

    cdef Entry *entry(self, SortedSet *set) noexcept:
        """The key's entry and its sorted set; NULL, and no set, without the key."""
        cdef Entry *entry = self.present()
        if entry != NULL:
            sorted_of(self.keyspace.store, self.key.database, entry, set)
        return entry

    def __len__(self):
        cdef SortedSet set
        return <Py_ssize_t>sorted_length(&set) if self.entry(&set) != NULL else 0

    def add(self, list scores not None, list members not None, int flags):
        cdef Store *store = self.keyspace.store
        cdef SortedSet set
        cdef Entry *entry = self.entry(&set)
        cdef Py_ssize_t count = len(members), inserted = 0, updated = 0, i
        cdef double result, score
        cdef bytes member
        cdef Added outcome
        for i in range(count):          # nothing below may raise
            score = scores[i]
            member = members[i]
            if member is None:
                raise TypeError("a member is bytes")
        if not count or (entry == NULL and flags & NATIVE_XX):
            return 0, 0
        if entry == NULL:
            member = members[0]
            sorted_fresh(store, self.key.database, &set, <uint64_t>count,
                         <size_t>PyBytes_GET_SIZE(member))
        else:
            sorted_expect(&set, <uint64_t>count)
        for i in range(count):
            member = members[i]
            score = scores[i]
            outcome = sorted_add(&set, flags, score, PyBytes_AS_STRING(member),
                                 <size_t>PyBytes_GET_SIZE(member), &result)
            inserted += outcome == ADD_INSERTED
            updated += outcome == ADD_UPDATED
        sorted_keep(store, &self.key, entry, &set)
        return inserted, updated

    def score(self, bytes member not None):
        cdef SortedSet set
        cdef double score
        if self.entry(&set) == NULL or not sorted_find(
                &set, PyBytes_AS_STRING(member), <size_t>PyBytes_GET_SIZE(member), &score, NULL):
            return None
        return score

    def remove(self, list members not None):
        cdef SortedSet set
        cdef Entry *entry = self.entry(&set)
        cdef Py_ssize_t removed = 0
        cdef bytes member
        if entry == NULL:
            return 0
        for member in members:
            if member is None:
                break
            removed += sorted_remove(&set, PyBytes_AS_STRING(member),
                                     <size_t>PyBytes_GET_SIZE(member))
            # A listpack may move at each step.
            sorted_keep(self.keyspace.store, &self.key, entry, &set)
            if sorted_length(&set) == 0:
                break
        sorted_keep_rest(self.keyspace.store, &self.key, entry, &set)
        return removed

    def unpack(self):
        """Make it a tree, as SORT makes it a skip list in Redis; True: it was none. O(n log n)"""
        cdef SortedSet set
        cdef Store *store = self.keyspace.store
        cdef Entry *entry = self.entry(&set)
        cdef void *before
        if entry == NULL:
            return False
        before = set.value
        store_changing(store, &self.key)
        sorted_expect(&set, UINT64_MAX >> 1)
        sorted_keep(store, &self.key, entry, &set)
        return set.value != before

    def items(self):
        return self.slice(0, -1)

    def slice(self, int64_t first, int64_t last, bint backwards=False):
        cdef SortedSet set
        cdef SortedCursor cursor
        cdef list found = []
        cdef int64_t length
        cdef bint more
        if self.entry(&set) == NULL:
            return found
        length = <int64_t>sorted_length(&set)
        if not bounds(length, &first, &last):
            return found
        more = sorted_seek_rank(&set, <uint64_t>(length - 1 - first if backwards else first),
                                &cursor)
        while more and first <= last:
            found.append(pair_at(&cursor))
            first += 1
            more = sorted_step(&cursor, backwards)
        return found
