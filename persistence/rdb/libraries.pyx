"""FUNCTION DUMP's payload: each library as in an RDB file, then version and checksum."""

from persistence.rdb.dump import is_intact
from protocol.errors import CommandError

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint16_t, uint64_t
from libc.string cimport memset

from persistence.files.crc64 cimport crc64
from persistence.rdb.encode cimport (
    COMPRESS_NOT, COMPRESS_NOW, RDB_VERSION, Compression, encode_string,
)
from persistence.rdb.reader cimport Reader, Text, read_string, text_free
from protocol.buffer cimport Buffer, buffer_append, buffer_free

cdef enum:
    OPCODE_FUNCTION2 = 245
    OPCODE_FUNCTION_PRE_GA = 246
    FOOTER_BYTES = 10


def pack_libraries(list codes not None, bint compressed) -> bytes:
    """Libraries of functions as FUNCTION DUMP gives them. O(bytes)"""
    cdef Buffer out
    cdef uint8_t opcode = OPCODE_FUNCTION2
    cdef uint16_t version = RDB_VERSION
    cdef uint64_t checksum
    cdef bytes code
    cdef Compression compression = COMPRESS_NOW if compressed else COMPRESS_NOT
    memset(&out, 0, sizeof(out))
    for code in codes:
        buffer_append(&out, &opcode, 1)
        encode_string(&out, PyBytes_AS_STRING(code), PyBytes_GET_SIZE(code), compression)
    buffer_append(&out, &version, 2)
    checksum = crc64(0, out.data, out.used)
    buffer_append(&out, &checksum, 8)
    try:
        return PyBytes_FromStringAndSize(out.data, out.used)
    finally:
        buffer_free(&out)


def unpack_libraries(bytes payload not None) -> list[bytes]:
    """What such a dump holds. Raises CommandError. O(bytes)"""
    cdef Reader reader
    cdef Text text
    cdef uint8_t opcode
    if not is_intact(payload):
        raise CommandError(b"ERR DUMP payload version or checksum are wrong")
    memset(&reader, 0, sizeof(reader))
    reader.p = <const uint8_t *>PyBytes_AS_STRING(payload)
    reader.end = reader.p + PyBytes_GET_SIZE(payload) - FOOTER_BYTES
    codes = []
    while reader.p < reader.end:
        opcode = reader.p[0]
        reader.p += 1
        if opcode == OPCODE_FUNCTION_PRE_GA:
            raise CommandError(b"ERR Pre-GA function format not supported")
        if opcode != OPCODE_FUNCTION2:
            raise CommandError(b"ERR given type is not a function")
        if not read_string(&reader, &text):
            raise CommandError(b"ERR failed loading the given functions payload")
        codes.append(PyBytes_FromStringAndSize(<const char *>text.data, text.n))
        text_free(&text)
    return codes
