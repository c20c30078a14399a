"""A scalable Bloom filter: a chain of fixed-size layers, bit-compatible with RedisBloom.

Items go into the last layer. When that is full, a larger one with half its error rate is added.
Everything is inline, so the extension that registers the type is the only one to compile.
"""

from libc.math cimport ceil, log, logb
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.native cimport DEBUG
from shards.kernels.murmur cimport murmur64a
from shards.memory.allocation cimport (
    Pool, c_calloc, live_add, malloc_usable_size, pool_alloc, pool_charge, pool_free, pool_resize,
    pool_zeroed,
)
from shards.types.datatype cimport before_edit, before_part, is_observed

cdef extern from *:
    const uint64_t CHAIN_BYTES_MAX "(UINT64_C(4) << 30)"        # of all bitmaps together
    const uint64_t FIRST_SEED "UINT64_C(0xc6a4a7935bd1e995)"

cdef enum:
    LAYERS_MAX = 2048           # halving an error rate reaches zero well before this
    HASHES_MAX = 2048
    PART_BYTES = 32768
    COMPACT_BYTES_MAX = 4096    # a smaller filter is copied for a rollback
    RECORD_BYTES = 1024         # of a bitmap, in one undo record

cdef enum:                      # Chain.options, as stored
    EXACT_SIZE = 1              # without it, a bitmap's size is rounded up to a power of two
    WIDE_HASHES = 4             # 64 bits; RedisBloom 1 used 32, which is not supported
    NONSCALING = 8

cdef enum Added:
    ADDED_NOTHING               # the item was probably there already
    ADDED
    ADD_FULL
    ADD_CANNOT_GROW

cdef struct Layer:
    uint8_t *bitmap
    uint64_t bits               # a multiple of 8
    uint64_t capacity
    uint64_t items
    double error
    double bits_per_item
    uint32_t hashes
    uint32_t first_part         # part 0 is the chain's header
    uint8_t log_bits            # if not 0, `bits` is 2 to this power

cdef struct Chain:
    Layer *layers
    uint64_t items
    uint64_t bitmap_bytes
    uint32_t count
    uint32_t options
    uint32_t growth

cdef enum Change:
    CHANGED_BYTES
    CHANGED_ITEMS               # the last layer counted one more
    CHANGED_LAYERS              # a layer was added

cdef struct UndoRecord:
    Change change
    uint32_t layer
    uint64_t offset
    uint8_t old[RECORD_BYTES]   # as many as the record's length leaves


