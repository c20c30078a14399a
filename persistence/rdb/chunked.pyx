"""See chunked.pxd."""

import os

from greenlet import getcurrent, greenlet

cimport cython
from cpython.ref cimport Py_INCREF
from libc.string cimport memcpy, memmove, memset

from persistence.rdb.decode cimport decode_value, decoded_free
from persistence.rdb.encode cimport RDB_STRING
from persistence.rdb.reader cimport begin_string, fill_string, has_bytes, pause_reading
from persistence.rdb.skip cimport skip_value
from persistence.rdb.templates cimport is_templated
from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.native_knobs cimport Knob, exceeds, knob, observed
from shards.keyspace.store cimport store_pool
from shards.memory.blob cimport blob_new, blob_release
from shards.memory.siphash cimport siphash13
from shards.types.kinds cimport TYPE_STRING

cdef Knob LONG_BYTES_MIN = knob("rdb-long-value-bytes", 512 << 10, lowest=128)
cdef Knob CHUNK_BYTES_MAX = knob("rdb-value-chunk-bytes", 32 << 10, lowest=128)


cdef bint is_long_value(const Reader *reader, uint8_t type, bint if_cut) noexcept:
    cdef Reader probe = reader[0]
    if <size_t>(probe.end - probe.p) > LONG_BYTES_MIN.value:
        probe.end = probe.p + LONG_BYTES_MIN.value
    elif not if_cut:
        return False
    return observed(
        not is_templated(type) and not skip_value(type, &probe) and probe.starved, LONG_BYTES_MIN)


# In the greenlet

cdef bint wait(Feed *feed, size_t n) noexcept with gil:
    cdef Task *task = <Task *>feed
    task.wanted = n
    while not task.is_closed:
        getcurrent().parent.switch()
        if <size_t>(task.reader.end - task.reader.p) >= n:
            break
    return not task.is_closed


cdef void note_member(Feed *feed, const uint8_t *data, size_t n) noexcept nogil:
    cdef Task *task = <Task *>feed
    cdef uint64_t hash = max(siphash13(task.seed, <const char *>data, n), <uint64_t>1)
    buffer_append(&task.hashes[hash % HASH_LISTS], &hash, sizeof(hash))


cdef bint has_duplicate(const Buffer *hashes, Buffer *scratch) noexcept:
    cdef size_t place, size = 1, count = hashes.used // sizeof(uint64_t)
    cdef uint64_t hash
    while size < 2 * count:
        size *= 2
    cdef uint64_t *table = <uint64_t *>buffer_reserve(scratch, size * sizeof(uint64_t))
    memset(table, 0, size * sizeof(uint64_t))
    for hash in (<uint64_t *>hashes.data)[:count]:
        place = hash // HASH_LISTS & (size - 1)
        while table[place]:
            if table[place] == hash:
                return True
            place = (place + 1) & (size - 1)
        table[place] = hash
    return False


cdef void check_members(Task *task) noexcept:
    """Fail if two hashes are equal.

    With ten million members, that refuses a valid value once in 370,000 times. The retry has
    another seed.
    """
    cdef Buffer scratch = Buffer(NULL, 0, 0)
    cdef int i
    for i in range(<int>HASH_LISTS):
        if task.hashes[i].used and task.is_valid and not task.is_closed:
            task.is_valid = not has_duplicate(&task.hashes[i], &scratch)
            pause_reading(&task.reader)
        buffer_free(&task.hashes[i])
    buffer_free(&scratch)


cdef bint read_blob(Task *task) noexcept:
    cdef uint64_t packed
    cdef uint64_t n = begin_string(&task.reader, &packed)
    task.decoded.type = TYPE_STRING
    if task.purpose == CHECK:
        return fill_string(&task.reader, packed, NULL, n)
    task.blob = blob_new(n, n, False)
    return fill_string(&task.reader, packed, <uint8_t *>task.blob.data, n)


def _run(size_t address):
    cdef Task *task = <Task *>address
    if task.purpose == SKIP:
        task.is_valid = skip_value(task.type, &task.reader)
    elif task.type == RDB_STRING and has_bytes(&task.reader):
        task.is_valid = read_blob(task)
    else:
        task.is_valid = decode_value(
            task.store, task.database, task.type, &task.reader, &task.decoded)
        check_members(task)


# Outside it

cdef ChunkedValue chunked_value(Keyspace keyspace, uint32_t database, uint8_t type,
                                Purpose purpose):
    cdef ChunkedValue value = ChunkedValue.__new__(ChunkedValue)
    cdef Task *task = &value.task
    cdef bytes seed = os.urandom(sizeof(task.seed))
    memcpy(task.seed, <const char *>seed, sizeof(task.seed))
    task.store, task.database, task.type, task.purpose = keyspace.store, database, type, purpose
    task.reader.feed = &task.feed
    task.feed.wait = wait
    if purpose == CHECK:
        task.feed.note_member = note_member
    value.keyspace = keyspace
    value.pool = store_pool(keyspace.store, database)
    value.pool_bytes = value.pool.bytes
    value.fiber = greenlet(_run)
    return value


cdef bint has_database(ChunkedValue value) noexcept:
    return value.task.store.databases[value.task.database] != NULL and (
        store_pool(value.task.store, value.task.database) == value.pool)


cdef int resume(ChunkedValue value) except -1:
    # A decoder measures a part by the growth of its pool, so hide what others did meanwhile.
    cdef uint64_t others = value.pool.bytes - value.pool_bytes
    value.pool.bytes -= others
    try:
        value.fiber.parent = getcurrent()
        value.fiber.switch(<size_t>&value.task)
    finally:
        value.pool_bytes = value.pool.bytes
        value.pool.bytes += others
    value.done = value.fiber.dead
    return 0


cdef int release(ChunkedValue value) except -1:
    cdef Task *task = &value.task
    if value.fiber is None or task.is_closed:
        return 0
    task.is_closed = True
    if has_database(value):
        if value.fiber:         # it is suspended, and now sees its input end
            resume(value)
        decoded_free(task.store, task.database, &task.decoded)
    else:
        Py_INCREF(value.fiber)  # collecting it would resume the decoder without its pool
    if task.blob != NULL:
        blob_release(task.blob)
    buffer_free(&value.window)
    return 0


@cython.no_gc_clear
cdef class ChunkedValue:
    def __dealloc__(self):
        release(self)

    cdef size_t feed(self, const uint8_t *data, size_t n) except? 0:
        cdef Reader *reader = &self.task.reader
        if not has_database(self):
            raise RuntimeError("a database was flushed while a value was being loaded into it")
        if exceeds(n, CHUNK_BYTES_MAX):
            n = CHUNK_BYTES_MAX.value
        self.window.used = reader.end - reader.p
        if self.window.used:
            memmove(self.window.data, reader.p, self.window.used)
        buffer_append(&self.window, data, n)
        reader.p = <const uint8_t *>self.window.data
        reader.end = reader.p + self.window.used
        resume(self)
        if self.done or self.task.wanted == 0:      # the rest may belong to the next record
            n -= min(n, <size_t>(reader.end - reader.p))
            reader.end = reader.p
        self.consumed += n
        return n

    cdef int close(self) except -1:
        return release(self)
