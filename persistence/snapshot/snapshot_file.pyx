"""Writing a snapshot's file in a thread; see snapshot_file.pxd."""

import os
import socket

cimport cython
from libc.errno cimport EINTR, errno
from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport calloc, free, realloc

from actors.system.thread cimport (
    Work, WorkThread, work_thread_add, work_thread_start, work_thread_stop, work_thread_try_lock,
    work_thread_unlock,
)
from persistence.files.crc64 cimport crc64
from persistence.files.disk cimport file_calls, write_all
from persistence.rdb.encode cimport MarkedBuffer, compress_marked
from protocol.buffer cimport buffer_append, buffer_free
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, out_of_memory
from protocol.native_knobs cimport Knob, at_least, knob

from persistence.files.disk import create_file

cdef extern from "<errno.h>" nogil:
    const int ECANCELED
    const int EDQUOT
    const int EIO
    const int ENOBUFS
    const int ENOSPC

cdef extern from "<fcntl.h>" nogil:
    int sync_file_range(int, int64_t, int64_t, unsigned int)
    const unsigned int SYNC_FILE_RANGE_WAIT_BEFORE
    const unsigned int SYNC_FILE_RANGE_WRITE
    const unsigned int SYNC_FILE_RANGE_WAIT_AFTER

cdef extern from "<sys/socket.h>" nogil:
    ssize_t send(int, const void *, size_t, int)
    int shutdown(int, int)
    const int MSG_NOSIGNAL
    const int SHUT_RDWR

cdef extern from "<time.h>" nogil:
    const int CLOCK_THREAD_CPUTIME_ID

cdef extern from "<unistd.h>" nogil:
    int c_close "close"(int)
    int nice(int)               # of the calling thread, on Linux
    int usleep(unsigned int)

cdef enum:
    HURRY_BYTES = 12 << 20      # if more waits, clients may have to: the disk is not waited for
    SPARE_BYTES_MAX = 1 << 20   # a larger buffer is not used again
    LOOK_US = 100
    SHARE = 4                   # a gentle thread works for a quarter of the time,
    REST_BYTES_MAX = 6 << 20    # unless more waits, which takes memory
    REST_US_MAX = 10_000
    CREDIT_NS = 5_000_000       # if it was woken late, it works on without a rest for that
    NICENESS = 10               # clients come first where there are too few processors

# The interval between incremental writebacks.
cdef Knob FLUSH_BYTES = knob("snapshot-flush-bytes", 4 << 20, lowest=16 << 10)
# A buffer of this size goes to the writer thread at once.
cdef Knob GIVEN_BYTES_MAX = knob("snapshot-handoff-bytes", 1 << 20, lowest=256)

ENDS_INSIDE_VALUE = INSIDE_VALUE
ENDS_SNAPSHOT = AT_END


cdef void pack(Packing *packing, const MarkedBuffer *text, bint last) noexcept nogil:
    packing.out.used = 0
    compress_marked(text, &packing.out, &packing.gain)
    if packing.checked:
        packing.checksum = crc64(packing.checksum, packing.out.data, packing.out.used)
    if last:
        buffer_append(&packing.out, &packing.checksum, sizeof(packing.checksum))


cdef int flush_part(Writing *writing) noexcept nogil:
    """Have the disk begin with what is new, and wait until it has what it was given before.

    That is no promise of anything. But the kernel tells of an error once: an errno, or 0.
    """
    cdef uint64_t begun = writing.begun
    sync_file_range(
        writing.fd, <int64_t>begun, <int64_t>(writing.written - begun), SYNC_FILE_RANGE_WRITE)
    writing.begun = writing.written
    if writing.waiting < HURRY_BYTES and begun > writing.flushed:
        if sync_file_range(
            writing.fd, <int64_t>writing.flushed, <int64_t>(begun - writing.flushed),
            SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER
        ) < 0 and errno in (EIO, ENOSPC, EDQUOT):       # others: the file system can't do it
            return errno
        writing.flushed = begun
    return 0


