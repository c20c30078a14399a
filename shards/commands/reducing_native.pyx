"""Native handlers that describe a shard's operands; see reducing.py."""

from protocol.reductions import MISSING, OTHER, SET, SKETCH, STRING, ZSET

from libc.math cimport fabs, floor, signbit
from libc.stdint cimport UINT32_MAX, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp

from protocol.buffer cimport Buffer, buffer_append
from protocol.reply cimport reply_header, reply_integer
from shards.kernels.hll cimport (
    DENSE, DENSE_BYTES, HEADER_BYTES, REGISTER_COUNT, SPARSE, Run, run_at,
)
from shards.keyspace.entry cimport TYPE_SET, TYPE_STRING, TYPE_ZSET, Entry, entry_string, entry_type
from shards.keyspace.store cimport (
    Key, store_copy_footprint, store_find, store_is_expired, store_value_length,
)
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at
from shards.types.zset cimport (
    SortedCursor, SortedItem, SortedSet, sorted_item, sorted_seek_rank, sorted_step,
)
from shards.views.zset cimport sorted_of

cdef struct Size:
    uint64_t kind
    uint64_t bytes
    uint64_t members

cdef uint64_t KIND_MISSING = MISSING, KIND_OTHER = OTHER, KIND_STRING = STRING
cdef uint64_t KIND_SKETCH = SKETCH, KIND_SET = SET, KIND_ZSET = ZSET


cdef const Entry *peek(Shard *shard, const Arg *name) noexcept:
    cdef Key key
    key_at(shard, name, &key)
    cdef Entry *entry = store_find(shard.store, &key)
    return NULL if entry == NULL or store_is_expired(shard.store, entry) else entry


cdef bint is_sketch(const Entry *entry) noexcept nogil:
    """Whether a string is a valid HyperLogLog. O(its registers) if it is sparse"""
    cdef char scratch[24]
    cdef size_t length
    cdef uint8_t *data = <uint8_t *>entry_string(entry, scratch, &length)
    cdef uint8_t *end = data + length
    cdef int registers = 0
    cdef Run run
    if length < HEADER_BYTES or memcmp(data, b"HYLL", 4) or data[4] > SPARSE:
        return False
    if data[4] == DENSE:
        return length == DENSE_BYTES
    data += HEADER_BYTES
    while data < end and registers <= REGISTER_COUNT:
        if data + 1 == end and data[0] & 0xC0 == 0x40:      # half of a two-byte run
            return False
        run_at(data, end, &run)
        registers += run.length
        data = run.next
    return registers == REGISTER_COUNT


cdef int sizes(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Entry *entry
    cdef Size size
    cdef uint32_t i
    reply_header(out, c"$", (argv.argc - 1) * sizeof(Size))
    for i in range(1, argv.argc):
        entry = peek(shard, &argv.args[i])
        size = Size(KIND_MISSING, 0, 0)
        if entry != NULL:
            size = Size(KIND_OTHER, store_copy_footprint(shard.store, entry), 0)
            if entry_type(entry) == TYPE_STRING:
                size.kind = KIND_SKETCH if is_sketch(entry) else KIND_STRING
            elif entry_type(entry) in (TYPE_SET, TYPE_ZSET):
                size.kind = KIND_SET if entry_type(entry) == TYPE_SET else KIND_ZSET
                size.members = store_value_length(shard.store, entry)
        buffer_append(out, &size, sizeof(size))
    buffer_append(out, b"\r\n", 2)
    return NATIVE_DONE


cdef bint has_integer_scores(const SortedSet *sorted) noexcept nogil:
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef bint more = sorted_seek_rank(sorted, 0, &cursor)
    while more:
        sorted_item(&cursor, &item)
        if (fabs(item.score) > UINT32_MAX or item.score != floor(item.score)
                or (item.score == 0 and signbit(item.score))):
            return False
        more = sorted_step(&cursor, False)
    return True


cdef int integral(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Entry *entry
    cdef SortedSet sorted
    cdef bint holds = True
    cdef uint32_t i
    for i in range(1, argv.argc):
        entry = peek(shard, &argv.args[i])
        if holds and entry != NULL and entry_type(entry) == TYPE_ZSET:
            sorted_of(shard.store, argv.key.database, entry, &sorted)
            holds = has_integer_scores(&sorted)
    reply_integer(out, holds)
    return NATIVE_DONE


def register(NativeLane lane):
    lane.add("SHARDIS.SIZES", sizes)
    lane.add("SHARDIS.INTEGRAL", integral)
