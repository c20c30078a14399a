"""A HeavyKeeper sketch, and a min-heap of the `k` items with the highest estimates.

An item has one bucket in each row. A bucket counts one fingerprint, and other items decrement
it with the probability decay^count. The random numbers come from a counter that is saved with the
value, so replicas and the AOF repeat them.

After the buckets' parts come those of the heap's entries, and then as many for its items.
"""

from libc.stdint cimport UINT32_MAX, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.memory.allocation cimport Pool, malloc_usable_size, pool_alloc, pool_free, pool_resize
from shards.modules.sketch.murmur32 cimport murmur32
from shards.modules.sketch.tables cimport (
    CHANGED_OTHER, Sketch, before_bytes, before_header, sketch_free, sketch_parts, sketch_revert,
    try_zeroed,
)
from shards.types.datatype cimport before_edit, before_part, is_observed

cdef enum:
    FINGERPRINT_SEED = 1919
    LEADERS_PER_PART = 256

cdef enum:                      # undo records
    SWAPPED = CHANGED_OTHER
    RECOUNTED
    REPLACED

cdef struct Shape:              # the header
    uint64_t k
    uint64_t width
    uint64_t depth
    double decay
    uint64_t additions          # modulo 2^32; seeds the random numbers

cdef struct Bucket:
    uint32_t fingerprint
    uint32_t count

cdef struct Leader:             # a heap entry; all zeros if it is unused
    uint32_t fingerprint
    uint32_t count
    size_t length
    char *item                  # NULL if the length is 0

cdef struct TopK:
    Sketch sketch
    Leader *heap
    uint64_t item_bytes         # as charged to the pool

cdef struct HeapRecord:         # for REPLACED, the old item follows
    uint8_t change
    uint32_t index
    uint32_t other              # the other index of a swap
    Bucket old


cdef inline Shape *shape_of(const void *value) noexcept nogil:
    return <Shape *>(<const Sketch *>value).header


cdef inline uint32_t heap_parts(const TopK *topk) noexcept nogil:
    return (shape_of(topk).k + LEADERS_PER_PART - 1) // LEADERS_PER_PART


cdef inline TopK *with_heap(Pool *pool, Sketch *sketch) noexcept nogil:
    """Take over a sketch, and add an empty heap. NULL: memory is short, and it was freed."""
    cdef Leader *heap = <Leader *>try_zeroed(pool, shape_of(sketch).k * sizeof(Leader))
    if heap == NULL:
        sketch_free(pool, sketch)
        return NULL
    cdef TopK *topk = <TopK *>pool_resize(pool, sketch, sizeof(TopK))
    topk.heap = heap
    topk.item_bytes = 0
    return topk


cdef inline void topk_free(Pool *pool, TopK *topk) noexcept nogil:
    cdef uint32_t i
    for i in range(shape_of(topk).k):
        pool_free(pool, topk.heap[i].item)
    pool_free(pool, topk.heap)
    sketch_free(pool, &topk.sketch)


cdef inline void set_leader(Pool *pool, TopK *topk, uint32_t index, Bucket counted,
                            const void *item, size_t n) noexcept nogil:
    cdef Leader *leader = &topk.heap[index]
    if leader.length:
        topk.item_bytes -= malloc_usable_size(leader.item)
        pool_free(pool, leader.item)
    leader[0] = Leader(counted.fingerprint, counted.count, n, NULL)
    if n:
        leader.item = <char *>memcpy(pool_alloc(pool, n), item, n)
        topk.item_bytes += malloc_usable_size(leader.item)


cdef inline void before_leader(const Pool *pool, const TopK *topk, uint32_t index) noexcept nogil:
    cdef uint32_t part = sketch_parts(topk) + index // LEADERS_PER_PART
    before_part(pool, topk, part)
    before_part(pool, topk, part + heap_parts(topk))


cdef inline void before_heap(const Pool *pool, const TopK *topk, uint8_t change, uint32_t index,
                             uint32_t other) noexcept nogil:
    if not is_observed(pool):
        return
    cdef const Leader *old = &topk.heap[index]
    cdef HeapRecord head = HeapRecord(change, index, other, Bucket(old.fingerprint, old.count))
    cdef Buffer undo = Buffer(NULL, 0, 0)
    before_leader(pool, topk, index)
    before_leader(pool, topk, other)
    buffer_append(&undo, &head, sizeof(head))
    if change == REPLACED:
        buffer_append(&undo, old.item, old.length)
    before_edit(pool, topk, undo.data, undo.used)
    buffer_free(&undo)


cdef inline void topk_revert(Pool *pool, void *value, const char *data, size_t n) noexcept:
    cdef TopK *topk = <TopK *>value
    cdef HeapRecord undo
    if data[0] < CHANGED_OTHER:
        before_leader(pool, topk, 0)        # whose part holds `additions`
        sketch_revert(pool, value, data, n)
        return
    memcpy(&undo, data, sizeof(undo))
    before_leader(pool, topk, undo.index)
    before_leader(pool, topk, undo.other)
    if undo.change == SWAPPED:
        topk.heap[undo.index], topk.heap[undo.other] = topk.heap[undo.other], topk.heap[undo.index]
    elif undo.change == RECOUNTED:
        topk.heap[undo.index].count = undo.old.count
    else:
        set_leader(pool, topk, undo.index, undo.old, data + sizeof(undo), n - sizeof(undo))


