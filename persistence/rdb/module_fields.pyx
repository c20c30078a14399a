"""Decodes what a Redis module has serialized outside any key."""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy, memset

from persistence.rdb.module_format cimport (
    MODULE_DOUBLE, MODULE_SIGNED, MODULE_STRING, MODULE_UNSIGNED,
)
from persistence.rdb.reader cimport Reader, Text, read_length, read_string, take, text_free


def read_module_fields(bytes payload not None, size_t bytes_max):
    """Its unsigned integers, doubles and strings, which may have `bytes_max` bytes in total.

    Raises ValueError. O(size)
    """
    cdef Reader reader
    cdef Text text
    cdef uint64_t opcode
    cdef size_t size = 0
    cdef double number
    cdef list fields = []
    memset(&reader, 0, sizeof(reader))
    reader.p = <const uint8_t *><const char *>payload
    reader.end = reader.p + len(payload)
    reader.failed = <size_t>len(payload) > bytes_max
    while reader.p < reader.end and not reader.failed and size <= bytes_max:
        opcode = read_length(&reader)
        size += sizeof(uint64_t)
        if opcode == MODULE_SIGNED or opcode == MODULE_UNSIGNED:
            fields.append(read_length(&reader))
        elif opcode == MODULE_DOUBLE and take(&reader, sizeof(number)) != NULL:
            memcpy(&number, reader.p - sizeof(number), sizeof(number))
            fields.append(number)
        elif opcode == MODULE_STRING and read_string(&reader, &text):
            size += text.n
            try:
                fields.append((<const char *>text.data)[:min(text.n, bytes_max)])
            finally:
                text_free(&text)
        else:
            reader.failed = True
    if reader.failed or size > bytes_max:
        raise ValueError("the module's data is corrupt or too large")
    return fields
