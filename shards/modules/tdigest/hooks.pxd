"""The hooks of the t-digest type, with RedisBloom's RDB layout."""

from libc.math cimport fabs, floor
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy

from persistence.rdb.exact cimport is_exact
from persistence.rdb.module_io cimport (
    load_double, load_failed, load_string, load_unsigned, save_double, save_string, save_unsigned,
)
from persistence.rdb.reader cimport Text, text_free
from protocol.buffer cimport Buffer, buffer_free
from shards.memory.allocation cimport Pool, malloc_usable_size
from shards.modules.tdigest.centroids cimport Centroid, Summary, capacity_of
from shards.modules.tdigest.digest cimport (
    COMPRESSION_MAX, READ_IN_LOG, READ_LOCALLY, WEIGHT_MAX, Body, Digest, append, body_bytes,
    digest_free, digest_is_valid, digest_new, drop_cache, has_unmerged, nodes_of, reserve,
    summarize,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding

cdef enum:
    EXACT = 0                   # in place of the compression: `encode_exactly` wrote the rest


cdef inline void release(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    digest_free(pool, <Digest *>value)


cdef inline void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Digest *digest = <const Digest *>value
    cdef Digest *copied = digest_new(pool, digest.compression)
    reserve(pool, copied, digest.allocated)
    memcpy(copied.body, digest.body, body_bytes(digest.body.count))
    return copied


cdef inline uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Digest *digest = <const Digest *>value
    cdef uint64_t cached = malloc_usable_size(digest.cached) if digest.cached != NULL else 0
    return malloc_usable_size(digest) + malloc_usable_size(digest.body) + cached


cdef inline uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Digest *>value).body.weight


cdef inline uint64_t effort(EntryEncoding encoding, const void *value) noexcept nogil:
    """Returning pages to the OS takes time too, so every 32 KiB count as an allocation."""
    return 1 + (body_bytes((<const Digest *>value).allocated) >> 15)


cdef inline void revert(Pool *pool, void *value, const char *record, size_t n) noexcept:
    drop_cache(pool, <Digest *>value)
    memcpy((<Digest *>value).body, record, n)


cdef inline uint64_t loadable(uint64_t compressions) noexcept nogil:
    """A restored count may have grown past what the decoders accept."""
    return min(compressions, (<uint64_t>1 << 62) - 1)


cdef inline bint is_savable(const Digest *digest) noexcept nogil:
    """Whether `load_centroids` will accept the weights once they are rounded to doubles."""
    cdef int64_t weight, room = INT64_MAX
    cdef uint32_t i
    if digest.body.weight <= WEIGHT_MAX:
        return True
    for i in range(digest.body.count):
        weight = nodes_of(digest)[i].weight
        if not <double>weight < <double>room or <int64_t><double>weight != weight:
            return False
        room -= weight
    return not has_unmerged(digest)


cdef inline void encode_exactly(Encoder *encoder, const Digest *digest) noexcept nogil:
    cdef const Body *body = digest.body
    save_double(encoder, EXACT)
    save_unsigned(encoder, digest.compression)
    save_unsigned(encoder, body.merged)
    save_unsigned(encoder, loadable(body.compressions))
    save_unsigned(encoder, body.readers)
    save_double(encoder, body.least)
    save_double(encoder, body.greatest)
    save_string(encoder, nodes_of(digest), body.count * sizeof(Centroid))


cdef inline bint take_centroids(Pool *pool, Digest *digest, const Text *text,
                                uint64_t merged) noexcept nogil:
    cdef size_t i, count = text.n // sizeof(Centroid)
    cdef Centroid node
    if text.n % sizeof(Centroid) or not merged <= count <= capacity_of(digest.compression):
        return False
    for i in range(count):
        memcpy(&node, text.data + i * sizeof(Centroid), sizeof(Centroid))
        if not 0 < node.weight <= INT64_MAX - digest.body.weight:
            return False
        append(pool, digest, node)
        if i < merged:
            digest.body.merged, digest.body.merged_weight = i + 1, digest.body.weight
    return True


cdef inline void *decode_exactly(Decoder *decoder) noexcept:
    cdef uint64_t compression = load_unsigned(decoder)
    cdef uint64_t merged = load_unsigned(decoder)
    cdef uint64_t compressions = load_unsigned(decoder)
    cdef uint64_t readers = load_unsigned(decoder)
    cdef double least = load_double(decoder)
    cdef double greatest = load_double(decoder)
    cdef Text nodes
    if (not 1 <= compression <= COMPRESSION_MAX or compressions >> 62
            or readers > READ_LOCALLY | READ_IN_LOG or not load_string(decoder, &nodes)):
        return NULL
    cdef Digest *digest = digest_new(decoder.pool, <uint32_t>compression)
    cdef bint is_loaded = take_centroids(decoder.pool, digest, &nodes, merged)
    text_free(&nodes)
    if digest.body.count:
        digest.body.least, digest.body.greatest = least, greatest
    digest.body.compressions, digest.body.readers = compressions, readers
    if is_loaded and digest_is_valid(digest) and is_savable(digest):
        return digest
    digest_free(decoder.pool, digest)
    return NULL


cdef inline void encode(Encoder *encoder, const void *value) noexcept nogil:
    """RedisBloom's format holds only compressed centroids, so writing it counts as a read."""
    cdef Digest *digest = <Digest *>value
    if is_exact(encoder):
        encode_exactly(encoder, digest)
        return
    cdef Buffer scratch = Buffer(NULL, 0, 0)
    cdef Summary summary = summarize(digest, &scratch)
    cdef uint32_t i
    digest.body.readers |= READ_LOCALLY
    save_double(encoder, digest.compression)
    save_double(encoder, summary.least)
    save_double(encoder, summary.greatest)
    save_unsigned(encoder, capacity_of(digest.compression))
    save_unsigned(encoder, summary.count)
    save_unsigned(encoder, 0)
    save_unsigned(encoder, loadable(digest.body.compressions + has_unmerged(digest)))
    save_double(encoder, summary.weight)
    save_double(encoder, 0)
    for i in range(summary.count):
        save_double(encoder, summary.nodes[i].mean)
    for i in range(summary.count):
        save_double(encoder, summary.nodes[i].weight)
    buffer_free(&scratch)


cdef inline bint load_centroids(Decoder *decoder, Digest *digest, uint32_t count) noexcept nogil:
    """Memory grows only as the input turns out to hold the centroids. Empty ones are dropped."""
    cdef double weight
    cdef uint32_t i
    for i in range(count):
        reserve(decoder.pool, digest, i + 1)
        nodes_of(digest)[i].mean = load_double(decoder)
        if load_failed(decoder):
            return False
    for i in range(count):
        weight = load_double(decoder)
        if not (0 <= weight < <double>(INT64_MAX - digest.body.weight) and weight == floor(weight)):
            return False
        if weight:
            append(decoder.pool, digest, Centroid(nodes_of(digest)[i].mean, <int64_t>weight))
    return not load_failed(decoder)


cdef inline void *decode(Decoder *decoder) except? NULL:
    cdef double compression = load_double(decoder)
    if compression == <double>EXACT:
        return decode_exactly(decoder)
    cdef double least = load_double(decoder)
    cdef double greatest = load_double(decoder)
    cdef uint64_t capacity = load_unsigned(decoder)
    cdef uint64_t merged = load_unsigned(decoder)
    cdef uint64_t unmerged = load_unsigned(decoder)
    cdef uint64_t compressions = load_unsigned(decoder)
    cdef double weight = load_double(decoder)
    weight += load_double(decoder)
    if (load_failed(decoder) or not 1 <= compression <= <double>COMPRESSION_MAX
            or compression != floor(compression) or capacity != capacity_of(<uint32_t>compression)
            or merged > capacity or unmerged > (merged == 0) or compressions >> 62):
        return NULL
    cdef Digest *digest = digest_new(decoder.pool, <uint32_t>compression)
    cdef bint is_loaded = load_centroids(decoder, digest, <uint32_t>merged)
    cdef Body *body = digest.body
    # Older RedisBloom versions save no centroid for a lone observation. After loading such a
    # digest, they count the observation but have it in no centroid.
    if unmerged:
        append(decoder.pool, digest, Centroid(least, 1))
    elif body.count and weight < 1e15 and weight - body.weight == 1:
        nodes_of(digest)[body.count // 2].weight += 1
        body.weight += 1
    if body.count:
        body.least, body.greatest = least, greatest
    body.merged, body.merged_weight, body.compressions = body.count, body.weight, compressions
    if is_loaded and fabs(weight - body.weight) <= 1e-12 * body.weight and digest_is_valid(digest):
        return digest
    digest_free(decoder.pool, digest)
    return NULL


cdef inline bytes contents(const void *value):
    """What compressing preserves, since the copies of a digest may compress at different times.

    The mean counts with six digits. The odd offset keeps round numbers off the rounding boundary.
    """
    cdef const Digest *digest = <const Digest *>value
    cdef const Body *body = digest.body
    cdef const Centroid *nodes = nodes_of(digest)
    cdef double scale = max(fabs(body.least), fabs(body.greatest)) or 1, mean = 0
    cdef uint32_t i
    for i in range(body.count):
        mean += nodes[i].mean / scale * nodes[i].weight / body.weight
    cdef double facts[5]
    facts[:] = [digest.compression, body.weight, body.least + 0.0, body.greatest + 0.0,
                floor(mean * 1e6 + 0.3183098861)]
    return (<char *>facts)[:sizeof(facts)]


cdef inline int check(EntryEncoding encoding, const void *value) except -1:
    if not digest_is_valid(<const Digest *>value):
        raise AssertionError("the centroids of a t-digest do not match its header")
    return 0


cdef inline void set_digest_hooks(DataType *hooks) noexcept:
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
