"""The two RDB dialects. Redis and Valkey agree up to version 11 and reuse numbers after it.

    number   Redis (versions 12 to 17)              Valkey (versions 80 and 81)
    22       hash with field TTLs, 7.4 RC           hash with field TTLs
    23       listpack with field TTLs, 7.4 RC       path hash (81)
    24, 25   the same two, as released
    26       stream with idempotent producers
    27       stream with released (XNACK) entries
    28       array
    29-32    hash with a template (15)
    33       Roaring bitmap (17)
    34, 35   set with member TTLs (17)
    36       rate limiter (17)
    241      the next key is never evicted (16)
    242      hash template (15)                     inline command of a forkless sync (81)
    243      module metadata of the next key        slot import in progress
    244      slot sizes                             slot sizes

`value_type` translates a type byte where it is read, so decoders never see the dialect. A number
counts only from its version on, because other servers and unreleased builds have used it too.
"""

from libc.stdint cimport uint8_t

cdef enum:
    VERSION_TEMPLATES = 15
    VERSION_NO_EVICT = 16
    VERSION_BITMAPS = 17
    VERSION_REDIS_MAX = 17
    VERSION_VALKEY = 80                 # its first
    VERSION_PATH_HASHES = 81
    VERSION_VALKEY_MAX = 81

cdef enum:
    TYPE_SHARED_MAX = 21
    RDB_STREAM_LISTPACKS_4 = 26
    RDB_STREAM_LISTPACKS_5 = 27
    RDB_ARRAY = 28
    RDB_TEMPLATED_LISTPACK = 29
    RDB_TEMPLATED_LISTPACK_REFERENCE = 30
    RDB_TEMPLATED_ARRAY = 31
    RDB_TEMPLATED_ARRAY_REFERENCE = 32
    RDB_BITMAP = 33
    RDB_SET_LISTPACK_EX = 34
    RDB_SET_METADATA = 35
    RDB_RATE_LIMITER = 36
    RDB_HASH_VALKEY = 128 + 22          # these three are never written to a file
    RDB_PATH_HASH = 128 + 23
    RDB_UNKNOWN = 255

cdef enum:
    OPCODE_NO_EVICT = 241               # Redis
    OPCODE_TEMPLATE = 242               # Redis
    OPCODE_INLINE_COMMAND = 242         # Valkey
    OPCODE_KEY_METADATA = 243           # Redis
    OPCODE_SLOT_IMPORT = 243            # Valkey
    OPCODE_SLOT_INFO = 244


cdef inline bint is_valkey(int version) noexcept nogil:
    return version >= VERSION_VALKEY


cdef inline bint is_known_version(int version) noexcept nogil:
    return version <= VERSION_REDIS_MAX or VERSION_VALKEY <= version <= VERSION_VALKEY_MAX


cdef inline bint is_no_evict(int version, uint8_t byte) noexcept nogil:
    return byte == OPCODE_NO_EVICT and VERSION_NO_EVICT <= version < VERSION_VALKEY


cdef inline uint8_t value_type(int version, uint8_t byte) noexcept nogil:
    """The type that a byte denotes in a file or DUMP payload of this version."""
    if byte <= TYPE_SHARED_MAX:
        return byte
    if is_valkey(version):
        if byte == 23 and version >= VERSION_PATH_HASHES:
            return RDB_PATH_HASH
        return RDB_HASH_VALKEY if byte == 22 else RDB_UNKNOWN
    if (byte <= RDB_ARRAY
            or (byte <= RDB_TEMPLATED_ARRAY_REFERENCE and version >= VERSION_TEMPLATES)
            or (byte <= RDB_RATE_LIMITER and version >= VERSION_BITMAPS)):
        return byte
    return RDB_UNKNOWN