cdef inline uint32_t layer_parts(const Layer *layer) noexcept nogil:
    return <uint32_t>((layer.bits // 8 + PART_BYTES - 1) // PART_BYTES)


cdef inline uint32_t chain_parts(const Chain *chain) noexcept nogil:
    if chain.count == 0:
        return 1
    return chain.layers[chain.count - 1].first_part + layer_parts(&chain.layers[chain.count - 1])


cdef inline bint chain_is_compact(const Chain *chain) noexcept nogil:
    return chain.bitmap_bytes <= COMPACT_BYTES_MAX


cdef inline bint plan_layer(Layer *layer, uint64_t capacity, double error,
                            uint32_t options) noexcept nogil:
    """Size an empty layer. False: it would be too large."""
    if not error > 0:
        return False
    layer.bits_per_item = -log(error) / 0.480453013918201       # ln(2) squared
    cdef double wanted = capacity * layer.bits_per_item
    if wanted > 8.0 * CHAIN_BYTES_MAX:
        return False
    layer.capacity = capacity
    layer.items = 0
    layer.error = error
    layer.hashes = <uint32_t>ceil(0.693147180559945 * layer.bits_per_item)
    layer.log_bits = 0
    layer.bits = <uint64_t>max(wanted, 1.0)
    if not options & EXACT_SIZE:
        layer.log_bits = <uint8_t>max(logb(wanted) + 1, 6)
        layer.bits = <uint64_t>1 << layer.log_bits
        layer.capacity += <uint64_t>(<uint64_t>(layer.bits - wanted) / layer.bits_per_item)
    layer.bits = (layer.bits + 63) & ~<uint64_t>63
    return True


cdef inline bint layer_is_valid(const Layer *layer) noexcept nogil:
    """Whether fields from a file or a client are safe to use."""
    return (
        0 < layer.bits <= 8 * CHAIN_BYTES_MAX and layer.bits % 8 == 0
        and 0 < layer.hashes <= HASHES_MAX and 0 < layer.error < 1
        and 0 < layer.bits_per_item <= 2 * HASHES_MAX
        and 0 < layer.capacity < <uint64_t>1 << 48 and layer.items < <uint64_t>1 << 48
        and (layer.log_bits == 0 or (
            layer.log_bits < 64 and layer.bits == <uint64_t>1 << layer.log_bits)))


cdef inline Chain *chain_new(Pool *pool, uint32_t options, uint32_t growth) noexcept nogil:
    """A chain that needs a layer before it is used."""
    cdef Chain *chain = <Chain *>pool_zeroed(pool, sizeof(Chain))
    chain.options = options
    chain.growth = growth
    chain.layers = <Layer *>pool_alloc(pool, sizeof(Layer))
    return chain


cdef inline bint chain_append(Pool *pool, Chain *chain, const Layer *layer) noexcept nogil:
    """Add a layer with a zeroed bitmap. False: a limit is reached, or memory is short."""
    cdef uint64_t size = layer.bits // 8
    if chain.count == LAYERS_MAX or chain.bitmap_bytes + size > CHAIN_BYTES_MAX:
        return False
    # A few bytes of input choose this size, so a failure must not end the process.
    cdef uint8_t *bitmap = <uint8_t *>c_calloc(1, size)
    if bitmap == NULL:
        return False
    if DEBUG:
        live_add(1)
    pool_charge(pool, malloc_usable_size(bitmap))
    chain.layers = <Layer *>pool_resize(pool, chain.layers, (chain.count + 1) * sizeof(Layer))
    chain.layers[chain.count] = layer[0]
    chain.layers[chain.count].bitmap = bitmap
    chain.layers[chain.count].first_part = chain_parts(chain)
    chain.count += 1
    chain.items += layer.items
    chain.bitmap_bytes += size
    return True


cdef inline void chain_free(Pool *pool, Chain *chain) noexcept nogil:
    cdef uint32_t i
    for i in range(chain.count):
        pool_free(pool, chain.layers[i].bitmap)
    pool_free(pool, chain.layers)
    pool_free(pool, chain)


cdef inline bint announces(const Pool *pool, const Chain *chain) noexcept nogil:
    return is_observed(pool) and not chain_is_compact(chain)


cdef inline void before_parts(const Pool *pool, const Chain *chain, const Layer *layer,
                              uint64_t offset, uint64_t n) noexcept nogil:
    """Announce the parts that hold some bytes of a bitmap; `n` is not 0."""
    cdef uint64_t part
    for part in range(offset // PART_BYTES, (offset + n - 1) // PART_BYTES + 1):
        before_part(pool, chain, layer.first_part + <uint32_t>part)


cdef inline void before_counts(const Pool *pool, const Chain *chain) noexcept nogil:
    """Announce the parts that hold the numbers of items and layers."""
    before_part(pool, chain, 0)
    before_part(pool, chain, chain_parts(chain) - 1)


cdef inline void record(const Pool *pool, const Chain *chain, Change change, uint32_t layer,
                        uint64_t offset, size_t n) noexcept nogil:
    """Announce a change, of at most RECORD_BYTES."""
    cdef UndoRecord undo
    if change == CHANGED_BYTES:
        before_parts(pool, chain, &chain.layers[layer], offset, n)
    else:
        before_counts(pool, chain)
    undo.change = change
    undo.layer = layer
    undo.offset = offset
    memcpy(undo.old, chain.layers[layer].bitmap + offset, n)
    before_edit(pool, chain, &undo, sizeof(UndoRecord) - RECORD_BYTES + n)


cdef inline void chain_revert(Pool *pool, Chain *chain, const char *data, size_t n) noexcept nogil:
    cdef UndoRecord undo
    cdef Layer *layer = &chain.layers[chain.count - 1]
    memcpy(&undo, data, n)
    if undo.change == CHANGED_BYTES:
        n -= sizeof(UndoRecord) - RECORD_BYTES
        layer = &chain.layers[undo.layer]
        before_parts(pool, chain, layer, undo.offset, n)
        memcpy(layer.bitmap + undo.offset, undo.old, n)
    elif undo.change == CHANGED_ITEMS:
        before_counts(pool, chain)
        layer.items -= 1
        chain.items -= 1
    elif undo.layer + 1 < chain.count:      # else the announced layer could not be allocated
        before_part(pool, chain, 0)
        before_parts(pool, chain, layer, 0, layer.bits // 8)
        chain.bitmap_bytes -= layer.bits // 8
        chain.count -= 1
        pool_free(pool, layer.bitmap)


cdef inline void chain_write(Pool *pool, Chain *chain, uint32_t layer, uint64_t offset,
                             const char *data, size_t n) noexcept nogil:
    """Overwrite bytes of a layer's bitmap. O(n)"""
    cdef size_t step
    while n:
        step = min(n, <size_t>RECORD_BYTES)
        if announces(pool, chain):
            record(pool, chain, CHANGED_BYTES, layer, offset, step)
        memcpy(chain.layers[layer].bitmap + offset, data, step)
        offset += step
        data += step
        n -= step


cdef inline bint has_hashes(const Chain *chain, uint64_t first, uint64_t step) noexcept nogil:
    cdef const Layer *layer = chain.layers + chain.count
    cdef uint64_t bit
    cdef uint32_t i
    while layer != chain.layers:
        layer -= 1
        for i in range(layer.hashes):
            bit = (first + i * step) % layer.bits
            if not layer.bitmap[bit >> 3] >> (bit & 7) & 1:
                break
        else:
            return True
    return False


cdef inline bint chain_has(const Chain *chain, const char *item, size_t n) noexcept nogil:
    """Whether the item may have been added. O(layers x hashes)"""
    cdef uint64_t first = murmur64a(<const uint8_t *>item, n, FIRST_SEED)
    return has_hashes(chain, first, murmur64a(<const uint8_t *>item, n, first))


cdef inline bint plan_next(Layer *layer, uint32_t growth, uint32_t options) noexcept nogil:
    """Turn a copy of a layer into the plan of its successor. False: there can be none."""
    if options & NONSCALING or not 0 < <double>layer.capacity * growth <= 8.0 * CHAIN_BYTES_MAX:
        return False
    return plan_layer(layer, layer.capacity * growth, layer.error * 0.5, options)


cdef inline uint64_t growth_bytes(Layer last, uint32_t growth, uint32_t options,
                                  uint64_t items) noexcept nogil:
    """The size of the layers that so many new items would add. O(these layers)"""
    cdef uint64_t size = 0, room = last.capacity - min(last.items, last.capacity)
    while room < items and plan_next(&last, growth, options):
        room += last.capacity
        size += last.bits // 8
    return size


cdef inline bint grow(Pool *pool, Chain *chain) noexcept nogil:
    cdef Layer layer = chain.layers[chain.count - 1]
    if not plan_next(&layer, chain.growth, chain.options):
        return False
    if announces(pool, chain):
        record(pool, chain, CHANGED_LAYERS, chain.count - 1, 0, 0)
    return chain_append(pool, chain, &layer)


cdef inline Added chain_add(Pool *pool, Chain *chain, const char *item, size_t n) noexcept nogil:
    """O(layers x hashes)"""
    cdef uint64_t first = murmur64a(<const uint8_t *>item, n, FIRST_SEED)
    cdef uint64_t step = murmur64a(<const uint8_t *>item, n, first)
    cdef Layer *layer = &chain.layers[chain.count - 1]
    cdef uint64_t bit
    cdef uint32_t i
    if has_hashes(chain, first, step):
        return ADDED_NOTHING
    if layer.items >= layer.capacity:
        if chain.options & NONSCALING:
            return ADD_FULL
        if not grow(pool, chain):
            return ADD_CANNOT_GROW
        layer = &chain.layers[chain.count - 1]
    cdef bint is_announced = announces(pool, chain)
    for i in range(layer.hashes):
        bit = (first + i * step) % layer.bits
        if is_announced:
            record(pool, chain, CHANGED_BYTES, chain.count - 1, bit >> 3, 1)
        layer.bitmap[bit >> 3] |= 1 << (bit & 7)
    if is_announced:
        record(pool, chain, CHANGED_ITEMS, chain.count - 1, 0, 0)
    layer.items += 1
    chain.items += 1
    return ADDED
