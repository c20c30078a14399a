"""The result of decoding an RDB value."""

from libc.stdint cimport uint64_t

from persistence.rdb.reader cimport Text
from shards.types.kinds cimport EntryEncoding, EntryType

cdef struct Decoded:
    EntryType type
    EntryEncoding encoding      # of a collection
    void *value                 # of a collection: in the pool of the database it was decoded for
    Text text                   # of a string

cdef struct Growing:            # a large collection that comes in pieces, each of whole elements
    Decoded decoded             # as far as they have come
    uint64_t left               # elements, or a list's nodes, that are still to come
