"""A big value as it is at one moment, written piece by piece while it goes on changing.

    frozen = frozen_new(...)        notes its *parts*: buckets of a dict, leaves of a sorted set,
                                    nodes of a list or stream, stretches of a long string,
                                    the numbered parts of a module value
    frozen_touch(frozen, node)      (before_node) a part is about to change: it is copied
    frozen_write(frozen, out, n)    writes what is left, about n bytes at a time

Contract
1. Whoever owns the collection calls `frozen_touch` before the first change of each part, and
   `frozen_leave` before the collection itself goes, unless it is handed over (`kept`).
2. A part that was not there at that moment is unknown here: a new one may be where an old one was,
   which was copied when it went.
3. Lists and streams are written in their order, members and fields in any. The parts of a sorted
   set come from the last one on, so that whoever loads them finds the place for each at once.
4. What a stream has besides entries is written last, if `frozen_add_trailer` was called at once.
   Otherwise it is the caller's to write.
5. A string is never compressed: how long that makes it would have to be known first. It is an
   observer of the blob (shards/memory/blob), which it keeps when nobody else wants it any more.

O(parts) to make, and 20 bytes of memory for each part; a bit for each bucket. And what is copied.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from persistence.rdb.core_types cimport CoreType
from persistence.rdb.encode cimport Compression
from persistence.rdb.stream_trailer cimport Trailer
from protocol.buffer cimport Buffer
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Store
from shards.types.datatype cimport DataType
from shards.types.idtree cimport Id
from shards.types.kinds cimport EntryEncoding, EntryType, TypeHooks

cdef struct Frozen:
    Frozen *next                # for its owner
    Frozen *chained             # for its owner
    const TypeHooks *hooks      # by its owner, with `kept`: how to free the structure
    void *structure             # NULL: it has gone, and all of it is copied. Of a string, its Blob
    EntryType type
    EntryEncoding encoding
    uint8_t rdb_type            # at that moment
    const DataType *datatype
    const CoreType *core        # NULL for a module value
    uint32_t database           # logical
    Buffer label                # all that comes before the parts but the database
    Buffer copied               # parts that have changed since; of a list they are apart
    uint32_t count              # of parts
    uint32_t at                 # the next one to write
    uint64_t *done              # owned: a dict's, a bit for each copied bucket; others have:
    Id *ids                     # owned: of a stream's nodes
    void **parts                # owned: a part, a tagged PartCopy, or NULL: written or copied. Of a
                                # string or module value those that were copied; NULL: none was
    uint32_t *places            # owned: numbers of parts from 1 on, by address
    uint32_t mask
    size_t copied_bytes         # of parts that are not written yet
    size_t length               # of a string; by its owner, the footprint of a `kept` collection
    Trailer trailer
    Compression compress
    bint kept                   # by its owner: the structure is ours, nobody else has it

# Whether a value that is not a string can be written in parts.
cdef bint has_parts(const Entry *entry) noexcept nogil
# Whether a value is better written so: it is neither small nor of a kind that goes in one step.
# `bytes_min`: a collection is large from there on, a string from 32 times as much.
cdef bint is_large(const Store *store, const Entry *entry, uint64_t bytes_min) noexcept nogil
cdef Frozen *frozen_new(const Store *store, uint32_t database, const Entry *entry, bint idle,
                        Compression compress) noexcept nogil
cdef void frozen_add_trailer(Frozen *frozen) noexcept nogil
# Of a new one: its members, fields, nodes, bytes or module id, which the label ends with.
cdef uint64_t frozen_length(const Frozen *frozen) noexcept nogil
# How many bytes were copied because of that.
cdef size_t frozen_touch(Frozen *frozen, const void *node) noexcept nogil
# The collection goes: what is left is copied.
cdef size_t frozen_leave(Frozen *frozen) noexcept nogil
# True: all of it is written. The label is the caller's to write first. `out` fits the compression.
cdef bint frozen_write(Frozen *frozen, Buffer *out, size_t bytes) noexcept nogil
# With it goes a structure that is `kept`, unless another consumer of effects takes it over, and the
# reference to a string's bytes.
cdef void frozen_free(Store *store, Frozen *frozen) noexcept nogil
