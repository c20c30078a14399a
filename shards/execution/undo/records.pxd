"""Undo records: the previous state of one element of a value, chained newest first.

Records identify elements by name, index or ID, never by address, so they also apply to a copy.
"""

from libc.stdint cimport uint64_t
from libc.string cimport memcpy, memset

from shards.memory.allocation cimport Pool, pool_alloc
from shards.types.edits cimport EditKind
from shards.types.idtree cimport Id

cdef struct UndoRecord:         # followed by the bytes of its name and of its data
    UndoRecord *older
    EditKind kind
    bint existed
    size_t name_length
    size_t data_length
    Id id
    uint64_t numbers[2]         # by kind: index, offset and length, score, times, counters

cdef struct Records:
    Pool *pool
    UndoRecord *newest          # owned
    uint64_t cost               # bytes, plus a charge for slow seeks


cdef inline char *record_name(const UndoRecord *record) noexcept nogil:
    return <char *>(record + 1)


cdef inline char *record_data(const UndoRecord *record) noexcept nogil:
    return record_name(record) + record.name_length


cdef inline UndoRecord *add_record(Records *records, EditKind kind, bint existed, const void *name,
                                   size_t name_length, const void *data,
                                   size_t data_length) noexcept nogil:
    cdef size_t size = sizeof(UndoRecord) + name_length + data_length
    cdef UndoRecord *record = <UndoRecord *>pool_alloc(records.pool, size)
    memset(record, 0, sizeof(UndoRecord))
    record.older = records.newest
    record.kind = kind
    record.existed = existed
    record.name_length = name_length
    record.data_length = data_length
    if name_length:
        memcpy(record_name(record), name, name_length)
    if data_length:
        memcpy(record_data(record), data, data_length)
    records.newest = record
    records.cost += size
    return record
