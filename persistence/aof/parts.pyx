"""Finds the end of an AOF file's complete commands, and its #TS timestamps."""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport UINT64_MAX, int64_t
from libc.string cimport memcmp

from persistence.aof.framing cimport item_size

cdef enum:
    NUMBER_DIGITS_MAX = 20
    LINE_BYTES_TOLD = 100


class LogError(Exception):
    """The AOF cannot be loaded as it is; the text names the file or offset."""


cdef list numbers_in(const char *data, size_t at, size_t end, bytes form):
    """The words of an annotation; `form` has a letter for each, "n" for a number.

    Raises LogError.
    """
    cdef list words = PyBytes_FromStringAndSize(data + at, end - at).split()
    cdef bint sound = len(words) == len(form)
    cdef Py_ssize_t i
    for i in range(len(form) if sound else 0):
        if form[i] == c"n":
            sound = sound and words[i].isdigit() and len(words[i]) <= NUMBER_DIGITS_MAX
            words[i] = int(words[i]) if sound else 0
            sound = sound and words[i] <= UINT64_MAX
    if not sound:
        line = PyBytes_FromStringAndSize(data + at, min(end - at, <size_t>LINE_BYTES_TOLD)).rstrip()
        raise LogError(f"an invalid annotation at offset {at}: {line!r}")
    return words


cdef size_t item_end(const char *data, size_t at, size_t n) noexcept nogil:
    """The index after a line or command; 0: it is cut off, or neither."""
    cdef Py_ssize_t size = item_size(data + at, n - at)
    return at + size if size > 0 else 0


def whole_until(data):
    """Up to where a log consists of whole commands and lines. O(commands)"""
    cdef Py_buffer view
    cdef size_t at = 0, end
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        while at < <size_t>view.len:
            end = item_end(<const char *>view.buf, at, view.len)
            if end == 0:
                break
            at = end
    finally:
        PyBuffer_Release(&view)
    return at


def first_after(data, int64_t second):
    """Where the first later timestamp is (-1: none is), and the last one before it. O(commands)

    A log has timestamps with aof-timestamp-enabled; 0 for the second: there is none. Raises
    LogError.
    """
    cdef Py_buffer view
    cdef const char *start
    cdef size_t at = 0, end
    cdef int64_t stamp, before = 0
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        start = <const char *>view.buf
        while at < <size_t>view.len:
            end = item_end(start, at, view.len)
            if end == 0:
                break
            if end - at > 4 and memcmp(start + at, b"#TS:", 4) == 0:
                stamp = numbers_in(start, at + 4, end, b"n")[0]
                if stamp > second:
                    return at, before
                before = stamp
            at = end
    finally:
        PyBuffer_Release(&view)
    return -1, before


def first_comment(data):
    """The first whole comment line other than a timestamp, or None. O(commands)"""
    cdef Py_buffer view
    cdef const char *start
    cdef size_t at = 0, end
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        start = <const char *>view.buf
        while at < <size_t>view.len:
            end = item_end(start, at, view.len)
            if end == 0:
                break
            if start[at] == c"#" and (end - at <= 4 or memcmp(start + at, b"#TS:", 4) != 0):
                return start[at:end].rstrip()
            at = end
    finally:
        PyBuffer_Release(&view)
    return None
