"""Compiles key groups; see slot_rules.pxd."""

from itertools import pairwise
from os.path import commonprefix

from libc.stdint cimport uint8_t, uint16_t, uint32_t
from libc.string cimport memcpy, memset


cdef void fill_crc(Rules *table) noexcept nogil:
    cdef uint32_t byte, crc, _bit, distance
    for byte in range(256):
        crc = byte << 8
        for _bit in range(8):
            crc = (crc << 1) ^ 0x1021 if crc & 0x8000 else crc << 1
        table.crc[0][byte] = <uint16_t>crc
    for distance in range(1, 8):
        for byte in range(256):
            crc = table.crc[distance - 1][byte]
            table.crc[distance][byte] = <uint16_t>((crc << 8) ^ table.crc[0][(crc >> 8) & 0xFF])


cdef int compile_rules(Rules *table, groups) except -1:
    cdef bytes prefix, tag
    cdef size_t used = 0
    cdef uint32_t index, byte
    cdef Probe *probe
    prefixes = [rule.prefix for rule in groups.rules]
    if len(prefixes) > RULES_MAX or sum(map(len, prefixes)) > PREFIX_BYTES_MAX:
        raise ValueError("too many key groups")
    memset(table, 0, sizeof(Rules))
    fill_crc(table)
    for index, rule in enumerate(groups.rules):     # sorted: a prefix precedes its extensions
        prefix, tag = rule.prefix, rule.tag
        memcpy(table.prefixes + used, <const char *>prefix, len(prefix))
        table.rules[index] = Rule(
            used, len(prefix), crc16(table, tag, len(tag)) & SLOT_MASK, rule.depth,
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
