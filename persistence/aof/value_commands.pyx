"""Asks a key's type for the commands that create its value."""

from persistence.rdb.core_types cimport CoreType, core_type
from shards.keyspace.entry cimport Entry, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Key


def value_commands(ctx, bytes key not None):
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = keyspace.live_entry(&native)
    cdef const CoreType *core = core_type(entry_type(entry)) if entry != NULL else NULL
    return None if core == NULL or core.commands == NULL else core.commands(ctx, key)
