"""Module values, vector sets and arrays; see unsupported.pxd."""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from persistence.rdb.dialect cimport (
    OPCODE_KEY_METADATA, RDB_ARRAY, VERSION_VALKEY, value_type,
)
from persistence.rdb.encode cimport RDB_STRING
from persistence.rdb.reader cimport Reader, read_length, take
from persistence.rdb.skip cimport skip_value
from protocol.native cimport load16

cdef enum:
    RDB_MODULE_PRE_GA = 6
    RDB_MODULE = 7
    MODULE_NAME_CHARACTERS = 9
    METADATA_CLASS_BYTES = 4
    KEY_SHOWN_BYTES_MAX = 200
    FOOTER_BYTES = 10

cdef enum ModuleOpcode:
    MODULE_END = 0
    MODULE_SIGNED = 1
    MODULE_UNSIGNED = 2
    MODULE_FLOAT = 3
    MODULE_DOUBLE = 4
    MODULE_STRING = 5

cdef bytes MODULE_CHARACTERS = (
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
)


def refusal(bytes key not None, str what not None) -> str:
    """The message for a key that holds `what`, such as "an array"."""
    shown = key[:KEY_SHOWN_BYTES_MAX].decode(errors="replace")
    return f"Key {shown!r} holds {what}, which shardis does not support"


def payload_refusal(bytes key not None, bytes payload not None) -> str | None:
    """The message for a DUMP payload of an unsupported type; None for any other payload."""
    cdef const uint8_t *data = payload
    cdef Reader reader
    cdef int version
    if len(payload) <= FOOTER_BYTES:
        return None
    memset(&reader, 0, sizeof(reader))
    reader.p = data + 1
    reader.end = data + len(payload) - FOOTER_BYTES
    version = load16(reader.end)
    if data[0] == OPCODE_KEY_METADATA and version != VERSION_VALKEY:
        return refusal(key, "module metadata")
    what = unsupported_value(value_type(version, data[0]), &reader)
    return None if what is None else refusal(key, what)


cdef str module_name(uint64_t id):
    """The name of a module's type, which is in the upper 54 bits of its id."""
    return "".join([
        chr(MODULE_CHARACTERS[id >> (10 + 6 * (MODULE_NAME_CHARACTERS - 1 - i)) & 63])
        for i in range(MODULE_NAME_CHARACTERS)
    ])


cdef str unsupported_value(uint8_t type, Reader *reader):
    if type == RDB_ARRAY:
        return "an array"
    if type != RDB_MODULE and type != RDB_MODULE_PRE_GA:
        return None
    name = module_name(read_length(reader))
    return "a vector set" if name == "vectorset" else f"a value of module type '{name}'"


cdef void skip_key_metadata(Reader *reader) noexcept nogil:
    cdef uint64_t classes = read_length(reader)
    while classes and take(reader, METADATA_CLASS_BYTES) != NULL:
        classes -= 1
        skip_module_fields(reader)


cdef void skip_module_fields(Reader *reader) noexcept nogil:
    cdef uint64_t opcode = read_length(reader)
    while opcode != MODULE_END and not reader.failed:
        if opcode == MODULE_SIGNED or opcode == MODULE_UNSIGNED:
            read_length(reader)
        elif opcode == MODULE_FLOAT or opcode == MODULE_DOUBLE:
            take(reader, 4 if opcode == MODULE_FLOAT else 8)
        elif opcode == MODULE_STRING:
            skip_value(RDB_STRING, reader)
        else:
            reader.failed = True
        opcode = read_length(reader)
