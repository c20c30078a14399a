"""The string type. The keyspace handles the rest itself; see persistence/rdb/core_types.pxd."""

from libc.stdint cimport uint8_t
from libc.string cimport memcpy

from persistence.rdb.core_types cimport CoreType, register_core_type
from persistence.rdb.encode cimport RDB_STRING
from persistence.rdb.reader cimport Reader
from persistence.rdb.skip cimport skip_string
from shards.execution.undo.elements cimport UndoHooks
from shards.execution.undo.records cimport Records, UndoRecord, add_record, record_data
from shards.keyspace.entry cimport Entry, entry_blob
from shards.keyspace.store cimport Key, Store, store_find, store_open_string
from shards.memory.blob cimport Blob
from shards.types.datatype cimport DataType
from shards.types.edits cimport EDIT_BYTES, Edit

from shards.inspect.digest_parts import mix


cdef void skip(uint8_t type, Reader *reader) noexcept nogil:
    skip_string(reader)


cdef void record_edit(Records *records, const Edit *edit) noexcept nogil:
    cdef const Blob *blob = <const Blob *>edit.structure
    cdef size_t first = min(<size_t>edit.first, blob.length)
    cdef size_t n = min(<size_t>edit.count, blob.length - first)
    cdef UndoRecord *record = add_record(records, EDIT_BYTES, True, NULL, 0, blob.data + first, n)
    record.numbers[0] = first
    record.numbers[1] = blob.length


cdef void revert_edit(Store *store, const Key *key, Entry *entry,
                      const UndoRecord *record) noexcept:
    cdef char *data = store_open_string(store, key, 0, record.numbers[0], record.data_length, False)
    memcpy(data + record.numbers[0], record_data(record), record.data_length)
    entry_blob(store_find(store, key)).length = record.numbers[1]


cdef bytes mix_digest(object ctx, bytes key, bytes digest):
    return mix(digest, ctx.write_string(key) or b"")


cdef object commands(object ctx, bytes key):
    return [(b"SET", key, ctx.read_string(key) or b"")]


cdef DataType hooks
cdef CoreType core
cdef UndoHooks undo
core.skip = skip
core.digest = mix_digest
core.commands = commands
core.undo = &undo
undo.record = record_edit
undo.revert = revert_edit
register_core_type("string", &hooks, &core, (
    RDB_STRING,
))
