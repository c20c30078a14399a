"""Where the parts of transactions are in a log: `find_parts`. It looks at lengths only.

The annotations that count are

    #ERA <number> <boot id> <appendfsync>       what follows is of this era
                                                (persistence/aof/recovery)
    #TXN <id> <participants> <bytes>            a part follows (persistence/aof/log)
    #TS:<second>                                what follows was logged then, or later

One that begins like these and can't be right raises LogError: it may have been damaged, and nobody
knows then what it was to say.
"""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport UINT64_MAX, int64_t
from libc.string cimport memchr, memcmp

cdef enum:
    ANNOTATION_BYTES_MAX = 1024
    DIGITS_MAX = 18             # of a length
    NUMBER_DIGITS_MAX = 20
    LINE_BYTES_TOLD = 100


class LogError(Exception):
    """An annotation can't be right; the text says where."""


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


cdef size_t line_end(const char *data, size_t at, size_t n) noexcept nogil:
    """The index after the line; 0: it does not end."""
    cdef const char *end = <const char *>memchr(
        data + at, c"\n", min(n - at, <size_t>ANNOTATION_BYTES_MAX))
    return 0 if end == NULL else <size_t>(end - data) + 1


cdef size_t length_at(const char *data, size_t at, size_t n, char kind,
                      size_t *value) noexcept nogil:
    """Read "*<n>" or "$<n>"; the index after its line. 0: it is not there."""
    cdef size_t first = at + 1
    if at >= n or data[at] != kind:
        return 0
    value[0] = 0
    at = first
    while at < n and c"0" <= data[at] <= c"9" and at - first < DIGITS_MAX:
        value[0] = value[0] * 10 + <size_t>(data[at] - c"0")
        at += 1
    return at + 2 if at > first and at + 2 <= n else 0


cdef size_t command_end(const char *data, size_t at, size_t n) noexcept nogil:
    """The index after a command; 0: it is cut off, or none."""
    cdef size_t count = 0, length = 0
    at = length_at(data, at, n, c"*", &count)
    while at and count:
        at = length_at(data, at, n, c"$", &length)
        if at == 0 or length + 2 > n - at or length + 2 < length:
            return 0
        at += length + 2
        count -= 1
    return at


def find_parts(data, era=(0, b"", b"")):
    """The last era in a log, and its parts: persistence.recovery.Era and LoggedPart. O(commands)

    `era` is what the file before this one has ended with: the last one may have begun there. Raises
    LogError.
    """
    cdef Py_buffer view
    cdef const char *start
    cdef size_t at = 0, n, end, length
    cdef list parts = []
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        start = <const char *>view.buf
        n = view.len
        while at < n:
            if start[at] != c"#":
                at = command_end(start, at, n)
                if at == 0:
                    break
                continue
            end = line_end(start, at, n)
            if end == 0:
                break
            if end - at > 5 and memcmp(start + at, b"#TXN ", 5) == 0:
                words = numbers_in(start, at, end, b"-nnn")
                length = words[3]
                if n - end < length:
                    break               # a part is there as a whole or not at all
                parts.append((words[1], words[2], at, end, words[3]))
                end += length
            elif end - at > 5 and memcmp(start + at, b"#ERA ", 5) == 0:
                words = numbers_in(start, at, end, b"-n--")
                if words[1] != era[0]:
                    parts.clear()
                era = words[1], words[2], words[3]
            at = end
    finally:
        PyBuffer_Release(&view)
    return era, parts


cdef size_t item_end(const char *data, size_t at, size_t n) noexcept nogil:
    """The index after a line or command; 0: it is cut off, or neither."""
    return line_end(data, at, n) if data[at] == c"#" else command_end(data, at, n)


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
