"""What other families share with the single-key handlers of sorted sets."""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.lane.handler cimport Arg, Argv
from shards.types.scoretree cimport ZsetRange
from shards.types.zset cimport SortedCursor, SortedSet

cdef enum RangeBy:
    RANGE_ANY = 0               # the options give the kind and the direction
    RANGE_RANK = 1
    RANGE_SCORE = 2
    RANGE_LEX = 3

cdef struct RangeQuery:         # the arguments of any form of ZRANGE
    bint by_rank
    bint backwards
    bint with_scores
    int64_t first               # by rank
    int64_t last
    ZsetRange range             # by score or member
    int64_t offset
    int64_t limit               # negative: none

cdef void reply_double(Buffer *out, int resp, double value) noexcept nogil
# Parse the ends of a range. False after an error reply.
cdef bint read_range(const Arg *minimum, const Arg *maximum, RangeBy by, ZsetRange *range,
                     Buffer *out) noexcept nogil
# `at` is the index of the range's start. False after an error reply.
cdef bint read_query(const Argv *argv, uint32_t at, RangeBy by, bint backwards, bint stores,
                     RangeQuery *query, Buffer *out) noexcept nogil
# Count the matching members, and put the cursor at the first if there is one. O(log n + m)
cdef uint64_t seek_query(const SortedSet *set, const RangeQuery *query,
                         SortedCursor *cursor) noexcept nogil
# An element of a range's reply: with its score, that is two in RESP2 and a pair in RESP3.
cdef void reply_member(Buffer *out, int resp, const char *member, size_t n, double score,
                       bint with_score) noexcept nogil