cdef void rest(Writing *writing, int64_t worked_ns) noexcept nogil:
    """Leave the processor to others, unless they have had it for long enough anyway."""
    cdef int64_t now = clock_ns(CLOCK_MONOTONIC)
    cdef int64_t us
    if not writing.gentle or writing.waiting >= REST_BYTES_MAX:
        writing.due_ns = now
        return
    if writing.due_ns < now - CREDIT_NS:
        writing.due_ns = now - CREDIT_NS
    writing.due_ns += worked_ns * SHARE
    us = (writing.due_ns - now) // 1000
    if us > 0:
        usleep(<unsigned int>(us if us < REST_US_MAX else REST_US_MAX))


cdef int send_all(int fd, const char *data, size_t n) noexcept nogil:
    """Return an errno, or 0."""
    cdef ssize_t sent
    while n:
        sent = send(fd, data, n, MSG_NOSIGNAL)
        if sent >= 0:
            data += sent
            n -= sent
        elif errno != EINTR:
            return errno
    return 0


cdef void send_piece(void *owner, Work *work) noexcept nogil:
    """Unlike `run` it never rests: the replica's output buffer grows until the sync ends."""
    cdef Writing *writing = <Writing *>owner
    cdef Piece *piece = <Piece *>work
    cdef PieceHeader header
    cdef int problem
    if writing.problem:
        return
    pack(&writing.packing, &piece.text, False)
    header.length = writing.packing.out.used
    header.ending = piece.ending
    problem = (send_all(writing.fd, <const char *>&header, sizeof(header))
               or send_all(writing.fd, writing.packing.out.data, header.length))
    writing.written += header.length
    if problem and writing.problem == 0:
        writing.problem = problem


cdef void run(void *owner, Work *work) noexcept nogil:
    """Write a piece."""
    cdef Writing *writing = <Writing *>owner
    cdef Piece *piece = <Piece *>work
    cdef size_t written
    cdef int problem = writing.problem
    cdef bint syncs = False, last = piece.ending == AT_END
    cdef int64_t before_ns = writing.worked_ns
    if before_ns == 0:
        nice(NICENESS)
    if problem == 0:
        pack(&writing.packing, &piece.text, last)
        problem = write_all(
            writing.fd, writing.packing.out.data, writing.packing.out.used, &written)
        writing.written += written
        if problem == 0 and last:
            syncs = True
            problem = errno if file_calls().sync(writing.fd) < 0 else 0
        elif writing.flushes and at_least(writing.written - writing.begun, FLUSH_BYTES):
            problem = flush_part(writing)
            syncs = problem != 0
        writing.worked_ns = clock_ns(CLOCK_THREAD_CPUTIME_ID)
        if problem == 0 and not last:
            rest(writing, writing.worked_ns - before_ns)
    if problem and writing.problem == 0:
        writing.in_sync = syncs
        writing.problem = problem


cdef void settle(void *owner, Work *work) noexcept nogil:
    """A piece is done: its memory is used again."""
    cdef Writing *writing = <Writing *>owner
    cdef Piece *piece = <Piece *>work
    writing.waiting -= piece.text.out.used
    if writing.spares < SPARE_MAX and piece.text.out.size <= SPARE_BYTES_MAX:
        piece.text.out.used = piece.text.marks.used = 0
        work.next = writing.spare
        writing.spare = work
        writing.spares += 1
    else:
        free_piece(piece)


cdef void free_piece(Piece *piece) noexcept nogil:
    buffer_free(&piece.text.out)
    buffer_free(&piece.text.marks)
    free(piece)


