"""The entry: a key, its value and all that is known of them in one allocation.

    header (8)  [expiry 8]  [value length 4, key length >> 8: 4]  key  value

The expiry is there only if the key has one, and the two lengths only if either is too long for the
header. The value of a string is its bytes, an integer or a pointer to a Blob; any other type has a
pointer to its structure. Nothing behind the header is aligned: it is read through memcpy.

malloc hands out 24 bytes, 40, 56 and so on, so a few bytes often decide between two sizes. An
integer therefore has only as many as it needs. A pointer has five, and its other bits take the
place of the value's length in the header.

Encodings of strings: ENCODING_RAW is bytes inline, more than 44 or grown in place; ENCODING_INT is
1 to 8 bytes, little-endian; ENCODING_EMBSTR is bytes inline, at most 44; ENCODING_BLOB is a pointer
to a reference-counted Blob, for values beyond INLINE_BYTES_MAX; ENCODING_COMPRESSED is the stored
form of shards/memory/compression, always inline.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

from protocol.native cimport load32, load64, store32, unlikely
from protocol.numbers cimport format_int64, parse_int64
from shards.memory.blob cimport Blob
from shards.memory.compression cimport decompress_into, decompress_to_scratch, decompressed_length
from shards.types.kinds cimport (
    ENCODING_BLOB,
    ENCODING_EMBSTR,
    ENCODING_HT,
    ENCODING_INT,
    ENCODING_INTSET,
    ENCODING_LISTPACK,
    ENCODING_QUICKLIST,
    ENCODING_RAW,
    ENCODING_SKIPLIST,
    ENCODING_STREAM,
    TYPE_HASH,
    TYPE_LIST,
    TYPE_SET,
    TYPE_STREAM,
    TYPE_STRING,
    TYPE_ZSET,
    EntryEncoding,
    EntryType,
)

cdef extern from *:
    # Ours; shows as the encoding that the plain string would have.
    const EntryEncoding ENCODING_COMPRESSED "14"

cdef enum:
    INLINE_BYTES_MAX = 65536
    EMBSTR_BYTES_MAX = 44
    EXPIRE_NONE = -1            # no expiry; as an argument: drop an existing one
    EXPIRE_KEEP = -2            # as an argument: leave the expiry as it is

cdef enum:                      # the flags in Entry.key_flags
    KEY_LENGTH_BITS = 8
    KEY_LENGTH_MASK = 0x000000FF
    VALUE_LENGTH_MAX = 0xFFF
    VALUE_LENGTH_MASK = 0x000FFF00
    USES_SHIFT = 20
    USES_MASK = 0x00F00000      # the seconds in which it was used after its creation
    USES_MAX = 15
    FLAG_EXPIRES = 0x01000000
    FLAG_LONG = 0x02000000      # the lengths precede the key
    EPOCH_SHIFT = 26            # 2 bits: the snapshot epoch the entry was last saved or made in
    EPOCH_MASK = 0x0C000000

cdef enum:
    HEADER_BYTES = 8
    LENGTHS_BYTES = 8
    POINTER_BYTES = 5
    LRU_MASK = 0x00FFFFFF
    TYPE_SHIFT = 24
    ENCODING_SHIFT = 28

cdef packed struct Entry:       # 8 bytes, not aligned after
    uint32_t lru_type           # bits 0-23 LRU clock or LFU, 24-27 type, 28-31 encoding
    uint32_t key_flags          # bits 0-7 key length, 8-19 value length, 20-23 uses, 24-31 flags


cdef inline EntryType entry_type(const Entry *entry) noexcept nogil:
    return <EntryType>((entry.lru_type >> TYPE_SHIFT) & 15)


cdef inline EntryEncoding entry_encoding(const Entry *entry) noexcept nogil:
    return <EntryEncoding>(entry.lru_type >> ENCODING_SHIFT)


cdef inline bint entry_has_pointer(const Entry *entry) noexcept nogil:
    """True: the value is a pointer to something outside the entry."""
    return entry_type(entry) != TYPE_STRING or entry_encoding(entry) == ENCODING_BLOB


cdef inline size_t prefix_bytes(uint32_t flags) noexcept nogil:
    """Where the key begins in an entry with these flags."""
    return HEADER_BYTES + ((flags >> 24) & 1) * 8 + ((flags >> 25) & 1) * LENGTHS_BYTES


cdef inline int64_t entry_expire_ms(const Entry *entry) noexcept nogil:
    """The time after which the key is gone, or EXPIRE_NONE."""
    if entry.key_flags & FLAG_EXPIRES:
        return <int64_t>load64(<const char *>entry + HEADER_BYTES)
    return EXPIRE_NONE


cdef inline const char *entry_key(const Entry *entry, size_t *n) noexcept nogil:
    cdef const char *data = <const char *>entry + prefix_bytes(entry.key_flags)
    n[0] = entry.key_flags & KEY_LENGTH_MASK
    if unlikely(entry.key_flags & FLAG_LONG):
        n[0] |= <size_t>load32(data - 4) << KEY_LENGTH_BITS
    return data


cdef inline bint entry_has_key(const Entry *entry, const char *key, size_t n) noexcept nogil:
    cdef uint32_t flags = entry.key_flags
    cdef const char *data
    if (flags & KEY_LENGTH_MASK) != (n & KEY_LENGTH_MASK):
        return False
    data = <const char *>entry + prefix_bytes(flags)
    if unlikely(flags & FLAG_LONG):
        return load32(data - 4) == n >> KEY_LENGTH_BITS and memcmp(data, key, n) == 0
    return n <= KEY_LENGTH_MASK and memcmp(data, key, n) == 0


cdef inline bint part_of(int64_t length, int64_t *first, int64_t *last) noexcept nogil:
    """Resolve GETRANGE's positions, of which those below zero count from the end; False: no bytes.

    Two negative ones in the wrong order are nothing, though both might be below the start.
    """
    if first[0] < 0 and last[0] < 0 and first[0] > last[0]:
        return False
    if first[0] < 0:
        first[0] = first[0] + length if first[0] >= -length else 0
    if last[0] < 0:
        last[0] = last[0] + length if last[0] >= -length else 0
    if last[0] >= length:
        last[0] = length - 1
    return first[0] <= last[0]


cdef inline char *entry_value(const Entry *entry) noexcept nogil:
    """Where the value part begins."""
    cdef size_t n
    cdef const char *key = entry_key(entry, &n)
    return <char *>key + n


cdef inline size_t inline_length(const Entry *entry) noexcept nogil:
    """The bytes of the value part, in an entry without a pointer."""
    if unlikely(entry.key_flags & FLAG_LONG):
        return load32(<const char *>entry + prefix_bytes(entry.key_flags) - LENGTHS_BYTES)
    return (entry.key_flags & VALUE_LENGTH_MASK) >> KEY_LENGTH_BITS


cdef inline size_t entry_value_length(const Entry *entry) noexcept nogil:
    """The bytes of the value part."""
    return <size_t>POINTER_BYTES if entry_has_pointer(entry) else inline_length(entry)


cdef inline size_t entry_bytes(const Entry *entry) noexcept nogil:
    """The bytes of the allocation that are in use."""
    return <size_t>(entry_value(entry) - <const char *>entry) + entry_value_length(entry)


cdef inline void *entry_pointer(const Entry *entry) noexcept nogil:
    """The structure of an entry that entry_has_pointer()."""
    cdef const char *value = entry_value(entry)
    cdef uint64_t high = (entry.key_flags & VALUE_LENGTH_MASK) | <uint8_t>value[4]
    return <void *><size_t>(high << 32 | load32(value))


cdef inline int64_t stored_integer(const Entry *entry) noexcept nogil:
    """The value of ENCODING_INT. The load ends with it, and begins in the header at the earliest.
    """
    cdef size_t n = inline_length(entry)
    return <int64_t>load64(entry_value(entry) + n - 8) >> (64 - 8 * n)


cdef inline Blob *entry_blob(const Entry *entry) noexcept nogil:
    """The Blob of the value; NULL unless it is ENCODING_BLOB."""
    if entry_type(entry) == TYPE_STRING and entry_encoding(entry) == ENCODING_BLOB:
        return <Blob *>entry_pointer(entry)
    return NULL


cdef inline bint entry_is_compressed(const Entry *entry) noexcept nogil:
    return entry_encoding(entry) == ENCODING_COMPRESSED


cdef inline size_t entry_string_length(const Entry *entry) noexcept nogil:
    """The plain length of a string. O(1)"""
    cdef char digits[24]
    cdef EntryEncoding encoding = entry_encoding(entry)
    if encoding == ENCODING_INT:
        return <size_t>format_int64(digits, stored_integer(entry))
    if encoding == ENCODING_BLOB:
        return (<Blob *>entry_pointer(entry)).length
    if unlikely(encoding == ENCODING_COMPRESSED):
        return decompressed_length(entry_value(entry))
    return inline_length(entry)


cdef inline size_t entry_saving(const Entry *entry) noexcept nogil:
    """The bytes that compression saves, and that a copy of the value needs on top."""
    if not entry_is_compressed(entry):
        return 0
    cdef size_t plain = decompressed_length(entry_value(entry))
    return plain - min(plain, inline_length(entry))


cdef inline EntryEncoding entry_plain_encoding(const Entry *entry) noexcept nogil:
    """The encoding as clients see it, which compression does not change."""
    if not entry_is_compressed(entry):
        return entry_encoding(entry)
    return ENCODING_EMBSTR if entry_string_length(entry) <= EMBSTR_BYTES_MAX else ENCODING_RAW


cdef inline void entry_decompress(const Entry *entry, char *target) noexcept nogil:
    """Write the `entry_string_length` bytes of a compressed string."""
    decompress_into(target, entry_value(entry), inline_length(entry))


cdef inline const char *entry_string(const Entry *entry, char *scratch, size_t *n) noexcept nogil:
    """The bytes of a string; an int is formatted into scratch (24 bytes).

    A compressed one is decompressed into a shared buffer, in O(n). So use or copy the bytes before
    the next call, and before any call that may change a key: its hooks read strings too.
    """
    cdef const char *data = entry_value(entry)
    cdef EntryEncoding encoding = entry_encoding(entry)
    cdef Blob *blob
    if encoding == ENCODING_INT:
        n[0] = <size_t>format_int64(scratch, stored_integer(entry))
        return scratch
    if encoding == ENCODING_BLOB:
        blob = <Blob *>entry_pointer(entry)
        n[0] = blob.length
        return blob.data
    if unlikely(encoding == ENCODING_COMPRESSED):
        n[0] = decompressed_length(data)
        return decompress_to_scratch(data, inline_length(entry))
    n[0] = inline_length(entry)
    return data


cdef inline bint entry_integer(const Entry *entry, int64_t *value) noexcept nogil:
    """True: the entry is a string that holds a canonical int64, which is now in `value`."""
    if entry_type(entry) != TYPE_STRING:
        return False
    if entry_encoding(entry) == ENCODING_INT:
        value[0] = stored_integer(entry)
        return True
    if entry_encoding(entry) == ENCODING_BLOB or entry_string_length(entry) > 20:
        return False
    cdef size_t n = 0
    cdef const char *data = entry_string(entry, NULL, &n)
    return parse_int64(data, n, value)


cdef inline void entry_set_kind(Entry *entry, EntryType type,
                                EntryEncoding encoding) noexcept nogil:
    entry.lru_type = ((entry.lru_type & LRU_MASK) | <uint32_t>type << TYPE_SHIFT
                      | <uint32_t>encoding << ENCODING_SHIFT)


cdef inline void entry_set_pointer(Entry *entry, EntryEncoding encoding,
                                   void *value) noexcept nogil:
    """The structure of a collection has moved, or has become one of another encoding."""
    cdef char *data = entry_value(entry)
    cdef uint32_t high = <uint32_t>(<uint64_t><size_t>value >> 32)     # addresses have 52 bits
    entry_set_kind(entry, entry_type(entry), encoding)
    store32(data, <uint32_t><size_t>value)
    data[4] = <char>high
    entry.key_flags = (entry.key_flags & ~<uint32_t>VALUE_LENGTH_MASK) | (high & VALUE_LENGTH_MASK)


cdef inline uint32_t entry_clock(const Entry *entry) noexcept nogil:
    """The LRU clock at its last use, or its LFU counter and time."""
    return entry.lru_type & LRU_MASK


cdef inline void entry_set_clock(Entry *entry, uint32_t clock) noexcept nogil:
    entry.lru_type = (entry.lru_type & ~<uint32_t>LRU_MASK) | (clock & LRU_MASK)


cdef inline uint32_t entry_uses(const Entry *entry) noexcept nogil:
    return (entry.key_flags & USES_MASK) >> USES_SHIFT


cdef inline void entry_set_uses(Entry *entry, uint32_t uses) noexcept nogil:
    entry.key_flags = (entry.key_flags & ~<uint32_t>USES_MASK) | (uses << USES_SHIFT & USES_MASK)


cdef inline uint32_t entry_lru(const Entry *entry) noexcept nogil:
    """Its clock and uses in one word, for carrying them to another entry."""
    return entry_clock(entry) | entry_uses(entry) << TYPE_SHIFT


cdef inline void entry_set_lru(Entry *entry, uint32_t lru) noexcept nogil:
    entry_set_clock(entry, lru)
    entry_set_uses(entry, lru >> TYPE_SHIFT)
