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

from itertools import pairwise
from os.path import commonprefix

from protocol.key_groups import NO_GROUPS

cdef enum:
    RULES_MAX = 32
    PREFIX_BYTES_MAX = 1024     # of all rules together


cdef extern from *:
    int leading_zeros "__builtin_clz"(unsigned int) noexcept nogil


cdef struct Rule:
    uint16_t offset             # of its prefix in Rules.prefixes
    uint16_t length
    uint16_t slot               # of its tag
    uint8_t depth               # 0: it has a tag
    char separator


# Sets of rules are bit masks. A probe is a position at which two prefixes first differ, so a few
# probes leave one candidate, however many rules there are and however much their prefixes share.
cdef struct Probe:
    uint32_t position
    uint32_t ended              # the rules whose prefix ends before this position
    uint32_t allowed[256]       # by the key's byte here, the rules that may still match


cdef struct Rules:
    uint32_t first[256]         # by a key's first byte, the rules that may match
    Rule rules[RULES_MAX]
    char prefixes[PREFIX_BYTES_MAX]
    uint32_t probe_count
    Probe probes[RULES_MAX]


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
    cdef bytes prefix, tag
    cdef size_t used = 0
    cdef uint32_t index, byte
    cdef Probe *probe
    prefixes = [rule.prefix for rule in groups.rules]
    if len(prefixes) > RULES_MAX or sum(map(len, prefixes)) > PREFIX_BYTES_MAX:
        raise ValueError("too many key groups")
    memset(table, 0, sizeof(Rules))
    for index, rule in enumerate(groups.rules):     # sorted: a prefix precedes its extensions
        prefix, tag = rule.prefix, rule.tag
        memcpy(table.prefixes + used, <const char *>prefix, len(prefix))
        table.rules[index] = Rule(
            used, len(prefix), crc16(tag, len(tag)) & (SLOTS - 1), rule.depth,
            <char><uint8_t>rule.separator[0])
        table.first[<uint8_t>prefix[0]] |= 1U << index
        used += len(prefix)
    for position in sorted({len(commonprefix(pair)) for pair in pairwise(prefixes)} - {0}):
        probe = &table.probes[table.probe_count]
        table.probe_count += 1
        probe.position = position
        for index, prefix in enumerate(prefixes):
            if len(prefix) > position:
                probe.allowed[<uint8_t>prefix[probe.position]] |= 1U << index
            else:
                probe.ended |= 1U << index
        for byte in range(256):
            probe.allowed[byte] |= probe.ended
    return 0


cdef inline const Rule *rule_for(const Rules *table, const char *key, size_t n) noexcept nogil:
    """The rule with the longest prefix of the key, or NULL. O(probes + prefix)"""
    cdef uint32_t candidates = table.first[<uint8_t>key[0]]
    cdef uint32_t index = 0
    cdef const Probe *probe
    cdef const Rule *rule
    while candidates & (candidates - 1) and index < table.probe_count:
        probe = &table.probes[index]
        if probe.position >= n:
            candidates &= probe.ended
            break
        candidates &= probe.allowed[<uint8_t>key[probe.position]]
        index += 1
    while candidates:
        index = 31 - leading_zeros(candidates)
        rule = &table.rules[index]
        if rule.length <= n and memcmp(key, table.prefixes + rule.offset, rule.length) == 0:
            return rule
        candidates ^= 1U << index
    return NULL


cdef uint32_t grouped_slot(const Rules *table, const char *key, size_t n) noexcept nogil:
    """The slot of a key without a tag."""
    cdef const Rule *rule = rule_for(table, key, n)
    cdef uint8_t seen = 0
    cdef size_t at
    if rule != NULL:
        if not rule.depth:
            return rule.slot
        for at in range(n):
            if key[at] == rule.separator:
                seen += 1
                if seen == rule.depth:
                    n = at if at else n
                    break
    return crc16(<const uint8_t *>key, n) & (SLOTS - 1)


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
        return grouped_slot(table, key, n)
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
