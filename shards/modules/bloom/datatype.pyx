"""The Bloom filter type: its hooks, and RedisBloom's RDB layout."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy

from persistence.migration.streaming cimport register_table_streaming
from persistence.rdb.module_io cimport (
    fill_table, load_double, load_failed, load_table_string, load_unsigned, save_bytes, save_double,
    save_string, save_string_header, save_unsigned,
)
from persistence.rdb.reader cimport Text, text_free
from protocol.native cimport out_of_memory
from shards.memory.allocation cimport Pool, malloc_usable_size
from shards.modules.bloom.chain cimport (
    CHAIN_BYTES_MAX, LAYERS_MAX, NONSCALING, PART_BYTES, WIDE_HASHES, Chain, Layer, chain_append,
    chain_free, chain_is_compact, chain_new, chain_parts, chain_revert, layer_is_valid, layer_parts,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding, EntryType
from shards.types.registry cimport register_type


cdef void release(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    chain_free(pool, <Chain *>value)


cdef void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Chain *chain = <const Chain *>value
    cdef Chain *copied = chain_new(pool, chain.options, chain.growth)
    cdef uint32_t i
    for i in range(chain.count):
        if not chain_append(pool, copied, &chain.layers[i]):
            out_of_memory(chain.layers[i].bits // 8)
        memcpy(copied.layers[i].bitmap, chain.layers[i].bitmap, chain.layers[i].bits // 8)
    return copied


cdef uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Chain *chain = <const Chain *>value
    cdef uint64_t total = malloc_usable_size(chain) + malloc_usable_size(chain.layers)
    cdef uint32_t i
    for i in range(chain.count):
        total += malloc_usable_size(chain.layers[i].bitmap)
    return total


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Chain *>value).items


cdef uint64_t effort(EntryEncoding encoding, const void *value) noexcept nogil:
    """Returning pages to the OS takes time too, so a large bitmap counts as many allocations."""
    return chain_parts(<const Chain *>value)


cdef bint is_compact(EntryEncoding encoding, const void *value) noexcept nogil:
    return chain_is_compact(<const Chain *>value)


cdef void revert(Pool *pool, void *value, const char *record, size_t n) noexcept:
    chain_revert(pool, <Chain *>value, record, n)


cdef void save_header(Encoder *encoder, const Chain *chain) noexcept nogil:
    save_unsigned(encoder, chain.items)
    save_unsigned(encoder, chain.count)
    save_unsigned(encoder, chain.options)
    save_unsigned(encoder, chain.growth)


cdef void save_shape(Encoder *encoder, const Layer *layer) noexcept nogil:
    save_unsigned(encoder, layer.capacity)
    save_double(encoder, layer.error)
    save_unsigned(encoder, layer.hashes)
    save_double(encoder, layer.bits_per_item)
    save_unsigned(encoder, layer.bits)
    save_unsigned(encoder, layer.log_bits)


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef const Chain *chain = <const Chain *>value
    cdef uint32_t i
    save_header(encoder, chain)
    for i in range(chain.count):
        save_shape(encoder, &chain.layers[i])
        save_string(encoder, <const char *>chain.layers[i].bitmap, chain.layers[i].bits // 8)
        save_unsigned(encoder, chain.layers[i].items)


cdef uint32_t part_count(const void *value) noexcept nogil:
    return chain_parts(<const Chain *>value)


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    """A layer's first part begins with its shape, and its last part ends with its item count."""
    cdef const Chain *chain = <const Chain *>value
    cdef const Layer *layer = &chain.layers[chain.count - 1]
    if part == 0:
        save_header(encoder, chain)
        return
    while part < layer.first_part:
        layer -= 1
    cdef uint64_t size = layer.bits // 8
    cdef uint64_t offset = <uint64_t>(part - layer.first_part) * PART_BYTES
    if offset == 0:
        save_shape(encoder, layer)
        save_string_header(encoder, size)
    save_bytes(
        encoder, <const char *>layer.bitmap + offset, min(size - offset, <uint64_t>PART_BYTES))
    if offset + PART_BYTES >= size:
        save_unsigned(encoder, layer.items)


