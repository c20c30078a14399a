"""The leaves of large sorted sets; the layout is in scoreleaf.pxd."""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memmove

from protocol.copying cimport copy_bytes
from protocol.native cimport load64, store64, unlikely
from shards.memory.allocation cimport Pool, malloc_usable_size, pool_alloc, pool_free

cdef extern from *:
    int leading_zeros "__builtin_clzll"(uint64_t) noexcept nogil
    int trailing_zeros "__builtin_ctzll"(uint64_t) noexcept nogil

cdef enum:
    ENTRY_BYTES = 3             # an end and a tag
    SPARE_BYTES_MAX = 192       # for the members of a leaf's unused entries

cdef struct Contents:           # what a new leaf has to hold; zeroed: nothing
    uint64_t sample             # the bits of one score
    uint64_t varying            # the bits in which the others can differ from it
    uint32_t count
    uint32_t used


cdef inline uint64_t stored_bits(const Leaf *leaf) noexcept nogil:
    return width_mask(leaf.width) << leaf.shift


cdef inline size_t leaf_bytes(uint32_t entries, uint32_t width, uint32_t members) noexcept nogil:
    return sizeof(Leaf) + entries * (width + ENTRY_BYTES) + members


cdef inline void store_score(Leaf *leaf, uint32_t place, uint64_t bits) noexcept nogil:
    cdef uint64_t stored = bits >> leaf.shift
    memcpy(leaf_scores(leaf) + place * leaf.width, &stored, leaf.width)


cdef inline void store_far(Leaf *leaf, uint32_t place, const void *far) noexcept nogil:
    store64(leaf_members(leaf) + leaf_start(leaf, place), <uint64_t><size_t>far)


cdef inline size_t far_bytes(const void *far) noexcept nogil:
    return sizeof(uint64_t) + load64(far)


cdef char *far_new(Pool *pool, const char *member, size_t n) noexcept nogil:
    cdef char *far = <char *>pool_alloc(pool, sizeof(uint64_t) + n)
    store64(far, n)
    memcpy(far + sizeof(uint64_t), member, n)
    return far


cdef void record_new(Pool *pool, Record *record, double score, uint8_t tag, const char *member,
                     size_t n) noexcept nogil:
    record.score, record.tag = score, tag
    if unlikely(n > NEAR_BYTES_MAX):
        record.size = END_FAR | sizeof(uint64_t)
        store64(record.data, <uint64_t><size_t>far_new(pool, member, n))
    else:
        record.size = <uint16_t>n
        memcpy(record.data, member, n)


cdef void record_take(Record *record, const Leaf *leaf, uint32_t place) noexcept nogil:
    cdef uint32_t start = leaf_start(leaf, place)
    record.score, record.tag = leaf_score(leaf, place), leaf_tags(leaf)[place]
    record.size = <uint16_t>(leaf_ends(leaf)[place] - start)
    memcpy(record.data, leaf_members(leaf) + start, record.size & END_OFFSET)


# New leaves

cdef inline void add_score(Contents *contents, uint64_t bits) noexcept nogil:
    if contents.count == 0:
        contents.sample = bits
    contents.varying |= bits ^ contents.sample
    contents.count += 1


cdef void add_entries(Contents *contents, const Leaf *leaf, uint32_t first,
                      uint32_t count) noexcept nogil:
    cdef uint32_t place
    for place in range(first, first + count):
        add_score(contents, leaf_score_bits(leaf, place))
    contents.used += leaf_start(leaf, first + count) - leaf_start(leaf, first)


cdef Leaf *leaf_new(Pool *pool, const Contents *contents, bint is_full_size,
                    const Leaf *links) noexcept nogil:
    cdef uint32_t width = 0, shift = 0, count = max(contents.count, <uint32_t>1)
    cdef uint32_t capacity = <uint32_t>LEAF_ENTRIES_MAX if is_full_size else (count + 3) // 4 * 4
    cdef uint32_t spare = min(contents.used * (capacity - count) // count,
                              <uint32_t>LEAF_BYTES if is_full_size else <uint32_t>SPARE_BYTES_MAX)
    if contents.varying:
        shift = <uint32_t>trailing_zeros(contents.varying)
        width = (64 - <uint32_t>leading_zeros(contents.varying) - shift + 7) // 8
        shift = min(shift, 64 - 8 * width)
    cdef Leaf *leaf = <Leaf *>pool_alloc(pool, leaf_bytes(capacity, width, contents.used + spare))
    leaf.id, leaf.previous, leaf.next = links.id, links.previous, links.next
    leaf.capacity, leaf.width, leaf.shift = <uint8_t>capacity, <uint8_t>width, <uint8_t>shift
    leaf.base = contents.sample & ~stored_bits(leaf)
    leaf.count = leaf.used = 0
    leaf.room = <uint16_t>(malloc_usable_size(leaf) - leaf_bytes(capacity, width, 0))
    return leaf


