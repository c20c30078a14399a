"""What the native handlers of several families do alike."""

from libc.stdint cimport int64_t, uint32_t

from protocol.buffer cimport Buffer
from shards.lane.handler cimport Arg, Argv, Shard, Wanted
from shards.keyspace.store cimport Entry, Key

cdef enum:
    NEVER_WAITS = -1            # a deadline: the command does not block

cdef int reply_wrong_type(Buffer *out) noexcept nogil
cdef int raise_wrong_type() except -1
# What a handler returns that has found nothing at its keys first..end - 1, if it may wait for them.
cdef int wait_for(Shard *shard, uint32_t first, uint32_t end, Wanted wants,
                  int64_t deadline_ms) noexcept nogil
# For a change, the first of the keys at..end - 1 that exists; `at` becomes its index. NULL: none.
cdef Entry *first_of(Shard *shard, const Argv *argv, uint32_t *at, uint32_t end,
                     Key *key) noexcept
cdef bint is_word(const Arg *arg, const char *word, size_t n) noexcept nogil
