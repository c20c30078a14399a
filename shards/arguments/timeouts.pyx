"""Timeouts: seconds, as C's long double reads them, or milliseconds."""

from libc.stdint cimport INT64_MAX, int64_t

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from protocol.numbers cimport parse_int64, parse_long_double

from protocol.errors import CommandError
from protocol.strategies import MoveMany, PerStream

cdef bytes OUT_OF_RANGE = b"ERR timeout is out of range"
cdef bytes NEGATIVE = b"ERR timeout is negative"

cdef extern from "<math.h>" nogil:
    long double ceill(long double)


def timeout_index(command, list args not None):
    cdef Py_ssize_t at = 1, found = 0
    if isinstance(command.cross, MoveMany):     # its options follow the timeout
        return -command.arity - 1
    if not isinstance(command.cross, PerStream):
        return 1 if command.keys[0].count_at else len(args) - 1
    while at + 1 < len(args):
        option = args[at].upper()
        if option == b"STREAMS":
            break
        if option == b"BLOCK":
            found = at + 1
        at += 3 if option == b"GROUP" else 1 if option == b"NOACK" else 2
    return found


def timeout_ms(bytes argument not None, int64_t now_ms):
    cdef long double seconds
    cdef int64_t ms
    if not parse_long_double(PyBytes_AS_STRING(argument), PyBytes_GET_SIZE(argument), &seconds):
        raise CommandError(b"ERR timeout is not a float or out of range")
    seconds = seconds * 1000
    if seconds > <long double>INT64_MAX:
        raise CommandError(OUT_OF_RANGE)
    seconds = ceill(seconds)
    if seconds < 0:
        raise CommandError(NEGATIVE)
    ms = <int64_t>seconds
    if ms > INT64_MAX - now_ms:
        raise CommandError(OUT_OF_RANGE)
    return ms + now_ms if ms else 0


def duration_ms(bytes argument not None, int64_t now_ms):
    cdef int64_t ms = 0
    if not parse_int64(PyBytes_AS_STRING(argument), PyBytes_GET_SIZE(argument), &ms):
        raise CommandError(b"ERR timeout is not an integer or out of range")
    if ms < 0:
        raise CommandError(NEGATIVE)
    if ms > INT64_MAX - now_ms:
        raise CommandError(OUT_OF_RANGE)
    return ms
