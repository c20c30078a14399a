"""A series: an array of chunks, its options, and three strings of bytes.

Contract
1. Chunks are not empty, and do not overlap. Timestamps are not negative.
2. Expired samples stay until their whole chunk has expired and a new one is started, as in Redis.
   Readers begin at `retained_from`.
3. Every change goes through a function here, which announces it for rollback and snapshots.
   Part 0 is everything but the chunks, and part n is `chunks[n - 1]`, which may be unused.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.memory.allocation cimport Pool
from shards.modules.timeseries.aggregate cimport Aggregate
from shards.modules.timeseries.chunk cimport Chunk, Sample, as_double
from shards.modules.timeseries.labels cimport Stub
from shards.types.kinds cimport EntryType

cdef enum Policy:               # the numbers in RDB data; `model.POLICIES` has the names
    POLICY_DEFAULT = 0
    POLICY_BLOCK
    POLICY_LAST
    POLICY_FIRST
    POLICY_MIN
    POLICY_MAX
    POLICY_SUM

cdef enum Field:
    NAME                        # of its key, which RDB data repeats
    LABELS                      # see labels.pxd
    LINKS                       # empty, or Links, the rules, the source's name, the rules' names
    FIELDS

cdef enum:
    NO_BUCKET = -1

cdef struct Links:              # `model.Links` packs and unpacks these
    uint32_t source_bytes       # plus one; 0: no source
    uint32_t rules

cdef struct Rule:
    int64_t duration
    int64_t alignment
    int64_t bucket              # the start of the open one, or NO_BUCKET
    Aggregate state
    uint32_t name_at            # in the field
    uint32_t name_bytes

cdef struct Options:
    int64_t retention
    int64_t ignored_interval
    double ignored_change
    uint32_t chunk_size
    uint32_t policy
    bint is_plain

cdef struct Bytes:
    char *data
    size_t n

cdef struct Series:
    Chunk **chunks              # from `first` on
    uint32_t first
    uint32_t count
    uint32_t capacity
    uint64_t samples
    uint64_t bytes              # charged to its pool
    Options options
    Bytes fields[3]
    Stub *ticket                # NULL unless it has labels and has been stored

cdef EntryType SERIES_TYPE

cdef Series *series_new(Pool *pool, const Options *options) noexcept nogil
cdef void series_free(Pool *pool, Series *series) noexcept nogil                    # O(chunks)
cdef Series *series_copy(Pool *pool, const Series *series) noexcept nogil           # O(bytes)
cdef void series_revert(Pool *pool, void *value, const char *record, size_t n) noexcept
cdef int series_check(const Series *series) except -1                               # O(samples)

cdef void set_options(Pool *pool, Series *series, const Options *options) noexcept
cdef void set_field(Pool *pool, Series *series, Field field, const char *data, size_t n) noexcept
# Call this before changing the rules' state in place.
cdef void before_rules(Pool *pool, const Series *series) noexcept
# Put it into the label index, and mark its key if it has links.
cdef void series_publish(Series *series) noexcept

# Add a chunk from untrusted data: its size, count, first sample and bits. False: it is invalid.
cdef bint load_chunk(Pool *pool, Series *series, const Chunk *header, const void *data) noexcept
# Add a sample that is later than all others. Amortized O(1)
cdef void series_append(Pool *pool, Series *series, Sample sample) noexcept
# Add any other. False: the policy refuses it. O(chunk)
cdef bint series_upsert(Pool *pool, Series *series, Sample sample, uint32_t policy) noexcept
# Returns the number of samples deleted. O(chunks + samples of two chunks)
cdef uint64_t series_delete(Pool *pool, Series *series, int64_t start, int64_t end) noexcept

# The number of chunks that begin at this time or earlier. O(log chunks)
cdef uint32_t chunks_until(const Series *series, int64_t time) noexcept nogil
# Append a chunk's samples in an inclusive range. O(chunk)
cdef void read_chunk(const Chunk *chunk, int64_t start, int64_t end, Buffer *out) noexcept nogil
# The nearest retained sample on one side of a time. False: there is none. O(chunk)
cdef bint sample_before(const Series *series, int64_t time, Sample *found) noexcept nogil
cdef bint sample_after(const Series *series, int64_t time, Sample *found) noexcept nogil


cdef inline Chunk *chunk_at(const Series *series, uint32_t index) noexcept nogil:
    return series.chunks[series.first + index]


cdef inline int64_t last_time(const Series *series) noexcept nogil:
    """-1 if it is empty."""
    return chunk_at(series, series.count - 1).last.time if series.count else -1


cdef inline Sample last_sample(const Series *series) noexcept nogil:
    """Zeros if it is empty."""
    cdef Sample sample = Sample(0, 0)
    cdef const Chunk *chunk
    if series.count:
        chunk = chunk_at(series, series.count - 1)
        sample = Sample(chunk.last.time, as_double(chunk.last.value))
    return sample


cdef inline int64_t retained_from(const Series *series) noexcept nogil:
    cdef int64_t retention = series.options.retention
    return last_time(series) - retention if 0 < retention < last_time(series) else 0


cdef inline bytes field_bytes(const Series *series, Field field):
    return series.fields[<int>field].data[:series.fields[<int>field].n]


cdef inline Links *links_of(const Series *series) noexcept nogil:
    """NULL if it has none."""
    return <Links *>series.fields[<int>LINKS].data


cdef inline uint32_t rule_count(const Series *series) noexcept nogil:
    return links_of(series).rules if links_of(series) != NULL else 0


cdef inline Rule *rules_in(const Links *links) noexcept nogil:
    return <Rule *>(links + 1)


cdef inline bytes name_of(const Links *links, const Rule *rule):
    return (<const char *>links + rule.name_at)[:rule.name_bytes]


cdef inline bytes source_of(const Series *series):
    """None if it has none."""
    cdef const Links *links = links_of(series)
    if links == NULL or links.source_bytes == 0:
        return None
    return (<const char *>(rules_in(links) + links.rules))[:links.source_bytes - 1]
