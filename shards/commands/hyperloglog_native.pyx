"""Native handlers of PFADD, PFCOUNT and PFMERGE.

A dense sketch is read and changed in place. A sparse one is copied first, because it may grow or
turn out to be corrupted, and because the kernel needs padding after it. A compressed one is
borrowed from the shared buffer of `entry_string`, so only one sketch can be borrowed at a time.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport load64, store64
from protocol.reply cimport reply_bulk, reply_header, reply_integer
from shards.commands.arguments_native cimport fail
from shards.commands.common_native cimport reply_wrong_type
from shards.kernels.hll cimport (
    DENSE, DENSE_BYTES, ESTIMATE_AT, HEADER_BYTES, PADDING, REGISTER_COUNT, SPARSE, Sketch,
    dense_get, dense_pack, estimate_of, register_of, sketch_maxima, sketch_new, sketch_raise,
    sketch_resize, sketch_to_dense,
)
from shards.keyspace.entry cimport (
    EXPIRE_KEEP, TYPE_STRING, Entry, entry_is_compressed, entry_plain_encoding, entry_string,
    entry_type,
)
from shards.keyspace.store cimport (
    FORM_PLAIN, FORM_RAW, Key, store_expand, store_find, store_is_expired, store_open_string,
    store_read, store_set_string, store_write,
)
from shards.lane.events cimport EVENT_NONE, EVENT_PFADD
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed
from shards.types.kinds cimport ENCODING_EMBSTR

cdef enum:
    STALE = 0x80                # in the last byte of the cached estimate


cdef int fail_corrupted(Buffer *out) noexcept nogil:
    return fail(out, b"INVALIDOBJ Corrupted HLL object detected")


cdef bint borrow(const Shard *shard, const Entry *entry, Sketch *sketch,
                 Buffer *out) noexcept nogil:
    """Point a sketch at an entry's bytes; at NULL without an entry. False after an error reply."""
    cdef char scratch[24]
    sketch[0] = Sketch(NULL, 0, shard.store.limits.hll_sparse_max_bytes)
    if entry == NULL:
        return True
    if entry_type(entry) != TYPE_STRING:
        reply_wrong_type(out)
        return False
    cdef const char *data = entry_string(entry, scratch, &sketch.length)
    # An integer, which would be in `scratch`, fails this test.
    if (sketch.length < HEADER_BYTES or memcmp(data, b"HYLL", 4) or <uint8_t>data[4] > SPARSE
            or (data[4] == DENSE and sketch.length != DENSE_BYTES)):
        fail(out, b"WRONGTYPE Key is not a valid HyperLogLog string value.")
        return False
    sketch.data = <uint8_t *>data
    return True


cdef bint borrow_plain(Shard *shard, const Key *key, Entry *entry, Sketch *sketch,
                       Buffer *out) noexcept:
    """`borrow`, and keep a valid sketch decompressed if possible."""
    if not borrow(shard, entry, sketch, out):
        return False
    if entry == NULL or not entry_is_compressed(entry):
        return True
    entry = store_expand(shard.store, key, entry)
    return entry_is_compressed(entry) or borrow(shard, entry, sketch, out)


cdef inline bint is_dense(const Sketch *sketch) noexcept nogil:
    return sketch.data != NULL and sketch.data[4] == DENSE


cdef void own(Sketch *sketch) noexcept nogil:
    """Replace borrowed bytes with a copy, or none with an empty sketch. The caller frees it."""
    cdef const uint8_t *borrowed = sketch.data
    if borrowed == NULL:
        sketch_new(sketch)
        return
    sketch.data = NULL
    sketch_resize(sketch, sketch.length)
    memcpy(sketch.data, borrowed, sketch.length)


cdef bint open_single(Shard *shard, const Key *key, Entry *entry, Sketch *sketch,
                      Buffer *out) noexcept:
    """`borrow`, and make the value raw, as Redis does when a command may change it."""
    cdef bint is_embedded = entry != NULL and entry_plain_encoding(entry) == ENCODING_EMBSTR
    if not borrow_plain(shard, key, entry, sketch, out):
        return False
    if is_embedded:
        sketch.data = <uint8_t *>store_open_string(shard.store, key, sketch.length, 0, 0, False)
    return True


