"""For tests: record what a server asks of its disk, and let some of it fail.

With SHARDIS_DISK_TRACE=DIRECTORY in its environment, each process of a server appends a record to
DIRECTORY/trace for every file call (persistence/files/disk). Appends are atomic, so the file has
one order for all processes, and a test that appends marks of its own (`mark`) knows what came
first:

    a write, rename, ... is recorded when it is done
    a sync, of a file or a directory, when it begins and when it has ended: it covers what was
    recorded before its beginning, and nobody may rely on it before its end

DIRECTORY/faults, if it is there, has a line for each kind of call that fails: its name, the errno
(0 for a write: half of it is written), and what the path must contain.

`trace_records` gives a trace back.
"""

import os
import struct

from libc.errno cimport errno
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t
from libc.stdio cimport FILE, fclose, fgets, fopen, snprintf, sscanf
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy, strlen, strstr

from persistence.files.disk cimport FileCalls, file_calls
from protocol.native cimport out_of_memory

cdef extern from *:
    """
    #include <errno.h>
    static inline void shardis_set_errno(int number) { errno = number; }
    """
    void set_errno "shardis_set_errno"(int) noexcept nogil

cdef extern from "<fcntl.h>" nogil:
    int c_open "open"(const char *, int, ...)
    const int O_CREAT
    const int O_APPEND
    const int O_WRONLY
    const int O_CLOEXEC
    const int O_TRUNC

cdef extern from "<unistd.h>" nogil:
    Py_ssize_t c_write "write"(int, const void *, size_t)
    Py_ssize_t readlink(const char *, char *, size_t)
    int64_t lseek(int, int64_t, int)
    const int SEEK_CUR

cdef enum:
    PATH_BYTES_MAX = 4096
    LINE_BYTES_MAX = 256

cdef enum Kind:
    OPENED = 1                  # offset 1: and emptied
    WRITTEN = 2
    SYNC_BEGUN = 3
    SYNC_ENDED = 4
    TRUNCATED = 5               # to `offset`
    RENAMED = 6                 # to the path that is the data
    UNLINKED = 7
    DIRECTORY_SYNC_BEGUN = 8
    DIRECTORY_SYNC_ENDED = 9
    MARKED = 10                 # by a test

KINDS = (
    "", "opened", "written", "sync begun", "sync ended", "truncated", "renamed", "unlinked",
    "directory sync begun", "directory sync ended", "marked",
)

cdef packed struct Header:
    uint32_t kind
    uint32_t path_length
    uint64_t offset
    uint64_t length             # of the data, after the path

HEADER = struct.Struct("=IIQQ")

# Of this process, which has one disk.
cdef FileCalls real
cdef int trace_fd = -1
cdef char faults_path[PATH_BYTES_MAX]


cdef void record(Kind kind, const char *path, int64_t offset, const void *data,
                 size_t n) noexcept nogil:
    cdef Header header
    cdef size_t length = strlen(path)
    cdef char *whole = <char *>malloc(sizeof(header) + length + n)
    cdef int kept = errno
    if whole == NULL:
        out_of_memory(n)
    header.kind = kind
    header.path_length = <uint32_t>length
    header.offset = <uint64_t>offset
    header.length = n
    memcpy(whole, &header, sizeof(header))
    memcpy(whole + sizeof(header), path, length)
    if n:
        memcpy(whole + sizeof(header) + length, data, n)
    if c_write(trace_fd, whole, sizeof(header) + length + n) < 0:
        pass
    free(whole)
    set_errno(kept)


cdef void path_of(int fd, char *path) noexcept nogil:
    cdef char link[64]
    cdef Py_ssize_t n
    snprintf(link, 64, b"/proc/self/fd/%d", fd)
    n = readlink(link, path, PATH_BYTES_MAX - 1)
    path[n if n > 0 else 0] = 0


cdef int fault(const char *call, const char *path) noexcept nogil:
    """The errno with which this call is to fail; -1: it isn't."""
    cdef char line[LINE_BYTES_MAX]
    cdef char name[LINE_BYTES_MAX]
    cdef char part[LINE_BYTES_MAX]
    cdef int number, found = -1
    cdef FILE *file = fopen(faults_path, "r")
    if file == NULL:
        return -1
    while found < 0 and fgets(line, LINE_BYTES_MAX, file) != NULL:
        if sscanf(line, "%255s %d %255s", name, &number, part) == 3:
            if strstr(call, name) == call and strstr(path, part) != NULL:
                found = number
    fclose(file)
    return found


cdef int traced_open(const char *path, int flags) noexcept nogil:
    cdef int problem = fault(b"open", path)
    cdef int fd
    if problem > 0:
        set_errno(problem)
        return -1
    fd = real.open(path, flags)
    if fd >= 0 and flags & O_CREAT:
        record(OPENED, path, 1 if flags & O_TRUNC else 0, NULL, 0)
    return fd


