"""The slot of a key under a compiled set of key groups.

Every routed command pays for this, so the CRC takes eight bytes per step from eight tables, and a
key whose first byte begins no rule costs one more lookup.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t
from libc.string cimport memchr, memcmp

cdef enum:
    SLOT_MASK = 16383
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
    uint16_t crc[8][256]        # [n][b]: what byte b does to the CRC if n more follow in its step
    uint32_t first[256]         # by a key's first byte, the rules that may match
    Rule rules[RULES_MAX]
    char prefixes[PREFIX_BYTES_MAX]
    uint32_t probe_count
    Probe probes[RULES_MAX]


cdef int compile_rules(Rules *table, groups) except -1


cdef inline uint32_t crc16(const Rules *table, const uint8_t *p, size_t n) noexcept nogil:
    cdef uint32_t crc = 0
    while n >= 8:
        crc = (table.crc[7][(crc >> 8) ^ p[0]] ^ table.crc[6][(crc & 0xFF) ^ p[1]]
               ^ table.crc[5][p[2]] ^ table.crc[4][p[3]] ^ table.crc[3][p[4]]
               ^ table.crc[2][p[5]] ^ table.crc[1][p[6]] ^ table.crc[0][p[7]])
        p += 8
        n -= 8
    if n & 4:
        crc = (table.crc[3][(crc >> 8) ^ p[0]] ^ table.crc[2][(crc & 0xFF) ^ p[1]]
               ^ table.crc[1][p[2]] ^ table.crc[0][p[3]])
        p += 4
    if n & 2:
        crc = table.crc[1][(crc >> 8) ^ p[0]] ^ table.crc[0][(crc & 0xFF) ^ p[1]]
        p += 2
    if n & 1:
        crc = ((crc << 8) & 0xFFFF) ^ table.crc[0][(crc >> 8) ^ p[0]]
    return crc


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


cdef inline uint32_t grouped_slot(const Rules *table, const char *key, size_t n) noexcept nogil:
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
    return crc16(table, <const uint8_t *>key, n) & SLOT_MASK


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
            return crc16(table, <const uint8_t *>opening, <size_t>(closing - opening)) & SLOT_MASK
    if table.first[<uint8_t>key[0]]:
        return grouped_slot(table, key, n)
    return crc16(table, <const uint8_t *>key, n) & SLOT_MASK
