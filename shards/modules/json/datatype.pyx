"""See datatype.pxd. In RDB data a document is one string: JSON text, or in version 4 CBOR."""

from persistence.migration.streaming import piece_finders
from shards.modules.json import limits
from shards.modules.json.cbor import load_cbor
from shards.modules.json.outline import size_of_cbor
from shards.modules.json.streaming import DocumentReceiver, DocumentSender, find_piece

from libc.stdint cimport uint32_t, uint64_t

from persistence.migration.streaming cimport register_streaming
from persistence.rdb.module_io cimport load_string, save_string
from persistence.rdb.reader cimport Text, text_free
from protocol.buffer cimport Buffer, buffer_free
from shards.memory.allocation cimport Pool
from shards.modules.json.node cimport Item, Node, node_child, node_read
from shards.modules.json.outline cimport text_size
from shards.modules.json.text cimport write_item
from shards.modules.json.tree cimport Tree, tree_check, tree_copy, tree_free, tree_of, tree_revert
from shards.modules.json.values cimport loads, measure
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport register_type

cdef enum:
    VERSION_CBOR = 4
    BYTES_PER_BLOCK = 256       # a rough average


cdef void free(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    tree_free(pool, <Tree *>value)


cdef void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    return tree_copy(pool, <const Tree *>value)


cdef uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Tree *>value).footprint


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const Node *root = node_child((<const Tree *>value).top, 0)
    return 1 if root == NULL else root.count


cdef uint64_t effort(EntryEncoding encoding, const void *value) noexcept nogil:
    return 1 + (<const Tree *>value).footprint // BYTES_PER_BLOCK


cdef bytes contents(const void *value):
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef Item root
    node_read((<const Tree *>value).top, 0, &root)
    try:
        write_item(&out, &root)
        return out.data[:out.used]
    finally:
        buffer_free(&out)


cdef void encode(Encoder *encoder, const void *value) noexcept with gil:
    cdef bytes text = contents(value)
    save_string(encoder, <const char *>text, len(text))


cdef int admit(uint64_t size) except -1:
    if size > <uint64_t>limits.LOADED_BYTES_MAX:
        raise ValueError("the JSON document is too large")
    return 0


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Text text
    cdef uint32_t depth = 0
    if not load_string(decoder, &text):
        return NULL
    try:
        if decoder.version == VERSION_CBOR:
            data = (<const char *>text.data)[:text.n]
            admit(size_of_cbor(data))
            value = load_cbor(data)
        else:
            if text.n > <size_t>limits.UNMEASURED_BYTES_MAX:
                admit(text_size(<const char *>text.data, text.n, &depth))
            if depth > limits.LOADED_DEPTH_MAX:
                raise ValueError("nested too deeply")
            value = loads(<const char *>text.data, text.n)
    finally:
        text_free(&text)
    admit(measure(value).size)
    return tree_of(decoder.pool, value)


cdef int check(EntryEncoding encoding, const void *value) except -1:
    return tree_check(<const Tree *>value)


cdef void revert(Pool *pool, void *value, const char *record, size_t n) noexcept:
    tree_revert(pool, <Tree *>value, record, n)


cdef DataType hooks
hooks.memory.free = free
hooks.memory.copy = copy
hooks.memory.footprint = footprint
hooks.memory.length = length
hooks.memory.effort = effort
hooks.keeps_empty = True
hooks.encode = encode
hooks.decode = decode
hooks.contents = contents
hooks.check = check
hooks.revert = revert
TYPE_JSON = register_type("ReJSON-RL", &hooks)
register_streaming(TYPE_JSON, DocumentSender, DocumentReceiver)
piece_finders[<int>TYPE_JSON] = find_piece
