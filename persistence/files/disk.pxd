"""A thread that writes and syncs files for the event loop of one process. It sees only bytes.

    append          write(2) until all is written
    sync            fdatasync(2); `close` syncs and closes
    replace         a whole small file: write beside it, sync, rename, sync the directory
    rename, unlink  and a sync of the directory

Contract
1. Jobs run one after another, in the order in which they were given. The outcome of each, 0 or an
   errno, is told to its owner from the event loop: `fileno` becomes readable, then `collect` calls.
   A job that has failed stops no later one: who needs that looks at the outcome first.
2. Giving a job never blocks. Bytes that wait are counted: who produces many (a snapshot) stops when
   `is_full`, and goes on when one of its jobs is done. Nothing is refused.
3. All file calls, here and of those who write by themselves (the log of changes), go through
   `file_calls`, so that tests can record them and let them fail (tests/probes/disk_trace).

`replace_file` and its like are the same jobs done at once, for processes without threads.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.system.thread cimport Work, WorkThread

cdef enum:
    WAITING_BYTES_MAX = 16 << 20        # in jobs that are not done: `is_full`

cdef struct FileCalls:                  # as those of libc: -1 and errno
    int (*open)(const char *path, int flags) noexcept nogil         # new files: mode 0644
    Py_ssize_t (*write)(int fd, const void *data, size_t n) noexcept nogil
    int (*sync)(int fd) noexcept nogil
    int (*truncate)(int fd, int64_t length) noexcept nogil
    int (*rename)(const char *source, const char *target) noexcept nogil
    int (*unlink)(const char *path) noexcept nogil
    int (*sync_directory)(const char *path) noexcept nogil
    # Room on the disk for these bytes, beyond the file's end; its length stays.
    int (*reserve)(int fd, int64_t offset, int64_t length) noexcept nogil

cdef FileCalls *file_calls() noexcept nogil

# 0 or an errno. `written` is how much of it is in the file.
cdef int write_all(int fd, const char *data, size_t n, size_t *written) noexcept nogil

cdef enum JobKind:
    JOB_APPEND = 1
    JOB_SYNC = 2
    JOB_CLOSE = 3
    JOB_REPLACE = 4
    JOB_RENAME = 5
    JOB_UNLINK = 6

cdef struct Job:
    Work work                   # links it in the queue, or among those that are done
    JobKind kind
    int fd
    char *data                  # owned
    size_t length
    char *path                  # owned
    char *target                # owned
    int error                   # the outcome
    uint64_t number             # of its owner's callback; 0: nobody is told

cdef struct Jobs:               # shared with the thread, whose mutex guards it
    WorkThread *thread
    Work *done_first            # to be collected
    Work *done_last
    uint64_t waiting_bytes      # not written yet
    int wakes                   # eventfd

cdef class Disk:
    cdef Jobs *jobs
    cdef dict callbacks         # number -> callable(errno)
    cdef uint64_t last_number

    # Takes over `data`, which was allocated by malloc. `done(errno)` may be None.
    cdef int append_owned(self, int fd, char *data, size_t n, object done) except -1
    cdef int _give(self, Job *job, object done) except -1
    cdef void _stop(self) noexcept
