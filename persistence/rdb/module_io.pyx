"""The fields of module values; see module_io.pxd."""

from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

from persistence.rdb.encode cimport Compression, encode_length, encode_string
from persistence.rdb.module_format cimport (
    MODULE_DOUBLE, MODULE_STRING, MODULE_UNSIGNED, ModuleOpcode,
)
from persistence.rdb.reader cimport (
    Reader, Text, begin_string, fill_string, has_bytes, is_dry_run, pause_reading, read_length,
    read_string, take,
)
from protocol.buffer cimport Buffer, buffer_append
from shards.memory.moves cimport MOVE_BYTES_MIN, move_bytes
from shards.types.datatype cimport Decoder, Encoder

cdef const void *omitting_coder = NULL
cdef Buffer *omitted_tables = NULL


cdef void omit_tables(const void *coder, void *tables) noexcept nogil:
    global omitting_coder, omitted_tables
    omitting_coder, omitted_tables = coder, <Buffer *>tables


cdef void omit(const void *data, size_t n) noexcept nogil:
    cdef Buffer table = Buffer(<char *>data, 0, n)
    buffer_append(omitted_tables, &table, sizeof(table))


cdef void save_unsigned(Encoder *encoder, uint64_t number) noexcept nogil:
    encode_length(encoder.out, MODULE_UNSIGNED)
    encode_length(encoder.out, number)


cdef void save_double(Encoder *encoder, double number) noexcept nogil:
    encode_length(encoder.out, MODULE_DOUBLE)
    buffer_append(encoder.out, &number, sizeof(number))


cdef void save_string(Encoder *encoder, const void *data, size_t n) noexcept nogil:
    if <const void *>encoder == omitting_coder:
        save_unsigned(encoder, n)
        omit(data, n)
        return
    encode_length(encoder.out, MODULE_STRING)
    encode_string(encoder.out, data, n, <Compression>encoder.compress)


cdef void save_string_header(Encoder *encoder, size_t n) noexcept nogil:
    encode_length(encoder.out, MODULE_STRING)
    encode_length(encoder.out, n)


cdef void save_bytes(Encoder *encoder, const void *data, size_t n) noexcept nogil:
    buffer_append(encoder.out, data, n)


cdef bint expect(Reader *reader, ModuleOpcode opcode) noexcept nogil:
    if read_length(reader) != <uint64_t>opcode:
        reader.failed = True
    return not reader.failed


cdef void load_raw(Decoder *decoder, ModuleOpcode opcode, void *number, size_t n) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef const uint8_t *data = take(reader, n) if expect(reader, opcode) else NULL
    if data != NULL:
        memcpy(number, data, n)


cdef uint64_t load_unsigned(Decoder *decoder) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    return read_length(reader) if expect(reader, MODULE_UNSIGNED) else 0


cdef double load_double(Decoder *decoder) noexcept nogil:
    cdef double number = 0
    load_raw(decoder, MODULE_DOUBLE, &number, sizeof(number))
    return number


cdef bint load_string(Decoder *decoder, Text *text) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    if (<const void *>decoder == omitting_coder and reader.p < reader.end
            and reader.p[0] == MODULE_UNSIGNED):
        text.data, text.owned, text.n = NULL, NULL, load_unsigned(decoder)
        return not reader.failed
    return expect(reader, MODULE_STRING) and read_string(reader, text)


cdef bint load_table_string(Decoder *decoder, Text *text) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef uint64_t packed
    if not is_dry_run(reader):
        return load_string(decoder, text)
    if not (expect(reader, MODULE_STRING) and has_bytes(reader)):
        return read_string(reader, text)
    text.data, text.owned, text.n = NULL, NULL, begin_string(reader, &packed)
    return fill_string(reader, packed, NULL, text.n)


cdef void fill_table(Decoder *decoder, void *table, const Text *text) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef size_t done = 0
    if text.data == NULL:
        if text.n and not is_dry_run(reader):
            omit(table, text.n)
        return
    while text.owned != NULL and text.n - done > MOVE_BYTES_MIN:
        move_bytes(<char *>table + done, <const char *>text.data + done, MOVE_BYTES_MIN)
        done += MOVE_BYTES_MIN
        pause_reading(reader)
    memcpy(<char *>table + done, text.data + done, text.n - done)


cdef bint load_failed(const Decoder *decoder) noexcept nogil:
    return (<const Reader *>decoder.reader).failed
