"""A t-digest value: compressed centroids, followed by those added since.

Contract
1. In RedisBloom, reading or saving a digest compresses it, which affects later estimates. Here a
   reader compresses a copy, and leaves a mark in `readers`. The next write then compresses the
   value itself. So only writes need undo records, and the log can say when a compression happened.
2. An undo record is a prefix of the body: its header, or its header and centroids. The body never
   shrinks, so a record always fits.
"""

from libc.float cimport DBL_MAX
from libc.math cimport isfinite
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.memory.allocation cimport Pool, pool_alloc, pool_free, pool_resize, pool_zeroed
from shards.modules.tdigest.centroids cimport Centroid, Summary, capacity_of, compress
from shards.types.datatype cimport before_edit

cdef extern from *:
    # RDB stores weights as doubles. The margin keeps their rounded sum in range.
    const int64_t WEIGHT_MAX "(INT64_MAX - (1 << 20))"

cdef enum:
    COMPRESSION_MAX = 1000000       # bounds the time of one compression
    PREALLOCATED_MAX = 65000        # centroids, just under 1 MiB; a larger digest grows as it fills

cdef enum:                          # the bits of `readers`
    READ_LOCALLY = 1
    READ_IN_LOG = 2

cdef struct Body:                   # the centroids follow
    double least
    double greatest
    int64_t weight
    int64_t merged_weight
    uint64_t compressions
    uint32_t count
    uint32_t merged
    uint8_t readers

cdef struct Digest:
    Body *body
    Centroid *cached                # the compressed copy, or NULL
    uint32_t cached_count
    uint32_t compression
    uint32_t allocated              # centroids


cdef inline Centroid *nodes_of(const Digest *digest) noexcept nogil:
    return <Centroid *>(digest.body + 1)


cdef inline size_t body_bytes(size_t count) noexcept nogil:
    return sizeof(Body) + count * sizeof(Centroid)


cdef inline bint has_unmerged(const Digest *digest) noexcept nogil:
    return digest.body.merged < digest.body.count


cdef inline Digest *digest_new(Pool *pool, uint32_t compression) noexcept nogil:
    cdef Digest *digest = <Digest *>pool_zeroed(pool, sizeof(Digest))
    digest.compression = compression
    digest.allocated = min(capacity_of(compression), <uint32_t>PREALLOCATED_MAX)
    digest.body = <Body *>pool_alloc(pool, body_bytes(digest.allocated))
    digest.body[0] = Body(DBL_MAX, -DBL_MAX, 0, 0, 0, 0, 0, 0)
    return digest


cdef inline void drop_cache(Pool *pool, Digest *digest) noexcept nogil:
    if digest.cached != NULL:
        pool_free(pool, digest.cached)
        digest.cached = NULL


cdef inline void digest_free(Pool *pool, Digest *digest) noexcept nogil:
    drop_cache(pool, digest)
    pool_free(pool, digest.body)
    pool_free(pool, digest)


cdef inline void reserve(Pool *pool, Digest *digest, uint32_t count) noexcept nogil:
    if count > digest.allocated:
        digest.allocated = min(max(count, 2 * digest.allocated), capacity_of(digest.compression))
        digest.body = <Body *>pool_resize(pool, digest.body, body_bytes(digest.allocated))


cdef inline void append(Pool *pool, Digest *digest, Centroid node) noexcept nogil:
    """Add a centroid, unannounced. The digest must be below its capacity."""
    reserve(pool, digest, digest.body.count + 1)
    nodes_of(digest)[digest.body.count] = node
    digest.body.count += 1
    digest.body.weight += node.weight
    digest.body.least = min(digest.body.least, node.mean)
    digest.body.greatest = max(digest.body.greatest, node.mean)


# Reading

cdef inline Summary summarize(const Digest *digest, Buffer *scratch) noexcept nogil:
    """The compressed centroids, which may be in `scratch`. O(n log n) unless they are at hand"""
    cdef const Body *body = digest.body
    cdef Summary summary = Summary(nodes_of(digest), body.count, body.weight, body.least,
                                   body.greatest)
    if digest.cached != NULL:
        summary.nodes, summary.count = digest.cached, digest.cached_count
    elif has_unmerged(digest):
        buffer_append(scratch, summary.nodes, body.count * sizeof(Centroid))
        summary.nodes = <Centroid *>scratch.data
        summary.count = compress(<Centroid *>scratch.data, body.count, body.weight,
                                 digest.compression)
    return summary


cdef inline Summary digest_read(Pool *pool, Digest *digest, uint8_t reader) noexcept nogil:
    """Like `summarize`, but the result is cached until the next write."""
    cdef Buffer scratch = Buffer(NULL, 0, 0)
    cdef Summary summary = summarize(digest, &scratch)
    digest.body.readers |= reader
    if scratch.data != NULL:
        digest.cached = <Centroid *>pool_alloc(pool, summary.count * sizeof(Centroid))
        digest.cached_count = summary.count
        memcpy(digest.cached, summary.nodes, summary.count * sizeof(Centroid))
        summary.nodes = digest.cached
        buffer_free(&scratch)
    return summary


# Writing. `is_stored` is false for a digest that no key holds yet, which announces nothing.

cdef inline void digest_compress(Pool *pool, Digest *digest, bint is_stored) noexcept nogil:
    cdef Body *body = digest.body
    if is_stored:
        before_edit(pool, digest, body, body_bytes(body.count))
    if digest.cached != NULL:
        body.count = digest.cached_count
        memcpy(nodes_of(digest), digest.cached, body.count * sizeof(Centroid))
        drop_cache(pool, digest)
    else:
        body.count = compress(nodes_of(digest), body.count, body.weight, digest.compression)
    body.merged, body.merged_weight = body.count, body.weight
    body.compressions += 1


cdef inline void digest_add(Pool *pool, Digest *digest, const Centroid *nodes, size_t count,
                            bint is_stored) noexcept nogil:
    """The caller has checked WEIGHT_MAX. Amortized O(log capacity) per centroid"""
    cdef size_t i
    if is_stored:
        before_edit(pool, digest, digest.body, sizeof(Body))
    drop_cache(pool, digest)
    digest.body.readers = 0
    for i in range(count):
        if digest.body.count >= capacity_of(digest.compression) - 1:
            digest_compress(pool, digest, is_stored)
        append(pool, digest, nodes[i])


cdef inline void digest_reset(Pool *pool, Digest *digest) noexcept nogil:
    before_edit(pool, digest, digest.body, body_bytes(digest.body.count))
    drop_cache(pool, digest)
    digest.body[0] = Body(DBL_MAX, -DBL_MAX, 0, 0, 0, 0, 0, 0)


cdef inline bint digest_is_valid(const Digest *digest) noexcept nogil:
    """O(n)"""
    cdef const Body *body = digest.body
    cdef const Centroid *nodes = nodes_of(digest)
    cdef int64_t rest = body.weight, merged_weight = 0
    cdef uint32_t i
    if not body.merged <= body.count <= digest.allocated <= capacity_of(digest.compression):
        return False
    for i in range(body.count):
        if not (0 < nodes[i].weight <= rest and body.least <= nodes[i].mean <= body.greatest):
            return False
        rest -= nodes[i].weight
        if i < body.merged:
            merged_weight += nodes[i].weight
            if i and nodes[i].mean < nodes[i - 1].mean:
                return False
    return (rest == 0 and merged_weight == body.merged_weight and isfinite(body.least)
            and isfinite(body.greatest) and (digest.cached == NULL or has_unmerged(digest)))
