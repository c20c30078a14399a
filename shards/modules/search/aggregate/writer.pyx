"""Writes a table's rows as RESP maps."""

from libc.math cimport fabs, floor
from libc.stdint cimport int64_t

from protocol.numbers cimport format_int64

from shards.modules.search.arrays.columns import to_list

cdef enum:
    ROWS_PER_CHECK = 1024

cdef double INTEGER_LIMIT = 2.0 ** 63


cdef bytes number_text(double number):
    """As `text` in expressions/values."""
    cdef char[24] digits
    if fabs(number) < INTEGER_LIMIT and floor(number) == number:
        return digits[:format_int64(digits, <int64_t>number)]
    return b"%.12g" % number


cdef int write_value(reply, bulk, value) except -1:
    if type(value) is tuple:
        reply.array(len(value))
        for element in <tuple>value:
            write_value(reply, bulk, element)
    else:
        bulk(number_text(value) if type(value) is float else value)
    return 0


def write_rows(reply, Py_ssize_t length, dict named not None, list others, bytes before,
               bytes after, check):
    """Each row has its values in the `named` columns, then the rest of its dict in `others`."""
    cdef list pairs, columns = [(name, to_list(column)) for name, column in named.items()]
    cdef Py_ssize_t row
    if any(len(column) != length for column in named.values()):
        raise ValueError("the columns differ in length")
    bulk, begin_map, raw = reply.bulk_or_null, reply.map, reply.raw
    for row in range(length):
        if row % ROWS_PER_CHECK == 0:
            check()
        pairs = []
        for name, values in columns:
            value = (<list>values)[row]
            if value is not Ellipsis:
                pairs += name, value
        if others is not None:
            for name, value in (<dict?>others[row]).items():
                if name not in named:
                    pairs += name, value
        if before:
            raw(before)
        begin_map(len(pairs) // 2)
        for value in pairs:
            write_value(reply, bulk, value)
        if after:
            raw(after)
