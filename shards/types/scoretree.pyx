"""The tree of large sorted sets; the contract and layout are in scoretree.pxd.

A search bisects the scores without branches, and compares members only where scores repeat.
Leaves are level 0, and the pages above them level 1.
"""

from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy, memmove

from protocol.native cimport DEBUG, compare_bytes, fatal, unlikely
from shards.memory.allocation cimport (
    Pool, before_node, malloc_usable_size, pool_alloc, pool_free, pool_resize,
)
from shards.memory.prefetching cimport prefetch_lines
from shards.types.dict cimport (
    DICT_REFERENCES, DictRules, dict_copy, dict_free, dict_new, dict_relocate, dict_rules_default,
)
from shards.types.edits cimport EDIT_RANKS, before_member, before_range
from shards.types.scoreleaf cimport (
    LEAF_BYTES, Leaf, Record, Scored, leaf_check, leaf_copy, leaf_empty, leaf_free_far, leaf_insert,
    leaf_joined, leaf_member, leaf_of, leaf_part, leaf_relocate, leaf_remove, leaf_score, name_tag,
    record_new, record_take, stored_member,
)
from shards.types.scorenames cimport (
    names_add, names_add_all, names_check, names_move, names_move_all, names_remove, names_renumber,
)

cdef enum:
    ROOT_CAPACITY_MIN = 4
    IDS_MIN = 3
    IDS_PER_LEAF_MAX = 16       # beyond that, the leaves are renumbered
    PAGE_LINES = 16             # the cache lines of a page, without its children
    LEAF_HEAD_LINES = 9         # half of a typical leaf
    RELOCATED_AT_ONCE = 16      # leaves, and as many buckets

cdef enum Edge:                 # where the entry that has filled a leaf was inserted
    MIDDLE
    BEFORE_ALL
    AFTER_ALL

cdef struct Key:
    double score
    const char *member
    size_t length

cdef struct Entry:              # of a page
    double score
    uint32_t first_leaf
    uint32_t count
    Page *child                 # NULL above a leaf

cdef struct Path:               # by level
    uint32_t leaf
    Page *pages[HEIGHT_MAX]
    uint32_t places[HEIGHT_MAX]


cdef void zset_rules_default(DictRules *rules, const uint64_t *seed) noexcept nogil:
    """References are small, so a bucket takes many to spread the cost of its allocation."""
    dict_rules_default(rules, seed)
    rules.grow_at = 24
    rules.shrink_at = 10


# Pages

cdef inline double *page_scores(const Page *page) noexcept nogil:
    return <double *><void *>(page + 1)


cdef inline uint32_t *page_leaves(const Page *page) noexcept nogil:
    return <uint32_t *><void *>(page_scores(page) + page.capacity)


cdef inline uint32_t *page_counts(const Page *page) noexcept nogil:
    return page_leaves(page) + page.capacity


cdef inline Page **page_children(const Page *page) noexcept nogil:
    return <Page **><void *>(page_counts(page) + page.capacity)


cdef inline size_t page_bytes(uint32_t capacity, uint32_t level) noexcept nogil:
    cdef size_t entry = sizeof(double) + 2 * sizeof(uint32_t) + (sizeof(Page *) if level > 1 else 0)
    return sizeof(Page) + capacity * entry


cdef Page *page_new(Pool *pool, uint32_t capacity, uint32_t level) noexcept nogil:
    cdef Page *page = <Page *>pool_alloc(pool, page_bytes(capacity, level))
    page.count, page.capacity = 0, capacity
    return page


cdef inline uint32_t members_before(const Page *page, uint32_t place) noexcept nogil:
    cdef const uint32_t *counts = page_counts(page)
    cdef uint32_t i, members = 0
    for i in range(place):
        members += counts[i]
    return members


cdef void copy_entries(Page *target, uint32_t at, const Page *source, uint32_t first,
                       uint32_t level) noexcept nogil:
    """Replace the entries from `at` on by those of `source`, which may be the same page."""
    cdef uint32_t count = source.count - first
    memmove(page_scores(target) + at, page_scores(source) + first, count * sizeof(double))
    memmove(page_leaves(target) + at, page_leaves(source) + first, count * sizeof(uint32_t))
    memmove(page_counts(target) + at, page_counts(source) + first, count * sizeof(uint32_t))
    if level > 1:
        memmove(page_children(target) + at, page_children(source) + first, count * sizeof(Page *))
    target.count = at + count


cdef void insert_entry(Page *page, uint32_t level, uint32_t place, Entry entry) noexcept nogil:
    copy_entries(page, place + 1, page, place, level)
    page_scores(page)[place] = entry.score
    page_leaves(page)[place] = entry.first_leaf
    page_counts(page)[place] = entry.count
    if level > 1:
        page_children(page)[place] = entry.child


cdef inline void remove_entry(Page *page, uint32_t level, uint32_t place) noexcept nogil:
    copy_entries(page, place, page, place + 1, level)


cdef inline Entry entry_of_leaf(const Leaf *leaf) noexcept nogil:
    return Entry(leaf_score(leaf, 0), leaf.id, leaf.count, NULL)


cdef inline Entry entry_of_page(Page *page) noexcept nogil:
    return Entry(page_scores(page)[0], page_leaves(page)[0], members_before(page, page.count), page)


# Leaves and their IDs