cdef void extend(Leaf *leaf, const Leaf *source, uint32_t first, uint32_t count) noexcept nogil:
    cdef uint32_t i, start = leaf_start(source, first)
    cdef uint32_t size = leaf_start(source, first + count) - start
    cdef uint16_t change = <uint16_t>(leaf.used - start)
    cdef uint16_t *ends = leaf_ends(leaf) + leaf.count
    cdef const uint16_t *source_ends = leaf_ends(source) + first
    if leaf.base == source.base and stored_bits(leaf) == stored_bits(source):
        memcpy(leaf_scores(leaf) + leaf.count * leaf.width,
               leaf_scores(source) + first * leaf.width, count * leaf.width)
    else:
        for i in range(count):
            store_score(leaf, leaf.count + i, leaf_score_bits(source, first + i))
    for i in range(count):
        ends[i] = <uint16_t>(source_ends[i] + change)
    memcpy(leaf_tags(leaf) + leaf.count, leaf_tags(source) + first, count)
    memcpy(leaf_members(leaf) + leaf.used, leaf_members(source) + start, size)
    leaf.count += <uint8_t>count
    leaf.used += <uint16_t>size


cdef Leaf *leaf_empty(Pool *pool) noexcept nogil:
    cdef Contents contents = Contents(0, 0, 0, 0)
    cdef Leaf links
    links.id = links.previous = links.next = 0
    return leaf_new(pool, &contents, False, &links)


cdef Leaf *leaf_of(Pool *pool, const Scored *members, uint32_t count) noexcept nogil:
    cdef Contents contents = Contents(0, 0, 0, 0)
    cdef const Scored *scored
    cdef uint32_t i, size, end = 0
    cdef Leaf links
    for i in range(count):
        size = <uint32_t>(members[i].length if members[i].length <= NEAR_BYTES_MAX
                          else sizeof(uint64_t))
        if contents.used + size > LEAF_BYTES:
            break
        add_score(&contents, load64(&members[i].score))
        contents.used += size
    links.id = links.previous = links.next = 0
    cdef Leaf *leaf = leaf_new(pool, &contents, False, &links)
    leaf.count, leaf.used = <uint8_t>contents.count, <uint16_t>contents.used
    cdef uint32_t width = leaf.width, shift = leaf.shift
    cdef uint8_t *scores = leaf_scores(leaf)
    cdef uint8_t *tags = leaf_tags(leaf)
    cdef uint16_t *ends = leaf_ends(leaf)
    cdef char *data = leaf_members(leaf)
    for i in range(contents.count):     # each spills into what is written later
        store64(scores + i * width, load64(&members[i].score) >> shift)
    for i in range(contents.count):
        scored = &members[i]
        tags[i] = name_tag(scored.hash)
        if unlikely(scored.length > NEAR_BYTES_MAX):
            store64(data + end, <uint64_t><size_t>far_new(pool, scored.member, scored.length))
            end += sizeof(uint64_t)
            ends[i] = <uint16_t>(end | END_FAR)
        else:
            copy_bytes(data + end, scored.member, scored.length)
            end += <uint32_t>scored.length
            ends[i] = <uint16_t>end
    return leaf


cdef Leaf *leaf_part(Pool *pool, const Leaf *leaf, uint32_t place, uint32_t count) noexcept nogil:
    cdef Contents contents = Contents(0, 0, 0, 0)
    add_entries(&contents, leaf, place, count)
    cdef Leaf *part = leaf_new(pool, &contents, False, leaf)
    extend(part, leaf, place, count)
    return part


cdef Leaf *leaf_joined(Pool *pool, const Leaf *left, const Leaf *right) noexcept nogil:
    cdef Contents contents = Contents(0, 0, 0, 0)
    add_entries(&contents, left, 0, left.count)
    add_entries(&contents, right, 0, right.count)
    cdef Leaf *joined = leaf_new(pool, &contents, False, left)
    extend(joined, left, 0, left.count)
    extend(joined, right, 0, right.count)
    return joined


cdef Leaf *leaf_copy(Pool *pool, const Leaf *leaf) noexcept nogil:
    cdef Leaf *copy = leaf_part(pool, leaf, 0, leaf.count)
    cdef const char *member
    cdef uint32_t place
    cdef size_t n = 0
    for place in range(leaf.count):
        if unlikely(leaf_far(leaf, place) != NULL):
            member = leaf_member(leaf, place, &n)
            store_far(copy, place, far_new(pool, member, n))
    return copy


# Changes

cdef Leaf *grown(Pool *pool, Leaf *leaf, uint64_t bits, uint32_t size,
                 bint is_full_size) noexcept nogil:
    """Replace a leaf by one that can take another entry."""
    cdef Contents contents = Contents(leaf.base, stored_bits(leaf), leaf.count, leaf.used)
    if bits & ~stored_bits(leaf) != leaf.base:
        contents = Contents(0, 0, 0, 0)
        add_entries(&contents, leaf, 0, leaf.count)
    add_score(&contents, bits)
    contents.used += size
    cdef Leaf *larger = leaf_new(pool, &contents, is_full_size, leaf)
    extend(larger, leaf, 0, leaf.count)
    pool_free(pool, leaf)
    return larger


