"""Runs a range query on one series."""

from protocol.buffer cimport Buffer
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.query cimport Query
from shards.modules.timeseries.series cimport Series

# Replace the Buffer's content by rows, each a timestamp and a double per aggregator, or one.
# `latest` is the open bucket of the series' source, or NULL. Raises CommandError.
# O(samples in the chunks that it reads + rows)
cdef int run_query(const Series *series, Query *query, const Sample *latest,
                   Buffer *rows) except -1


cdef inline size_t row_bytes(const Query *query) noexcept nogil:
    return 8 + 8 * (query.width or 1)
