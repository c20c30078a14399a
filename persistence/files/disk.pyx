"""The thread that writes files; see disk.pxd."""

import os

from persistence.files.copying import unlink_if_shared, unshare

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.errno cimport EBADF, EINTR, EINVAL, EIO, ENAMETOOLONG, errno
from libc.stdint cimport UINT64_MAX, int64_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, strdup, strlen, strrchr

from actors.system.thread cimport (
    Work, work_thread_give, work_thread_lock, work_thread_start, work_thread_stop,
    work_thread_unlock,
)
from protocol.native cimport out_of_memory

cdef extern from "<sys/eventfd.h>" nogil:
    int eventfd(unsigned int, int)
    int eventfd_write(int, uint64_t)
    int eventfd_read(int, uint64_t *)
    const int EFD_NONBLOCK
    const int EFD_CLOEXEC

cdef extern from "<fcntl.h>" nogil:
    int c_open "open"(const char *, int, ...)
    const int O_CREAT
    const int O_TRUNC
    const int O_WRONLY
    const int O_RDONLY
    const int O_CLOEXEC
    int fallocate(int, int, int64_t, int64_t)
    const int FALLOC_FL_KEEP_SIZE

cdef extern from "<unistd.h>" nogil:
    Py_ssize_t c_write "write"(int, const void *, size_t)
    int c_close "close"(int)
    int c_unlink "unlink"(const char *)
    int fdatasync(int)
    int fsync(int)
    int ftruncate(int, int64_t)

cdef extern from "<stdio.h>" nogil:
    int c_rename "rename"(const char *, const char *)

cdef enum:
    PATH_BYTES_MAX = 4096       # as the kernel's


# The machine's own calls

cdef int open_file(const char *path, int flags) noexcept nogil:
    return c_open(path, flags | O_CLOEXEC, 0o644)


cdef Py_ssize_t write_file(int fd, const void *data, size_t n) noexcept nogil:
    return c_write(fd, data, n)


cdef int sync_file(int fd) noexcept nogil:
    return fdatasync(fd)


cdef int truncate_file(int fd, int64_t length) noexcept nogil:
    return ftruncate(fd, length)


cdef int reserve_room(int fd, int64_t offset, int64_t length) noexcept nogil:
    return fallocate(fd, FALLOC_FL_KEEP_SIZE, offset, length)


cdef int rename_path(const char *source, const char *target) noexcept nogil:
    return c_rename(source, target)


cdef int unlink_path(const char *path) noexcept nogil:
    return c_unlink(path)


cdef int sync_directory(const char *path) noexcept nogil:
    cdef int status
    cdef int fd = c_open(path, O_RDONLY | O_CLOEXEC)
    if fd < 0:
        return -1
    status = fsync(fd)
    if status < 0 and (errno == EINVAL or errno == EBADF):
        status = 0              # this file system cannot fsync directories; Redis ignores it too
    c_close(fd)                 # which leaves errno as it is, unless it fails itself
    return status


# Of this process, which has one disk; tests put others in their place.
cdef FileCalls calls
calls.open = open_file
calls.write = write_file
calls.sync = sync_file
calls.truncate = truncate_file
calls.reserve = reserve_room
calls.rename = rename_path
calls.unlink = unlink_path
calls.sync_directory = sync_directory


cdef FileCalls *file_calls() noexcept nogil:
    return &calls


# Jobs

cdef int write_all(int fd, const char *data, size_t n, size_t *written) noexcept nogil:
    cdef Py_ssize_t now
    written[0] = 0
    while written[0] < n:
        now = calls.write(fd, data + written[0], n - written[0])
        if now < 0 and errno == EINTR:
            continue
        if now <= 0:
            return errno if now < 0 else EIO
        written[0] += <size_t>now
    return 0


cdef int sync_directory_of(const char *path) noexcept nogil:
    """Make the names in a file's directory durable; 0 or an errno."""
    cdef char directory[PATH_BYTES_MAX]
    cdef const char *slash = strrchr(path, c"/")
    cdef size_t n = 1 if slash == path else <size_t>(slash - path)
    if slash == NULL:
        return errno if calls.sync_directory(b".") < 0 else 0
    if n >= PATH_BYTES_MAX:
        return ENAMETOOLONG
    memcpy(directory, path, n)
    directory[n] = 0
    return errno if calls.sync_directory(directory) < 0 else 0


cdef int replace(const char *path, const char *temporary, const char *data,
                 size_t n) noexcept nogil:
    """Give a file new content, all or nothing, durably; 0 or an errno."""
    cdef size_t written
    cdef int problem
    cdef int fd = calls.open(temporary, O_WRONLY | O_CREAT | O_TRUNC)
    if fd < 0:
        return errno
    problem = write_all(fd, data, n, &written)
    if problem == 0 and calls.sync(fd) < 0:
        problem = errno
    c_close(fd)
    if problem == 0 and calls.rename(temporary, path) < 0:
        problem = errno
    if problem:
        calls.unlink(temporary)
        return problem
    return sync_directory_of(path)


