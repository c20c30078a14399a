"""A column has one value for each row, in one of three forms.

- `array("d")`: numbers, with GAP where the value is missing
- `Coded`: positions in a dictionary of values
- `list`: any values, with MISSING where there is none

Row numbers are an `array("I")`. Columns are shared, so nothing changes one after it is built.
Every function is O(rows).
"""

cimport cython
from cpython.array cimport array, clone, resize
from cpython.buffer cimport PyBUF_ND, PyBuffer_Release, PyObject_GetBuffer
from cpython.sequence cimport PySequence_Fast_ITEMS
from libc.stdint cimport uint32_t

cdef enum:
    VALUE_OVERHEAD_BYTES = 16
    VALUES_PER_CHECK = 8

cdef array NUMBERS = array("d"), ROWS = array("I")

MISSING = Ellipsis
GAP = gap()


@cython.final
cdef class Coded:
    """Row i has `dictionary[codes[i]]`. A borrowed dictionary belongs to an index."""

    def __init__(self, array codes not None, list dictionary not None, bint is_borrowed=False):
        rows_of(codes, len(codes), len(dictionary))
        self.codes = codes
        self.dictionary = dictionary
        self.is_borrowed = is_borrowed

    def __len__(self):
        return len(self.codes)


cdef array new_numbers(Py_ssize_t length):
    return clone(NUMBERS, length, length > 0)


cdef array new_rows(Py_ssize_t length):
    return clone(ROWS, length, length > 0)


cdef const double *numbers_of(array column, Py_ssize_t length) except? NULL:
    if len(column) != length or column.ob_descr != NUMBERS.ob_descr:
        raise ValueError(f"expected {length} numbers")
    return column.data.as_doubles


cdef const uint32_t *rows_of(array rows, Py_ssize_t length, Py_ssize_t limit) except? NULL:
    if len(rows) != length or rows.ob_descr != ROWS.ob_descr:
        raise ValueError(f"expected {length} row numbers")
    cdef const uint32_t *data = rows.data.as_uints
    cdef uint32_t beyond = 0, end = <uint32_t>limit
    cdef Py_ssize_t i
    if limit >= 0:
        for i in range(length):
            beyond |= data[i] >= end
    if beyond:
        raise IndexError("row number out of range")
    return data


cdef Reader reader_of(column) except *:
    cdef Reader reader = Reader(len(column), False, NULL, NULL, NULL)
    if type(column) is Coded:
        reader.codes = (<Coded>column).codes.data.as_uints
        reader.objects = PySequence_Fast_ITEMS((<Coded>column).dictionary)
    elif type(column) is list:
        reader.objects = PySequence_Fast_ITEMS(column)
    else:
        reader.is_numeric = True
        reader.numbers = numbers_of(column, reader.length)
    return reader


def row_range(Py_ssize_t start, Py_ssize_t end):
    """Consecutive row numbers."""
    cdef array rows = new_rows(max(end - start, 0))
    cdef Py_ssize_t i
    for i in range(end - start):
        rows.data.as_uints[i] = start + i
    return rows


def as_numbers(array rows not None):
    """Row numbers as a column."""
    cdef Py_ssize_t i, length = len(rows)
    cdef const uint32_t *at = rows_of(rows, length, -1)
    cdef array numbers = new_numbers(length)
    for i in range(length):
        numbers.data.as_doubles[i] = at[i]
    return numbers


def gather(source, array rows not None):
    """Elements of a buffer of doubles or uint32. Those beyond its end are GAP or 0."""
    cdef Py_ssize_t i, stored, length = len(rows)
    cdef const uint32_t *at = rows_of(rows, length, -1)
    cdef Py_buffer view
    cdef array taken
    cdef double *numbers
    cdef uint32_t *codes
    PyObject_GetBuffer(source, &view, PyBUF_ND)
    cdef const void *data = view.buf
    try:
        if view.itemsize == sizeof(double):
            taken, stored = clone(NUMBERS, length, False), view.len // sizeof(double)
            numbers = taken.data.as_doubles
            for i in range(length):
                numbers[i] = (<const double *>data)[at[i]] if at[i] < stored else gap()
        else:
            taken, stored = clone(ROWS, length, False), view.len // sizeof(uint32_t)
            codes = taken.data.as_uints
            for i in range(length):
                codes[i] = (<const uint32_t *>data)[at[i]] if at[i] < stored else 0
    finally:
        PyBuffer_Release(&view)
    return taken


def take(column, array rows not None):
    """Some rows of a column, or some elements of an array of row numbers."""
    if type(column) is Coded:
        taken = Coded(gather(column.codes, rows), column.dictionary, column.is_borrowed)
        # A few rows must not keep a large dictionary alive.
        return taken if column.is_borrowed or is_compact(taken) else to_list(taken)
    return to_list(Coded(rows, column)) if type(column) is list else gather(column, rows)


def to_list(column):
    """A column in the form of a list."""
    if type(column) is list:
        return column
    cdef Reader reader = reader_of(column)
    cdef Py_ssize_t i
    if reader.is_numeric:
        return [Ellipsis if is_gap(reader.numbers[i]) else <object>reader.numbers[i]
                for i in range(reader.length)]
    return [<object>object_at(&reader, i) for i in range(reader.length)]


