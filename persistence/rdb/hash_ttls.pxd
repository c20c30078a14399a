"""The RDB types of hashes with field TTLs. Times are Unix milliseconds.

    22       count (time field value)...              Redis 7.4 RC; time is a length, 0 for none
    23       listpack of field, value, time           Redis 7.4 RC
    24       base count (offset field value)...       time = base + offset - 1; offset 0 for none
    25       base listpack                            the base is only a hint
    Valkey   count (field value time)...              time has 8 bytes, -1 for none

We write 25, and 24 with a base of 1, so that a large hash can be cut into independent pieces.
"""

from libc.stdint cimport uint8_t, uint16_t

from persistence.rdb.dialect cimport RDB_HASH_VALKEY

cdef enum:
    RDB_HASH_METADATA_RC = 22
    RDB_HASH_LISTPACK_EX_RC = 23
    RDB_HASH_METADATA = 24
    RDB_HASH_LISTPACK_EX = 25
    RDB_VERSION_FIELD_TTLS = 12
    WRITTEN_BASE = 1


cdef inline bint has_field_ttls(uint8_t type) noexcept nogil:
    return RDB_HASH_METADATA_RC <= type <= RDB_HASH_LISTPACK_EX or type == RDB_HASH_VALKEY


cdef inline bint has_base(uint8_t type) noexcept nogil:
    return type == RDB_HASH_METADATA or type == RDB_HASH_LISTPACK_EX


cdef inline bint is_listpack_ex(uint8_t type) noexcept nogil:
    return type == RDB_HASH_LISTPACK_EX or type == RDB_HASH_LISTPACK_EX_RC


cdef inline uint16_t version_for(uint8_t type, uint16_t usual) noexcept nogil:
    """The version of a DUMP payload of this type."""
    return <uint16_t>RDB_VERSION_FIELD_TTLS if has_field_ttls(type) else usual
