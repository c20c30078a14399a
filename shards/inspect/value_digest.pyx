"""Asks a key's type for its part of DEBUG DIGEST."""

from persistence.rdb.core_types cimport CoreType, core_type
from shards.keyspace.entry cimport Entry, entry_pointer, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Key
from shards.types.kinds cimport EntryType
from shards.types.registry cimport data_types, type_name

from shards.inspect.digest_parts import mix

cdef enum:
    MODULE_OBJECT = 5           # Redis's object type of all module values


def mix_value(ctx, bytes key not None, bytes digest not None) -> bytes:
    cdef Keyspace keyspace = ctx.keyspace
    cdef Key native = keyspace.key(key, ctx.database)
    cdef Entry *entry = keyspace.live_entry(&native)
    if entry == NULL:
        return digest
    cdef EntryType type = entry_type(entry)
    cdef const CoreType *core = core_type(type)
    digest = mix(digest, int(<int>type if core != NULL else <int>MODULE_OBJECT).to_bytes(4, "big"))
    if core != NULL:
        return core.digest(ctx, key, digest)
    contents = data_types()[<int>type].contents(entry_pointer(entry))
    return mix(mix(digest, type_name(type)), contents)
