"""The hooks of the types in protocol/datatypes.py, by EntryType. There is one table per process."""

from libc.stdint cimport uint64_t

from shards.types.datatype cimport DataType
from shards.types.kinds cimport EntryType, TypeHooks

cdef enum:
    TYPES_MAX = 16              # an entry has four bits for its type
    VERSION_BITS = 10           # the low bits of a module id

# Copy a declared type's hooks into the table. TypeError: a required hook is missing.
cdef EntryType register_type(str name, const DataType *hooks) except *
# Import a declared type's implementation, unless it is registered already.
cdef int load_type(EntryType type) except -1

# Static arrays of TYPES_MAX, zeroed where no type is registered. A key's type always is.
cdef const DataType *data_types() noexcept nogil
cdef const TypeHooks *registered_types() noexcept nogil

cdef bytes type_name(EntryType type)
# The id that a module type writes to RDB data.
cdef uint64_t module_id(EntryType type) noexcept nogil
# The declared type that reads values with this id; False: there is none.
cdef bint find_module_type(uint64_t id, EntryType *found) noexcept nogil
cdef str module_name(uint64_t id)
