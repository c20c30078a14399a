"""The ID that precedes a module value: its type's name and an encoding version."""

from libc.stdint cimport uint64_t

from shards.types cimport naming
from shards.types.kinds cimport EntryType
from shards.types.registry cimport VERSION_BITS, module_id


cdef inline uint64_t value_id(EntryType type, const void *value) noexcept nogil:
    if naming.naming_hooks[<int>type].version == NULL:
        return module_id(type)
    return (module_id(type) >> VERSION_BITS << VERSION_BITS
            | naming.naming_hooks[<int>type].version(value))
