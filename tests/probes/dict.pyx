"""The native Dict for Python."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memset

from shards.memory.allocation cimport Pool
from shards.types.dict cimport (
    DICT_HASH, DICT_SET, Dict, DictItem, DictIterator, DictKind, DictRules, INLINE_MAX, dict_check,
    dict_copy, dict_filter, dict_find, dict_footprint, dict_free, dict_hash, dict_intersect,
    dict_new, dict_next, dict_prefetch_block, dict_prefetch_bucket, dict_random, dict_remove,
    dict_rules_default, dict_scan, dict_set,
)


cdef void collect(void *context, const DictItem *item) noexcept with gil:
    (<list>context).append(pair(item))


cdef bint is_wanted(void *context, const DictItem *item) noexcept with gil:
    return pair(item)[0] in <set>context


cdef bint collect_some(void *context, const DictItem *item) noexcept with gil:
    found, limit = <tuple>context
    found.append(pair(item)[0])
    return len(found) != limit


cdef object pair(const DictItem *item):
    cdef bytes data = PyBytes_FromStringAndSize(item.data, <Py_ssize_t>item.length)
    if item.value == NULL:
        return data, None
    return data, PyBytes_FromStringAndSize(item.value, <Py_ssize_t>item.value_length)


cdef class DictProbe:
    """A Dict for Python, with thresholds of its own."""

    cdef Pool pool
    cdef uint64_t total
    cdef DictRules rules
    cdef Dict *dict             # owned

    def __cinit__(self, bint has_values=False, *, uint32_t grow_at=0, uint32_t shrink_at=0,
                  uint32_t inline_max=0, seed=(1, 2)):
        cdef uint64_t[2] words = [seed[0], seed[1]]
        if inline_max > INLINE_MAX:
            raise ValueError("inline_max is too high")
        self.pool.total = &self.total
        dict_rules_default(&self.rules, words)
        if grow_at:
            self.rules.grow_at = grow_at
            self.rules.shrink_at = shrink_at
        if inline_max:
            self.rules.inline_max = inline_max
        self.dict = dict_new(&self.pool, &self.rules, DICT_HASH if has_values else DICT_SET)

    def __dealloc__(self):
        if self.dict != NULL:
            dict_free(&self.pool, self.dict)

    def __len__(self):
        return <Py_ssize_t>self.dict.count

    @property
    def buckets(self):
        return self.dict.buckets

    @property
    def largest(self):
        """The size of a bucket that random draws reckon with."""
        return self.dict.largest

    @property
    def used_memory(self):
        """What the pool has counted, which is the dict and nothing else."""
        return self.pool.bytes

    @property
    def footprint(self):
        return dict_footprint(self.dict)

    def set(self, bytes data not None, bytes value=b""):
        """Insert or replace; True if it was not there."""
        cdef uint64_t hash = dict_hash(self.dict, data, len(data))
        dict_prefetch_bucket(self.dict, hash)
        dict_prefetch_block(self.dict, hash)
        return dict_set(&self.pool, self.dict, hash, data, len(data), value, len(value))

    def get(self, bytes data not None):
        """The value (b"" in a set), or None."""
        cdef DictItem item
        cdef uint64_t hash = dict_hash(self.dict, data, len(data))
        if not dict_find(self.dict, hash, data, len(data), &item):
            return None
        return pair(&item)[1] or b""

    def remove(self, bytes data not None):
        """True if it was there."""
        cdef uint64_t hash = dict_hash(self.dict, data, len(data))
        return dict_remove(&self.pool, self.dict, hash, data, len(data))

    def pop_random(self, uint64_t random):
        """Remove a random member with the bytes of the item itself, as SPOP does."""
        cdef DictItem item
        dict_random(self.dict, random, &item)
        result = pair(&item)
        dict_remove(&self.pool, self.dict, dict_hash(self.dict, item.data, item.length),
                    item.data, item.length)
        return result

    def random(self, uint64_t random):
        """A random (member, value)."""
        cdef DictItem item
        if self.dict.count == 0:
            raise IndexError("the dict is empty")
        dict_random(self.dict, random, &item)
        return pair(&item)

    def items(self):
        """All (member, value); the value is None in a set."""
        cdef DictIterator iterator
        cdef DictItem item
        cdef list found = []
        memset(&iterator, 0, sizeof(iterator))
        while dict_next(self.dict, &iterator, &item):
            found.append(pair(&item))
        return found

    def scan(self, uint64_t cursor):
        """(next cursor, [(member, value), ...])"""
        cdef list found = []
        cursor = dict_scan(self.dict, cursor, collect, <void *>found)
        return cursor, found

    def common(self, DictProbe other not None, limit=0):
        """The members that `other` has too, but at most `limit` unless that is 0."""
        cdef tuple context = ([], limit)
        dict_intersect(self.dict, other.dict, <void *>context, collect_some)
        return context[0]

    def copy(self):
        """Another dict with the same members."""
        cdef DictProbe copy = DictProbe(
            self.dict.kind == DICT_HASH, grow_at=self.rules.grow_at,
            shrink_at=self.rules.shrink_at, inline_max=self.rules.inline_max,
            seed=(self.rules.seed[0], self.rules.seed[1]))
        dict_free(&copy.pool, copy.dict)
        copy.dict = dict_copy(&copy.pool, self.dict)
        copy.dict.rules = &copy.rules
        return copy

    def keep_only(self, set wanted not None):
        """Replace a set by its filtered copy."""
        cdef Dict *kept = dict_filter(&self.pool, self.dict, <void *>wanted, is_wanted)
        dict_free(&self.pool, self.dict)
        self.dict = kept

    def free_detached(self):
        """Free as a helper thread does, cut off from the pool; the dict is new and empty then."""
        cdef Pool detached
        cdef Dict *dict = self.dict
        cdef DictKind kind = <DictKind>dict.kind
        detached.bytes = 0
        detached.total = NULL
        detached.node_hook = NULL
        self.pool.bytes -= dict_footprint(dict)
        self.total -= dict_footprint(dict)
        with nogil:
            dict_free(&detached, dict)
        self.dict = dict_new(&self.pool, &self.rules, kind)

    def check(self):
        """Every invariant. O(n). AssertionError."""
        dict_check(self.dict)
        assert self.pool.bytes == self.dict.bytes, "the pool and the dict disagree"
        assert self.total == self.pool.bytes