cdef void save(Shard *shard, const Key *key, Sketch *sketch) noexcept:
    """Store a changed copy."""
    sketch.data[ESTIMATE_AT + 7] |= STALE
    store_set_string(
        shard.store, key, <const char *>sketch.data, sketch.length, EXPIRE_KEEP, FORM_PLAIN)


cdef void cache_estimate(Shard *shard, const Key *key, Sketch *sketch, int64_t estimate) noexcept:
    """PFCOUNT runs on a full server too, so a sketch that had no room stays compressed."""
    cdef char *data
    if entry_is_compressed(store_find(shard.store, key)):
        own(sketch)
        store64(sketch.data + ESTIMATE_AT, <uint64_t>estimate)
        store_set_string(
            shard.store, key, <const char *>sketch.data, sketch.length, EXPIRE_KEEP, FORM_RAW)
        free(sketch.data)
    else:
        data = store_open_string(shard.store, key, sketch.length, ESTIMATE_AT, 8, False)
        store64(data + ESTIMATE_AT, <uint64_t>estimate)


cdef bint raise_maxima(const Sketch *borrowed, uint8_t *maxima) noexcept nogil:
    """False: the sketch is corrupted."""
    cdef Sketch copy = borrowed[0]
    if is_dense(borrowed):
        return sketch_maxima(borrowed, maxima)
    own(&copy)
    cdef bint valid = sketch_maxima(&copy, maxima)
    free(copy.data)
    return valid


cdef int64_t add_dense(Shard *shard, const Argv *argv, Sketch *sketch) noexcept:
    """Return how many registers were raised. Most calls raise none, and so write nothing."""
    cdef int64_t raised = 0
    cdef int index, value
    cdef uint32_t i
    for i in range(2, argv.argc):
        index = register_of(<const uint8_t *>argv.args[i].data, argv.args[i].length, &value)
        if value <= dense_get(sketch.data + HEADER_BYTES, index):
            continue
        if not raised:
            sketch.data = <uint8_t *>store_open_string(
                shard.store, &argv.key, DENSE_BYTES, 0, DENSE_BYTES, False)
            sketch.data[ESTIMATE_AT + 7] |= STALE
        raised += sketch_raise(sketch, index, value)
    return raised


cdef int64_t add_sparse(Shard *shard, const Argv *argv, Sketch *sketch) noexcept:
    """Return the number of changes, of which creating the key is one; -1 if it is corrupted."""
    cdef int64_t changes = sketch.data == NULL
    cdef int index, value, raised
    cdef uint32_t i
    own(sketch)
    for i in range(2, argv.argc):
        index = register_of(<const uint8_t *>argv.args[i].data, argv.args[i].length, &value)
        raised = sketch_raise(sketch, index, value)
        if raised < 0:
            changes = -1
            break
        changes += raised
    if changes > 0:
        save(shard, &argv.key, sketch)
    free(sketch.data)
    return changes