cdef void resize_table(Pool *pool, Zset *zset, uint32_t first_unused, uint32_t ids) noexcept nogil:
    """All IDs before `first_unused` are in use."""
    cdef size_t id
    zset.leaves = <Leaf **>pool_resize(pool, zset.leaves, ids * sizeof(Leaf *))
    zset.ids, zset.unused_id = ids, first_unused
    for id in range(first_unused, ids):
        zset.leaves[id] = <Leaf *>((id + 1) % ids << 1 | 1)


cdef uint32_t take_id(Pool *pool, Zset *zset) noexcept nogil:
    if zset.unused_id == 0:
        resize_table(pool, zset, zset.ids, zset.ids + zset.ids // 2 + 2)
    cdef uint32_t id = zset.unused_id
    zset.unused_id = <uint32_t>(<size_t>zset.leaves[id] >> 1)
    zset.leaf_count += 1
    return id


cdef void release_id(Zset *zset, uint32_t id) noexcept nogil:
    zset.leaves[id] = <Leaf *>(<size_t>zset.unused_id << 1 | 1)
    zset.unused_id = id
    zset.leaf_count -= 1


cdef void link(Zset *zset, uint32_t left, uint32_t right) noexcept nogil:
    """Make two leaves neighbours. 0 is the end of the set."""
    if left:
        zset.leaves[left].next = right
    else:
        zset.first = right
    if right:
        zset.leaves[right].previous = left
    else:
        zset.last = left


cdef void renumber_page(Leaf **leaves, Page *page, uint32_t level) noexcept nogil:
    cdef uint32_t i
    for i in range(page.count):
        page_leaves(page)[i] = leaves[page_leaves(page)[i]].id
        if level > 1:
            renumber_page(leaves, page_children(page)[i], level - 1)


cdef void renumber(Pool *pool, Zset *zset) noexcept nogil:
    """Shrink the table of leaves. O(n)"""
    cdef Leaf **old = zset.leaves
    cdef Leaf *leaf = old[zset.first]
    cdef uint32_t id
    zset.leaves = <Leaf **>pool_alloc(pool, (zset.leaf_count + IDS_MIN) * sizeof(Leaf *))
    zset.leaves[0] = NULL
    resize_table(pool, zset, zset.leaf_count + 1, zset.leaf_count + IDS_MIN)
    for id in range(1, zset.leaf_count + 1):
        zset.leaves[id], leaf.id = leaf, id
        leaf = old[leaf.next]
        link(zset, id - 1, id)
    link(zset, zset.leaf_count, 0)
    names_renumber(zset.members, old)
    if zset.height:
        renumber_page(old, zset.root, zset.height)
    pool_free(pool, old)


# Searches

cdef inline double score_at(const Page *page, const Leaf *leaf, uint32_t place) noexcept nogil:
    """In searches, either `page` or `leaf` is NULL, and they are compiled for each case."""
    return leaf_score(leaf, place) if page == NULL else page_scores(page)[place]


cdef inline uint32_t place_of_score(const Page *page, const Leaf *leaf, uint32_t place,
                                    double score, bint behind) noexcept nogil:
    """The first place from `place` on with this score or a higher one; `behind`: a higher one."""
    cdef uint32_t half, left = (leaf.count if page == NULL else page.count) - place
    cdef double other
    if left == 0:
        return place
    while left > 1:
        half = left >> 1
        other = score_at(page, leaf, place + half - 1)
        place += half * <uint32_t>(other <= score if behind else other < score)
        left -= half
    other = score_at(page, leaf, place)
    return place + <uint32_t>(other <= score if behind else other < score)


cdef inline bint is_after(const Leaf *leaf, uint32_t place, const Key *key) noexcept nogil:
    cdef size_t n = 0
    cdef const char *member = leaf_member(leaf, place, &n)
    return compare_bytes(member, n, key.member, key.length) > 0


cdef inline uint32_t place_after(const Zset *zset, const Page *page, const Leaf *leaf,
                                 uint32_t first, const Key *key) noexcept nogil:
    """The first place from `first` on whose entry comes after the key."""
    cdef uint32_t middle, high = place_of_score(page, leaf, first, key.score, True)
    if high == first or score_at(page, leaf, high - 1) != key.score:
        return high
    cdef uint32_t low = place_of_score(page, leaf, first, key.score, False)
    while low < high:
        middle = (low + high) >> 1
        if (is_after(leaf, middle, key) if page == NULL
                else is_after(zset.leaves[page_leaves(page)[middle]], 0, key)):
            high = middle
        else:
            low = middle + 1
    return low


cdef inline void prefetch_child(const Zset *zset, const Page *page, uint32_t leaf) noexcept nogil:
    """Fetch a page or, if that is NULL, a leaf. A search would wait for one line after another."""
    if page != NULL:
        prefetch_lines(page, PAGE_LINES)
    else:
        prefetch_lines(zset.leaves[leaf], LEAF_HEAD_LINES)


cdef inline Page *descend(Path *path, Page *page, uint32_t level, uint32_t place) noexcept nogil:
    """Take the child at `place`. Returns NULL if that is a leaf."""
    path.pages[level], path.places[level] = page, place
    path.leaf = page_leaves(page)[place]
    return page_children(page)[place] if level > 1 else NULL


cdef void find_leaf(const Zset *zset, const Key *key, uint32_t id, Path *path) noexcept nogil:
    """Find the last leaf that does not begin after the key. `id` is its ID if known, or 0."""
    cdef Page *page = zset.root
    cdef uint32_t place, level = zset.height
    path.leaf = zset.first
    while level:
        if level == 1 and id:
            place = 0
            while page_leaves(page)[place] != id:
                place += 1
        else:
            place = place_after(zset, page, NULL, 1, key) - 1
        page = descend(path, page, level, place)
        level -= 1
        prefetch_child(zset, page, path.leaf)


cdef void find_place(const Zset *zset, const Key *key, Path *path) noexcept nogil:
    path.places[0] = place_after(zset, NULL, zset.leaves[path.leaf], 0, key)


cdef inline void find_outer_leaf(const Zset *zset, bint is_last, Path *path) noexcept nogil:
    cdef Page *page = zset.root
    cdef uint32_t level = zset.height
    path.leaf = zset.first
    while level:
        page = descend(path, page, level, page.count - 1 if is_last else 0)
        level -= 1


cdef void find_cursor(const Zset *zset, const ZsetCursor *cursor, Path *path) noexcept nogil:
    cdef uint32_t id = cursor.leaf.id
    cdef Key key
    if id == zset.first or id == zset.last:
        find_outer_leaf(zset, id == zset.last, path)
    else:
        key.score, key.member = zcursor_score(cursor), zcursor_member(cursor, &key.length)
        find_leaf(zset, &key, id, path)
    path.places[0] = cursor.index


cdef void find_rank(const Zset *zset, uint64_t rank, Path *path) noexcept nogil:
    """There must be such a rank."""
    cdef Page *page = zset.root
    cdef const uint32_t *counts
    cdef uint32_t place, level = zset.height
    path.leaf = zset.first
    while level:
        counts, place = page_counts(page), 0
        while rank >= counts[place]:
            rank -= counts[place]
            place += 1
        page = descend(path, page, level, place)
        level -= 1
    path.places[0] = <uint32_t>rank
    prefetch_child(zset, NULL, path.leaf)


cdef inline uint64_t rank_of(const Zset *zset, const Path *path) noexcept nogil:
    cdef uint64_t rank = path.places[0]
    cdef uint32_t level
    for level in range(1, <uint32_t>zset.height + 1):
        rank += members_before(path.pages[level], path.places[level])
    return rank


cdef bint zset_is_below(const ZsetRange *range, const Leaf *leaf, uint32_t place) noexcept nogil:
    cdef size_t n = 0
    if range.by == BY_SCORE:
        if range.min_exclusive:
            return leaf_score(leaf, place) <= range.min_score
        return leaf_score(leaf, place) < range.min_score
    if range.min_infinite:
        return range.min_infinite > 0
    cdef const char *member = leaf_member(leaf, place, &n)
    cdef int order = compare_bytes(member, n, range.min_member, range.min_length)
    return order < 0 or (order == 0 and range.min_exclusive)


cdef bint zset_is_above(const ZsetRange *range, const Leaf *leaf, uint32_t place) noexcept nogil:
    cdef size_t n = 0
    if range.by == BY_SCORE:
        if range.max_exclusive:
            return leaf_score(leaf, place) >= range.max_score
        return leaf_score(leaf, place) > range.max_score
    if range.max_infinite:
        return range.max_infinite < 0
    cdef const char *member = leaf_member(leaf, place, &n)
    cdef int order = compare_bytes(member, n, range.max_member, range.max_length)
    return order > 0 or (order == 0 and range.max_exclusive)


cdef inline uint32_t place_of_end(const Zset *zset, const Page *page, const Leaf *leaf,
                                  uint32_t low, const ZsetRange *range, bint end) noexcept nogil:
    """From `low` on, the first entry that is not below a range; for its end, that is above it."""
    cdef uint32_t middle, at, high = leaf.count if page == NULL else page.count
    if range.by == BY_SCORE:
        if end:
            return place_of_score(page, leaf, low, range.max_score, not range.max_exclusive)
        return place_of_score(page, leaf, low, range.min_score, range.min_exclusive)
    while low < high:
        at = middle = (low + high) >> 1
        if page != NULL:
            leaf, at = zset.leaves[page_leaves(page)[middle]], 0
        if not zset_is_above(range, leaf, at) if end else zset_is_below(range, leaf, at):
            low = middle + 1
        else:
            high = middle
    return low


cdef void find_end(const Zset *zset, const ZsetRange *range, bint end, Path *path) noexcept nogil:
    """Find the first member that is not below a range or, for its end, that is above it.

    The place may be after the last of a leaf.
    """
    cdef Page *page = zset.root
    cdef uint32_t level = zset.height
    path.leaf = zset.first
    while level:
        page = descend(path, page, level, place_of_end(zset, page, NULL, 1, range, end) - 1)
        level -= 1
        prefetch_child(zset, page, path.leaf)
    path.places[0] = place_of_end(zset, NULL, zset.leaves[path.leaf], 0, range, end)


cdef uint64_t rank_of_end(const Zset *zset, const ZsetRange *range, bint end) noexcept nogil:
    cdef Path path
    find_end(zset, range, end, &path)
    return rank_of(zset, &path)


cdef uint64_t zset_rank(const Zset *zset, const ZsetCursor *cursor) noexcept nogil:
    cdef Path path
    find_cursor(zset, cursor, &path)
    return rank_of(zset, &path)


cdef bint zset_seek_rank(const Zset *zset, uint64_t rank, ZsetCursor *cursor) noexcept nogil:
    cdef Path path
    cursor[0] = ZsetCursor(NULL, 0, zset.leaves)
    if rank >= zset_count(zset):
        return False
    if rank == 0 or rank + 1 == zset_count(zset):
        return zcursor_enter(cursor, zset.last if rank else zset.first, rank != 0)
    find_rank(zset, rank, &path)
    cursor.leaf, cursor.index = zset.leaves[path.leaf], path.places[0]
    return True


cdef bint zset_seek_range(const Zset *zset, const ZsetRange *range, bint backwards,
                          ZsetCursor *cursor) noexcept nogil:
    cdef Path path
    cdef bint found
    find_end(zset, range, backwards, &path)
    cursor[0] = ZsetCursor(zset.leaves[path.leaf], path.places[0], zset.leaves)
    if backwards:
        found = zcursor_previous(cursor) and not zset_is_below(range, cursor.leaf, cursor.index)
    else:
        found = cursor.index < cursor.leaf.count or zcursor_enter(cursor, cursor.leaf.next, False)
        found = found and not zset_is_above(range, cursor.leaf, cursor.index)
    if not found:
        cursor.leaf = NULL
    return found


cdef uint64_t zset_count_below(const Zset *zset, const ZsetRange *range) noexcept nogil:
    return rank_of_end(zset, range, False)


cdef uint64_t zset_count_range(const Zset *zset, const ZsetRange *range) noexcept nogil:
    cdef uint64_t below = rank_of_end(zset, range, False), end = rank_of_end(zset, range, True)
    return end - below if end > below else 0


# Inserting

cdef inline void correct_firsts(const Zset *zset, Path *path) noexcept nogil:
    """Update the pages above the path's leaf, after its ID or its first entry has changed."""
    cdef double score = leaf_score(zset.leaves[path.leaf], 0)
    cdef uint32_t level
    for level in range(1, <uint32_t>zset.height + 1):
        page_scores(path.pages[level])[path.places[level]] = score
        page_leaves(path.pages[level])[path.places[level]] = path.leaf
        if path.places[level]:
            break


cdef inline void add_to_counts(const Zset *zset, Path *path, int change) noexcept nogil:
    cdef uint32_t level
    for level in range(1, <uint32_t>zset.height + 1):
        page_counts(path.pages[level])[path.places[level]] += <uint32_t>change


cdef inline uint32_t kept_in_split(uint32_t count, Edge edge) noexcept nogil:
    return count >> 1 if edge == MIDDLE else 1 if edge == BEFORE_ALL else count - 1


cdef void add_sibling(Pool *pool, Zset *zset, Path *path, Entry left, Entry right,
                      Edge edge) noexcept nogil:
    """Tell the pages that the path's leaf has become two, and split those that get too large."""
    cdef uint32_t level, kept, capacity = <uint32_t>zset.capacity + 1
    cdef Page *page
    cdef Page *other
    for level in range(1, <uint32_t>zset.height + 1):
        page = path.pages[level]
        if page.count == page.capacity:     # only the root can be too small
            zset.root = page_new(pool, min(2 * page.capacity, capacity), level)
            copy_entries(zset.root, 0, page, 0, level)
            pool_free(pool, page)
            page = zset.root
        page_counts(page)[path.places[level]] = left.count
        insert_entry(page, level, path.places[level] + 1, right)
        if page.count < capacity:
            return
        other, kept = page_new(pool, capacity, level), kept_in_split(page.count, edge)
        copy_entries(other, 0, page, kept, level)
        page.count = kept
        left, right = entry_of_page(page), entry_of_page(other)
    zset.height += 1
    if unlikely(zset.height == HEIGHT_MAX):
        fatal("a sorted set's tree is too high")
    zset.root = page_new(pool, ROOT_CAPACITY_MIN, zset.height)
    insert_entry(zset.root, zset.height, 0, left)
    insert_entry(zset.root, zset.height, 1, right)


cdef void split_leaf(Pool *pool, Zset *zset, Path *path) noexcept nogil:
    """The smaller part gets the new ID, because its members must be reindexed."""
    cdef Leaf *leaf = zset.leaves[path.leaf]
    cdef Edge edge = MIDDLE
    if path.places[0] == 0 and leaf.previous == 0:
        edge = BEFORE_ALL
    elif path.places[0] + 1 == leaf.count and leaf.next == 0:
        edge = AFTER_ALL
    cdef uint32_t kept = kept_in_split(leaf.count, edge)
    cdef Leaf *left = leaf_part(pool, leaf, 0, kept)
    cdef Leaf *right = leaf_part(pool, leaf, kept, leaf.count - kept)
    cdef Leaf *smaller = left if left.count < right.count else right
    smaller.id = take_id(pool, zset)
    zset.leaves[left.id], zset.leaves[right.id] = left, right
    link(zset, leaf.previous, left.id)
    link(zset, left.id, right.id)
    link(zset, right.id, leaf.next)
    if zset_count(zset):    # a bulk load has no index yet
        names_move_all(zset.members, smaller, leaf.id, smaller.id)
    pool_free(pool, leaf)
    path.leaf = left.id
    correct_firsts(zset, path)
    add_sibling(pool, zset, path, entry_of_leaf(left), entry_of_leaf(right), edge)


cdef inline void insert_at(Pool *pool, Zset *zset, Path *path, const Record *record,
                           bint more_follow) noexcept nogil:
    """The caller must index the member, and then call `split_if_full`."""
    if DEBUG and record.score != record.score:
        fatal("a score is not a number")
    before_node(pool, zset, zset.leaves[path.leaf])
    zset.leaves[path.leaf] = leaf_insert(
        pool, zset.leaves[path.leaf], path.places[0], record, more_follow)
    add_to_counts(zset, path, 1)
    if path.places[0] == 0:
        correct_firsts(zset, path)


cdef inline void split_if_full(Pool *pool, Zset *zset, Path *path) noexcept nogil:
    cdef const Leaf *leaf = zset.leaves[path.leaf]
    if unlikely(leaf.count > zset.capacity or leaf.used > LEAF_BYTES):
        split_leaf(pool, zset, path)


cdef void zset_append(Pool *pool, Zset *zset, double score, const char *member,
                      size_t n) noexcept nogil:
    cdef uint64_t before = pool.bytes
    cdef Record record
    cdef Path path
    record_new(pool, &record, score, 0, member, n)
    find_outer_leaf(zset, True, &path)
    path.places[0] = zset.leaves[path.leaf].count
    insert_at(pool, zset, &path, &record, True)
    split_if_full(pool, zset, &path)
    zset.bytes += pool.bytes - before


cdef void zset_trim(Pool *pool, Zset *zset) noexcept nogil:
    cdef uint64_t before = pool.bytes
    cdef Leaf *leaf
    cdef uint32_t i
    for i in range(1 if zset.first == zset.last else 2):
        leaf = zset.leaves[zset.last if i else zset.first]
        zset.leaves[leaf.id] = leaf_part(pool, leaf, 0, leaf.count)
        pool_free(pool, leaf)
    zset.bytes += pool.bytes - before


cdef void zset_index(Pool *pool, Zset *zset) noexcept nogil:
    zset_trim(pool, zset)
    cdef uint64_t before = pool.bytes
    cdef const Leaf *last = zset.leaves[zset.last]
    cdef size_t count = members_before(zset.root, zset.root.count) if zset.height else last.count
    names_add_all(pool, zset.members, zset.leaves, zset.leaves[zset.first], NULL, count)
    zset.bytes += pool.bytes - before


cdef void append_leaf(Pool *pool, Zset *zset, Leaf *leaf) noexcept nogil:
    """Put a new leaf after the last one, or in its place if the set is empty."""
    cdef Leaf *last = zset.leaves[zset.last]
    cdef Path path
    if last.count == 0:
        leaf.id = last.id
        zset.leaves[leaf.id] = leaf
        pool_free(pool, last)
        return
    find_outer_leaf(zset, True, &path)
    leaf.id = take_id(pool, zset)
    zset.leaves[leaf.id] = leaf
    link(zset, last.id, leaf.id)
    link(zset, leaf.id, 0)
    add_to_counts(zset, &path, leaf.count)
    add_sibling(pool, zset, &path, entry_of_leaf(last), entry_of_leaf(leaf), AFTER_ALL)


cdef void zset_fill(Pool *pool, Zset *zset, const Scored *members, size_t count) noexcept nogil:
    cdef uint64_t before = pool.bytes
    cdef size_t done = 0
    cdef Leaf *leaf
    if unlikely(count > <uint32_t>-1):
        fatal("a sorted set has too many members")
    while done < count:
        leaf = leaf_of(pool, members + done, <uint32_t>min(count - done, <size_t>zset.capacity))
        append_leaf(pool, zset, leaf)
        done += leaf.count
    names_add_all(pool, zset.members, zset.leaves, zset.leaves[zset.first], members, count)
    zset.bytes += pool.bytes - before


cdef void zset_insert(Pool *pool, Zset *zset, uint64_t hash, double score, const char *member,
                      size_t n, bint more_follow) noexcept nogil:
    cdef Key key = Key(score, member, n)
    cdef const Leaf *last = zset.leaves[zset.last]
    cdef Record record
    cdef Path path
    if unlikely(zset_count(zset) == <uint32_t>-1):
        fatal("a sorted set has too many members")
    before_member(pool, zset, member, n)
    cdef uint64_t before = pool.bytes
    if last.count and leaf_score(last, 0) < score:      # as with timestamps
        find_outer_leaf(zset, True, &path)
    else:
        find_leaf(zset, &key, 0, &path)
    record_new(pool, &record, score, name_tag(hash), member, n)
    find_place(zset, &key, &path)
    insert_at(pool, zset, &path, &record, more_follow and path.leaf in (zset.first, zset.last))
    names_add(pool, zset.members, zset.leaves, hash, path.leaf)
    split_if_full(pool, zset, &path)
    zset.bytes += pool.bytes - before


# Removing

cdef inline bint fits_in_one(uint32_t size, uint32_t limit) noexcept nogil:
    return size * 4 <= limit * 3


cdef bint join_leaves(Pool *pool, Zset *zset, Page *parent, uint32_t place) noexcept nogil:
    """Join the leaves at `place` and after it, if they are small enough. The larger one's ID stays.
    """
    cdef uint32_t *counts = page_counts(parent) + place
    if place + 1 >= parent.count or not fits_in_one(counts[0] + counts[1], zset.capacity):
        return False
    cdef Leaf *left = zset.leaves[page_leaves(parent)[place]]
    cdef Leaf *right = zset.leaves[left.next]
    if not fits_in_one(<uint32_t>left.used + right.used, LEAF_BYTES):
        return False
    before_node(pool, zset, left)
    before_node(pool, zset, right)
    cdef Leaf *joined = leaf_joined(pool, left, right)
    cdef const Leaf *smaller = left if left.count < right.count else right
    joined.id = right.id if smaller == left else left.id
    names_move_all(zset.members, smaller, smaller.id, joined.id)
    release_id(zset, smaller.id)
    zset.leaves[joined.id] = joined
    link(zset, left.previous, joined.id)
    link(zset, joined.id, right.next)
    page_leaves(parent)[place], counts[0] = joined.id, joined.count
    remove_entry(parent, 1, place + 1)
    pool_free(pool, left)
    pool_free(pool, right)
    return True


cdef bint join_pages(Pool *pool, Zset *zset, Page *parent, uint32_t place,
                     uint32_t level) noexcept nogil:
    """Join the pages at `place` and after it, which are on `level`, if they are small enough."""
    if place + 1 >= parent.count:
        return False
    cdef Page *left = page_children(parent)[place]
    cdef Page *right = page_children(parent)[place + 1]
    if not fits_in_one(left.count + right.count, zset.capacity):
        return False
    copy_entries(left, left.count, right, 0, level)
    page_counts(parent)[place] += page_counts(parent)[place + 1]
    remove_entry(parent, level + 1, place + 1)
    pool_free(pool, right)
    return True


cdef void prune(Pool *pool, Zset *zset, Path *path) noexcept nogil:
    """Free or join the path's pages, after the lowest one has lost an entry."""
    cdef uint32_t level, place
    cdef Page *page
    cdef Page *parent
    for level in range(1, zset.height):
        page, parent, place = path.pages[level], path.pages[level + 1], path.places[level + 1]
        if page.count == 0:
            pool_free(pool, page)
            remove_entry(parent, level + 1, place)
            continue
        page_scores(parent)[place] = page_scores(page)[0]
        page_leaves(parent)[place] = page_leaves(page)[0]
        if page.count * 2 <= zset.capacity and not join_pages(pool, zset, parent, place, level):
            if place:
                join_pages(pool, zset, parent, place - 1, level)
    while zset.height and zset.root.count == 1:
        page = zset.root
        zset.root = page_children(page)[0] if zset.height > 1 else NULL
        zset.height -= 1
        pool_free(pool, page)


cdef bint remove_at(Pool *pool, Zset *zset, Path *path, uint32_t count) noexcept nogil:
    """Remove entries of the path's leaf, which the caller has announced with `before_node`.

    Returns whether a leaf has gone, which invalidates all paths.
    """
    cdef Leaf *leaf = leaf_remove(pool, zset.leaves[path.leaf], path.places[0], count)
    zset.leaves[path.leaf] = leaf
    if zset.height == 0:
        return False
    add_to_counts(zset, path, -<int>count)
    cdef uint32_t place = path.places[1]
    if leaf.count == 0:
        link(zset, leaf.previous, leaf.next)
        release_id(zset, leaf.id)
        pool_free(pool, leaf)
        remove_entry(path.pages[1], 1, place)
    else:
        if path.places[0] == 0:
            correct_firsts(zset, path)
        if leaf.count * 2 > zset.capacity or leaf.used * 2 > LEAF_BYTES or not (
                join_leaves(pool, zset, path.pages[1], place)
                or (place and join_leaves(pool, zset, path.pages[1], place - 1))):
            return False
    prune(pool, zset, path)
    return True


cdef void delete_at(Pool *pool, Zset *zset, Path *path, uint32_t count) noexcept nogil:
    cdef const Leaf *leaf = zset.leaves[path.leaf]
    before_node(pool, zset, leaf)
    cdef uint64_t before = pool.bytes
    names_remove(pool, zset.members, leaf, path.places[0], count)
    leaf_free_far(pool, leaf, path.places[0], count)
    if remove_at(pool, zset, path, count) and zset.ids // IDS_PER_LEAF_MAX > zset.leaf_count:
        renumber(pool, zset)
    zset.bytes += pool.bytes - before


cdef void zset_remove(Pool *pool, Zset *zset, const ZsetCursor *cursor) noexcept nogil:
    cdef size_t n = 0
    cdef const char *member = zcursor_member(cursor, &n)
    cdef Path path
    before_member(pool, zset, member, n)
    find_cursor(zset, cursor, &path)
    delete_at(pool, zset, &path, 1)


cdef uint64_t zset_remove_range(Pool *pool, Zset *zset, const ZsetRange *range) noexcept nogil:
    cdef uint64_t below = rank_of_end(zset, range, False), end = rank_of_end(zset, range, True)
    return zset_remove_ranks(pool, zset, below, end - 1) if end > below else 0


cdef uint64_t zset_remove_ranks(Pool *pool, Zset *zset, uint64_t first,
                                uint64_t last) noexcept nogil:
    cdef Path path
    cdef uint32_t count
    if first >= zset_count(zset) or first > last:
        return 0
    last = min(last, zset_count(zset) - 1)
    cdef uint64_t left = last - first + 1
    before_range(pool, zset, EDIT_RANKS, first, left)
    while left:
        find_rank(zset, first, &path)
        count = <uint32_t>min(left, <uint64_t>(zset.leaves[path.leaf].count - path.places[0]))
        delete_at(pool, zset, &path, count)
        left -= count
    return last - first + 1


cdef void zset_update(Pool *pool, Zset *zset, uint64_t hash, const ZsetCursor *cursor,
                      double score) noexcept nogil:
    cdef uint32_t old_id = cursor.leaf.id
    cdef Path source, target
    cdef Record record
    cdef Key key
    record_take(&record, cursor.leaf, cursor.index)
    key.member = stored_member(record.data, record.size, &key.length)
    key.score = record.score = score
    before_member(pool, zset, key.member, key.length)
    before_node(pool, zset, cursor.leaf)
    cdef uint64_t before = pool.bytes
    find_leaf(zset, &key, 0, &target)       # first, so that the leaf is fetched meanwhile
    find_cursor(zset, cursor, &source)
    if remove_at(pool, zset, &source, 1):
        find_leaf(zset, &key, 0, &target)
    find_place(zset, &key, &target)
    insert_at(pool, zset, &target, &record, False)
    if target.leaf != old_id:
        names_move(zset.members, hash, old_id, target.leaf)
    split_if_full(pool, zset, &target)
    zset.bytes += pool.bytes - before


# Whole sets

cdef Zset *zset_new(Pool *pool, const DictRules *rules) noexcept nogil:
    cdef uint64_t before = pool.bytes
    cdef Zset *zset = <Zset *>pool_alloc(pool, sizeof(Zset))
    zset.root, zset.height, zset.capacity = NULL, 0, PAGE_CAPACITY
    zset.leaves = <Leaf **>pool_alloc(pool, IDS_MIN * sizeof(Leaf *))
    resize_table(pool, zset, 2, IDS_MIN)
    zset.leaves[0], zset.leaves[1] = NULL, leaf_empty(pool)
    zset.leaves[1].id = zset.first = zset.last = zset.leaf_count = 1
    zset.members = dict_new(pool, rules, DICT_REFERENCES)
    zset.bytes = pool.bytes - before
    return zset


cdef void free_page(Pool *pool, Page *page, uint32_t level) noexcept nogil:
    cdef uint32_t i
    for i in range(page.count if level > 1 else 0):
        free_page(pool, page_children(page)[i], level - 1)
    pool_free(pool, page)


cdef void zset_free(Pool *pool, Zset *zset) noexcept nogil:
    cdef uint32_t id
    cdef Leaf *leaf
    for id in range(zset.ids):
        leaf = leaf_with_id(zset, id)
        if leaf != NULL:
            leaf_free_far(pool, leaf, 0, leaf.count)
            pool_free(pool, leaf)
    free_page(pool, zset.root, zset.height)
    dict_free(pool, zset.members)
    pool_free(pool, zset.leaves)
    pool_free(pool, zset)


cdef inline void *duplicate(Pool *pool, const void *block, size_t size) noexcept nogil:
    return memcpy(pool_alloc(pool, size), block, size)


cdef Page *copy_page(Pool *pool, const Page *page, uint32_t level) noexcept nogil:
    cdef Page *copy = <Page *>duplicate(pool, page, page_bytes(page.capacity, level))
    cdef uint32_t i
    for i in range(page.count if level > 1 else 0):
        page_children(copy)[i] = copy_page(pool, page_children(page)[i], level - 1)
    return copy


cdef Zset *zset_copy(Pool *pool, const Zset *zset) noexcept nogil:
    cdef uint64_t before = pool.bytes
    cdef Zset *copy = <Zset *>duplicate(pool, zset, sizeof(Zset))
    cdef uint32_t id
    copy.leaves = <Leaf **>duplicate(pool, zset.leaves, zset.ids * sizeof(Leaf *))
    for id in range(zset.ids):
        if leaf_with_id(zset, id) != NULL:
            copy.leaves[id] = leaf_copy(pool, zset.leaves[id])
    if zset.height:
        copy.root = copy_page(pool, zset.root, zset.height)
    copy.members = dict_copy(pool, zset.members)
    copy.bytes = pool.bytes - before
    return copy


cdef Leaf **list_leaves(const Zset *zset, const Page *page, uint32_t level,
                        Leaf **leaves) noexcept nogil:
    cdef uint32_t i = page.count
    while i:
        i -= 1
        if level > 1:
            leaves = list_leaves(zset, page_children(page)[i], level - 1, leaves)
        else:
            leaves[0] = zset.leaves[page_leaves(page)[i]]
            leaves += 1
    return leaves


cdef void zset_leaves(const Zset *zset, Leaf **leaves) noexcept nogil:
    leaves[0] = zset.leaves[zset.first]
    if zset.height:
        list_leaves(zset, zset.root, zset.height, leaves)


cdef void relocate_pages(Pool *pool, Zset *zset, const Leaf *leaf, DictMove move,
                         void *context) noexcept:
    """Move the pages that begin with this leaf."""
    cdef ZsetCursor cursor = ZsetCursor(<Leaf *>leaf, 0, zset.leaves)
    cdef uint32_t level = 1
    cdef Page **place
    cdef Path path
    find_cursor(zset, &cursor, &path)
    while level <= zset.height and path.places[level] == 0:
        place = &zset.root
        if level < zset.height:
            place = page_children(path.pages[level + 1]) + path.places[level + 1]
        place[0] = <Page *>move(context, pool, place[0], page_bytes(place[0].capacity, level))
        level += 1


cdef uint32_t zset_relocate(Pool *pool, Zset **address, uint32_t step, DictMove move,
                            void *context) noexcept:
    cdef uint64_t before = pool.bytes
    cdef Zset *zset = address[0]
    cdef uint32_t id, first = step * RELOCATED_AT_ONCE, end = first + RELOCATED_AT_ONCE
    if step == 0:
        zset = address[0] = <Zset *>move(context, pool, zset, sizeof(Zset))
        zset.leaves = <Leaf **>move(context, pool, zset.leaves, zset.ids * sizeof(Leaf *))
    for id in range(first, end):
        if leaf_with_id(zset, id) != NULL:
            zset.leaves[id] = leaf_relocate(pool, zset.leaves[id], move, context)
            relocate_pages(pool, zset, zset.leaves[id], move, context)
    zset.members = dict_relocate(pool, zset.members, first, end, move, context)
    zset.bytes += pool.bytes - before
    return step + 1 if end < max(zset.ids, zset.members.buckets) else 0


# Checks

cdef int require(bint holds, str what) except -1:
    if not holds:
        raise AssertionError(what)
    return 0


cdef struct Checked:
    uint32_t leaf               # the last one, or 0
    uint32_t leaf_count
    Key key                     # of the last member
    uint64_t count
    uint64_t bytes


cdef int check_leaf(const Zset *zset, uint32_t id, Checked *checked) except -1:
    cdef ZsetCursor cursor = ZsetCursor(leaf_with_id(zset, id), 0, zset.leaves)
    cdef const Leaf *leaf = cursor.leaf
    cdef double score
    require(leaf != NULL and leaf.id == id, "a leaf has the wrong ID")
    checked.bytes += leaf_check(leaf)
    require(leaf.count <= zset.capacity and (leaf.count or zset.height == 0),
            "a leaf is empty or too large")
    require(leaf.previous == checked.leaf, "a link back is wrong")
    require((zset.leaves[checked.leaf].next if checked.leaf else zset.first) == id,
            "a link is wrong")
    while cursor.index < leaf.count:
        score = zcursor_score(&cursor)
        require(score == score, "a score is not a number")
        require(checked.count == 0 or checked.key.score < score or (
            checked.key.score == score and is_after(leaf, cursor.index, &checked.key)),
            "the order is wrong")
        checked.key.score, checked.key.member = score, zcursor_member(&cursor, &checked.key.length)
        require(zset_rank(zset, &cursor) == checked.count, "a rank is wrong")
        checked.count += 1
        cursor.index += 1
    checked.leaf = id
    checked.leaf_count += 1
    return 0


cdef int check_page(const Zset *zset, const Page *page, uint32_t level,
                    Checked *checked) except -1:
    cdef uint32_t i, id
    cdef uint64_t before
    require((2 if page == zset.root else 1) <= page.count <= min(page.capacity, zset.capacity),
            "a page has too few or too many entries")
    require(page.capacity == <uint32_t>zset.capacity + 1 or page == zset.root,
            "a page is too small")
    require(page_bytes(page.capacity, level) <= malloc_usable_size(page),
            "a page exceeds its allocation")
    checked.bytes += malloc_usable_size(page)
    for i in range(page.count):
        id, before = page_leaves(page)[i], checked.count
        require(leaf_with_id(zset, id) != NULL and zset.leaves[id].previous == checked.leaf
                and leaf_score(zset.leaves[id], 0) == page_scores(page)[i],
                "an entry is not the first of its child")
        if level > 1:
            check_page(zset, page_children(page)[i], level - 1, checked)
        else:
            check_leaf(zset, id, checked)
        require(checked.count - before == page_counts(page)[i], "a count is wrong")
    return 0


cdef int zset_check(const Zset *zset) except -1:
    cdef Checked checked = Checked(0, 0, Key(0, NULL, 0), 0, zset.members.bytes)
    cdef uint32_t unused = 0, id = zset.unused_id
    checked.bytes += malloc_usable_size(zset) + malloc_usable_size(zset.leaves)
    require((zset.root == NULL) == (zset.height == 0), "the root does not fit the height")
    if zset.height:
        check_page(zset, zset.root, zset.height, &checked)
    else:
        check_leaf(zset, zset.first, &checked)
    require(zset.last == checked.leaf and zset.leaves[zset.last].next == 0,
            "the last leaf is another one")
    while id and unused < zset.ids:
        require(id < zset.ids and leaf_with_id(zset, id) == NULL, "an unused ID is in use")
        id, unused = <uint32_t>(<size_t>zset.leaves[id] >> 1), unused + 1
    require(zset.leaves[0] == NULL and checked.leaf_count == zset.leaf_count
            and 1 + zset.leaf_count + unused == zset.ids, "the IDs are counted wrongly")
    names_check(zset.members, zset.leaves, zset.ids)
    require(checked.count == zset_count(zset), "the index and the tree differ in size")
    require(checked.bytes == zset.bytes, "the bytes are counted wrongly")
    return 0
