"""The table of data types; see registry.pxd."""

from importlib import import_module

from libc.stdint cimport uint64_t

from shards.types.datatype cimport DataType
from shards.types.kinds cimport TYPE_STRING, EntryType, TypeHooks

from protocol.datatypes import DATA_TYPES

cdef enum:
    MODULE_IDS_MAX = 64
    MODULE_NAME_LENGTH = 9

cdef struct ModuleId:
    uint64_t id
    EntryType type

cdef str NAME_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

cdef DataType table[<int>TYPES_MAX]
cdef TypeHooks memory_table[<int>TYPES_MAX]
cdef bint is_registered[<int>TYPES_MAX]
cdef uint64_t written_ids[<int>TYPES_MAX]
cdef ModuleId readable_ids[<int>MODULE_IDS_MAX]
cdef int readable_count = 0
cdef list declared = [None] * TYPES_MAX
cdef list names = [None] * TYPES_MAX


def declare(info) -> None:
    """Reserve a type's number and module ids. ValueError: they are invalid or taken."""
    global readable_count
    cdef uint64_t id = 0
    if not 0 <= info.number < TYPES_MAX or declared[info.number] is not None:
        raise ValueError(f"data type {info.name}: the number {info.number} is not free")
    if info.name.encode() in names:
        raise ValueError(f"data type {info.name} is declared twice")
    if info.versions:
        if len(info.name) != MODULE_NAME_LENGTH or not set(info.name) <= set(NAME_ALPHABET):
            raise ValueError(f"data type {info.name}: not a valid name for a module type")
        if (min(info.versions) < 0 or max(info.versions) >> VERSION_BITS
                or readable_count + len(info.versions) > MODULE_IDS_MAX):
            raise ValueError(f"data type {info.name}: invalid encoding versions")
        for character in info.name:
            id = id << 6 | <uint64_t>NAME_ALPHABET.index(character)
        id <<= VERSION_BITS
        written_ids[<int>info.number] = id | <uint64_t>info.versions[0]
    for version in info.versions:
        readable_ids[readable_count] = ModuleId(id | <uint64_t>version, info.number)
        readable_count += 1
    declared[info.number] = info
    names[info.number] = info.name.encode()


cdef list missing_hooks(const DataType *hooks):
    present = {
        "free": hooks.memory.free != NULL,
        "copy": hooks.memory.copy != NULL,
        "footprint": hooks.memory.footprint != NULL,
        "length": hooks.memory.length != NULL,
        "effort": hooks.memory.effort != NULL,
        "encode": hooks.encode != NULL,
        "decode": hooks.decode != NULL,
        "check": hooks.check != NULL,
    }
    if hooks.core == NULL:
        present |= {
            "contents": hooks.contents != NULL,
            "part_count": hooks.part_count != NULL or hooks.encode_part == NULL,
            "encode_part": hooks.encode_part != NULL or hooks.part_count == NULL,
        }
    return [name for name, is_present in present.items() if not is_present]


cdef EntryType register_type(str name, const DataType *hooks) except *:
    if name.encode() not in names:
        raise LookupError(f"data type {name} is not declared in protocol/datatypes.py")
    cdef int number = names.index(name.encode())
    missing = missing_hooks(hooks)
    if missing and number != TYPE_STRING:       # which the keyspace stores inside its entries
        raise TypeError(f"data type {name} lacks the hooks {', '.join(missing)}")
    table[number] = hooks[0]
    memory_table[number] = hooks.memory
    is_registered[number] = True
    return <EntryType>number


cdef int load_type(EntryType type) except -1:
    if is_registered[<int>type]:
        return 0
    info = declared[<int>type]
    import_module(info.implementation)
    if not is_registered[<int>type]:
        raise TypeError(f"{info.implementation} does not register the data type {info.name}")
    return 0


def load_core_types() -> None:
    """Register Redis's own types, which any keyspace may hold."""
    for info in DATA_TYPES:
        if not info.versions:
            load_type(info.number)


cdef const DataType *data_types() noexcept nogil:
    return table


cdef const TypeHooks *registered_types() noexcept nogil:
    return memory_table


cdef bytes type_name(EntryType type):
    return names[<int>type]


cdef uint64_t module_id(EntryType type) noexcept nogil:
    return written_ids[<int>type]


cdef bint find_module_type(uint64_t id, EntryType *found) noexcept nogil:
    cdef int i
    for i in range(readable_count):
        if readable_ids[i].id == id:
            found[0] = readable_ids[i].type
            return True
    return False


cdef str module_name(uint64_t id):
    return "".join([
        NAME_ALPHABET[id >> (VERSION_BITS + 6 * i) & 63]
        for i in reversed(range(MODULE_NAME_LENGTH))
    ])


for _info in DATA_TYPES:
    declare(_info)
