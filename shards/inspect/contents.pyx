"""The contents of a key as its type presents them for comparison."""

from shards.keyspace.entry cimport Entry, entry_pointer, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Key
from shards.types.registry cimport data_types


def contents(ctx, bytes key not None) -> bytes:
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = keyspace.live_entry(&native)
    return data_types()[<int>entry_type(entry)].contents(entry_pointer(entry))