cdef inline void sift_down(Pool *pool, TopK *topk, uint32_t start) noexcept nogil:
    """Only the first step passes an equal count, which orders ties as RedisBloom does."""
    cdef Leader *heap = topk.heap
    cdef uint32_t k = shape_of(topk).k, at = start, child
    while 2 * at + 1 < k:
        child = 2 * at + 1
        if child + 1 < k and heap[child + 1].count < heap[child].count:
            child += 1
        if heap[child].count >= <uint64_t>heap[at].count + (at == start):
            break
        before_heap(pool, topk, SWAPPED, at, child)
        heap[at], heap[child] = heap[child], heap[at]
        at = child


cdef inline uint32_t fingerprint_of(const char *item, size_t n) noexcept nogil:
    return murmur32(item, n, FINGERPRINT_SEED)


cdef inline Leader *find_leader(const TopK *topk, uint32_t fingerprint, const char *item,
                                size_t n) noexcept nogil:
    """O(k)"""
    cdef Leader *leader = topk.heap + shape_of(topk).k
    while leader != topk.heap:
        leader -= 1
        if (leader.fingerprint == fingerprint and leader.length == n
                and (n == 0 or memcmp(leader.item, item, n) == 0)):
            return leader
    return NULL


cdef inline Bucket *bucket_of(const TopK *topk, uint32_t row, const char *item,
                              size_t n) noexcept nogil:
    cdef uint32_t width = shape_of(topk).width
    return <Bucket *>topk.sketch.tables.data + row * width + murmur32(item, n, row) % width


cdef inline uint64_t next_random(uint64_t *state) noexcept nogil:
    """32 bits of SplitMix64."""
    state[0] += 0x9e3779b97f4a7c15ULL
    cdef uint64_t mixed = (state[0] ^ (state[0] >> 30)) * 0xbf58476d1ce4e5b9ULL
    return ((mixed ^ (mixed >> 27)) * 0x94d049bb133111ebULL) >> 32


cdef inline uint64_t decay_odds(double decay, uint32_t count) noexcept nogil:
    """decay^count, out of 2^32. Unlike pow(), multiplication rounds alike on every machine."""
    cdef double odds = 4294967296.0
    while count:
        if decay < 1e-10:
            return 0
        odds *= decay if count & 1 else 1.0
        decay *= decay
        count >>= 1
    return <uint64_t>odds


cdef inline Bucket contest(Bucket held, Bucket added, double decay, uint64_t *rng) noexcept nogil:
    """A bucket after an item has been added to it `added.count` times."""
    if held.count == 0:
        return added
    if held.fingerprint == added.fingerprint:
        held.count = min(<uint64_t>held.count + added.count, <uint64_t>UINT32_MAX)
        return held
    cdef uint64_t odds = decay_odds(decay, held.count)
    while added.count and odds:
        if next_random(rng) < odds:
            held.count -= 1
            if held.count == 0:
                return added
            odds = decay_odds(decay, held.count)
        added.count -= 1
    return held


cdef inline uint32_t count_item(Pool *pool, TopK *topk, Bucket added, const char *item,
                                size_t n) noexcept nogil:
    """Update the buckets, and return the item's estimate. O(depth x added.count)"""
    cdef Shape *shape = shape_of(topk)
    cdef uint64_t rng = shape.additions << 32 | added.fingerprint
    cdef uint32_t row, estimate = 0
    cdef Bucket *bucket
    if is_observed(pool):
        before_leader(pool, topk, 0)        # whose part holds `additions`
        before_header(pool, &topk.sketch)
    shape.additions = <uint32_t>(shape.additions + 1)
    for row in range(shape.depth):
        bucket = bucket_of(topk, row, item, n)
        before_bytes(pool, &topk.sketch, 0, bucket, sizeof(Bucket))
        bucket[0] = contest(bucket[0], added, shape.decay, &rng)
        if bucket.fingerprint == added.fingerprint:
            estimate = max(estimate, bucket.count)
    return estimate


cdef inline void recount_leader(Pool *pool, TopK *topk, uint32_t index,
                                uint32_t count) noexcept nogil:
    """O(log k)"""
    before_heap(pool, topk, RECOUNTED, index, index)
    topk.heap[index].count = count
    sift_down(pool, topk, index)


cdef inline void replace_least(Pool *pool, TopK *topk, Bucket counted, const char *item,
                               size_t n) noexcept nogil:
    """O(log k)"""
    before_heap(pool, topk, REPLACED, 0, 0)
    set_leader(pool, topk, 0, counted, item, n)
    sift_down(pool, topk, 0)


cdef inline uint32_t estimate_of(const TopK *topk, const char *item, size_t n) noexcept nogil:
    """As in RedisBloom, it is 0 for a listed item that has decayed below the list. O(depth + k)"""
    cdef uint32_t fingerprint = fingerprint_of(item, n), row, estimate = 0
    cdef const Bucket *bucket
    for row in range(shape_of(topk).depth):
        bucket = bucket_of(topk, row, item, n)
        if bucket.fingerprint == fingerprint:
            estimate = max(estimate, bucket.count)
    if 0 < estimate < topk.heap.count and find_leader(topk, fingerprint, item, n) != NULL:
        return 0
    return estimate
