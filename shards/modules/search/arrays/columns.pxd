"""C access to columns. A pointer is valid while its column is alive and is not resized."""

cimport cython
from cpython.array cimport array
from cpython.object cimport PyObject
from libc.stdint cimport uint32_t, uint64_t
from libc.string cimport memcpy


@cython.final
cdef class Coded:
    cdef readonly array codes
    cdef readonly list dictionary
    cdef readonly bint is_borrowed


ctypedef struct Reader:
    Py_ssize_t length
    bint is_numeric
    const double *numbers
    const uint32_t *codes   # NULL unless the column is Coded
    PyObject **objects


cdef Reader reader_of(column) except *
cdef array new_numbers(Py_ssize_t length)   # zeroed
cdef array new_rows(Py_ssize_t length)      # zeroed
# These check the array's type and length, and that all rows are below a non-negative `limit`.
cdef const double *numbers_of(array column, Py_ssize_t length) except? NULL
cdef const uint32_t *rows_of(array rows, Py_ssize_t length, Py_ssize_t limit) except? NULL


cdef inline uint64_t bits_of(double number) noexcept nogil:
    cdef uint64_t bits
    memcpy(&bits, &number, sizeof(bits))
    return bits


cdef inline double gap() noexcept nogil:
    """A missing number: a quiet NaN whose payload no arithmetic produces."""
    cdef uint64_t bits = 0x7FF8000000000001ULL
    cdef double number
    memcpy(&number, &bits, sizeof(bits))
    return number


cdef inline bint is_gap(double number) noexcept nogil:
    return bits_of(number) == bits_of(gap())


cdef inline PyObject *object_at(const Reader *reader, Py_ssize_t row) noexcept:
    if reader.codes != NULL:
        return reader.objects[reader.codes[row]]
    return reader.objects[row]
