"""Finds where the commands and comments of an AOF end, without looking at their contents."""

from libc.stdint cimport UINT64_MAX, uint64_t
from libc.string cimport memchr

from protocol.native cimport unlikely

cdef enum:
    COMMENT_BYTES_MAX = 1024    # Redis does not read longer ones
    LENGTH_DIGITS_MAX = 18

cdef enum:                      # instead of an item's size
    CUT_OFF = 0
    MALFORMED = -1


cdef inline const char *read_number(const char *at, uint64_t *value) noexcept nogil:
    """Parse a number in a terminated line, and return its end. NULL: there is no valid one."""
    cdef const char *first = at
    cdef uint64_t number = 0, digit
    while c"0" <= at[0] <= c"9":
        digit = at[0] - c"0"
        if unlikely(at - first > LENGTH_DIGITS_MAX) and number > (UINT64_MAX - digit) // 10:
            return NULL
        number = number * 10 + digit
        at += 1
    value[0] = number
    return at if at > first else NULL


cdef inline Py_ssize_t length_line(const char *data, Py_ssize_t n, char kind,
                                   Py_ssize_t *value) noexcept nogil:
    """Parse "*<n>" or "$<n>", and return the size of its line."""
    cdef Py_ssize_t at = 1, number = 0
    if n <= 0:
        return CUT_OFF
    if data[0] != kind:
        return MALFORMED
    while at < n and c"0" <= data[at] <= c"9" and at <= LENGTH_DIGITS_MAX:
        number = number * 10 + (data[at] - c"0")
        at += 1
    value[0] = number
    if at < n and (at == 1 or data[at] != c"\r"):
        return MALFORMED
    return at + 2 if at + 2 <= n else CUT_OFF


cdef inline Py_ssize_t item_size(const char *data, Py_ssize_t n) noexcept nogil:
    """The size of the command or comment that these n > 0 bytes begin with."""
    cdef Py_ssize_t count = 0, length = 0, at, line
    cdef const char *end
    if data[0] == c"#":
        end = <const char *>memchr(data, c"\n", min(n, <Py_ssize_t>COMMENT_BYTES_MAX))
        if end == NULL:
            return CUT_OFF if n < COMMENT_BYTES_MAX else MALFORMED
        return end + 1 - data
    at = length_line(data, n, c"*", &count)
    while at > 0 and count:
        line = length_line(data + at, n - at, c"$", &length)
        if line <= 0:
            return line
        at += line + length + 2
        count -= 1
    return at if at <= n else CUT_OFF
