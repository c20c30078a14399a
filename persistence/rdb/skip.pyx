"""Skips RDB values without decoding them; see skip.pxd."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from persistence.rdb.core_types cimport core_type, type_of
from persistence.rdb.encode cimport RDB_STRING, STRING_INT32, STRING_INT8, STRING_LZF
from persistence.rdb.module_format cimport (
    MODULE_DOUBLE, MODULE_END, MODULE_FLOAT, MODULE_SIGNED, MODULE_STRING, MODULE_UNSIGNED,
    RDB_MODULE,
)
from persistence.rdb.reader cimport (
    Reader, length_or_form, read_bytes, read_claim, read_length, take,
)
from shards.types.kinds cimport EntryType
from shards.types.registry cimport VERSION_BITS, find_module_type


cdef void skip_bytes(Reader *reader, uint64_t n) noexcept nogil:
    if reader.feed == NULL:
        take(reader, n)
    else:
        read_bytes(reader, NULL, n)


cdef void skip_string(Reader *reader) noexcept nogil:
    cdef bint form
    cdef uint64_t n = length_or_form(reader, &form)
    if form:
        if n == STRING_LZF:
            n = read_length(reader)
            read_claim(reader)
        elif n <= STRING_INT32:
            n = <uint64_t>1 << (n - STRING_INT8)
        else:
            reader.failed = True
    skip_bytes(reader, n)


cdef void skip_strings(Reader *reader, uint64_t count, uint64_t each) noexcept nogil:
    """So many times so many strings; the product could overflow."""
    cdef uint64_t _
    while count and not reader.failed:
        count -= 1
        for _ in range(each):
            skip_string(reader)


cdef void skip_module_fields(Reader *reader) noexcept nogil:
    cdef uint64_t opcode = read_length(reader)
    while opcode != MODULE_END and not reader.failed:
        if opcode == MODULE_SIGNED or opcode == MODULE_UNSIGNED:
            read_length(reader)
        elif opcode == MODULE_FLOAT or opcode == MODULE_DOUBLE:
            take(reader, 4 if opcode == MODULE_FLOAT else 8)
        elif opcode == MODULE_STRING:
            skip_string(reader)
        else:
            reader.failed = True
        opcode = read_length(reader)


cdef bint read_module_id(Reader *reader, EntryType *type, uint32_t *version) noexcept nogil:
    cdef const uint8_t *start = reader.p
    cdef uint64_t id = read_length(reader)
    if reader.failed:
        return False
    if not find_module_type(id, type):
        reader.p = start
        return False
    version[0] = id & ((1 << VERSION_BITS) - 1)
    return True


cdef bint skip_value(uint8_t type, Reader *reader) noexcept nogil:
    cdef EntryType found
    cdef uint32_t version
    if type == RDB_MODULE:
        if not read_module_id(reader, &found, &version):
            return False
        skip_module_fields(reader)
        return not reader.failed
    if type == RDB_STRING:
        skip_string(reader)
    elif type_of(type, &found):
        core_type(found).skip(type, reader)
    else:
        return False
    return not reader.failed
