"""What several core types share: compact encodings, and the hash tables of hashes and sets."""

from libc.stdint cimport uint32_t, uint64_t

from persistence.rdb.reader cimport Reader
from shards.execution.undo.records cimport Records, UndoRecord
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Key, Store
from shards.types.datatype cimport Encoder
from shards.types.dict cimport Dict
from shards.types.edits cimport Edit
from shards.types.kinds cimport EntryEncoding
from shards.types.listpack cimport Listpack

cdef bint is_compact(EntryEncoding encoding, const void *value) noexcept nogil
cdef bint has_repeats(Store *store, Listpack *pack, bint pairs) noexcept nogil

cdef void encode_dict(Encoder *encoder, const Dict *dict) noexcept nogil
cdef uint64_t count_items(const void *value) noexcept nogil
cdef uint32_t count_buckets(const void *value) noexcept nogil
cdef void encode_bucket(Encoder *encoder, const void *value, uint32_t bucket) noexcept nogil
cdef void record_dict(Records *records, const Edit *edit) noexcept nogil
cdef void revert_dict(Store *store, const Key *key, Entry *entry,
                      const UndoRecord *record) noexcept


cdef inline bint is_missing(Reader *reader, uint64_t count) noexcept nogil:
    """Whether there are no elements to come, or no number of them."""
    reader.empty = not reader.failed and count == 0
    return reader.failed or count == 0


cdef inline bint is_whole(Reader *reader, uint64_t left) noexcept nogil:
    """Whether nothing was wrong, and nothing is left that should have come."""
    if left:
        reader.failed = True
    return not reader.failed
