"""See subscriber_counts.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.buffer cimport buffer_append, buffer_free
from shards.types.dict cimport (
    DICT_HASH, DictItem, DictIterator, dict_check, dict_find, dict_free, dict_hash, dict_insert,
    dict_new, dict_next, dict_remove, dict_rules_default, dict_set,
)


cdef int64_t clients_in(const DictItem *item, int64_t member) noexcept:
    cdef int64_t clients = 0
    cdef Share share
    for share in shares_of(item)[:share_count(item)]:
        if member < 0 or share.member == member:
            clients += share.clients
    return clients


@cython.final
cdef class SubscriberCounts:
    def __cinit__(self):
        cdef uint64_t seed[2]       # as unpredictable as that of Python's own dicts
        seed[0], seed[1] = <int64_t>hash(b"subscriber"), <int64_t>hash(b"counts")
        dict_rules_default(&self.rules, seed)
        self.pool.total = &self.memory

    def __dealloc__(self):
        if self.names != NULL:
            dict_free(&self.pool, self.names)
        buffer_free(&self.shares)

    def __len__(self):
        return self.names.count if self.names != NULL else 0

    cdef int add(self, uint32_t member, const char *name, size_t n, int64_t clients) noexcept:
        cdef DictItem item
        cdef Share share
        if self.names == NULL:
            self.names = dict_new(&self.pool, &self.rules, DICT_HASH)
        cdef uint64_t code = dict_hash(self.names, name, n)
        cdef bint exists = dict_find(self.names, code, name, n, &item)
        self.shares.used = 0
        if exists:
            for share in shares_of(&item)[:share_count(&item)]:
                if share.member == member:
                    clients += share.clients
                else:
                    buffer_append(&self.shares, &share, sizeof(share))
        if clients > 0:
            share = Share(member, <uint32_t>clients)
            buffer_append(&self.shares, &share, sizeof(share))
        if self.shares.used and exists:
            dict_set(&self.pool, self.names, code, name, n, self.shares.data, self.shares.used)
            return 0
        if self.shares.used:
            dict_insert(&self.pool, self.names, code, name, n, self.shares.data, self.shares.used)
            return 1
        dict_remove(&self.pool, self.names, code, name, n)
        if self.names.count == 0:
            dict_free(&self.pool, self.names)
            self.names = NULL
        return -1 if exists else 0

    cdef bint find(self, const char *name, size_t n, DictItem *item) noexcept:
        return self.names != NULL and dict_find(
            self.names, dict_hash(self.names, name, n), name, n, item)

    def clients(self, bytes name not None):
        """The subscribers of a name in all processes. O(members)"""
        cdef DictItem item
        return clients_in(&item, -1) if self.find(name, len(name), &item) else 0

    def items(self, int64_t member=-1):
        """(name, subscribers) for the names of one process, or by default of all. O(names)"""
        cdef DictIterator iterator = DictIterator(0, 0)
        cdef DictItem item
        cdef list found = []
        while self.names != NULL and dict_next(self.names, &iterator, &item):
            if clients := clients_in(&item, member):
                found.append((item.data[:item.length], clients))
        return found

    def check(self):
        """Raise AssertionError if an invariant is broken. O(names)"""
        cdef DictIterator iterator = DictIterator(0, 0)
        cdef DictItem item
        cdef Share share
        if self.names == NULL:
            assert self.memory == 0
            return
        dict_check(self.names)
        assert self.names.count and self.memory == self.names.bytes
        while dict_next(self.names, &iterator, &item):
            members = set()
            for share in shares_of(&item)[:share_count(&item)]:
                assert share.clients
                members.add(share.member)
            assert members and len(members) * sizeof(Share) == item.value_length
