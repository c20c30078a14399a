"""How many time series and samples have each label, so that a worker can foresee a long query.

The counters are in shared memory, by the hash of a label's name and value. They are only a hint:
labels may collide, all databases share them, and the series of a crashed shard stay counted.
"""

from libc.stdint cimport int64_t

# Add to the counters of packed labels (shards/modules/timeseries/labels.pxd), on any thread.
cdef void add_weight(const char *labels, size_t n, int64_t series, int64_t samples) noexcept nogil
# Offer the times of a series' first and last sample as typical of its labels, after `add_weight`.
cdef void offer_span(const char *labels, size_t n, int64_t samples, int64_t first,
                     int64_t last) noexcept nogil
