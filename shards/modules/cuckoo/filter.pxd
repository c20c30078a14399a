"""A scalable cuckoo filter that places fingerprints exactly where RedisBloom does.

Each table is an array of buckets of one-byte fingerprints, with 0 for a free slot. An item may be
in either of two buckets of any table. Bucket counts are powers of two, so each of the two follows
from the other and the fingerprint.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from shards.kernels.murmur cimport murmur64a
from shards.memory.allocation cimport Pool
from shards.modules.sketch.tables cimport (
    Sketch, before_bytes, before_header, grid_fits, sketch_shrink,
)

cdef extern from *:
    int trailing_zeros "__builtin_ctzll"(uint64_t) noexcept nogil

cdef struct Cuckoo:             # the header
    uint64_t buckets            # of the first table
    uint64_t items
    uint64_t deletions          # since the last compaction
    uint64_t bucket_size
    uint64_t kicks_max
    uint64_t expansion          # a power of two; 0: the filter does not grow

cdef struct Probe:
    uint64_t hash
    uint8_t fingerprint

cdef enum Outcome:
    PRESENT
    INSERTED
    FULL
    CANNOT_GROW
    OVER_MAXMEMORY


cdef inline Cuckoo *header_of(const Sketch *sketch) noexcept nogil:
    return <Cuckoo *>sketch.header


cdef inline bint header_is_valid(const Cuckoo *header) noexcept nogil:
    return (
        grid_fits(header.buckets, header.bucket_size, 1) and header.bucket_size <= 255
        and 0 < header.kicks_max <= 65535 and header.expansion <= 32768
        and header.buckets & (header.buckets - 1) == 0
        and header.expansion & (header.expansion - 1) == 0)


cdef inline uint64_t bucket_count(const Cuckoo *header, uint32_t table) noexcept nogil:
    """Of an existing table or the next one; 0 if there can be none."""
    if header.expansion == 0:
        return 0 if table else header.buckets
    return header.buckets << (trailing_zeros(header.expansion) * table)


cdef inline uint64_t table_size(const Cuckoo *header, uint32_t table) noexcept nogil:
    return bucket_count(header, table) * header.bucket_size


cdef inline Probe probe_for(const char *item, size_t n) noexcept nogil:
    cdef uint64_t hash = murmur64a(<const uint8_t *>item, n, 0)
    return Probe(hash, <uint8_t>(hash % 255 + 1))


cdef inline uint64_t other_hash(Probe probe) noexcept nogil:
    return probe.hash ^ (<uint64_t>probe.fingerprint * 0x5bd1e995U)


cdef inline uint8_t *bucket_at(const Sketch *sketch, uint32_t table, uint64_t hash) noexcept nogil:
    cdef const Cuckoo *header = header_of(sketch)
    cdef uint64_t index = hash & (bucket_count(header, table) - 1)
    return sketch.tables[table].data + index * header.bucket_size


cdef inline uint8_t *find_in_bucket(const Sketch *sketch, uint32_t table, uint64_t hash,
                                    uint8_t wanted) noexcept nogil:
    cdef uint8_t *bucket = bucket_at(sketch, table, hash)
    cdef uint64_t i
    for i in range(header_of(sketch).bucket_size):
        if bucket[i] == wanted:
            return bucket + i
    return NULL


cdef inline bint replace(Pool *pool, Sketch *sketch, uint32_t table, Probe probe, uint8_t old,
                         uint8_t fingerprint) noexcept nogil:
    """Overwrite the first `old` in the probe's two buckets. False: there is none."""
    cdef uint8_t *slot = find_in_bucket(sketch, table, probe.hash, old)
    if slot == NULL:
        slot = find_in_bucket(sketch, table, other_hash(probe), old)
    if slot != NULL:
        exchange(pool, sketch, table, slot, fingerprint)
    return slot != NULL


cdef inline uint8_t exchange(Pool *pool, Sketch *sketch, uint32_t table, uint8_t *slot,
                             uint8_t fingerprint) noexcept nogil:
    cdef uint8_t old = slot[0]
    before_bytes(pool, sketch, table, slot, 1)
    slot[0] = fingerprint
    return old


