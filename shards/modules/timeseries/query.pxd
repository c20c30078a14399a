"""The options of a range query."""

from libc.stdint cimport int64_t, uint32_t

from shards.lane.handler cimport Arg

cdef enum:
    TIMES_MAX = 128             # of FILTER_BY_TS
    AGGREGATORS_MAX = 16

cdef struct Query:
    int64_t start
    int64_t end                 # inclusive
    int64_t count               # of rows, at most
    bint is_reversed
    bint wants_latest
    bint filters_values
    double least
    double most
    uint32_t time_count         # 0: no FILTER_BY_TS
    uint32_t width              # the number of aggregators; 0: raw samples
    int64_t duration
    int64_t alignment
    int64_t shift               # from a bucket's start to its reported timestamp
    bint reports_empty
    int64_t empty_buckets       # reported so far, for all series
    uint32_t kinds[AGGREGATORS_MAX]
    int64_t times[TIMES_MAX]    # ascending

# These raise CommandError.
cdef int parse_bounds(const Arg *args, int64_t *start, int64_t *end) except -1
# The arguments begin with the bounds. As in Redis, unknown ones are skipped.
cdef int parse_query(const Arg *args, uint32_t argc, Query *query) except -1
