"""See common_native.pxd."""

from protocol.errors import WRONG_TYPE, CommandError

from libc.stdint cimport int64_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.reply cimport reply_error
from shards.lane.handler cimport (
    NATIVE_BLOCKS, NATIVE_DONE, Arg, Argv, Shard, Wanted, key_at,
)
from shards.keyspace.store cimport Entry, Key, store_write

cdef bytes _wrong_type = WRONG_TYPE
cdef const char *wrong_type = _wrong_type
cdef size_t wrong_type_length = len(_wrong_type)


cdef int reply_wrong_type(Buffer *out) noexcept nogil:
    """The error of a key that holds another type; what the handler returns then."""
    reply_error(out, wrong_type, wrong_type_length)
    return NATIVE_DONE


cdef int raise_wrong_type() except -1:
    raise CommandError(WRONG_TYPE)


cdef int wait_for(Shard *shard, uint32_t first, uint32_t end, Wanted wants,
                  int64_t deadline_ms) noexcept nogil:
    shard.block.wants = wants
    shard.block.on_removal = False
    shard.block.length_min = 0
    shard.block.first = first
    shard.block.end = end
    shard.block.deadline_ms = deadline_ms
    return NATIVE_BLOCKS


cdef Entry *first_of(Shard *shard, const Argv *argv, uint32_t *at, uint32_t end,
                     Key *key) noexcept:
    cdef Entry *entry
    while at[0] < end:
        key_at(shard, &argv.args[at[0]], key)
        entry = store_write(shard.store, key)
        if entry != NULL:
            return entry
        at[0] += 1
    return NULL


cdef inline char folded(char c) noexcept nogil:
    return c | 0x20 if c"A" <= c <= c"Z" else c


cdef bint is_word(const Arg *arg, const char *word, size_t n) noexcept nogil:
    """Whether an argument is this lower-case word, in any case. As in Redis, a NUL ends it."""
    cdef size_t i
    if arg.length < n or (arg.length > n and arg.data[n] != 0):
        return False
    for i in range(n):
        if folded(arg.data[i]) != word[i]:
            return False
    return True
