"""What a query by labels, such as TS.MRANGE, finds in each series.

A result is handed on as *records*, which sort in the order of the reply:

    (key, RESP)             the series' element of the reply, or a piece of it
    (group, key, rows)      with GROUPBY: its samples (rows.pxd), or some of them
"""

from protocol.buffer cimport Buffer
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.query cimport Query
from shards.modules.timeseries.series cimport Series

cdef class Result:              # it does not depend on its series any more
    cdef bytes key
    cdef bytes group            # None without GROUPBY
    cdef Buffer text            # RESP that precedes the rows
    cdef Buffer rows
    cdef size_t taken           # bytes of `rows` that are in earlier records

cdef class Extractor:           # one query
    cdef Query query
    cdef int resp
    cdef bint has_range, lists_keys, shows_labels, excludes_empty
    cdef list selected
    cdef bytes grouped_by, description

    # The group of a series with these packed labels. None: it has none, or there is no GROUPBY.
    cdef bytes group_of(self, bytes labels)
    # None: the series is left out. `source_links` is for LATEST, or None. Raises CommandError.
    cdef Result extract(self, bytes key, const Series *series, bytes source_links)
    # The next record, with at most so many rows. It is the last if `taken` reaches `rows.used`.
    cdef tuple next_record(self, Result result, size_t rows_max)

# The reply to TS.GET. `latest` is the open bucket of the series' source, or NULL.
cdef void reply_last(Buffer *out, int resp, const Series *series, const Sample *latest) noexcept
