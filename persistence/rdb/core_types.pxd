"""The hooks that Redis's six core types have in addition to a DataType's.

Unlike a module type, each has several RDB types of its own, a digest that matches Redis's, and
commands that build a value piece by piece. They are implemented in shards/type_hooks.

A string is stored inside its entry, so the keyspace itself frees, copies, encodes and decodes
strings. The value that their hooks see is a Blob.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.reader cimport Reader
from protocol.buffer cimport Buffer
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Store
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.idtree cimport Id
from shards.types.kinds cimport EntryEncoding, EntryType
from shards.types.registry cimport data_types

cdef struct CoreType:
    uint8_t (*rdb_type)(EntryEncoding encoding, const void *value) noexcept nogil
    # Optional: the RDB type that Redis 7.0 reads instead of this one.
    uint8_t (*rdb_type_for_70)(uint8_t rdb_type) noexcept nogil
    void (*skip)(uint8_t rdb_type, Reader *reader) noexcept nogil
    # DEBUG DIGEST: a digest with the key's value mixed in.
    bytes (*digest)(object ctx, bytes key, bytes digest)
    # Optional: an iterable of the commands that create the key's value. The default is RESTORE.
    object (*commands)(object ctx, bytes key)
    # Optional: append bytes that change exactly if a command has to report a change. The default is
    # the RDB encoding.
    int (*fingerprint)(Buffer *out, Store *store, uint32_t database, const Entry *entry) except -1
    const void *undo            # its UndoHooks (shards/execution/undo)

    # Values that are not compact have parts (persistence/snapshot/frozen).
    uint64_t (*leading_count)(const void *value) noexcept nogil     # which precedes the parts
    bint is_ordered             # the parts must be written in order
    # Instead of `encode_part`, if parts are announced by address: list them, and write one.
    void (*list_nodes)(const void *value, void **nodes, Id *ids) noexcept nogil
    void (*encode_node)(Encoder *encoder, const void *node, const Id *id) noexcept nogil
    bint has_node_ids           # `ids` and `id` are not NULL
    # Optional: what follows the parts. Only streams have one (stream_trailer.pxd).
    void (*encode_trailer)(Encoder *encoder, const void *value) noexcept nogil

    # Add the next piece from another shard to a large value, and log it to a PieceLog.
    bint (*decode_piece)(Decoder *decoder, Growing *growing) noexcept nogil
    void (*log_piece)(object log, uint8_t rdb_type, Reader *reader, const void *value,
                      bint is_first) noexcept
    void (*log_end)(object log, const void *value) noexcept        # optional

# As register_type, for a type that reads these RDB types.
cdef int register_core_type(str name, DataType *hooks, const CoreType *core,
                            tuple rdb_types) except -1
# The core type that reads an RDB type; False: there is none.
cdef bint type_of(uint8_t rdb_type, EntryType *found) noexcept nogil


cdef inline const CoreType *core_type(EntryType type) noexcept nogil:
    """NULL for a module type."""
    return <const CoreType *>data_types()[<int>type].core


cdef inline void *decode_result(Decoder *decoder, EntryType type, const Decoded *decoded,
                                bint is_valid) noexcept nogil:
    """What a `decode` hook returns. An invalid value is freed."""
    decoder.encoding = decoded.encoding
    if is_valid:
        return decoded.value
    if decoded.value != NULL:
        data_types()[<int>type].memory.free(decoder.pool, decoded.encoding, decoded.value)
    return NULL