cdef inline void shift_entries(Leaf *leaf, uint32_t target, uint32_t source,
                               uint32_t target_start) noexcept nogil:
    """Move the entries from `source` on, and their members."""
    cdef uint32_t i, count = leaf.count - source, width = leaf.width
    cdef uint32_t start = leaf_start(leaf, source)
    cdef uint16_t change = <uint16_t>(target_start - start)
    cdef uint16_t *ends = leaf_ends(leaf)
    if count:
        memmove(leaf_members(leaf) + target_start, leaf_members(leaf) + start, leaf.used - start)
        memmove(leaf_scores(leaf) + target * width, leaf_scores(leaf) + source * width,
                count * width)
        memmove(leaf_tags(leaf) + target, leaf_tags(leaf) + source, count)
        memmove(ends + target, ends + source, count * sizeof(uint16_t))
        ends += target
        for i in range(count):
            ends[i] += change
    leaf.count = <uint8_t>(target + count)
    leaf.used += change


cdef Leaf *leaf_insert(Pool *pool, Leaf *leaf, uint32_t place, const Record *record,
                       bint more_follow) noexcept nogil:
    cdef uint32_t size = record.size & END_OFFSET, start = leaf_start(leaf, place)
    cdef uint64_t bits = load64(&record.score)
    if (leaf.count == leaf.capacity or leaf.used + size > leaf.room
            or bits & ~stored_bits(leaf) != leaf.base):
        leaf = grown(pool, leaf, bits, size, more_follow)
    shift_entries(leaf, place + 1, place, start + size)
    store_score(leaf, place, bits)
    leaf_ends(leaf)[place] = <uint16_t>(start + record.size)
    leaf_tags(leaf)[place] = record.tag
    memcpy(leaf_members(leaf) + start, record.data, size)
    return leaf


cdef Leaf *leaf_remove(Pool *pool, Leaf *leaf, uint32_t place, uint32_t count) noexcept nogil:
    shift_entries(leaf, place, place + count, leaf_start(leaf, place))
    cdef size_t needed = leaf_bytes(leaf.count + 4, leaf.width, leaf.used) + SPARE_BYTES_MAX
    if leaf_bytes(leaf.capacity, leaf.width, leaf.room) <= needed + needed // 8:
        return leaf
    cdef Leaf *smaller = leaf_part(pool, leaf, 0, leaf.count)
    pool_free(pool, leaf)
    return smaller


cdef void leaf_free_far(Pool *pool, const Leaf *leaf, uint32_t place,
                        uint32_t count) noexcept nogil:
    cdef uint32_t i
    for i in range(place, place + count):
        pool_free(pool, leaf_far(leaf, i))


cdef Leaf *leaf_relocate(Pool *pool, Leaf *leaf, DictMove move, void *context) noexcept:
    cdef uint32_t place
    cdef void *far
    leaf = <Leaf *>move(context, pool, leaf, leaf_bytes(leaf.capacity, leaf.width, leaf.used))
    leaf.room = <uint16_t>(malloc_usable_size(leaf) - leaf_bytes(leaf.capacity, leaf.width, 0))
    for place in range(leaf.count):
        far = leaf_far(leaf, place)
        if unlikely(far != NULL):
            store_far(leaf, place, move(context, pool, far, far_bytes(far)))
    return leaf


cdef uint64_t leaf_check(const Leaf *leaf) except 0:
    cdef uint64_t bytes = malloc_usable_size(leaf)
    cdef uint32_t place, size
    cdef void *far
    if not (leaf.count <= leaf.capacity <= LEAF_ENTRIES_MAX and leaf.capacity % 4 == 0
            and leaf_start(leaf, leaf.count) == leaf.used <= leaf.room <= END_OFFSET
            and leaf_bytes(leaf.capacity, leaf.width, leaf.room) <= bytes):
        raise AssertionError("a leaf's sizes are wrong")
    if leaf.shift + 8 * leaf.width > 64 or leaf.base & stored_bits(leaf):
        raise AssertionError("a leaf's score encoding is invalid")
    for place in range(leaf.count):
        size, far = leaf_start(leaf, place + 1) - leaf_start(leaf, place), leaf_far(leaf, place)
        if far == NULL and size > NEAR_BYTES_MAX:
            raise AssertionError("a long member is not far")
        if far != NULL:
            if size != sizeof(uint64_t) or load64(far) <= NEAR_BYTES_MAX:
                raise AssertionError("a short member is far")
            if far_bytes(far) > malloc_usable_size(far):
                raise AssertionError("a far member exceeds its allocation")
            bytes += malloc_usable_size(far)
    return bytes