cdef int run_job(Job *job) noexcept nogil:
    cdef size_t written
    cdef int problem = 0
    if job.kind == JOB_APPEND:
        return write_all(job.fd, job.data, job.length, &written)
    if job.kind == JOB_SYNC:
        return errno if calls.sync(job.fd) < 0 else 0
    if job.kind == JOB_CLOSE:
        if calls.sync(job.fd) < 0:
            problem = errno
        c_close(job.fd)
        return problem
    if job.kind == JOB_REPLACE:
        return replace(job.path, job.target, job.data, job.length)
    if job.kind == JOB_RENAME:
        if calls.rename(job.path, job.target) < 0:
            return errno
        return sync_directory_of(job.target)
    if calls.unlink(job.path) < 0:
        return errno
    return sync_directory_of(job.path)


cdef void free_job(Job *job) noexcept nogil:
    free(job.data)
    free(job.path)
    free(job.target)
    free(job)


cdef void run(void *owner, Work *work) noexcept nogil:
    (<Job *>work).error = run_job(<Job *>work)


cdef void settle(void *owner, Work *work) noexcept nogil:
    """Let the owner of a job collect it, if there is one."""
    cdef Jobs *jobs = <Jobs *>owner
    cdef Job *job = <Job *>work
    jobs.waiting_bytes -= job.length
    if job.number == 0:
        free_job(job)
        return
    work.next = NULL
    if jobs.done_last == NULL:
        jobs.done_first = work
        eventfd_write(jobs.wakes, 1)
    else:
        jobs.done_last.next = work
    jobs.done_last = work


@cython.final
cdef class Disk:
    """The disk of one process. Its event loop calls `collect` when `fileno` is readable."""

    def __cinit__(self):
        self.callbacks = {}
        self.jobs = <Jobs *>calloc(1, sizeof(Jobs))
        if self.jobs == NULL:
            raise MemoryError
        self.jobs.wakes = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC)
        if self.jobs.wakes >= 0:
            self.jobs.thread = work_thread_start(run, settle, self.jobs)
        if self.jobs.thread == NULL:
            if self.jobs.wakes >= 0:
                c_close(self.jobs.wakes)
            free(self.jobs)
            self.jobs = NULL
            raise OSError(errno, "cannot start the file I/O thread")

    def __dealloc__(self):
        if self.jobs != NULL:
            self._stop()

    cdef void _stop(self) noexcept:
        cdef Jobs *jobs = self.jobs
        cdef Work *work
        self.jobs = NULL
        with nogil:
            work_thread_stop(jobs.thread)
        while jobs.done_first != NULL:
            work = jobs.done_first
            jobs.done_first = work.next
            free_job(<Job *>work)
        c_close(jobs.wakes)
        free(jobs)

    def close(self):
        """Do all jobs that wait, and end the thread; nobody is told of their outcome."""
        if self.jobs != NULL:
            self._stop()

    def fileno(self):
        """Readable when there is something to `collect`."""
        return self.jobs.wakes

    @property
    def waiting(self):
        """Jobs that are not done."""
        return self.jobs.thread.waiting

    @property
    def is_full(self):
        """Whether so many bytes wait that who has more should wait, too."""
        return self.jobs.waiting_bytes >= WAITING_BYTES_MAX

    cdef int _give(self, Job *job, object done) except -1:
        if done is not None:
            self.last_number += 1
            job.number = self.last_number
            self.callbacks[job.number] = done
        work_thread_lock(self.jobs.thread)
        self.jobs.waiting_bytes += job.length
        work_thread_unlock(self.jobs.thread)
        work_thread_give(self.jobs.thread, &job.work, UINT64_MAX)
        return 0

    cdef int append_owned(self, int fd, char *data, size_t n, object done) except -1:
        cdef Job *job = job_new(JOB_APPEND, fd)
        job.data = data
        job.length = n
        return self._give(job, done)

    def append(self, int fd, bytes data not None, done=None):
        """Write these bytes. `done(errno)` is called from `collect`; None: nobody is told."""
        self.append_owned(fd, copied(data), PyBytes_GET_SIZE(data), done)

    def sync(self, int fd, done=None):
        """Have all that was written before on the disk."""
        self._give(job_new(JOB_SYNC, fd), done)

    def close_file(self, int fd, done=None):
        """Sync a file and close its descriptor, which is ours from now on."""
        self._give(job_new(JOB_CLOSE, fd), done)

    def replace(self, path, bytes data not None, done=None):
        """Give a small file new content, all or nothing."""
        cdef Job *job = job_new(JOB_REPLACE, -1)
        job.path = path_of(path)
        job.target = path_of(temporary_of(path))
        job.data = copied(data)
        job.length = PyBytes_GET_SIZE(data)
        self._give(job, done)

    def rename(self, source, target, done=None):
        """Rename a file within its directory, durably."""
        cdef Job *job = job_new(JOB_RENAME, -1)
        job.path = path_of(source)
        job.target = path_of(target)
        self._give(job, done)

    def unlink(self, path, done=None):
        """Delete a file, which can take long for a large one."""
        cdef Job *job = job_new(JOB_UNLINK, -1)
        job.path = path_of(path)
        self._give(job, done)

    def collect(self):
        """Tell the owners of jobs that are done. O(these)"""
        cdef Jobs *jobs = self.jobs
        cdef Work *work
        cdef Job *job
        cdef uint64_t count
        cdef list outcomes = []
        work_thread_lock(jobs.thread)
        eventfd_read(jobs.wakes, &count)
        work = jobs.done_first
        jobs.done_first = jobs.done_last = NULL
        work_thread_unlock(jobs.thread)
        while work != NULL:
            job = <Job *>work
            work = work.next
            outcomes.append((self.callbacks.pop(job.number), job.error))
            free_job(job)
        for done, problem in outcomes:
            done(problem)


