"""What a client has sent and nobody has parsed yet.

Only what is left of a read is copied here: most commands are parsed where they were read.
Zero-initialise it; `input_free` returns it to that state but for the progress.
"""

from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.resp cimport Progress

cdef enum:
    INPUT_KEEP_BYTES = 4096             # a larger empty buffer is given back

cdef struct Input:
    Buffer buffer
    size_t start                        # what is before it has been parsed
    Progress progress                   # of the command that begins there


cdef inline size_t input_size(const Input *input) noexcept nogil:
    """Bytes that are not parsed yet."""
    return input.buffer.used - input.start


cdef inline char *input_data(const Input *input) noexcept nogil:
    return input.buffer.data + input.start


cdef inline void input_free(Input *input) noexcept nogil:
    buffer_free(&input.buffer)
    input.start = 0


cdef inline void input_compact(Input *input) noexcept nogil:
    """Move what is left to a buffer of its size. O(input)"""
    cdef Buffer fresh
    memset(&fresh, 0, sizeof(Buffer))
    buffer_append(&fresh, input_data(input), input_size(input))
    input_free(input)
    input.buffer = fresh


cdef inline void input_settle(Input *input) noexcept nogil:
    """Commands were parsed: let go of what is not needed any more. O(1), amortised"""
    if input.start == input.buffer.used:
        input.buffer.used = 0
        input.start = 0
        if input.buffer.size > INPUT_KEEP_BYTES:
            buffer_free(&input.buffer)
    elif input.start > input.buffer.used // 2:
        input_compact(input)


cdef inline void input_skip(Input *input, size_t n) noexcept nogil:
    """These bytes, which are whole commands, are somebody else's."""
    input.start += n
    memset(&input.progress, 0, sizeof(Progress))


cdef inline void input_insert(Input *input, size_t at, const char *data, size_t n) noexcept nogil:
    """Have commands parsed after the first `at` bytes, where one ends. O(input)"""
    cdef Buffer fresh
    memset(&fresh, 0, sizeof(Buffer))
    buffer_append(&fresh, input_data(input), at)
    buffer_append(&fresh, data, n)
    buffer_append(&fresh, input_data(input) + at, input_size(input) - at)
    input_free(input)
    input.buffer = fresh
    memset(&input.progress, 0, sizeof(Progress))


cdef inline char *input_detach(Input *input, const char *raw, size_t length) noexcept nogil:
    """Give away the buffer that holds the command `raw`, without copying the command.

    Returns the memory to free, or NULL: the command is not in this buffer. What is after it moves
    to a new one.
    """
    cdef char *data = input.buffer.data
    cdef size_t end
    cdef Buffer rest
    if data == NULL or raw < data or raw >= data + input.buffer.used:
        return NULL
    end = raw - data + length
    memset(&rest, 0, sizeof(Buffer))
    buffer_append(&rest, data + end, input.buffer.used - end)
    input.buffer = rest
    input.start = 0
    return data
