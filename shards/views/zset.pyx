"""The sorted set for Python handlers; see zset.pyi. The key is looked up anew by every method."""

from libc.stdint cimport UINT64_MAX, int64_t, uint64_t

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE

from shards.keyspace.keyspace cimport store_changing
from shards.types.zset cimport (
    SortedCursor, SortedItem, sorted_add, sorted_expect, sorted_item, sorted_length,
    sorted_seek_rank, sorted_step,
)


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

    def add(self, double score, bytes member not None):
        cdef SortedSet set
        cdef Entry *entry = self.entry(&set)
        cdef size_t n = <size_t>PyBytes_GET_SIZE(member)
        cdef double result
        if entry == NULL:
            sorted_fresh(self.keyspace.store, self.key.database, &set, 1, n)
        sorted_add(&set, 0, score, PyBytes_AS_STRING(member), n, &result)
        sorted_keep(self.keyspace.store, &self.key, entry, &set)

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
