"""The two RDB dialects. Redis and Valkey agree up to version 11 and reuse numbers after it.

    number   Redis (versions 12 to 14)              Valkey (version 80)
    22       hash with field TTLs, 7.4 RC           hash with field TTLs
    23       listpack with field TTLs, 7.4 RC
    24, 25   the same two, as released
    26       stream with idempotent producers
    27       stream with released (XNACK) entries
    28       array
    243      module metadata of the next key        slot import in progress
    244      slot sizes                             slot sizes

`value_type` translates a type byte where it is read, so decoders never see the dialect.
"""

from libc.stdint cimport uint8_t

cdef enum:
    VERSION_REDIS_MAX = 14
    VERSION_VALKEY = 80

cdef enum:
    TYPE_SHARED_MAX = 21
    RDB_STREAM_LISTPACKS_4 = 26
    RDB_STREAM_LISTPACKS_5 = 27
    RDB_ARRAY = 28
    RDB_HASH_VALKEY = 128 + 22          # never written to a file
    RDB_UNKNOWN = 255

cdef enum:
    OPCODE_KEY_METADATA = 243           # Redis
    OPCODE_SLOT_IMPORT = 243            # Valkey
    OPCODE_SLOT_INFO = 244


cdef inline bint is_known_version(int version) noexcept nogil:
    return version <= VERSION_REDIS_MAX or version == VERSION_VALKEY


cdef inline uint8_t value_type(int version, uint8_t byte) noexcept nogil:
    """The type that a byte denotes in a file or DUMP payload of this version."""
    if byte <= TYPE_SHARED_MAX:
        return byte
    if version == VERSION_VALKEY:
        return RDB_HASH_VALKEY if byte == 22 else RDB_UNKNOWN
    return byte if byte <= RDB_ARRAY else RDB_UNKNOWN
