"""The interface of a data type; docs/internals/types.md explains how to add one.

A type is declared in protocol/datatypes.py. The module named there fills in a zeroed DataType and
calls `register_type` (registry.pxd) when it is imported.

Contract, in addition to kinds.pxd
1. `decode` reads untrusted bytes: it validates everything and bounds what it allocates. It may
   run in any process, and uses no state but the Decoder.
2. Decoding what was encoded gives a value with the same digest and the same future behaviour.
3. Without `revert`, a key is copied when a transaction that may roll back opens it for writing.
   With it, every change in place is preceded by `before_edit`, while the value is consistent.
4. Without parts, a snapshot encodes the value in one step. With them, every change to the bytes
   of a part is preceded by `before_part`. A part keeps its number, and new parts come last.
5. A value that has `revert` or parts keeps its address, unless it is compact or `before_move`
   was called first.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.native cimport unlikely
from shards.memory.allocation cimport Pool, before_node
from shards.types.edits cimport EDIT_BYTES, announce
from shards.types.kinds cimport EntryEncoding, TypeHooks

cdef extern from *:
    # The encoding of every module value. OBJECT ENCODING calls it raw.
    const EntryEncoding ENCODING_MODULE "13"

cdef struct Encoder:            # for the save_* functions of persistence/rdb/module_io
    Buffer *out
    int compress                # a Compression
    # For the core types:
    EntryEncoding encoding
    uint8_t rdb_type            # which the value is written as

cdef struct Decoder:            # for its load_* functions
    void *reader                # a Reader
    Pool *pool                  # where the value is allocated
    uint32_t version            # the encoding version, one of those declared
    # For the core types:
    void *store                 # a Store
    uint32_t database
    uint8_t rdb_type
    EntryEncoding encoding      # out

cdef struct DataType:
    TypeHooks memory            # free, copy, footprint, length, effort
    bint keeps_empty            # store_drop_if_empty keeps a key whose length is 0

    # The fields of a module value, without its id and end mark.
    void (*encode)(Encoder *encoder, const void *value) noexcept nogil
    # NULL, or a ValueError, for an invalid value; nothing stays allocated then.
    void *(*decode)(Decoder *decoder) except? NULL
    # Bytes that are equal exactly if the values are.
    bytes (*contents)(const void *value)
    # Raise AssertionError if an invariant is broken. O(n)
    int (*check)(EntryEncoding encoding, const void *value) except -1

    # Optional: undo the change that `before_edit` announced with this record. Records are reverted
    # newest first, possibly on a copy, so they hold no addresses. It calls `before_part`.
    void (*revert)(Pool *pool, void *value, const char *record, size_t n) noexcept
    # Optional: whether the value is small enough to be copied whole. It announces nothing then.
    bint (*is_compact)(EntryEncoding encoding, const void *value) noexcept nogil

    # Optional: the output of `encode`, uncompressed, cut into parts of at most about 32 KiB.
    uint32_t (*part_count)(const void *value) noexcept nogil
    void (*encode_part)(Encoder *encoder, const void *value, uint32_t part) noexcept nogil

    const void *core            # the CoreType of one of Redis's own types; NULL for a module type


cdef inline bint is_observed(const Pool *pool) noexcept nogil:
    """Whether anything listens to the calls below. If not, building a record can be skipped."""
    return unlikely(pool.node_hook != NULL)


cdef inline void before_edit(const Pool *pool, const void *value, const void *record,
                             size_t n) noexcept nogil:
    """Announce a change, with the bytes that `revert` needs to undo it. They are copied."""
    announce(pool, value, EDIT_BYTES, record, NULL, 0, n)


cdef inline void before_part(const Pool *pool, const void *value, uint32_t part) noexcept nogil:
    before_node(pool, value, <const void *>(<size_t>part + 1))


cdef inline void before_move(const Pool *pool, const void *value) noexcept nogil:
    """Announce a change of address, or one too large to describe. Listeners copy the value."""
    before_node(pool, value, value)
