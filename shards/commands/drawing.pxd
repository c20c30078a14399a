"""What HRANDFIELD, SRANDMEMBER and ZRANDMEMBER share.

With a negative count, the reply can be larger than the data. Redis draws until it reaches the
client's hard output limit or runs out of memory. Here the reply is also limited in size.
"""

from libc.stdint cimport INT64_MAX, INT64_MIN, int64_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc
from libc.string cimport strlen

from protocol.buffer cimport Buffer
from protocol.native cimport out_of_memory
from protocol.reply cimport reply_header
from shards.commands.arguments_native cimport fail, fail_syntax, read_integer
from shards.commands.common_native cimport is_word
from shards.keyspace.store cimport store_entry_footprint, store_find
from shards.lane.context cimport Context
from shards.lane.handler cimport NATIVE_DONE, Argv, Shard

cdef enum:
    DRAWN_MAX = 1 << 26             # elements, for a client without a hard output limit
    DRAWN_BYTES_MAX = 512 << 20
    BATCH_DRAWS_MAX = 1000          # between two checks of the limits
    BATCH_BYTES_MAX = 64 << 20
    SPARSE_SHARE = 3                # a sample of at most 1/3 is drawn; a larger one takes a scan

# Reply with so many random elements, and return the sum of their lengths.
ctypedef uint64_t (*Draw)(Shard *shard, const void *collection, uint64_t count, bint with_values,
                          Buffer *out) noexcept nogil

cdef struct Seen:                   # a set of addresses, at most half full
    const void **slots              # the caller frees them
    size_t size


cdef inline Seen seen_new(uint64_t capacity) noexcept nogil:
    cdef Seen seen = Seen(NULL, 2 * capacity + 1)
    seen.slots = <const void **>calloc(seen.size, sizeof(void *))
    if seen.slots == NULL:
        out_of_memory(seen.size * sizeof(void *))
    return seen


cdef inline bint seen_add(Seen *seen, const void *address) noexcept nogil:
    """Whether the address is new. Expected O(1)"""
    cdef size_t at = (<uint64_t>address * 0x9E3779B97F4A7C15ULL >> 24) % seen.size
    while seen.slots[at] != NULL:
        if seen.slots[at] == address:
            return False
        at = (at + 1) % seen.size
    seen.slots[at] = address
    return True


cdef inline int fail_count(Buffer *out, long long least) noexcept nogil:
    cdef char text[128]
    snprintf(text, sizeof(text), b"ERR value is out of range, value must between %lld and %lld",
             least, <long long>INT64_MAX)
    return fail(out, text)


cdef inline bint read_draws(const Argv *argv, const char *option, int64_t *count,
                            Buffer *out) noexcept nogil:
    """Parse `[count [option]]`. False: an error was written."""
    if argv.argc == 2:
        return True
    if not read_integer(&argv.args[2], count, out):
        return False
    if count[0] == INT64_MIN:
        fail_count(out, -INT64_MAX)
    elif argv.argc > 4 or (argv.argc == 4 and not is_word(&argv.args[3], option, strlen(option))):
        fail_syntax(out)
    elif argv.argc == 4 and max(count[0], -count[0]) > INT64_MAX // 2:
        fail(out, b"ERR value is out of range")
    else:
        return True
    return False


cdef inline int reply_draws(Context ctx, Shard *shard, const Argv *argv, Draw draw,
                            const void *collection, uint64_t count, Buffer *out) except -1:
    """Draw with repetition from the first key's collection, which is not empty. O(count)

    The reply ends early once it exceeds the hard output limit, since the client will be closed.
    """
    cdef bint with_values = argv.argc == 4
    cdef char text[128]
    cdef size_t start = out.used
    # No element is larger than its collection.
    cdef uint64_t footprint = store_entry_footprint(shard.store, store_find(shard.store, &argv.key))
    cdef uint64_t batch = min(<uint64_t>BATCH_BYTES_MAX // footprint + 1, <uint64_t>BATCH_DRAWS_MAX)
    cdef uint64_t output_max = ctx.settings.reply_bytes_max if count > batch else 0
    cdef uint64_t drawn_bytes = 0
    if count > DRAWN_MAX and not output_max:
        return fail_count(out, -<long long>DRAWN_MAX)
    reply_header(out, c"*", <int64_t>(2 * count if with_values and shard.resp == 2 else count))
    while count and not 0 < output_max < out.used - start:
        batch = min(batch, count)
        count -= batch
        drawn_bytes += draw(shard, collection, batch, with_values, out)
        if drawn_bytes > DRAWN_BYTES_MAX:
            out.used = start
            snprintf(text, sizeof(text), b"ERR count is too large: the reply would exceed %d bytes",
                     <int>DRAWN_BYTES_MAX)
            return fail(out, text)
    return NATIVE_DONE
