"""Finds record boundaries in a shard's RDB file, which may still be growing."""

from libc.stdint cimport int64_t, uint8_t
from libc.string cimport memset

from persistence.files.rdb_length cimport length_get, length_size
from persistence.rdb.rdb cimport (
    OPCODE_AUX, OPCODE_EOF, OPCODE_EXPIRETIME_MS, OPCODE_FREQ, OPCODE_FUNCTION2, OPCODE_IDLE,
    OPCODE_MODULE_AUX, OPCODE_RESIZEDB, OPCODE_SELECTDB,
)
from persistence.rdb.reader cimport Reader, read_length, take
from persistence.rdb.skip cimport skip_module_fields, skip_strings, skip_value

cdef enum:
    STRING = 0      # the value type; a key has the same encoding
    SIGNATURE_BYTES = 9


cdef inline bint skip_short_string(Reader *reader) noexcept nogil:
    """Skip a complete, uncompressed string of less than 16 KiB, or return False and stay."""
    cdef const uint8_t *p = reader.p
    cdef size_t left = reader.end - p, size = length_size(p[0]) if left >= 2 else 0
    if not 1 <= size <= 2:
        return False
    size += length_get(p, size)
    if size > left:
        return False
    reader.p = p + size
    return True


cdef inline bint skip(uint8_t type, Reader *reader) noexcept nogil:
    """For small keys, calls into the general code would take most of a merge's CPU time."""
    return (type == STRING and skip_short_string(reader)) or skip_value(type, reader)


def end_of_head(const uint8_t[::1] data not None):
    """The offset of the first key or database. Raises IndexError if there is no whole header."""
    cdef Reader reader
    cdef const uint8_t *opcode
    memset(&reader, 0, sizeof(reader))
    if data.shape[0] > SIGNATURE_BYTES:
        reader.p = &data[0] + <size_t>SIGNATURE_BYTES
        reader.end = &data[0] + data.shape[0]
    while not reader.failed and reader.p != reader.end:
        opcode = take(&reader, 1)
        if opcode[0] == OPCODE_MODULE_AUX:
            read_length(&reader)    # the module's ID
            skip_module_fields(&reader)
        elif opcode[0] == OPCODE_AUX or opcode[0] == OPCODE_FUNCTION2:
            skip_strings(&reader, 2 if opcode[0] == OPCODE_AUX else 1, 1)
        else:
            return opcode - &data[0]
    raise IndexError("truncated or corrupt RDB header")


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
