"""Copies that release their source as they go, so that a large value is never resident twice.

The source must be private, anonymous memory, such as malloc's. It stays allocated, but its contents
are undefined afterwards. Below MOVE_BYTES_MIN these are plain copies.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport memmove

from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.native cimport likely
from shards.memory.allocation cimport drop_pages

cdef enum:
    MOVE_BYTES_MIN = 4 << 20
    MOVE_STEP_BYTES = 1 << 20
    PAGE_BYTES_MAX = 64 << 10


cdef inline void release_range(const char *floor, const char *first,
                               const char *last) noexcept nogil:
    """Release the pages of one more range, when all from `floor` up to it is unused too."""
    if last > floor:
        drop_pages(<char *>(first - PAGE_BYTES_MAX if first - floor > PAGE_BYTES_MAX else floor),
                   <char *>last)


cdef inline void move_bytes(char *target, const char *source, size_t n) noexcept nogil:
    """The two may overlap if the target comes first."""
    cdef const char *floor = target + n if target <= source < target + n else source
    cdef size_t done = 0, step
    if likely(n < MOVE_BYTES_MIN):
        memmove(target, source, n)
        return
    while done < n:
        step = min(n - done, <size_t>MOVE_STEP_BYTES)
        memmove(target + done, source + done, step)
        release_range(floor, source + done, source + done + step)
        done += step


cdef inline void buffer_append_moved(Buffer *buffer, const char *source, size_t n) noexcept nogil:
    if n:
        move_bytes(buffer_reserve(buffer, n), source, n)
        buffer.used += n


cdef inline void buffer_discard(Buffer *buffer, size_t n) noexcept nogil:
    """Like `buffer_consume`, but a large buffer gives back the memory that it no longer uses."""
    cdef size_t before = buffer.used
    if n == 0:
        return
    buffer.used -= n
    if buffer.used:
        move_bytes(buffer.data, buffer.data + n, buffer.used)
    if likely(before < MOVE_BYTES_MIN):
        return
    if buffer.used:
        drop_pages(buffer.data + buffer.used, buffer.data + before)
    else:
        buffer_free(buffer)


cdef inline bytes moved_to_bytes(const char *source, size_t n):
    cdef bytes data = PyBytes_FromStringAndSize(NULL, n)
    if n:
        move_bytes(PyBytes_AS_STRING(data), source, n)
    return data


cdef inline bytes take_piece(Buffer *buffer, size_t *taken, size_t bytes_max):
    """The next bytes after `taken`, which advances. The last piece empties the buffer."""
    cdef const char *first = buffer.data + taken[0]
    cdef size_t n = min(buffer.used - taken[0], bytes_max)
    cdef bytes piece = PyBytes_FromStringAndSize(first, n)
    taken[0] += n
    if taken[0] < buffer.used:
        release_range(buffer.data, first, first + n)
    else:
        buffer_discard(buffer, buffer.used)
        taken[0] = 0
    return piece