cdef Job *job_new(JobKind kind, int fd) noexcept:
    cdef Job *job = <Job *>calloc(1, sizeof(Job))
    if job == NULL:
        out_of_memory(sizeof(Job))
    job.kind = kind
    job.fd = fd
    return job


cdef char *copied(bytes data) noexcept:
    cdef size_t n = PyBytes_GET_SIZE(data)
    cdef char *copy = <char *>malloc(n if n else 1)
    if copy == NULL:
        out_of_memory(n)
    memcpy(copy, PyBytes_AS_STRING(data), n)
    return copy


cdef char *path_of(path) except NULL:
    cdef bytes encoded = os.fsencode(path)
    cdef char *copy = strdup(encoded)
    if copy == NULL or strlen(copy) != <size_t>len(encoded):
        free(copy)
        raise ValueError("not a path")
    return copy


def temporary_of(path):
    """Where the new content of a file is written before it takes its place: temp-NAME beside it."""
    directory, name = os.path.split(os.fsdecode(path))
    return os.path.join(directory, f"temp-{name}")


# The same at once, for who has no event loop or no thread. They raise OSError.

def _check(int problem, path):
    if problem:
        raise OSError(problem, os.strerror(problem), os.fsdecode(path))


def replace_file(path, bytes data not None):
    """Give a small file new content, all or nothing, and on the disk."""
    cdef bytes target = os.fsencode(path)
    cdef bytes temporary = os.fsencode(temporary_of(path))
    cdef const char *where = PyBytes_AS_STRING(target)
    cdef const char *beside = PyBytes_AS_STRING(temporary)
    cdef const char *content = PyBytes_AS_STRING(data)
    cdef size_t n = PyBytes_GET_SIZE(data)
    cdef int problem
    with nogil:
        problem = replace(where, beside, content, n)
    _check(problem, path)


def open_for_append(path):
    """The descriptor of a file, made if it isn't there, to write at its end."""
    unshare(path)
    fd = calls.open(os.fsencode(path), os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    _check(errno if fd < 0 else 0, path)
    return fd


def create_file(path):
    """The descriptor of a new file, or of an old one that is emptied, to write at its end.

    Also when it is truncated later: a write that has failed half-way must not leave a hole.
    """
    unlink_if_shared(path)
    fd = calls.open(os.fsencode(path), os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND)
    _check(errno if fd < 0 else 0, path)
    return fd


def write_now(int fd, bytes data not None):
    """Write these bytes where the file is at."""
    cdef const char *content = PyBytes_AS_STRING(data)
    cdef size_t n = PyBytes_GET_SIZE(data), written
    cdef int problem
    with nogil:
        problem = write_all(fd, content, n, &written)
    _check(problem, "")


def sync_now(int fd):
    """Have all that was written on the disk; other threads go on meanwhile."""
    cdef int problem = 0
    with nogil:
        if calls.sync(fd) < 0:
            problem = errno
    _check(problem, "")


def truncate_to(path, int64_t length):
    """Cut a file's end off, durably."""
    unshare(path)
    cdef int fd = calls.open(os.fsencode(path), os.O_WRONLY)
    cdef int problem = errno if fd < 0 else 0
    if fd >= 0:
        if calls.truncate(fd, length) < 0 or calls.sync(fd) < 0:
            problem = errno
        c_close(fd)
    _check(problem, path)


def overwrite(path, int64_t offset, bytes data not None):
    """Put other bytes in the place of some in the middle of a file, durably."""
    unshare(path)
    cdef int fd = calls.open(os.fsencode(path), os.O_WRONLY)
    cdef int problem = errno if fd < 0 else 0
    cdef size_t written
    if fd >= 0:
        os.lseek(fd, offset, os.SEEK_SET)
        problem = write_all(fd, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), &written)
        if problem == 0 and calls.sync(fd) < 0:
            problem = errno
        c_close(fd)
    _check(problem, path)


def rename_file(source, target):
    """Rename a file, durably."""
    cdef bytes name = os.fsencode(target)
    cdef int problem = 0
    if calls.rename(os.fsencode(source), name) < 0:
        problem = errno
    else:
        problem = sync_directory_of(name)
    _check(problem, target)


def make_directory(path):
    """Make a directory unless it is there, durably."""
    cdef bytes name = os.fsencode(path)
    if os.path.isdir(path):
        return
    os.mkdir(path, 0o755)
    _check(sync_directory_of(name), path)
