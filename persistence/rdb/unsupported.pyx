"""The types that this server lacks; see unsupported.pxd."""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy, memset

from persistence.rdb.dialect cimport (
    OPCODE_KEY_METADATA, RDB_ARRAY, RDB_BITMAP, RDB_PATH_HASH, RDB_RATE_LIMITER,
    RDB_SET_LISTPACK_EX, RDB_SET_METADATA, is_no_evict, is_valkey, value_type,
)
from persistence.rdb.module_format cimport MODULE_DOUBLE, RDB_MODULE, RDB_MODULE_PRE_GA
from persistence.rdb.reader cimport Reader, read_length, take
from persistence.rdb.skip cimport skip_module_fields, skip_string, skip_strings
from protocol.native cimport load16
from shards.types.kinds cimport EntryType
from shards.types.registry cimport VERSION_BITS, find_module_type, module_name

from actors.system.redaction import redacted
from protocol.introspection import unsupported
from protocol.datatypes import BY_NAME

cdef enum:
    METADATA_CLASS_BYTES = 4
    KEY_SHOWN_BYTES_MAX = 200
    FOOTER_BYTES = 10

cdef enum:                      # of an array's element; the other two kinds are strings
    TAG_INTEGER = 1
    TAG_DOUBLE = 2

cdef EntryType DIGEST_TYPE = BY_NAME["TDIS-TYPE"].number

cdef dict DESCRIPTIONS = {
    RDB_ARRAY: unsupported.ARRAY,
    RDB_BITMAP: unsupported.BITMAP,
    RDB_SET_LISTPACK_EX: unsupported.TIMED_SET,
    RDB_SET_METADATA: unsupported.TIMED_SET,
    RDB_RATE_LIMITER: unsupported.RATE_LIMITER,
    RDB_PATH_HASH: unsupported.PATH_HASH,
}


def shown_key(bytes key not None) -> str:
    return repr(redacted(key[:KEY_SHOWN_BYTES_MAX].decode(errors="replace")))


def refusal(bytes key not None, str what not None) -> str:
    """The message for a key that holds `what`, such as "an array"."""
    return f"Key {shown_key(key)} holds {what}, which shardis does not support"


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
    if is_no_evict(version, data[0]) and take(&reader, 1) != NULL:
        data += 1
    if data[0] == OPCODE_KEY_METADATA and not is_valkey(version):
        return "module metadata"
    return unsupported_value(value_type(version, data[0]), &reader)


cdef str unsupported_value(uint8_t type, Reader *reader):
    if type != RDB_MODULE and type != RDB_MODULE_PRE_GA:
        return DESCRIPTIONS.get(type)
    cdef uint64_t id = read_length(reader)
    cdef EntryType found
    if type == RDB_MODULE and find_module_type(id, &found):
        return large_digest(reader[0]) if found == DIGEST_TYPE else None
    name = module_name(id)
    if name in BY_NAME:
        version = id & ((1 << VERSION_BITS) - 1)
        return f"a value of module type '{name}' in encoding version {version}"
    return f"a value of module type '{name}'"


cdef str large_digest(Reader fields):
    """Describe a t-digest whose compression, its first field, is valid only in RedisBloom."""
    cdef double compression = 0
    if read_length(&fields) == MODULE_DOUBLE and take(&fields, 8) != NULL:
        memcpy(&compression, fields.p - 8, 8)
    return unsupported.LARGE_DIGEST if compression > unsupported.COMPRESSION_MAX else None


cdef void skip_array(Reader *reader) noexcept nogil:
    cdef uint64_t tag, count = read_length(reader)
    if read_length(reader):
        read_length(reader)     # where ARINSERT continues
    while count and not reader.failed:
        count -= 1
        read_length(reader)     # the element's index
        tag = read_length(reader)
        if tag == TAG_INTEGER or tag == TAG_DOUBLE:
            take(reader, 8)
        else:
            skip_string(reader)


cdef void skip_timed_set(uint8_t type, Reader *reader) noexcept nogil:
    take(reader, 8)             # the earliest expiry
    cdef uint64_t count = read_length(reader) if type == RDB_SET_METADATA else 1
    while count and not reader.failed:
        count -= 1
        if type == RDB_SET_METADATA:
            read_length(reader)     # the member's expiry
        skip_string(reader)


cdef void skip_path_hash(Reader *reader) noexcept nogil:
    cdef uint64_t paths = read_length(reader)
    while paths and not reader.failed:
        paths -= 1
        skip_string(reader)
        skip_strings(reader, read_length(reader), 2)


cdef bint skip_unsupported(uint8_t type, Reader *reader) noexcept nogil:
    if type == RDB_MODULE:
        skip_module_fields(reader)
    elif type == RDB_ARRAY:
        skip_array(reader)
    elif type == RDB_BITMAP:
        read_length(reader)     # its length as a string
        skip_string(reader)
    elif type == RDB_SET_LISTPACK_EX or type == RDB_SET_METADATA:
        skip_timed_set(type, reader)
    elif type == RDB_RATE_LIMITER:
        read_length(reader)
    elif type == RDB_PATH_HASH:
        skip_path_hash(reader)
    else:
        return False
    return True


cdef void skip_key_metadata(Reader *reader) noexcept nogil:
    cdef uint64_t classes = read_length(reader)
    while classes and take(reader, METADATA_CLASS_BYTES) != NULL:
        classes -= 1
        skip_module_fields(reader)
