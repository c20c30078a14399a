"""Applies changes of a source to its rules.

Nothing here touches a destination. Writes for those are appended to `outputs`, as the internal
commands that peers.py delivers. The caller has called `before_rules`.
"""

from libc.stdint cimport int64_t

from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.series cimport Rule, Series

# Whether a sample at this time may cause outputs. O(rules)
cdef bint may_output(const Series *series, int64_t time) noexcept nogil
# The sample is the new last one. O(rules)
cdef int after_append(Series *series, Sample sample, list outputs) except -1
# Make the bucket of the last sample the open one. O(samples in it)
cdef void reopen(const Series *series, Rule *rule) noexcept nogil
# O(samples in each rule's bucket)
cdef int after_upsert(Series *series, int64_t time, list outputs) except -1
# `end` is at most the previous last time. O(samples in three buckets of each rule)
cdef int after_delete(Series *series, int64_t start, int64_t end, list outputs) except -1
# Whether a range begins in a bucket that has lost samples to the retention period.
cdef bint is_partly_expired(const Series *series, int64_t start) noexcept nogil
# The open bucket of the rule for a destination, given its source's links. False: there is none.
cdef bint open_bucket_in(bytes links, bytes destination, Sample *found) except -1
