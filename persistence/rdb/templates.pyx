"""See templates.pxd."""

from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.rdb.decode cimport decode_value
from persistence.rdb.decoded cimport Decoded
from persistence.rdb.back_lengths cimport accept_listpack
from persistence.rdb.dialect cimport (
    RDB_TEMPLATED_ARRAY, RDB_TEMPLATED_ARRAY_REFERENCE, RDB_TEMPLATED_LISTPACK,
    RDB_TEMPLATED_LISTPACK_REFERENCE,
)
from persistence.rdb.encode cimport RDB_HASH, encode_length
from persistence.rdb.reader cimport Reader, Text, read_claim, read_length, read_string, text_free
from persistence.rdb.skip cimport skip_string, skip_strings
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.keyspace.store cimport Store
from shards.types.listpack cimport Listpack, listpack_first, listpack_next, listpack_text

cdef enum:
    FIELDS_PACKED = 0
    FIELDS_COUNTED = 1
    ID_DIGITS_MAX = 20


cdef list read_strings(Reader *reader, uint64_t count):
    cdef list words = []
    cdef Text text
    while <uint64_t>len(words) < count and read_string(reader, &text):
        try:
            words.append((<const char *>text.data)[:text.n])
        finally:
            text_free(&text)
    return words


cdef list read_packed(Reader *reader):
    cdef list words = []
    cdef const uint8_t *element
    cdef const char *data
    cdef char digits[24]
    cdef uint64_t count
    cdef Text text
    cdef size_t n
    if not read_string(reader, &text):
        return words
    try:
        reader.failed = not accept_listpack(&text, &count)
        element = NULL if reader.failed else listpack_first(<Listpack *>text.data)
        while element != NULL:
            data = listpack_text(element, digits, &n)
            words.append(data[:n])
            element = listpack_next(element)
    finally:
        text_free(&text)
    return words


cdef list read_fields(uint8_t type, Reader *reader, dict templates):
    """The field names that precede the values, for any type but 30. None: there are none."""
    cdef uint64_t number = read_length(reader)
    if type == RDB_TEMPLATED_ARRAY_REFERENCE:
        return templates.get(number)
    if number == FIELDS_PACKED:
        return read_packed(reader)
    return read_strings(reader, read_claim(reader)) if number == FIELDS_COUNTED else None


cdef inline bint has_packed_values(uint8_t type) noexcept nogil:
    return type == RDB_TEMPLATED_LISTPACK or type == RDB_TEMPLATED_LISTPACK_REFERENCE


cdef bint read_template(Reader *reader, dict templates) except -1:
    cdef uint64_t id = read_length(reader)
    fields = read_strings(reader, read_claim(reader))
    if not reader.failed:
        templates[id] = fields
    return not reader.failed


cdef bint skip_templated(uint8_t type, Reader *reader, dict templates) except -1:
    cdef list fields
    if type != RDB_TEMPLATED_LISTPACK_REFERENCE:
        fields = read_fields(type, reader, templates)
        if not fields:
            reader.failed = True
        elif type == RDB_TEMPLATED_ARRAY or type == RDB_TEMPLATED_ARRAY_REFERENCE:
            skip_strings(reader, len(fields), 1)
    if has_packed_values(type):
        skip_string(reader)
    return not reader.failed


cdef inline void append_word(Buffer *out, bytes word) noexcept:
    encode_length(out, len(word))
    buffer_append(out, <const char *>word, len(word))


cdef bytes expand_templated(uint8_t type, Reader *reader, dict templates):
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef list values, fields = None
    cdef Py_ssize_t i
    if type != RDB_TEMPLATED_LISTPACK_REFERENCE:
        fields = read_fields(type, reader, templates)
        reader.failed |= not fields
    if has_packed_values(type):
        values = read_packed(reader)
        id = values.pop(0) if values else b""
        if type == RDB_TEMPLATED_LISTPACK_REFERENCE and id.isdigit() and len(id) <= ID_DIGITS_MAX:
            fields = templates.get(int(id))
    else:
        values = read_strings(reader, len(fields or ()))
    if reader.failed or not fields or len(values) != len(fields):
        reader.failed = True
        return None
    encode_length(&out, len(fields))
    for i in range(len(fields)):
        append_word(&out, fields[i])
        append_word(&out, values[i])
    try:
        return out.data[:out.used]
    finally:
        buffer_free(&out)


cdef bint decode_templated(Store *store, uint32_t database, uint8_t type, Reader *reader,
                           dict templates, Decoded *decoded) except -1:
    cdef bytes plain = expand_templated(type, reader, templates)
    cdef Reader inner
    reader.empty = False
    if plain is None:
        return False
    memset(&inner, 0, sizeof(inner))
    inner.p = plain
    inner.end = inner.p + len(plain)
    return decode_value(store, database, RDB_HASH, &inner, decoded)
