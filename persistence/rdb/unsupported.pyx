"""Module values and arrays; see unsupported.pxd."""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memset

from persistence.rdb.dialect cimport (
    OPCODE_KEY_METADATA, RDB_ARRAY, VERSION_VALKEY, value_type,
)
from persistence.rdb.module_format cimport RDB_MODULE, RDB_MODULE_PRE_GA
from persistence.rdb.reader cimport Reader, read_length, take
from persistence.rdb.skip cimport skip_module_fields
from protocol.native cimport load16
from shards.types.kinds cimport EntryType
from shards.types.registry cimport VERSION_BITS, find_module_type, module_name

from actors.system.redaction import redacted
from protocol.datatypes import BY_NAME

cdef enum:
    METADATA_CLASS_BYTES = 4
    KEY_SHOWN_BYTES_MAX = 200
    FOOTER_BYTES = 10


def refusal(bytes key not None, str what not None) -> str:
    """The message for a key that holds `what`, such as "an array"."""
    shown = redacted(key[:KEY_SHOWN_BYTES_MAX].decode(errors="replace"))
    return f"Key {shown!r} holds {what}, which shardis does not support"


def payload_refusal(bytes key not None, bytes payload not None) -> str | None:
    """The message for a DUMP payload of an unsupported type; None for any other payload."""
    what = payload_type(payload)
    return None if what is None else refusal(key, what)


def payload_type(bytes payload not None) -> str | None:
    """The unsupported data in a DUMP payload, such as "an array", if any."""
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
        return "module metadata"
    return unsupported_value(value_type(version, data[0]), &reader)


cdef str unsupported_value(uint8_t type, Reader *reader):
    if type == RDB_ARRAY:
        return "an array"
    if type != RDB_MODULE and type != RDB_MODULE_PRE_GA:
        return None
    cdef uint64_t id = read_length(reader)
    cdef EntryType found
    if type == RDB_MODULE and find_module_type(id, &found):
        return None
    name = module_name(id)
    if name in BY_NAME:
        version = id & ((1 << VERSION_BITS) - 1)
        return f"a value of module type '{name}' in encoding version {version}"
    return f"a value of module type '{name}'"


cdef void skip_key_metadata(Reader *reader) noexcept nogil:
    cdef uint64_t classes = read_length(reader)
    while classes and take(reader, METADATA_CLASS_BYTES) != NULL:
        classes -= 1
        skip_module_fields(reader)