@cython.final
cdef class SnapshotFile:
    """See snapshot_file.pxd."""

    def __cinit__(self, path, bint checked, bint flushes, uint64_t backlog_max=0):
        cdef Writing *writing = <Writing *>calloc(1, sizeof(Writing))
        if writing == NULL:
            raise MemoryError
        self.writing = writing
        writing.fd = -1
        self.path = path
        writing.packing.checked = checked
        writing.flushes = flushes
        writing.backlog_max = backlog_max
        if backlog_max:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(str(path))
                writing.fd = connection.detach()
            writing.thread = work_thread_start(send_piece, settle, writing)
        else:
            writing.fd = create_file(path)
            writing.thread = work_thread_start(run, settle, writing)
        if writing.thread == NULL:
            raise OSError(errno, "cannot start the snapshot writer thread")

    def __dealloc__(self):
        if self.writing != NULL:
            self.give_up()
            self.close()
            free(self.writing)

    cdef void give(self, MarkedBuffer *text, Ending ending) noexcept:
        cdef Writing *writing = self.writing
        cdef Piece *piece
        cdef MarkedBuffer given = text[0]
        cdef bint must_wait = at_least(given.out.used, GIVEN_BYTES_MAX) or ending >= AFTER_HEAD
        while not work_thread_try_lock(writing.thread):
            if not must_wait:
                return
            with nogil:
                usleep(LOOK_US)
        piece = <Piece *>writing.spare
        if piece != NULL:
            writing.spare = piece.work.next
            writing.spares -= 1
        else:
            piece = <Piece *>calloc(1, sizeof(Piece))
            if piece == NULL:
                out_of_memory(sizeof(Piece))
        if writing.waiting > HURRY_BYTES and given.out.used:    # a long queue wastes no capacity
            given.out.data = <char *>realloc(given.out.data, given.out.used)
            given.out.size = given.out.used
            if given.out.data == NULL:
                out_of_memory(given.out.used)
        text[0] = piece.text
        piece.text = given
        piece.ending = ending
        writing.waiting += given.out.used
        writing.largest = max(writing.largest, <uint64_t>given.out.used)
        work_thread_add(writing.thread, &piece.work)
        work_thread_unlock(writing.thread)

    cdef void wait_below(self, uint64_t bytes) noexcept:
        if self.writing.backlog_max:
            if self.writing.problem == 0 and (
                    self.writing.waiting > self.writing.backlog_max + self.writing.largest):
                self.writing.problem = ENOBUFS
                shutdown(self.writing.fd, SHUT_RDWR)
            return
        while self.writing.waiting > bytes:
            with nogil:
                usleep(LOOK_US)

    @property
    def waiting(self):
        """Bytes that were given and are not in the file yet."""
        return self.writing.waiting

    @property
    def is_busy(self):
        """Whether something is being written or synced."""
        cdef WorkThread *thread = self.writing.thread
        cdef bint busy
        if thread == NULL:
            return False
        if not work_thread_try_lock(thread):
            return True
        busy = thread.waiting > 0
        work_thread_unlock(thread)
        return busy

    @property
    def gentle(self):
        """Whether the thread works a quarter of the time only, since clients are served."""
        return self.writing.gentle

    @gentle.setter
    def gentle(self, bint gentle):
        self.writing.gentle = gentle

    @property
    def written(self):
        """The length of the file."""
        return self.writing.written

    def raise_if_failed(self):
        """Raise OSError if the file can't be written; `in_sync` says whether at a sync."""
        if self.writing.problem:
            raise OSError(self.writing.problem, os.strerror(self.writing.problem))

    @property
    def in_sync(self):
        """Whether the problem came up when the file was synced."""
        return self.writing.in_sync

    def give_up(self):
        """Drop what waits, and what is given from now on. Never blocks."""
        if self.writing.problem == 0:
            self.writing.problem = ECANCELED
        if self.is_socket and self.writing.fd >= 0:
            shutdown(self.writing.fd, SHUT_RDWR)    # the thread may be blocked in send

    @property
    def is_socket(self):
        return self.writing.backlog_max != 0

    def close(self):
        """Return when nothing waits any more. Twice does no harm.

        `raise_if_failed` says how it went. The disk may take its time: who has others to serve
        calls it when the file `is_busy` no longer.
        """
        cdef Writing *writing = self.writing
        cdef Piece *piece
        if writing.thread != NULL:
            with nogil:
                work_thread_stop(writing.thread)
            writing.thread = NULL
        if writing.fd >= 0:
            c_close(writing.fd)
            writing.fd = -1
        while writing.spare != NULL:
            piece = <Piece *>writing.spare
            writing.spare = piece.work.next
            free_piece(piece)
        buffer_free(&writing.packing.out)