cdef inline uint64_t cuckoo_count(const Sketch *sketch, Probe probe, bint stops) noexcept nogil:
    """Matching fingerprints; with `stops`, only of the first table that has any. O(tables)"""
    cdef const uint8_t *first
    cdef const uint8_t *second
    cdef uint64_t i, count = 0
    cdef uint32_t table
    for table in range(sketch.count):
        first = bucket_at(sketch, table, probe.hash)
        second = bucket_at(sketch, table, other_hash(probe))
        for i in range(header_of(sketch).bucket_size):
            count += <int>(first[i] == probe.fingerprint) + <int>(second[i] == probe.fingerprint)
        if stops and count:
            break
    return count


cdef inline bint displace(Pool *pool, Sketch *sketch, Probe probe) noexcept nogil:
    """Insert into the last table by kicking fingerprints on. False: all are back in place."""
    cdef const Cuckoo *header = header_of(sketch)
    cdef uint32_t table = sketch.count - 1
    cdef uint64_t kick
    cdef uint8_t *slot
    for kick in range(header.kicks_max):
        slot = bucket_at(sketch, table, probe.hash) + kick % header.bucket_size
        probe.fingerprint = exchange(pool, sketch, table, slot, probe.fingerprint)
        probe.hash = other_hash(probe)
        slot = find_in_bucket(sketch, table, probe.hash, 0)
        if slot != NULL:
            exchange(pool, sketch, table, slot, probe.fingerprint)
            return True
    for kick in reversed(range(header.kicks_max)):
        probe.hash = other_hash(probe)
        slot = bucket_at(sketch, table, probe.hash) + kick % header.bucket_size
        probe.fingerprint = exchange(pool, sketch, table, slot, probe.fingerprint)
    return False


cdef inline Outcome cuckoo_insert(Pool *pool, Sketch *sketch, Probe probe) noexcept nogil:
    """FULL leaves the filter unchanged. O(tables + kicks)"""
    cdef Cuckoo *header = header_of(sketch)
    cdef uint32_t left = sketch.count
    while left and not replace(pool, sketch, left - 1, probe, 0, probe.fingerprint):
        left -= 1
    if left == 0 and not displace(pool, sketch, probe):
        return FULL
    before_header(pool, sketch)
    header.items += 1
    return INSERTED


cdef inline bint drain(Pool *pool, Sketch *sketch, uint32_t table) noexcept nogil:
    """Move a table's fingerprints into earlier tables. True: it is empty now."""
    cdef uint8_t *slots = sketch.tables[table].data
    cdef bint is_empty = True
    cdef uint32_t target
    cdef uint64_t i
    cdef Probe probe
    for i in range(sketch.tables[table].size):
        if slots[i] == 0:
            continue
        probe = Probe(i // header_of(sketch).bucket_size, slots[i])
        for target in range(table):
            if replace(pool, sketch, target, probe, 0, probe.fingerprint):
                exchange(pool, sketch, table, slots + i, 0)
                break
        else:
            is_empty = False
    return is_empty


cdef inline void cuckoo_compact(Pool *pool, Sketch *sketch, bint is_thorough) noexcept nogil:
    """Free trailing tables. `is_thorough` also drains those that have to stay. O(size x tables)"""
    cdef uint32_t table = sketch.count - 1
    while table:
        if not drain(pool, sketch, table):
            if not is_thorough:
                break
        elif table == sketch.count - 1:
            sketch_shrink(pool, sketch)
        table -= 1
    before_header(pool, sketch)
    header_of(sketch).deletions = 0


cdef inline bint cuckoo_delete(Pool *pool, Sketch *sketch, Probe probe) noexcept nogil:
    """O(tables), plus a compaction once a tenth of the items have been deleted."""
    cdef Cuckoo *header = header_of(sketch)
    cdef uint32_t left = sketch.count
    while left and not replace(pool, sketch, left - 1, probe, probe.fingerprint, 0):
        left -= 1
    if left == 0:
        return False
    before_header(pool, sketch)
    header.items -= 1
    header.deletions += 1
    if sketch.count > 1 and header.deletions > header.items * 0.1:
        cuckoo_compact(pool, sketch, False)
    return True
