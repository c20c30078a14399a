"""Walks the commands of a record. The shard wrote them itself, so nothing is validated."""

from libc.stdint cimport uint32_t
from libc.string cimport memcmp

cdef enum:
    MULTI_BYTES = 15
    EXEC_BYTES = 14
    SELECT_BYTES = 16           # up to its argument


cdef inline size_t read_digits(const char **at) noexcept nogil:
    """Read a number and skip the end of its line."""
    cdef size_t number = 0
    cdef const char *digit = at[0]
    while digit[0] != c"\r":
        number = number * 10 + <size_t>(digit[0] - c"0")
        digit += 1
    at[0] = digit + 2
    return number


cdef inline size_t read_length(const char **at) noexcept nogil:
    """Read the header of an array or a bulk string."""
    at[0] += 1
    return read_digits(at)


cdef inline size_t command_length(const char *command) noexcept nogil:
    """O(arguments)"""
    cdef const char *at = command
    cdef size_t argc = read_length(&at), n
    while argc:
        n = read_length(&at)
        at += n + 2
        argc -= 1
    return <size_t>(at - command)


cdef inline bint is_multi(const char *data, size_t n) noexcept nogil:
    return n > MULTI_BYTES and memcmp(data, b"*1\r\n$5\r\nMULTI\r\n", MULTI_BYTES) == 0


cdef inline bint read_select(const char *command, size_t n, uint32_t *database) noexcept nogil:
    """Whether a command is SELECT. If so, store its argument."""
    if n <= SELECT_BYTES or memcmp(command, b"*2\r\n$6\r\nSELECT\r\n", SELECT_BYTES) != 0:
        return False
    command += <size_t>SELECT_BYTES
    read_length(&command)
    database[0] = <uint32_t>read_digits(&command)
    return True