cdef int pfadd(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Sketch sketch
    if not open_single(shard, &argv.key, store_write(shard.store, &argv.key), &sketch, out):
        return NATIVE_DONE
    cdef int64_t changes = (
        add_dense(shard, argv, &sketch) if is_dense(&sketch) else add_sparse(shard, argv, &sketch))
    if changes < 0:
        return fail_corrupted(out)
    shard_changed(shard, &argv.key, EVENT_PFADD, <uint64_t>changes)
    reply_integer(out, changes != 0)
    return NATIVE_DONE


cdef bint read_all(Shard *shard, const Arg *names, uint32_t count, uint8_t *maxima,
                   bint *any_dense, Buffer *out) noexcept:
    """Fill `maxima` with the registers of the keys' union. False after an error reply."""
    cdef Sketch sketch
    cdef Key key
    cdef uint32_t i
    memset(maxima, 0, REGISTER_COUNT)
    any_dense[0] = False
    for i in range(count):
        key_at(shard, &names[i], &key)
        if not borrow_plain(shard, &key, store_read(shard.store, &key, True), &sketch, out):
            return False
        any_dense[0] |= is_dense(&sketch)
        if sketch.data != NULL and not raise_maxima(&sketch, maxima):
            fail_corrupted(out)
            return False
    return True


cdef int pfcount(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """A replica caches an estimate only when its primary does, or their data would differ."""
    cdef uint8_t maxima[REGISTER_COUNT]
    cdef Sketch sketch
    cdef bint any_dense
    cdef int64_t estimate
    if argv.argc > 2:
        if read_all(shard, &argv.args[1], argv.argc - 1, maxima, &any_dense, out):
            reply_integer(out, estimate_of(maxima))
        return NATIVE_DONE
    if not open_single(shard, &argv.key, store_read(shard.store, &argv.key, True), &sketch, out):
        return NATIVE_DONE
    if sketch.data == NULL:
        estimate = 0
    elif not sketch.data[ESTIMATE_AT + 7] & STALE:
        estimate = <int64_t>load64(sketch.data + ESTIMATE_AT)
    else:
        memset(maxima, 0, REGISTER_COUNT)
        if not raise_maxima(&sketch, maxima):
            return fail_corrupted(out)
        estimate = estimate_of(maxima)
        if shard.store.replaying or not shard.store.replica:
            cache_estimate(shard, &argv.key, &sketch, estimate)
            shard_changed(shard, &argv.key, EVENT_NONE, 1)
    reply_integer(out, estimate)
    return NATIVE_DONE


cdef int pfsummary(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint8_t maxima[REGISTER_COUNT]
    cdef uint8_t packed[DENSE_BYTES + PADDING]
    cdef Buffer error = Buffer(NULL, 0, 0)
    cdef const Entry *entry
    cdef Sketch sketch
    cdef Key key
    cdef uint32_t valid = 0
    memset(maxima, 0, REGISTER_COUNT)
    while valid < argv.argc - 1:
        key_at(shard, &argv.args[1 + valid], &key)
        entry = store_find(shard.store, &key)
        if entry != NULL and not store_is_expired(shard.store, entry):
            if borrow(shard, entry, &sketch, &error) and not raise_maxima(&sketch, maxima):
                fail_corrupted(&error)
            if error.used:
                break
        valid += 1
    reply_header(out, c"*", 2)
    reply_integer(out, valid)
    if error.used:
        buffer_append(out, error.data, error.used)
        buffer_free(&error)
    else:
        dense_pack(packed, maxima)
        reply_bulk(out, <const char *>packed, DENSE_BYTES - HEADER_BYTES)
    return NATIVE_DONE


cdef bint merge(Sketch *sketch, const uint8_t *maxima) noexcept nogil:
    """`maxima` includes the sketch's own registers. False: the sketch is corrupted."""
    cdef int first, index
    if is_dense(sketch):
        dense_pack(sketch.data + HEADER_BYTES, maxima)
        return True
    for first in range(0, REGISTER_COUNT, 8):
        if load64(maxima + first):
            for index in range(first, first + 8):
                if maxima[index] and sketch_raise(sketch, index, maxima[index]) < 0:
                    return False
    return True


cdef int merge_keys(Shard *shard, const Argv *argv, bint densely, Buffer *out) noexcept:
    cdef uint8_t maxima[REGISTER_COUNT]
    cdef Sketch sketch
    cdef bint any_dense
    if not (read_all(shard, &argv.args[1], argv.argc - 1, maxima, &any_dense, out)
            and borrow(shard, store_write(shard.store, &argv.key), &sketch, out)):
        return NATIVE_DONE
    own(&sketch)
    if (not (any_dense or densely) or sketch_to_dense(&sketch)) and merge(&sketch, maxima):
        save(shard, &argv.key, &sketch)
        shard_changed(shard, &argv.key, EVENT_PFADD, 1)
        buffer_append(out, b"+OK\r\n", 5)
    else:
        fail_corrupted(out)
    free(sketch.data)
    return NATIVE_DONE


cdef int pfmerge(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return merge_keys(shard, argv, False, out)


cdef int pfunion(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return merge_keys(shard, argv, True, out)


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("PFADD", pfadd)
    lane.add("PFCOUNT", pfcount)
    lane.add("PFMERGE", pfmerge)
    lane.add("SHARDIS.PFSUMMARY", pfsummary)
    lane.add("SHARDIS.PFUNION", pfunion)
