"""Knobs for C code; see the .pxd."""

from libc cimport errno
from posix.fcntl cimport O_CLOEXEC, O_CREAT, open as open_file
from posix.unistd cimport close

from protocol.knobs import SETTING

cdef list kept = []     # owns the memory that knobs point to


cdef Knob knob(str name, size_t default, size_t lowest) except *:
    cdef Knob made = Knob(SETTING.value(name, default, lowest), NULL)
    cdef list paths = SETTING.markers(name)
    cdef bytearray pointers
    if paths:
        below, above = paths
        pointers = bytearray(2 * sizeof(char *))
        kept.append((paths, pointers))
        made.markers = <const char **><char *>pointers
        made.markers[0], made.markers[1] = below, above
    return made


cdef void report_side(const char **marker) noexcept nogil:
    cdef const char *path = marker[0]
    cdef int descriptor, saved = errno.errno
    if path == NULL:
        return
    marker[0] = NULL
    descriptor = open_file(path, O_CREAT | O_CLOEXEC, 0o644)
    if descriptor >= 0:
        close(descriptor)
    errno.errno = saved
