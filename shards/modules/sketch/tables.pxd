"""A value made of a small header and fixed-size byte tables, with rollback and snapshot parts.

Contract
1. A type casts `header` to a struct of its own, and calls `before_header` before changing it.
2. It calls `before_bytes` before changing a table.
3. Part 0 is the header and the number of tables. Each table's parts follow.

Everything is inline, so this needs no extension of its own.
"""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from persistence.rdb.module_io cimport fill_table, load_table_string, save_bytes, save_string_header
from persistence.rdb.reader cimport Text, text_free
from protocol.native cimport DEBUG, out_of_memory
from shards.memory.allocation cimport (
    Pool, c_calloc, live_add, malloc_usable_size, pool_alloc, pool_charge, pool_free, pool_resize,
    pool_zeroed,
)
from shards.types.datatype cimport DataType, Decoder, Encoder, before_edit, before_part, is_observed
from shards.types.kinds cimport EntryEncoding

cdef extern from *:
    const uint64_t SKETCH_BYTES_MAX "(UINT64_C(4) << 30)"       # of all tables together

cdef enum:
    TABLES_MAX = 65535
    HEADER_WORDS = 6
    PART_BYTES = 32768
    RECORD_BYTES = 1024         # of a table, in one undo record

cdef struct Table:
    uint8_t *data
    uint64_t size
    uint32_t first_part

cdef struct Sketch:
    uint64_t header[HEADER_WORDS]
    Table *tables
    uint64_t table_bytes
    uint32_t count

cdef enum:                      # the first byte of an undo record
    CHANGED_HEADER
    CHANGED_BYTES
    ADDED_TABLE
    DROPPED_TABLE
    CHANGED_OTHER               # from here on, the type's own records

cdef struct TableRecord:
    uint8_t change
    uint32_t table
    uint64_t offset             # or the size of a dropped table
    uint8_t old[RECORD_BYTES]   # as many as the record's length leaves


