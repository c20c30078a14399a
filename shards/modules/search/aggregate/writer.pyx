"""Writes a table's rows as RESP maps."""

from cpython.array cimport array, clone
from libc.math cimport fabs, floor
from libc.stdint cimport int64_t
from libc.string cimport memmove, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport format_int64
from protocol.reply cimport Reply, reply_bulk, reply_header, reply_null
from shards.modules.search.arrays.columns cimport Reader, is_gap, object_at, reader_of

cdef enum:
    ROWS_PER_CHECK = 1024
    DIGITS = 12

cdef double INTEGER_LIMIT = 2.0 ** 63
cdef array NO_OFFSETS = array("Q")


cdef int format_fraction(char *text, double number) noexcept:
    """As "%.12g" for a positive number. 0 if that has an exponent, or rounding is too close."""
    cdef double scale = 10
    cdef int whole = DIGITS - 1, length
    if not 1e-4 <= number < 1e11:
        return 0
    while number * scale < 1e11:
        scale *= 10
        whole -= 1
    cdef double scaled = number * scale     # its error is below 0.0001
    cdef int64_t digits = <int64_t>(scaled + 0.5)
    if fabs(scaled - digits) > 0.499 or digits >= 1e12:
        return 0
    cdef int zeros = max(1 - whole, 0)
    memset(text, c"0", zeros)
    length = zeros + format_int64(text + zeros, digits)
    whole += zeros
    while length > whole and text[length - 1] == c"0":
        length -= 1
    memmove(text + whole + 1, text + whole, length - whole)
    text[whole] = c"."
    return length + (length > whole)


cdef int write_number(Reply reply, double number) except -1:
    """As `text` in expressions/values."""
    cdef char[40] text
    cdef int length, sign = number < 0
    if fabs(number) < INTEGER_LIMIT and floor(number) == number:
        reply_bulk(reply.out, text, format_int64(text, <int64_t>number))
        return 0
    text[0] = c"-"
    length = format_fraction(text + sign, fabs(number))
    if not length:
        return write_value(reply, b"%.12g" % number)
    reply_bulk(reply.out, text, sign + length)
    return 0


cdef int write_value(Reply reply, value) except -1:
    if type(value) is float:
        write_number(reply, value)
    elif type(value) is tuple:
        reply_header(reply.out, b"*", len(value))
        for element in <tuple>value:
            write_value(reply, element)
    elif value is None:
        reply_null(reply.out, reply.resp)
    else:
        reply_bulk(reply.out, <bytes?>value, len(<bytes>value))
    return 0


cdef inline bint has_value(const Reader *column, Py_ssize_t row) noexcept:
    if column.is_numeric:
        return not is_gap(column.numbers[row])
    return <object>object_at(column, row) is not Ellipsis


cdef int write_row(Reply reply, list names, const Reader *columns, Py_ssize_t row,
                   list other_pairs) except -1:
    cdef Py_ssize_t at, count = len(other_pairs)
    for at in range(len(names)):
        count += has_value(columns + at, row)
    if reply.resp == 3:
        reply_header(reply.out, b"%", count)
    else:
        reply_header(reply.out, b"*", 2 * count)
    for at in range(len(names)):
        if has_value(columns + at, row):
            write_value(reply, names[at])
            if columns[at].is_numeric:
                write_number(reply, columns[at].numbers[row])
            else:
                write_value(reply, <object>object_at(columns + at, row))
    for name, value in other_pairs:
        write_value(reply, name)
        write_value(reply, value)
    return 0


def write_rows(Reply reply not None, Py_ssize_t length, dict named not None, list others,
               bytes before not None, bytes after not None, check):
    """Each row has its values in the `named` columns, then the rest of its dict in `others`.

    Returns the offsets in the reply at which the rows start, and that of the end.
    """
    cdef array offsets = clone(NO_OFFSETS, length + 1, False)
    cdef list pairs = [], names = list(named)
    cdef Py_ssize_t row
    cdef Reader reader
    cdef Buffer readers
    memset(&readers, 0, sizeof(readers))
    try:
        for column in named.values():
            reader = reader_of(column)
            if reader.length != length:
                raise ValueError("the columns differ in length")
            buffer_append(&readers, &reader, sizeof(reader))
        for row in range(length):
            if row % ROWS_PER_CHECK == 0:
                check()
            offsets.data.as_ulonglongs[row] = reply.out.used
            if others is not None:
                pairs = [pair for pair in (<dict?>others[row]).items() if pair[0] not in named]
            if before:
                buffer_append(reply.out, <char *>before, len(before))
            write_row(reply, names, <Reader *>readers.data, row, pairs)
            if after:
                buffer_append(reply.out, <char *>after, len(after))
    finally:
        buffer_free(&readers)
    offsets.data.as_ulonglongs[length] = reply.out.used
    return offsets
