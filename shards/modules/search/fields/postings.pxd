"""The documents that contain a term, in ascending order and with the term's frequency in each.

A posting takes five bytes. Postings are kept in short blocks, because ids are reused and a write
may land anywhere in the list. A zeroed Postings is empty.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t
from libc.string cimport memcpy, memmove

from shards.memory.allocation cimport Pool, pool_alloc, pool_free, pool_resize

cdef enum:
    BLOCK_POSTINGS_MAX = 256
    BLOCK_POSTINGS_MIN = 4      # the capacity of the smallest allocation
    FREQUENCY_MAX = 255         # stands for this frequency or any higher one

cdef packed struct Posting:
    uint32_t id
    uint8_t frequency

cdef struct Block:              # never empty
    Posting *items
    uint32_t last               # the highest id
    uint16_t count
    uint16_t capacity

cdef union Blocks:
    Block one
    Block *several

cdef struct Postings:
    Blocks blocks
    uint32_t block_count
    uint32_t count

cdef struct Cursor:             # valid until the postings change or move
    const Block *block
    const Block *end
    uint32_t at


cdef inline Block *blocks_of(const Postings *postings) noexcept:
    return postings.blocks.several if postings.block_count > 1 else <Block *>&postings.blocks.one


cdef inline Block *find_block(const Block *low, const Block *high, uint32_t id) noexcept:
    """The first block before `high` that reaches the id, or else `high`."""
    cdef const Block *middle
    while low < high:
        middle = low + (high - low) // 2
        if middle.last < id:
            low = middle + 1
        else:
            high = middle
    return <Block *>low


cdef inline uint32_t find_posting(const Block *block, uint32_t low, uint32_t id) noexcept:
    """The first position from `low` on with at least this id. There must be one."""
    cdef uint32_t half, count = block.count - low
    while count > 1:
        half = count // 2
        low += half if block.items[low + half - 1].id < id else 0
        count -= half
    return low


cdef inline Block touched_postings(const Postings *postings, uint32_t id) noexcept:
    """Those that adding or removing an id may read, for prefetching. There must be postings."""
    cdef const Block *blocks = blocks_of(postings)
    cdef const Block *last = blocks + postings.block_count - 1
    if id > last.last:
        return Block(last.items + last.count - 1, last.last, 1, 1)
    return find_block(blocks, last, id)[0]


cdef inline void fit_block(Pool *pool, Block *block) noexcept:
    block.capacity = min(block.count + block.count // 4 + BLOCK_POSTINGS_MIN,
                         <int>BLOCK_POSTINGS_MAX)
    block.items = <Posting *>pool_resize(pool, block.items, block.capacity * sizeof(Posting))


cdef inline Block *insert_block(Pool *pool, Postings *postings, uint32_t at,
                                uint16_t capacity) noexcept:
    cdef Block *blocks = blocks_of(postings)
    cdef uint32_t count = postings.block_count
    if count == 1:
        blocks = <Block *>pool_alloc(pool, 2 * sizeof(Block))
        blocks[0] = postings.blocks.one
    elif count:
        blocks = <Block *>pool_resize(pool, blocks, (count + 1) * sizeof(Block))
    if count:
        postings.blocks.several = blocks
        memmove(blocks + at + 1, blocks + at, (count - at) * sizeof(Block))
    postings.block_count += 1
    blocks[at] = Block(<Posting *>pool_alloc(pool, capacity * sizeof(Posting)), 0, 0, capacity)
    return blocks + at


cdef inline void delete_block(Pool *pool, Postings *postings, Block *block) noexcept:
    cdef Block *blocks = blocks_of(postings)
    pool_free(pool, block.items)
    postings.block_count -= 1
    memmove(block, block + 1, (blocks + postings.block_count - block) * sizeof(Block))
    if postings.block_count == 1:
        postings.blocks.one = blocks[0]
        pool_free(pool, blocks)


cdef inline Block *split_block(Pool *pool, Postings *postings, uint32_t at, uint32_t id) noexcept:
    """Halve a full block, and return the half in which the id belongs."""
    cdef uint16_t half = BLOCK_POSTINGS_MAX // 2
    cdef Block *upper = insert_block(pool, postings, at + 1, half)
    cdef Block *lower = upper - 1
    memcpy(upper.items, lower.items + half, half * sizeof(Posting))
    upper.last = lower.last
    lower.last = lower.items[half - 1].id
    lower.count = upper.count = half
    fit_block(pool, lower)
    return lower if id < lower.last else upper


cdef inline void postings_add(Pool *pool, Postings *postings, uint32_t id,
                              uint8_t frequency) noexcept:
    """Add an id that is not there. O(log N), and O(1) for the highest"""
    cdef Block *blocks = blocks_of(postings)
    cdef Block *block
    cdef uint32_t at, count = postings.block_count
    if count and id < blocks[count - 1].last:
        block = find_block(blocks, blocks + count, id)
        if block.count == BLOCK_POSTINGS_MAX:
            block = split_block(pool, postings, block - blocks, id)
        at = find_posting(block, 0, id)
    else:
        if count and blocks[count - 1].count < BLOCK_POSTINGS_MAX:
            block = blocks + count - 1
        else:
            block = insert_block(pool, postings, count, BLOCK_POSTINGS_MIN)
        at = block.count
        block.last = id
    if block.count == block.capacity:
        fit_block(pool, block)
    if at < block.count:
        memmove(block.items + at + 1, block.items + at, (block.count - at) * sizeof(Posting))
    block.items[at] = Posting(id, frequency)
    block.count += 1
    postings.count += 1


cdef inline void postings_remove(Pool *pool, Postings *postings, uint32_t id) noexcept:
    """Remove an id that is there. O(log N)"""
    cdef Block *blocks = blocks_of(postings)
    cdef Block *block = find_block(blocks, blocks + postings.block_count, id)
    cdef uint32_t at = find_posting(block, 0, id)
    postings.count -= 1
    block.count -= 1
    if block.count == 0:
        delete_block(pool, postings, block)
        return
    memmove(block.items + at, block.items + at + 1, (block.count - at) * sizeof(Posting))
    block.last = block.items[block.count - 1].id
    if block.capacity > 2 * (block.count + BLOCK_POSTINGS_MIN):
        fit_block(pool, block)


cdef inline void postings_clear(Pool *pool, Postings *postings) noexcept:
    while postings.block_count:
        delete_block(pool, postings, blocks_of(postings) + postings.block_count - 1)
    postings.count = 0


cdef inline void postings_copy_ids(const Postings *postings, uint32_t *out) noexcept:
    cdef const Block *block = blocks_of(postings)
    cdef uint32_t at
    for _ in range(postings.block_count):
        for at in range(block.count):
            out[at] = block.items[at].id
        out += block.count
        block += 1


cdef inline Cursor postings_cursor(const Postings *postings) noexcept:
    return Cursor(blocks_of(postings), blocks_of(postings) + postings.block_count, 0)


cdef inline const Posting *cursor_seek(Cursor *cursor, uint32_t id) noexcept:
    """Advance to the first posting with at least this id. NULL if there is none. O(log N)"""
    if cursor.block != cursor.end and cursor.block.last < id:
        cursor.block = find_block(cursor.block + 1, cursor.end, id)
        cursor.at = 0
    if cursor.block == cursor.end:
        return NULL
    cdef const Posting *items = cursor.block.items
    for _ in range(8):          # it is usually near
        if items[cursor.at].id >= id:
            return items + cursor.at
        cursor.at += 1
    cursor.at = find_posting(cursor.block, cursor.at, id)
    return items + cursor.at


cdef inline int postings_check(const Postings *postings) except -1:
    cdef const Block *block = blocks_of(postings)
    cdef uint32_t at, previous = 0, count = 0
    for _ in range(postings.block_count):
        assert 0 < block.count <= block.capacity <= BLOCK_POSTINGS_MAX
        for at in range(block.count):
            assert count == 0 or previous < block.items[at].id
            previous = block.items[at].id
            count += 1
        assert block.last == previous
        block += 1
    assert count == postings.count
    return 0
