"""CRC16 hash slots: which of the 16384 slots a key belongs to.

The CRC is CCITT/XMODEM (polynomial 0x1021, no reflection, start 0), taken over the hash tag when
the key has one. Every routed command pays for this, so the CRC eats eight bytes a step from
eight tables (4 KiB, filled at import) instead of one byte a step, whose steps all wait for each
other.

Key groups (protocol/key_groups) imply a tag for some keys. The router activates them once, before
it forks, so that all processes of a server agree on every key's slot.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t
from libc.string cimport memchr, memcmp, memcpy, memset

from protocol.key_groups import NO_GROUPS

cdef enum:
    RULES_MAX = 32
    PREFIX_BYTES_MAX = 1024     # of all rules together


cdef struct Rule:
    uint16_t offset             # of its prefix in Rules.prefixes
    uint16_t length
    uint8_t colons
    uint8_t next                # the next shorter rule with the same first byte; 0: none


cdef struct Rules:
    uint8_t first[256]          # by a key's first byte, the longest rule to try; 0: none
    Rule rules[RULES_MAX + 1]   # from index 1
    char prefixes[PREFIX_BYTES_MAX]


cdef Rules active
cdef object active_source = NO_GROUPS

# tables[n][b]: what byte b does to the CRC when n more bytes follow it in the same step.
cdef uint16_t tables[8][256]


cdef void fill_tables() noexcept nogil:
    cdef uint32_t byte, crc, bit, distance
    for byte in range(256):
        crc = byte << 8
        for bit in range(8):
            crc = (crc << 1) ^ 0x1021 if crc & 0x8000 else crc << 1
        tables[0][byte] = <uint16_t>crc
    for distance in range(1, 8):
        for byte in range(256):
            crc = tables[distance - 1][byte]
            tables[distance][byte] = <uint16_t>((crc << 8) ^ tables[0][(crc >> 8) & 0xFF])


fill_tables()


cdef inline uint32_t crc16(const uint8_t *p, size_t n) noexcept nogil:
    cdef uint32_t crc = 0
    while n >= 8:
        crc = (tables[7][(crc >> 8) ^ p[0]] ^ tables[6][(crc & 0xFF) ^ p[1]]
               ^ tables[5][p[2]] ^ tables[4][p[3]] ^ tables[3][p[4]] ^ tables[2][p[5]]
               ^ tables[1][p[6]] ^ tables[0][p[7]])
        p += 8
        n -= 8
    if n & 4:
        crc = (tables[3][(crc >> 8) ^ p[0]] ^ tables[2][(crc & 0xFF) ^ p[1]]
               ^ tables[1][p[2]] ^ tables[0][p[3]])
        p += 4
    if n & 2:
        crc = tables[1][(crc >> 8) ^ p[0]] ^ tables[0][(crc & 0xFF) ^ p[1]]
        p += 2
    if n & 1:
        crc = ((crc << 8) & 0xFFFF) ^ tables[0][(crc >> 8) ^ p[0]]
    return crc


cdef int compile_rules(Rules *table, groups) except -1:
    cdef bytes prefix
    cdef size_t used = 0
    cdef uint8_t index = 0
    if len(groups.rules) > RULES_MAX or sum([len(p) for p, _ in groups.rules]) > PREFIX_BYTES_MAX:
        raise ValueError("too many key groups")
    memset(table, 0, sizeof(Rules))
    for prefix, colons in groups.rules:     # sorted, so a prefix ends up behind its extensions
        index += 1
        memcpy(table.prefixes + used, <const char *>prefix, len(prefix))
        table.rules[index] = Rule(used, len(prefix), colons, table.first[<uint8_t>prefix[0]])
        table.first[<uint8_t>prefix[0]] = index
        used += len(prefix)
    return 0


cdef size_t grouped_length(const Rules *table, const char *key, size_t n) noexcept nogil:
    """How many leading bytes of an untagged key are hashed."""
    cdef const Rule *rule
    cdef uint8_t index = table.first[<uint8_t>key[0]]
    cdef uint8_t colons = 0
    cdef size_t at
    while index:
        rule = &table.rules[index]
        if rule.length <= n and memcmp(key, table.prefixes + rule.offset, rule.length) == 0:
            for at in range(n):
                if key[at] == c":":
                    colons += 1
                    if colons == rule.colons:
                        return at if at else n
            break
        index = rule.next
    return n


cdef inline uint32_t slot_under(const Rules *table, const char *key, size_t n) noexcept nogil:
    cdef const char *opening
    cdef const char *closing
    if n == 0:
        return 0
    opening = <const char *>memchr(key, c"{", n)
    if opening != NULL:
        opening += 1
        closing = <const char *>memchr(opening, c"}", n - <size_t>(opening - key))
        if closing != NULL and closing > opening:
            return crc16(<const uint8_t *>opening, <size_t>(closing - opening)) & (SLOTS - 1)
    if table.first[<uint8_t>key[0]]:
        n = grouped_length(table, key, n)
    return crc16(<const uint8_t *>key, n) & (SLOTS - 1)


cdef uint32_t key_slot(const char *key, size_t n) noexcept nogil:
    """The slot of a key. O(n).

    Only what is between the first `{` and the next `}` is hashed; with nothing between
    them, or without either, the whole key is, unless it belongs to a key group.
    """
    return slot_under(&active, key, n)


def use_groups(groups) -> None:
    """Make `key_slot` follow these rules. No key may be stored yet."""
    global active_source
    compile_rules(&active, groups)
    active_source = groups


def active_groups():
    """The rules that `key_slot` follows."""
    return active_source


def keys_outside(keys, groups, bytes mask not None) -> list:
    """The keys whose slot under `groups` is 0 in a mask of all slots. O(keys)"""
    cdef Rules table
    cdef bytes key
    if len(mask) != SLOTS:
        raise ValueError("the mask needs one byte per slot")
    compile_rules(&table, groups)
    return [key for key in keys if not mask[slot_under(&table, key, len(key))]]


def _key_slot(key: bytes) -> int:
    """The hash slot of a key, 0 to 16383. O(length of the hashed part)."""
    return key_slot(key, <size_t>len(key))


def mask_of(slots, int value=1) -> bytes:
    """A byte for each slot there is: the value for these, 0 for others. O(SLOTS)"""
    mask = bytearray(SLOTS)
    for slot in slots:
        mask[slot] = value
    return bytes(mask)


# Inside the module the name belongs to the C function; Python callers get this one.
globals().update(key_slot=_key_slot, SLOTS=SLOTS)
