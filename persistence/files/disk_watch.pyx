"""Counts this process's slow file calls in shared memory, to tell a hung disk from a slow one.

The counters are read by actors/ipc/vitals, in any process.
"""

from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int64_t

from persistence.files.disk cimport FileCalls, file_calls

cdef extern from * nogil:
    int64_t atomic_add "__sync_add_and_fetch"(int64_t *, int64_t)
    unsigned long thread_id "PyThread_get_thread_ident"()

cdef struct Counters:           # in the order of the DISK_ fields of actors/ipc/vitals
    int64_t completed
    int64_t in_flight
    int64_t blocks_loop

cdef FileCalls real
cdef Counters *counters = NULL
cdef object counters_owner = None
cdef unsigned long loop_thread


cdef void begin() noexcept nogil:
    atomic_add(&counters.in_flight, 1)
    if thread_id() == loop_thread:
        counters.blocks_loop = True


cdef int end(int status) noexcept nogil:
    atomic_add(&counters.completed, 1)
    atomic_add(&counters.in_flight, -1)
    if thread_id() == loop_thread:
        counters.blocks_loop = False
    return status


cdef int sync_file(int fd) noexcept nogil:
    begin()
    return end(real.sync(fd))


cdef int sync_directory(const char *path) noexcept nogil:
    begin()
    return end(real.sync_directory(path))


cdef int rename_path(const char *source, const char *target) noexcept nogil:
    begin()
    return end(real.rename(source, target))


cdef int unlink_path(const char *path) noexcept nogil:
    begin()
    return end(real.unlink(path))


def watch_disk(words):
    """Start counting. Call this once, from the event loop's thread.

    Writes are not counted: they complete in the page cache while the disk hangs.
    """
    global real, counters, counters_owner, loop_thread
    cdef FileCalls *calls = file_calls()
    cdef Py_buffer view
    if counters != NULL or words.nbytes != sizeof(Counters):
        raise ValueError("the disk is watched already, or the buffer has the wrong size")
    PyObject_GetBuffer(words, &view, PyBUF_WRITABLE)
    counters, counters_owner = <Counters *>view.buf, words
    PyBuffer_Release(&view)
    loop_thread = thread_id()
    real = calls[0]
    calls.sync = sync_file
    calls.sync_directory = sync_directory
    calls.rename = rename_path
    calls.unlink = unlink_path