cdef bint load_layer(Decoder *decoder, Chain *chain) noexcept:
    cdef Layer layer
    cdef Text bitmap
    layer.capacity = load_unsigned(decoder)
    layer.error = load_double(decoder)
    layer.hashes = <uint32_t>min(load_unsigned(decoder), 0xFFFFFFFFU)
    layer.bits_per_item = load_double(decoder)
    layer.bits = load_unsigned(decoder)
    layer.log_bits = min(load_unsigned(decoder), 0xFFU)
    if not load_table_string(decoder, &bitmap):
        return False
    layer.items = load_unsigned(decoder)
    cdef bint is_loaded = (
        not load_failed(decoder) and layer_is_valid(&layer) and bitmap.n == layer.bits // 8
        and chain_append(decoder.pool, chain, &layer))
    if is_loaded:
        fill_table(decoder, chain.layers[chain.count - 1].bitmap, &bitmap)
    text_free(&bitmap)
    return is_loaded


cdef void *decode(Decoder *decoder) except? NULL:
    cdef uint64_t items = load_unsigned(decoder)
    cdef uint64_t count = load_unsigned(decoder)
    cdef uint64_t options = load_unsigned(decoder)
    cdef uint64_t growth = load_unsigned(decoder)
    if load_failed(decoder) or not 0 < count <= LAYERS_MAX or options >> 4 or growth >> 32:
        return NULL
    if not options & WIDE_HASHES:
        raise ValueError("Bloom filters with the 32-bit hashes of RedisBloom 1 are not supported")
    cdef Chain *chain = chain_new(decoder.pool, <uint32_t>options, <uint32_t>growth)
    while chain.count < count and load_layer(decoder, chain):
        pass
    if chain.count == count and chain.items == items:
        return chain
    chain_free(decoder.pool, chain)
    return NULL


cdef bytes contents(const void *value):
    cdef const Chain *chain = <const Chain *>value
    cdef const Layer *layer
    cdef uint32_t i
    pieces = [b"%d %d" % (chain.options, 0 if chain.options & NONSCALING else chain.growth)]
    for i in range(chain.count):
        layer = &chain.layers[i]
        shape = (layer.capacity, layer.items, layer.error, layer.hashes, layer.bits, layer.log_bits)
        pieces.append(repr(shape).encode())
        pieces.append(PyBytes_FromStringAndSize(<const char *>layer.bitmap, layer.bits // 8))
    return b"".join(pieces)


cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef const Chain *chain = <const Chain *>value
    cdef uint64_t items = 0, size = 0
    cdef uint32_t i, parts = 1
    if not 0 < chain.count <= LAYERS_MAX:
        raise AssertionError(f"a Bloom filter has {chain.count} layers")
    for i in range(chain.count):
        if not layer_is_valid(&chain.layers[i]) or chain.layers[i].first_part != parts:
            raise AssertionError(f"layer {i} of a Bloom filter is invalid")
        parts += layer_parts(&chain.layers[i])
        items += chain.layers[i].items
        size += chain.layers[i].bits // 8
    if items != chain.items or size != chain.bitmap_bytes or size > CHAIN_BYTES_MAX:
        raise AssertionError("the totals of a Bloom filter differ from its layers")
    return 0


cdef DataType hooks
hooks.memory.free = release
hooks.memory.copy = copy
hooks.memory.footprint = footprint
hooks.memory.length = length
hooks.memory.effort = effort
hooks.keeps_empty = True
hooks.encode = encode
hooks.decode = decode
hooks.contents = contents
hooks.check = check
hooks.revert = revert
hooks.is_compact = is_compact
hooks.part_count = part_count
hooks.encode_part = encode_part
TYPE = <int>register_type("MBbloom--", &hooks)
register_table_streaming(<EntryType><int>TYPE)
