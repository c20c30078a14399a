"""INCREX BYFLOAT's arithmetic; see bounded.pyi."""

from protocol.errors import NOT_FLOAT, CommandError

from libc.float cimport LDBL_MAX

from protocol.numbers cimport format_long_double, parse_long_double

cdef enum:
    LONG_DOUBLE_CHARS_MAX = 5 * 1024    # what format_long_double may write

cdef struct Bounded:
    long double increment
    long double low
    long double high


cdef bint is_infinite(long double number) noexcept:
    return number > LDBL_MAX or number < -LDBL_MAX


cdef bytes text_of(long double number):
    cdef char text[LONG_DOUBLE_CHARS_MAX]
    cdef int n = format_long_double(text, number)
    return text[:n]


cdef int parse(Bounded *found, bytes increment, bytes low, bytes high) except -1:
    found.low, found.high = -LDBL_MAX, LDBL_MAX
    if not parse_long_double(increment, len(increment), &found.increment):
        raise CommandError(b"ERR Increment is not a valid float")
    if is_infinite(found.increment):
        raise CommandError(b"ERR BYFLOAT increment cannot be Infinity")
    if low is not None and not parse_long_double(low, len(low), &found.low):
        raise CommandError(b"ERR LBOUND is not a valid float")
    if high is not None and not parse_long_double(high, len(high), &found.high):
        raise CommandError(b"ERR UBOUND is not a valid float")
    if found.low > found.high:
        raise CommandError(b"ERR LBOUND can't be greater than UBOUND")
    return 0


def parse_bounds(bytes increment not None, bytes low, bytes high):
    cdef Bounded found
    parse(&found, increment, low, high)


def add_bounded(bytes value, bytes increment not None, bytes low, bytes high, bint saturate):
    cdef Bounded given
    cdef long double old = 0, new
    parse(&given, increment, low, high)
    if value is not None and not parse_long_double(value, len(value), &old):
        raise CommandError(NOT_FLOAT)
    if is_infinite(old):
        raise CommandError(b"ERR value cannot be Infinity")
    new = old + given.increment
    if is_infinite(new) or not given.low <= new <= given.high:
        if not saturate:
            return text_of(old), b"0", False
        new = given.high if new >= given.high else given.low
    if is_infinite(new - old):
        raise CommandError(b"ERR applied increment would be Infinity")
    return text_of(new), text_of(new - old), True
