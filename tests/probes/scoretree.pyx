"""The native Zset for Python."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.memory.allocation cimport Pool, pool_alloc, pool_free
from shards.types.dict cimport DictRules, dict_hash
from shards.types.scoreleaf cimport Leaf, Scored, leaf_member, leaf_score
from shards.types.scoretree cimport (
    BY_LEX, BY_SCORE, PAGE_CAPACITY, Zset, ZsetCursor, ZsetRange, zcursor_next, zcursor_previous,
    zcursor_score, zset_append, zset_check, zset_copy, zset_count, zset_count_below,
    zset_count_range, zset_fill, zset_find, zset_footprint, zset_free, zset_index, zset_insert,
    zset_is_above, zset_is_below, zset_new, zset_rank, zset_relocate, zset_remove,
    zset_remove_range, zset_remove_ranks, zset_rules_default, zset_scan, zset_seek_first,
    zset_seek_last, zset_seek_range, zset_seek_rank, zset_trim, zset_update,
)


cdef object pair(const Leaf *leaf, uint32_t place):
    cdef size_t n
    cdef const char *member = leaf_member(leaf, place, &n)
    return PyBytes_FromStringAndSize(member, <Py_ssize_t>n), leaf_score(leaf, place)


cdef void collect(void *context, const Leaf *leaf, uint32_t place) noexcept with gil:
    (<list>context).append(pair(leaf, place))


cdef void *move(void *context, Pool *pool, void *block, size_t size) noexcept:
    cdef void *copy = memcpy(pool_alloc(pool, size), block, size)
    memset(block, 0xAA, size)
    pool_free(pool, block)
    return copy


cdef int parse_lex(bytes end, int8_t *infinite, bint *exclusive, const char **member,
                   size_t *n) except -1:
    infinite[0] = -1 if end == b"-" else 1 if end == b"+" else 0
    if infinite[0]:
        return 0
    if end[:1] not in (b"[", b"("):
        raise ValueError("not a lexicographical end of a range")
    exclusive[0] = end[:1] == b"("
    member[0] = <const char *>end + 1
    n[0] = len(end) - 1
    return 0


cdef int parse_range(object first, object last, ZsetRange *range) except -1:
    """Two ends as ZRANGEBYLEX has them, or two of (score, is it exclusive). They are borrowed."""
    memset(range, 0, sizeof(ZsetRange))
    if isinstance(first, bytes):
        range.by = BY_LEX
        parse_lex(first, &range.min_infinite, &range.min_exclusive, &range.min_member,
                  &range.min_length)
        parse_lex(last, &range.max_infinite, &range.max_exclusive, &range.max_member,
                  &range.max_length)
        return 0
    range.by = BY_SCORE
    range.min_score, range.min_exclusive = first
    range.max_score, range.max_exclusive = last
    return 0


cdef class ZsetProbe:
    """A Zset for Python, with thresholds of its own."""

    cdef Pool pool
    cdef uint64_t total
    cdef DictRules rules
    cdef Zset *zset             # owned

    def __cinit__(self, *, uint32_t grow_at=0, uint32_t shrink_at=0,
                  uint16_t capacity=PAGE_CAPACITY, seed=(1, 2)):
        cdef uint64_t[2] words = [seed[0], seed[1]]
        if not 4 <= capacity <= PAGE_CAPACITY:
            raise ValueError("no such capacity of pages")
        self.pool.total = &self.total
        zset_rules_default(&self.rules, words)
        if grow_at:
            self.rules.grow_at = grow_at
            self.rules.shrink_at = shrink_at
        self.zset = zset_new(&self.pool, &self.rules)
        self.zset.capacity = capacity

    def __dealloc__(self):
        if self.zset != NULL:
            zset_free(&self.pool, self.zset)

    def __len__(self):
        return <Py_ssize_t>zset_count(self.zset)

    cdef bint find(self, bytes member, ZsetCursor *cursor) noexcept:
        return zset_find(self.zset, dict_hash(self.zset.members, member, len(member)), member,
                         len(member), cursor)

    @property
    def used_memory(self):
        """What the pool has counted, which is the sorted set and nothing else."""
        return self.pool.bytes

    @property
    def footprint(self):
        return zset_footprint(self.zset)

    @property
    def height(self):
        """Levels of inner pages."""
        return self.zset.height

    @property
    def leaves(self):
        return self.zset.leaf_count

    def load(self, items):
        """Fill an empty set with (member, score) pairs that are in order."""
        cdef bytes member
        for member, score in items:
            zset_append(&self.pool, self.zset, score, member, len(member))
        zset_index(&self.pool, self.zset)

    def fill(self, list items):
        """As `load`, but in one step."""
        cdef Buffer members = Buffer(NULL, 0, 0)
        cdef Scored scored
        cdef bytes member
        for member, score in items:
            scored = Scored(
                member, len(member), score, dict_hash(self.zset.members, member, len(member)))
            buffer_append(&members, &scored, sizeof(scored))
        zset_fill(&self.pool, self.zset, <Scored *>members.data, len(items))
        buffer_free(&members)

    def relocate(self, uint32_t step):
        """Move some of its allocations, and return the next step or 0."""
        return zset_relocate(&self.pool, &self.zset, step, move, NULL)

    def set(self, bytes member not None, double score, bint more_follow=False):
        """Insert or give another score; True if it was not there."""
        cdef uint64_t hash = dict_hash(self.zset.members, member, len(member))
        cdef ZsetCursor cursor
        if self.find(member, &cursor):
            zset_update(&self.pool, self.zset, hash, &cursor, score)
            return False
        zset_insert(&self.pool, self.zset, hash, score, member, len(member), more_follow)
        return True

    def trim(self):
        zset_trim(&self.pool, self.zset)

    def remove(self, bytes member not None):
        """True if it was there."""
        cdef ZsetCursor cursor
        if not self.find(member, &cursor):
            return False
        zset_remove(&self.pool, self.zset, &cursor)
        return True

    def score(self, bytes member not None):
        cdef ZsetCursor cursor
        return zcursor_score(&cursor) if self.find(member, &cursor) else None

    def rank(self, bytes member not None):
        cdef ZsetCursor cursor
        return zset_rank(self.zset, &cursor) if self.find(member, &cursor) else None

    def items(self, uint64_t start=0, count=None, *, bint reverse=False):
        """(member, score) from a rank on; a rank from the end if it goes backwards."""
        cdef list found = []
        cdef uint64_t left = len(self) if count is None else count
        cdef ZsetCursor cursor
        cdef bint more
        if start < zset_count(self.zset) and reverse:
            start = zset_count(self.zset) - 1 - start
        more = zset_seek_rank(self.zset, start, &cursor)
        while more and left:
            found.append(pair(cursor.leaf, cursor.index))
            more = zcursor_previous(&cursor) if reverse else zcursor_next(&cursor)
            left -= 1
        return found

    def range(self, first, last, *, bint reverse=False):
        """What lies between two ends, see parse_range."""
        cdef ZsetRange range
        cdef list found = []
        cdef ZsetCursor cursor
        cdef bint more
        parse_range(first, last, &range)
        more = zset_seek_range(self.zset, &range, reverse, &cursor)
        while more:
            if (zset_is_below(&range, cursor.leaf, cursor.index) if reverse
                    else zset_is_above(&range, cursor.leaf, cursor.index)):
                break
            found.append(pair(cursor.leaf, cursor.index))
            more = zcursor_previous(&cursor) if reverse else zcursor_next(&cursor)
        return found

    def count(self, first, last):
        cdef ZsetRange range
        parse_range(first, last, &range)
        return zset_count_range(self.zset, &range)

    def count_below(self, first, last):
        cdef ZsetRange range
        parse_range(first, last, &range)
        return zset_count_below(self.zset, &range)

    def remove_range(self, first, last):
        cdef ZsetRange range
        parse_range(first, last, &range)
        return zset_remove_range(&self.pool, self.zset, &range)

    def remove_ranks(self, uint64_t first, uint64_t last):
        return zset_remove_ranks(&self.pool, self.zset, first, last)

    def pop(self, *, bint last=False):
        """Remove the first or last; (member, score) or None."""
        cdef ZsetCursor cursor
        if not (zset_seek_last(self.zset, &cursor) if last
                else zset_seek_first(self.zset, &cursor)):
            return None
        result = pair(cursor.leaf, cursor.index)
        zset_remove(&self.pool, self.zset, &cursor)
        return result

    def scan(self, uint64_t cursor):
        """(next cursor, [(member, score), ...])"""
        cdef list found = []
        cursor = zset_scan(self.zset, cursor, collect, <void *>found)
        return cursor, found

    def copy(self):
        """Another sorted set with the same members."""
        cdef ZsetProbe copy = ZsetProbe(
            grow_at=self.rules.grow_at, shrink_at=self.rules.shrink_at,
            capacity=self.zset.capacity, seed=(self.rules.seed[0], self.rules.seed[1]))
        zset_free(&copy.pool, copy.zset)
        copy.zset = zset_copy(&copy.pool, self.zset)
        copy.zset.members.rules = &copy.rules
        return copy

    def free_detached(self):
        """Free as a helper thread does, cut off from the pool; the set is new and empty then."""
        cdef Pool detached
        cdef Zset *zset = self.zset
        cdef uint16_t capacity = zset.capacity
        detached.bytes = 0
        detached.total = NULL
        detached.node_hook = NULL
        self.pool.bytes -= zset_footprint(zset)
        self.total -= zset_footprint(zset)
        with nogil:
            zset_free(&detached, zset)
        self.zset = zset_new(&self.pool, &self.rules)
        self.zset.capacity = capacity

    def check(self):
        """Every invariant. O(n log n). AssertionError."""
        zset_check(self.zset)
        assert self.pool.bytes == zset_footprint(self.zset), "the pool and the sorted set disagree"
        assert self.total == self.pool.bytes