def narrowed(list values not None):
    """The values as an array if all that are present are numbers, and otherwise unchanged."""
    for value in values:
        if type(value) is not float and value is not Ellipsis:
            return values
    cdef array numbers = new_numbers(len(values))
    cdef Py_ssize_t i
    for i, value in enumerate(values):
        numbers.data.as_doubles[i] = gap() if value is Ellipsis else <double>value
    return numbers


cdef bint is_compact(column) except -1:
    return type(column) is Coded and len(column.dictionary) <= len(column)


cdef Coded with_joint_dictionary(list columns):
    cdef list codes = [], dictionary = []
    for column in columns:
        start = len(dictionary)
        dictionary += column.dictionary
        codes.append(gather(row_range(start, len(dictionary)), column.codes))
    return Coded(concatenate(codes), dictionary)


def concatenate(columns):
    """One or more columns, or arrays of row numbers, end to end."""
    cdef list filled = [column for column in columns if len(column)]
    if len(filled) < 2:
        return filled[0] if filled else columns[0]
    first = filled[0]
    forms = {id(one.dictionary if type(one) is Coded else type(one)) for one in filled}
    if len(forms) > 1 and all([is_compact(column) for column in filled]):
        return with_joint_dictionary(filled)
    if len(forms) > 1 or type(first) is list:
        return [value for column in filled for value in <list>to_list(column)]
    if type(first) is Coded:
        codes = concatenate([column.codes for column in filled])
        return Coded(codes, first.dictionary, first.is_borrowed)
    return array(first.typecode, b"".join(filled))


def inverse(array rows not None):
    """The permutation that undoes another."""
    cdef Py_ssize_t i, length = len(rows)
    cdef const uint32_t *at = rows_of(rows, length, length)
    cdef array positions = new_rows(length)
    for i in range(length):
        positions.data.as_uints[at[i]] = i
    return positions


cdef inline bint is_missing(const Reader *reader, Py_ssize_t row) noexcept:
    if reader.is_numeric:
        return is_gap(reader.numbers[row])
    return <object>object_at(reader, row) is Ellipsis


def has_missing(column):
    """Whether any row has no value."""
    cdef Reader reader = reader_of(column)
    cdef Py_ssize_t i
    for i in range(reader.length):
        if is_missing(&reader, i):
            return True
    return False


def has_lists(column):
    """Whether any row has a list as its value."""
    if type(column) is Coded and (<Coded>column).is_borrowed:
        return False
    cdef Reader reader = reader_of(column)
    cdef Py_ssize_t i
    for i in range(0 if reader.is_numeric else reader.length):
        if type(<object>object_at(&reader, i)) is tuple:
            return True
    return False


def presence(column):
    """1 for each row that has a value, and 0 for the others."""
    cdef Reader reader = reader_of(column)
    cdef array flags = new_numbers(reader.length)
    cdef Py_ssize_t i
    for i in range(reader.length):
        flags.data.as_doubles[i] = not is_missing(&reader, i)
    return flags


def where(column, bint truth):
    """The rows whose values are true, or those whose values are false."""
    cdef Reader reader = reader_of(column)
    cdef array rows = new_rows(reader.length)
    cdef uint32_t *out = rows.data.as_uints
    cdef Py_ssize_t i, count = 0
    for i in range(reader.length):
        out[count] = i
        if reader.is_numeric:
            count += (reader.numbers[i] != 0) == truth
        else:
            count += (not <object>object_at(&reader, i)) != truth
    resize(rows, count)
    return rows


def marked(Py_ssize_t length, array rows not None, bint truth):
    """A column that is `truth` in some rows, and the opposite in the others."""
    cdef const uint32_t *at = rows_of(rows, len(rows), length)
    cdef array flags = array("d", [not truth]) * length
    cdef Py_ssize_t i
    for i in range(len(rows)):
        flags.data.as_doubles[at[i]] = truth
    return flags


cdef Py_ssize_t size_of(value) except -1:
    cdef Py_ssize_t total = VALUE_OVERHEAD_BYTES
    if type(value) is bytes:
        return total + len(<bytes>value)
    if type(value) is tuple or type(value) is list:
        for element in value:
            total += size_of(element)
    elif type(value) is dict:
        for element in (<dict>value).values():
            total += size_of(element)
    elif type(value) is Coded:
        total += size_of(value.codes) + (0 if value.is_borrowed else size_of(value.dictionary))
    elif isinstance(value, array):
        total += len(value) * value.itemsize
    return total


def size(value):
    """The approximate bytes of a value, a column or a container of them."""
    return size_of(value)


def expanded_size(column, Py_ssize_t room):
    """A column's bytes without a dictionary. Counting stops once they exceed `room`."""
    cdef Reader reader
    cdef Py_ssize_t i, total = 0
    if isinstance(column, array):
        return size_of(column)
    reader = reader_of(column)
    for i in range(reader.length):
        total += size_of(<object>object_at(&reader, i))
        if total > room:
            break
    return total


def collect(values, Py_ssize_t room, check):
    """List an iterator's values, calling `check` regularly. None if they exceed `room` bytes."""
    cdef list kept = []
    for value in values:
        if len(kept) % VALUES_PER_CHECK == 0:
            check()
        room -= size_of(value)
        if room < 0:
            return None
        kept.append(value)
    return kept
