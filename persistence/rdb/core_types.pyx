"""Registration of the core types; see core_types.pxd."""

from libc.stdint cimport uint8_t

from protocol.native cimport unlikely
from shards.types.datatype cimport DataType
from shards.types.kinds cimport EntryType
from shards.types.registry cimport register_type

from shards.types.registry import load_core_types

cdef uint8_t readers[256]       # by RDB type: 1 + the EntryType, or 0


cdef list missing_hooks(str name, const DataType *hooks, const CoreType *core):
    present = {
        "skip": core.skip != NULL, "digest": core.digest != NULL, "undo": core.undo != NULL,
    }
    if name != "string":
        present |= {
            "rdb_type": core.rdb_type != NULL,
            "leading_count": core.leading_count != NULL,
            "part_count": hooks.part_count != NULL,
            "encode_part": hooks.encode_part != NULL or (
                core.list_nodes != NULL and core.encode_node != NULL),
            "decode_piece": core.decode_piece != NULL,
            "log_piece": core.log_piece != NULL,
        }
    return [hook for hook, is_present in present.items() if not is_present]


cdef int register_core_type(str name, DataType *hooks, const CoreType *core,
                            tuple rdb_types) except -1:
    missing = missing_hooks(name, hooks, core)
    if missing:
        raise TypeError(f"data type {name} lacks the hooks {', '.join(missing)}")
    hooks.core = core
    cdef EntryType type = register_type(name, hooks)
    for rdb_type in rdb_types:
        readers[<uint8_t>rdb_type] = 1 + <uint8_t>type
    return 0


cdef void load() noexcept with gil:
    load_core_types()


cdef bint type_of(uint8_t rdb_type, EntryType *found) noexcept nogil:
    if unlikely(readers[rdb_type] == 0):
        load()                  # in a process that reads RDB data without a keyspace
        if readers[rdb_type] == 0:
            return False
    found[0] = <EntryType>(readers[rdb_type] - 1)
    return True
