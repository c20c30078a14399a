"""Finds record boundaries in a shard's RDB file, which may still be growing."""

from libc.stdint cimport int64_t, uint8_t
from libc.string cimport memset

from persistence.rdb.rdb cimport (
    OPCODE_EOF, OPCODE_EXPIRETIME_MS, OPCODE_FREQ, OPCODE_IDLE, OPCODE_RESIZEDB, OPCODE_SELECTDB,
)
from persistence.rdb.reader cimport Reader, read_length, take
from persistence.rdb.skip cimport skip_value

cdef enum:
    STRING = 0      # the value type; a key has the same encoding
    LENGTH_14_BITS = 0x40       # the first byte of a length, from here on
    LENGTH_LONGER = 0x80


cdef inline bint skip_short_string(Reader *reader) noexcept nogil:
    """Skip a complete, uncompressed string of less than 16 KiB, or return False and stay."""
    cdef const uint8_t *p = reader.p
    cdef size_t size, left = reader.end - p
    if left < 2 or p[0] >= LENGTH_LONGER:
        return False
    if p[0] < LENGTH_14_BITS:
        size = 1 + p[0]
    else:
        size = 2 + ((p[0] - LENGTH_14_BITS) << 8 | p[1])
    if size > left:
        return False
    reader.p = p + size
    return True


cdef inline bint skip(uint8_t type, Reader *reader) noexcept nogil:
    """For small keys, calls into the general code would take most of a merge's CPU time."""
    return (type == STRING and skip_short_string(reader)) or skip_value(type, reader)


def scan(const uint8_t[::1] data not None, size_t start, size_t enough, int64_t database):
    """Skip whole records from `start`, until `enough` bytes, the end marker or the end of data.

    Return the offset reached and the database selected there. A key is never separated from its
    TTL. Raises ValueError if the data is corrupt. O(bytes)
    """
    cdef Reader reader
    cdef const uint8_t *opcode
    cdef size_t end = start
    cdef int64_t selected
    if start >= <size_t>data.shape[0]:
        return start, database
    memset(&reader, 0, sizeof(reader))
    reader.p = &data[start]
    reader.end = &data[0] + data.shape[0]
    while end - start < enough:
        opcode = take(&reader, 1)
        if opcode == NULL or opcode[0] == OPCODE_EOF:
            break
        if opcode[0] == OPCODE_EXPIRETIME_MS:
            take(&reader, 8)
            continue
        if opcode[0] == OPCODE_FREQ:
            take(&reader, 1)
            continue
        if opcode[0] == OPCODE_IDLE:
            read_length(&reader)
            continue
        selected = database
        if opcode[0] == OPCODE_SELECTDB:
            selected = <int64_t>read_length(&reader)
        elif opcode[0] == OPCODE_RESIZEDB:
            read_length(&reader)
            read_length(&reader)
        elif not (skip(STRING, &reader) and skip(opcode[0], &reader)):
            reader.failed = True
        if reader.failed:
            break
        end = reader.p - &data[0]
        database = selected
    if reader.failed and not reader.starved:
        raise ValueError("invalid RDB record")
    return end, database