cdef Py_ssize_t traced_write(int fd, const void *data, size_t n) noexcept nogil:
    cdef char path[PATH_BYTES_MAX]
    cdef int problem
    cdef Py_ssize_t written
    path_of(fd, path)
    problem = fault(b"write", path)
    if problem > 0 or (problem == 0 and n < 2):
        set_errno(problem if problem > 0 else 28)
        return -1
    written = real.write(fd, data, n // 2 if problem == 0 else n)
    if written > 0:
        record(WRITTEN, path, lseek(fd, 0, SEEK_CUR) - written, data, <size_t>written)
    return written


cdef int traced_sync(int fd) noexcept nogil:
    cdef char path[PATH_BYTES_MAX]
    cdef int problem, status
    path_of(fd, path)
    problem = fault(b"sync", path)
    if problem > 0:
        set_errno(problem)
        return -1
    record(SYNC_BEGUN, path, 0, NULL, 0)
    status = real.sync(fd)
    if status == 0:
        record(SYNC_ENDED, path, 0, NULL, 0)
    return status


cdef int traced_truncate(int fd, int64_t length) noexcept nogil:
    cdef char path[PATH_BYTES_MAX]
    cdef int problem, status
    path_of(fd, path)
    problem = fault(b"truncate", path)
    if problem > 0:
        set_errno(problem)
        return -1
    status = real.truncate(fd, length)
    if status == 0:
        record(TRUNCATED, path, length, NULL, 0)
    return status


cdef int traced_reserve(int fd, int64_t offset, int64_t length) noexcept nogil:
    cdef char path[PATH_BYTES_MAX]
    cdef int problem
    path_of(fd, path)
    problem = fault(b"reserve", path)
    if problem > 0:
        set_errno(problem)
        return -1
    return real.reserve(fd, offset, length)


cdef int traced_rename(const char *source, const char *target) noexcept nogil:
    cdef int problem = fault(b"rename", target)
    cdef int status
    if problem > 0:
        set_errno(problem)
        return -1
    status = real.rename(source, target)
    if status == 0:
        record(RENAMED, source, 0, target, strlen(target))
    return status


cdef int traced_unlink(const char *path) noexcept nogil:
    cdef int status = real.unlink(path)
    if status == 0:
        record(UNLINKED, path, 0, NULL, 0)
    return status


cdef int traced_sync_directory(const char *path) noexcept nogil:
    cdef int problem = fault(b"directory", path)
    cdef int status
    if problem > 0:
        set_errno(problem)
        return -1
    record(DIRECTORY_SYNC_BEGUN, path, 0, NULL, 0)
    status = real.sync_directory(path)
    if status == 0:
        record(DIRECTORY_SYNC_ENDED, path, 0, NULL, 0)
    return status


def trace_disk(directory=None):
    """Record this process's file calls there; None: where its environment says, if it does."""
    global trace_fd, real
    cdef FileCalls *calls = file_calls()
    cdef bytes faults
    directory = directory or os.environ.get("SHARDIS_DISK_TRACE")
    if not directory or trace_fd >= 0:
        return
    faults = os.fsencode(os.path.join(os.path.abspath(directory), "faults"))
    if len(faults) >= PATH_BYTES_MAX:
        raise ValueError("the path is too long")
    memcpy(faults_path, <const char *>faults, len(faults) + 1)
    trace_fd = c_open(os.fsencode(os.path.join(directory, "trace")),
                      O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0o644)
    if trace_fd < 0:
        raise OSError(errno, "no trace can be written")
    real = calls[0]
    calls.open = traced_open
    calls.write = traced_write
    calls.sync = traced_sync
    calls.truncate = traced_truncate
    calls.reserve = traced_reserve
    calls.rename = traced_rename
    calls.unlink = traced_unlink
    calls.sync_directory = traced_sync_directory


def untrace_disk():
    """End it."""
    global trace_fd
    if trace_fd >= 0:
        file_calls()[0] = real
        os.close(trace_fd)
        trace_fd = -1


def mark(directory, bytes data not None):
    """Put a mark of a test into a trace."""
    with open(os.path.join(directory, "trace"), "ab", buffering=0) as file:
        file.write(HEADER.pack(<int>MARKED, 0, 0, len(data)) + data)


def trace_records(directory):
    """The records of a trace, in their order: (kind, path, offset, data)."""
    with open(os.path.join(directory, "trace"), "rb") as file:
        data = file.read()
    at = 0
    records = []
    while at < len(data):
        kind, path_length, offset, length = HEADER.unpack_from(data, at)
        at += HEADER.size
        path = os.fsdecode(data[at : at + path_length])
        at += path_length
        records.append((KINDS[kind], path, offset, data[at : at + length]))
        at += length
    return records
