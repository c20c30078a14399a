"""Native access to the level of memory pressure (actors/ipc/pressure)."""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int64_t

from protocol.native cimport unlikely

cdef enum:
    LEVEL_HOLD_BACK = 2
    UNREAD_MAX_WORD = 2     # of `PRESSURE.state`


cdef inline const int64_t *level_in(state) except NULL:
    """The level's address in `PRESSURE.state`, to which the caller must keep a reference."""
    cdef Py_buffer view
    PyObject_GetBuffer(state, &view, PyBUF_SIMPLE)
    PyBuffer_Release(&view)
    return <const int64_t *>view.buf


cdef inline bint holds_back(const int64_t *level) noexcept nogil:
    return unlikely(level[0] >= LEVEL_HOLD_BACK)


cdef inline bint limits_unread(const int64_t *level) noexcept nogil:
    """Whether a client can be too far behind with reading. That may begin before HOLD_BACK."""
    return holds_back(level) or unlikely(level[<int>UNREAD_MAX_WORD] != 0)