cdef inline uint32_t end_part(const Table *table) noexcept nogil:
    return table.first_part + <uint32_t>((table.size + PART_BYTES - 1) // PART_BYTES)


cdef inline uint32_t sketch_parts(const void *value) noexcept nogil:
    cdef const Sketch *sketch = <const Sketch *>value
    return end_part(&sketch.tables[sketch.count - 1]) if sketch.count else 1


cdef inline bint grid_fits(uint64_t width, uint64_t depth, size_t cell_bytes) noexcept nogil:
    return width > 0 and 0 < depth <= SKETCH_BYTES_MAX // cell_bytes // width


cdef inline void *try_zeroed(Pool *pool, size_t size) noexcept nogil:
    """NULL if memory is short: a size that a client chooses must not end the process."""
    cdef void *block = c_calloc(1, size)
    if block != NULL:
        if DEBUG:
            live_add(1)
        pool_charge(pool, malloc_usable_size(block))
    return block


cdef inline Sketch *sketch_new(Pool *pool, const void *header, size_t n) noexcept nogil:
    """A sketch without tables."""
    cdef Sketch *sketch = <Sketch *>pool_zeroed(pool, sizeof(Sketch))
    memcpy(sketch.header, header, n)
    sketch.tables = <Table *>pool_alloc(pool, sizeof(Table))
    return sketch


cdef inline bint append_table(Pool *pool, Sketch *sketch, uint64_t size) noexcept nogil:
    """Add a zeroed table, unannounced. False: a limit is reached, or memory is short."""
    if sketch.count == TABLES_MAX or not 0 < size <= SKETCH_BYTES_MAX - sketch.table_bytes:
        return False
    cdef uint8_t *data = <uint8_t *>try_zeroed(pool, size)
    if data == NULL:
        return False
    sketch.tables = <Table *>pool_resize(pool, sketch.tables, (sketch.count + 1) * sizeof(Table))
    sketch.tables[sketch.count] = Table(data, size, sketch_parts(sketch))
    sketch.count += 1
    sketch.table_bytes += size
    return True


cdef inline void sketch_free(Pool *pool, Sketch *sketch) noexcept nogil:
    cdef uint32_t i
    for i in range(sketch.count):
        pool_free(pool, sketch.tables[i].data)
    pool_free(pool, sketch.tables)
    pool_free(pool, sketch)


# Changes

cdef inline void before_parts(const Pool *pool, const Sketch *sketch, uint32_t table,
                              uint64_t offset, uint64_t n) noexcept nogil:
    cdef uint64_t part
    for part in range(offset // PART_BYTES, (offset + n - 1) // PART_BYTES + 1):
        before_part(pool, sketch, sketch.tables[table].first_part + <uint32_t>part)


cdef inline void record(const Pool *pool, const Sketch *sketch, uint8_t change, uint32_t table,
                        uint64_t offset, const void *old, size_t n) noexcept nogil:
    cdef TableRecord undo
    undo.change = change
    undo.table = table
    undo.offset = offset
    if n:
        memcpy(undo.old, old, n)
    before_edit(pool, sketch, &undo, sizeof(TableRecord) - RECORD_BYTES + n)


cdef inline void before_header(const Pool *pool, const Sketch *sketch) noexcept nogil:
    if is_observed(pool):
        before_part(pool, sketch, 0)
        record(pool, sketch, CHANGED_HEADER, 0, 0, sketch.header, sizeof(sketch.header))


cdef inline void before_bytes(const Pool *pool, const Sketch *sketch, uint32_t table,
                              const void *place, size_t n) noexcept nogil:
    """Announce a change of 1 to RECORD_BYTES bytes."""
    cdef uint64_t offset
    if is_observed(pool):
        offset = <const uint8_t *>place - sketch.tables[table].data
        before_parts(pool, sketch, table, offset, n)
        record(pool, sketch, CHANGED_BYTES, table, offset, place, n)


cdef inline void sketch_write(const Pool *pool, Sketch *sketch, uint32_t table, uint64_t offset,
                              const char *data, size_t n) noexcept nogil:
    """Overwrite bytes of a table. O(n)"""
    cdef uint8_t *place = sketch.tables[table].data + offset
    cdef size_t step
    while n:
        step = min(n, <size_t>RECORD_BYTES)
        if memcmp(place, data, step):
            before_bytes(pool, sketch, table, place, step)
            memcpy(place, data, step)
        place += step
        data += step
        n -= step


cdef inline bint sketch_grow(Pool *pool, Sketch *sketch, uint64_t size) noexcept nogil:
    """`append_table` for a stored value."""
    before_part(pool, sketch, 0)
    record(pool, sketch, ADDED_TABLE, sketch.count, 0, NULL, 0)
    return append_table(pool, sketch, size)


cdef inline void remove_table(Pool *pool, Sketch *sketch) noexcept nogil:
    cdef const Table *last = &sketch.tables[sketch.count - 1]
    before_part(pool, sketch, 0)
    before_parts(pool, sketch, sketch.count - 1, 0, last.size)
    sketch.count -= 1
    sketch.table_bytes -= last.size
    pool_free(pool, last.data)


cdef inline void sketch_shrink(Pool *pool, Sketch *sketch) noexcept nogil:
    """Drop the last table, which must be all zeros."""
    record(pool, sketch, DROPPED_TABLE, 0, sketch.tables[sketch.count - 1].size, NULL, 0)
    remove_table(pool, sketch)


# RDB fields

cdef inline const Table *table_of_part(const Sketch *sketch, uint32_t part) noexcept nogil:
    cdef const Table *table = &sketch.tables[min(part, sketch.count) - 1]
    while part < table.first_part:
        table -= 1
    return table


cdef inline void save_table_part(Encoder *encoder, const Table *table,
                                 uint32_t part) noexcept nogil:
    cdef uint64_t offset = <uint64_t>(part - table.first_part) * PART_BYTES
    if offset == 0:
        save_string_header(encoder, table.size)
    save_bytes(encoder, table.data + offset, min(table.size - offset, <uint64_t>PART_BYTES))


cdef inline bint load_table(Decoder *decoder, Sketch *sketch, uint64_t size) noexcept nogil:
    """Append the next string as a table. False unless it has this size."""
    cdef Text text
    if not load_table_string(decoder, &text):
        return False
    cdef bint is_loaded = text.n == size and append_table(decoder.pool, sketch, size)
    if is_loaded:
        fill_table(decoder, sketch.tables[sketch.count - 1].data, &text)
    text_free(&text)
    return is_loaded


# Hooks

cdef inline void sketch_release(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    sketch_free(pool, <Sketch *>value)


cdef inline void *sketch_copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Sketch *sketch = <const Sketch *>value
    cdef Sketch *copied = sketch_new(pool, sketch.header, sizeof(sketch.header))
    cdef uint32_t i
    for i in range(sketch.count):
        if not append_table(pool, copied, sketch.tables[i].size):
            out_of_memory(sketch.tables[i].size)
        memcpy(copied.tables[i].data, sketch.tables[i].data, sketch.tables[i].size)
    return copied


cdef inline uint64_t sketch_footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Sketch *sketch = <const Sketch *>value
    cdef uint64_t total = malloc_usable_size(sketch) + malloc_usable_size(sketch.tables)
    cdef uint32_t i
    for i in range(sketch.count):
        total += malloc_usable_size(sketch.tables[i].data)
    return total


cdef inline uint64_t sketch_effort(EntryEncoding encoding, const void *value) noexcept nogil:
    """Returning pages to the OS takes time too, so a large table counts as many allocations."""
    return sketch_parts(value)


cdef inline void sketch_revert(Pool *pool, void *value, const char *data, size_t n) noexcept:
    cdef Sketch *sketch = <Sketch *>value
    cdef TableRecord undo
    memcpy(&undo, data, n)
    n -= sizeof(TableRecord) - RECORD_BYTES
    before_part(pool, sketch, 0)
    if undo.change == CHANGED_HEADER:
        memcpy(sketch.header, undo.old, n)
    elif undo.change == CHANGED_BYTES:
        before_parts(pool, sketch, undo.table, undo.offset, n)
        memcpy(sketch.tables[undo.table].data + undo.offset, undo.old, n)
    elif undo.change == DROPPED_TABLE:
        if not append_table(pool, sketch, undo.offset):
            out_of_memory(undo.offset)
    elif undo.table < sketch.count:         # else the announced table could not be allocated
        remove_table(pool, sketch)


cdef inline bytes sketch_contents(const void *value):
    cdef const Sketch *sketch = <const Sketch *>value
    cdef size_t at = sizeof(sketch.header)
    cdef bytes joined = PyBytes_FromStringAndSize(NULL, at + sketch.table_bytes)
    cdef char *target = joined
    cdef uint32_t i
    memcpy(target, sketch.header, at)
    for i in range(sketch.count):
        memcpy(target + at, sketch.tables[i].data, sketch.tables[i].size)
        at += sketch.tables[i].size
    return joined


cdef inline bint sketch_is_valid(const Sketch *sketch) noexcept nogil:
    cdef uint64_t size = 0
    cdef uint32_t i, part = 1
    for i in range(sketch.count):
        if sketch.tables[i].first_part != part:
            return False
        part = end_part(&sketch.tables[i])
        size += sketch.tables[i].size
    return 0 < size == sketch.table_bytes <= SKETCH_BYTES_MAX


cdef inline void set_sketch_hooks(DataType *hooks) noexcept:
    """The type adds `length`, `encode`, `encode_part`, `decode` and `check`."""
    hooks.memory.free = sketch_release
    hooks.memory.copy = sketch_copy
    hooks.memory.footprint = sketch_footprint
    hooks.memory.effort = sketch_effort
    hooks.keeps_empty = True
    hooks.contents = sketch_contents
    hooks.revert = sketch_revert
    hooks.part_count = sketch_parts
