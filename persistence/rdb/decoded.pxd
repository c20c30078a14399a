"""The result of decoding an RDB value."""

from libc.stdint cimport uint8_t, uint64_t

from persistence.rdb.dialect cimport RDB_STREAM_LISTPACKS_4, RDB_STREAM_LISTPACKS_5
from persistence.rdb.encode cimport (
    RDB_HASH, RDB_HASH_LISTPACK, RDB_HASH_ZIPLIST, RDB_HASH_ZIPMAP, RDB_LIST, RDB_LIST_QUICKLIST,
    RDB_LIST_QUICKLIST_2, RDB_LIST_ZIPLIST, RDB_SET, RDB_SET_INTSET, RDB_SET_LISTPACK,
    RDB_STREAM_LISTPACKS, RDB_STREAM_LISTPACKS_2, RDB_STREAM_LISTPACKS_3, RDB_STRING, RDB_ZSET,
    RDB_ZSET_2, RDB_ZSET_LISTPACK, RDB_ZSET_ZIPLIST,
)
from persistence.rdb.hash_ttls cimport has_field_ttls
from persistence.rdb.reader cimport Text
from shards.types.kinds cimport (
    TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STREAM, TYPE_STRING, TYPE_ZSET, EntryEncoding, EntryType,
)


cdef struct Decoded:
    EntryType type
    EntryEncoding encoding      # of a collection
    void *value                 # of a collection: in the pool of the database it was decoded for
    Text text                   # of a string

cdef struct Growing:            # a large collection that comes in pieces, each of whole elements
    Decoded decoded             # as far as they have come
    uint64_t left               # elements, or a list's nodes, that are still to come


cdef inline bint type_of(uint8_t type, EntryType *found) noexcept nogil:
    """The type of what is written as an RDB type; False: there is no such."""
    if type == RDB_STRING:
        found[0] = TYPE_STRING
    elif type == RDB_LIST or type == RDB_LIST_ZIPLIST or type == RDB_LIST_QUICKLIST or (
            type == RDB_LIST_QUICKLIST_2):
        found[0] = TYPE_LIST
    elif type == RDB_SET or type == RDB_SET_INTSET or type == RDB_SET_LISTPACK:
        found[0] = TYPE_SET
    elif type == RDB_ZSET or type == RDB_ZSET_2 or type == RDB_ZSET_ZIPLIST or (
            type == RDB_ZSET_LISTPACK):
        found[0] = TYPE_ZSET
    elif type == RDB_HASH or type == RDB_HASH_ZIPMAP or type == RDB_HASH_ZIPLIST or (
            type == RDB_HASH_LISTPACK or has_field_ttls(type)):
        found[0] = TYPE_HASH
    elif type == RDB_STREAM_LISTPACKS or type == RDB_STREAM_LISTPACKS_2 or (
            type == RDB_STREAM_LISTPACKS_3 or type == RDB_STREAM_LISTPACKS_4) or (
            type == RDB_STREAM_LISTPACKS_5):
        found[0] = TYPE_STREAM
    else:
        return False
    return True
