"""The log of a shard; see log.pxd.

A transaction's part stands between two comments, which redis-server skips:

    #TXN <number>
    #END

It selects its own database, and so does the record after it. Recovery can therefore blank a part
without changing anything else (persistence/aof/recovery).
"""

import os

from actors.system.disk_space import free_bytes

cimport cython
from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.errno cimport EDQUOT, EINTR, EIO, ENOSPC, errno
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memcmp, memmove, memset

from actors.ipc.aof_board cimport AofBoard, store_release
from persistence.aof.sequencer cimport append_seal, has_new_map, put_number, put_text
from persistence.files.disk cimport Disk, file_calls, write_all
from protocol.buffer cimport Buffer, buffer_append, buffer_consume, buffer_free, buffer_reserve
from protocol.bundles cimport BUNDLE_BIT
from protocol.native cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns, likely, unlikely
from protocol.native_knobs cimport Knob, at_least, knob
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport LISTEN_RECORDS
from shards.lane.effects cimport Record, effects_attach, effects_detach

cdef enum:
    KEEP_BYTES = 1 << 20                # a larger buffer is given back once it is written
    LINE_BYTES_MAX = 96
    AHEAD_BYTES = 8 << 20               # reserved on the disk at a time
    AHEAD_BYTES_MIN = 4 << 20           # with less left, more is reserved
    STAT_BLOCK_BYTES = 512
    SPARE_BYTES = 1 << 20               # never reserved, so that a manifest still fits
    MULTI_BYTES = 15
    SHORT_SYNC_NS = 2_000_000           # what a sync may usually take to be waited for
    SYNCS_WEIGHED = 8                   # of which `sync_ns` is the weighted mean

# A larger record is written at once instead of copied.
cdef Knob DIRECT_BYTES_MIN = knob("aof-direct-bytes", 4 << 20, lowest=64)

cdef extern from "<unistd.h>" nogil:
    int usleep(unsigned int)

cdef const char *MULTI = b"*1\r\n$5\r\nMULTI\r\n"


cdef size_t write_select(char *target, uint32_t database) noexcept nogil:
    """SELECT, as redis-server logs it; how many bytes that is."""
    cdef char digits[24]
    cdef Buffer number = Buffer(&digits[0], 0, sizeof(digits))
    cdef Buffer out = Buffer(target, 0, LINE_BYTES_MAX)
    put_number(&number, c"\n", database)
    put_text(&out, b"*2\r\n$6\r\nSELECT\r\n", 16)
    put_number(&out, c"$", number.used - 1)
    put_text(&out, b"\r", 1)
    put_text(&out, digits, number.used)
    put_text(&out, b"\r\n", 2)
    return out.used


cdef inline void seal(Log log) noexcept nogil:
    """End the pending records with their sequence number and dependencies."""
    cdef size_t before = log.records.pending.used
    if log.records.is_unsealed and log.sequencer.board != NULL:
        append_seal(&log.sequencer, &log.records.pending)
        log.records.logged += log.records.pending.used - before
    log.records.is_unsealed = False


cdef inline void publish(Log log, uint64_t sequence, bint is_synced) noexcept nogil:
    if log.sequencer.board != NULL:
        if sequence > log.sequencer.own.published:
            store_release(&log.sequencer.own.published, sequence)
        if is_synced and sequence > log.sequencer.own.synced:
            store_release(&log.sequencer.own.synced, sequence)


cdef void append_timestamp(Log log) noexcept nogil:
    cdef Records *records = &log.records
    cdef int64_t now = clock_ns(CLOCK_REALTIME) // 1_000_000_000
    if now <= records.stamped:
        return
    records.stamped = now
    seal(log)       # a restore to a point in time truncates the file here
    cdef size_t before = records.pending.used
    buffer_reserve(&records.pending, LINE_BYTES_MAX)
    put_text(&records.pending, b"#TS", 3)
    put_number(&records.pending, c":", now)
    put_text(&records.pending, b"\r\n", 2)
    records.logged += records.pending.used - before


cdef void on_record(void *owner, const Record *record) noexcept nogil:
    cdef Records *log = &(<Log>owner).records
    cdef Buffer *target = &log.pending
    cdef char select[LINE_BYTES_MAX]
    if unlikely(log.timestamps):
        append_timestamp(<Log>owner)
    cdef size_t before = target.used, selects = 0, head = 0
    cdef uint32_t participants = <uint32_t>(record.transaction & PARTICIPANTS_MAX)
    # One that is alone, too: should its shard die unanswered, the log has to say that it has run.
    cdef bint is_part = participants > 0 and (<Log>owner).sequencer.board != NULL
    cdef bint is_direct = at_least(record.length, DIRECT_BYTES_MIN)
    buffer_reserve(target, 2 * LINE_BYTES_MAX)
    if unlikely(<int64_t>record.database != log.selected or is_part) and record.length:
        selects = write_select(select, record.database)
    if unlikely(is_part):
        put_text(target, b"#TXN", 4)
        put_number(target, c" ", record.transaction & ~BUNDLE_BIT)
        put_text(target, b"\r\n", 2)
    if selects and record.length > MULTI_BYTES and memcmp(record.data, MULTI, MULTI_BYTES) == 0:
        head = MULTI_BYTES      # since Redis 7.2, SELECT comes inside of it
    buffer_append(target, record.data, head)
    buffer_append(target, select, selects)
    if record.length:
        # Without the part, who comes after it must find the database that it names itself.
        log.selected = -1 if is_part else <int64_t>record.last_database
    log.logged += target.used - before + record.length - head
    log.is_unsealed = True
    if unlikely(is_direct):
        write_directly(<Log>owner, record.data + head, record.length - head)
    else:
        buffer_append(target, record.data + head, record.length - head)
    if unlikely(is_part):
        buffer_append(target, b"#END\r\n", 6)
        log.logged += 6
    if unlikely(is_direct):
        seal(<Log>owner)        # or nothing would be pending for `settle` to write


cdef void write_directly(Log log, const char *data, size_t n) noexcept nogil:
    """Write what is pending, then these bytes. After any trouble they are pending too.

    This runs inside a command and cannot tell anybody, so reporting is left to `Log.write`.
    """
    cdef Records *records = &log.records
    cdef int fd = log.fd
    cdef int64_t size = log.size, length = records.pending.used + n
    cdef size_t done = 0, more = 0
    cdef bint reserves = size + length + AHEAD_BYTES_MIN > log.reserved
    if (fd < 0 or log.failing or log.full
            or (reserves and file_calls().reserve(fd, size, length + AHEAD_BYTES) < 0)):
        buffer_append(&records.pending, data, n)
    elif (write_all(fd, records.pending.data, records.pending.used, &done)
            or write_all(fd, data, n, &more)):
        buffer_append(&records.pending, data, n)
        if done + more and file_calls().truncate(fd, size) < 0:
            buffer_consume(&records.pending, done + more)
            log.size += done + more
            log.written += done + more
    else:
        records.pending.used = 0
        records.selected_before = records.selected
        log.size += length
        if log.sequencer.board == NULL:     # else it is a torn write until its comment follows
            log.shared_size[0] = log.size
        log.written = records.logged
        if reserves:
            log.reserved = size + length + AHEAD_BYTES


def preallocate(int fd, int64_t offset=0, int64_t length=AHEAD_BYTES):
    """Reserve disk space for a file. Returns an errno if there is none, and otherwise 0."""
    problem = reserve_space(fd, offset, length)
    return problem if problem in (ENOSPC, EDQUOT, EIO) else 0


def release_preallocated(int fd):
    """Free the space that is reserved past the end of a file, if possible."""
    file_calls().truncate(fd, os.fstat(fd).st_size)


cdef int reserve_space(int fd, int64_t offset, int64_t length) except -1:
    """0 or an errno. A fallocate(2) that fails takes all free space, so that is checked first."""
    file = os.fstat(fd)
    allocated = max(file.st_size, file.st_blocks * STAT_BLOCK_BYTES)
    if offset + length - allocated > max(free_bytes(fd) - SPARE_BYTES, 0):
        return ENOSPC
    return errno if file_calls().reserve(fd, offset, length) < 0 else 0


@cython.final
cdef class Log:
    """The log of a keyspace's changes, from `attach` on."""

    def __cinit__(self, Keyspace keyspace not None, Disk disk not None):
        self.keyspace = keyspace
        self.store = keyspace.store
        self.disk = disk
        self.fd = -1
        self.shared_size = &self.size
        self.records.selected = self.records.selected_before = -1
        memset(&self.consumer, 0, sizeof(self.consumer))
        self.consumer.owner = <void *>self
        self.consumer.wants = LISTEN_RECORDS
        self.consumer.record = on_record

    def __dealloc__(self):
        buffer_free(&self.records.pending)

    def publish_size(self, word):
        """Store the file's size in this 64-bit buffer after every write."""
        cdef Py_buffer view
        PyObject_GetBuffer(word, &view, PyBUF_WRITABLE)
        self.shared_size, self.shared_owner = <int64_t *>view.buf, word
        PyBuffer_Release(&view)

    def sequence_with(self, AofBoard board not None, int index, int shards):
        """Record dependencies on so many shards from here on; 0: write no comments.

        The caller logs a header next, with the returned stamps of the slot map.
        """
        seal(self)
        board.progress(max(shards - 1, 0))      # checks the range
        memset(&self.sequencer, 0, sizeof(self.sequencer))
        self.sequencer.own = board.progress(index)
        self.board = board
        self.sequencer.board = board.memory if shards else NULL
        self.sequencer.shards = shards
        self.sequencer.slot_map, self.sequencer.proposed_map = stamps = board.stamps
        return stamps

    def require_seal(self):
        """Give the pending annotations a sequence number, as if they were a record."""
        self.records.is_unsealed = True

    def record_slot_map(self):
        """Log the slot map's stamps now if they have changed, instead of with the next write."""
        if self.sequencer.board != NULL and has_new_map(&self.sequencer):
            self.records.is_unsealed = True
            seal(self)

    def attach(self):
        """Log what changes from now on."""
        if not self.attached:
            self.attached = True
            effects_attach(self.store, &self.consumer)

    def detach(self):
        """Log nothing more. To be called before the log is given up."""
        if self.attached:
            self.attached = False
            effects_detach(self.store, &self.consumer)

    def switch(self, int fd, int64_t size=0):
        """Go on in another file, whose descriptor is ours now. The old one is synced and closed.

        What was logged before is in the old one, unless writing fails. Under `always` it is on the
        disk, too: later syncs are those of the new one.
        """
        self.settle_output()
        if self.fd >= 0:
            release_preallocated(self.fd)
            self.disk.close_file(self.fd, self._closed)
        self.fd = fd
        self.size = size
        self._reserve()
        if self.records.pending.used and self.records.selected_before >= 0:
            self._select_again()
        self.records.selected = self.records.selected_before = -1

    cdef int _reserve(self) except -1:
        """Have room for what follows, if the file system knows of such a thing."""
        cdef int problem = reserve_space(self.fd, self.size, AHEAD_BYTES)
        if problem == EINTR:
            return 0                    # the next write asks again
        if problem in (ENOSPC, EDQUOT, EIO):
            self.reserved = 0
        else:
            self.reserved = INT64_MAX if problem else self.size + AHEAD_BYTES
            problem = 0
        if problem or self.full:
            self.full = problem != 0
            self.on_room(problem)
        return 0

    def reserve(self, int64_t length):
        """Make sure that so many more bytes fit, besides the usual margin. Returns an errno, or 0.

        The refusal of a very large write does not affect smaller ones.
        """
        cdef int64_t end = self.size + <int64_t>self.records.pending.used + length + AHEAD_BYTES_MIN
        cdef bint preallocates = self.reserved != INT64_MAX
        if self.fd < 0 or (preallocates and end <= self.reserved):
            return 0
        problem = preallocate(self.fd, self.size, end - self.size)
        if preallocates and not problem:
            self.reserved = end
        elif problem and length <= AHEAD_BYTES - AHEAD_BYTES_MIN:
            self._reserve()             # reports that the disk is full
        return problem

    cdef int _select_again(self) except -1:
        """What is pending could not be written to the file that says in which database it is."""
        cdef char select[LINE_BYTES_MAX]
        cdef Buffer whole
        memset(&whole, 0, sizeof(whole))
        buffer_append(&whole, select, write_select(select, <uint32_t>self.records.selected_before))
        buffer_append(&whole, self.records.pending.data, self.records.pending.used)
        buffer_free(&self.records.pending)
        self.records.pending = whole
        return 0

    def _closed(self, int problem):
        if problem:
            self.on_sync_problem(problem)

    def annotate(self, bytes line not None):
        """Add a line that is no command: "#", without its end."""
        if not line.startswith(b"#") or len(line) + 2 >= ANNOTATION_BYTES_MAX or b"\n" in line:
            raise ValueError("not an annotation")
        buffer_append(&self.records.pending, PyBytes_AS_STRING(line), PyBytes_GET_SIZE(line))
        buffer_append(&self.records.pending, b"\r\n", 2)
        self.records.logged += PyBytes_GET_SIZE(line) + 2

    def stamp(self, int64_t second):
        """Say what time it is, with aof-timestamp-enabled: all shards the same, at a cut.

        Each file begins with that, also if the last one had records of the same second.
        """
        if self.records.timestamps and second >= self.records.stamped:
            self.records.stamped = second
            self.annotate(b"#TS:%d" % second)

    @property
    def logged(self):
        """The position of the last record's end."""
        return self.records.logged

    @property
    def timestamps(self):
        """aof-timestamp-enabled"""
        return self.records.timestamps

    @timestamps.setter
    def timestamps(self, bint on):
        self.records.timestamps = on

    @property
    def file_size(self):
        """Of the file under way, as far as it is written."""
        return self.size

    @property
    def buffered(self):
        """Bytes that are logged and not written."""
        return self.records.pending.used

    @property
    def syncing_seconds(self):
        """How long the sync under way has taken so far; 0: there is none."""
        return (clock_ns(CLOCK_MONOTONIC) - self.sync_begun_ns) / 1e9 if self.syncing else 0.0

    @property
    def is_awaited(self):
        """Whether an answer waits for a sync that has yet to end."""
        return self.synced < self.awaited

    # -- writing and syncing

    cdef int write(self) except -1:
        """Write what is pending, if that is possible."""
        cdef size_t done
        cdef int problem
        cdef int64_t begun = 0
        if self.records.pending.used == 0 or self.fd < 0:
            return 0
        if unlikely(self.slow_ns):
            begun = clock_ns(CLOCK_MONOTONIC)
        if unlikely(self.pause_us):
            usleep(self.pause_us)
        seal(self)
        problem = write_all(self.fd, self.records.pending.data, self.records.pending.used, &done)
        if unlikely(self.slow_ns):
            self._tell_slow("aof-write", begun)
            self._tell_slow("aof-write-pending-fsync" if self.syncing else "aof-write-alone", begun)
        if unlikely(problem):
            return self._write_failed(problem, done)
        self.size += done
        self.shared_size[0] = self.size
        self.records.pending.used = 0
        self.written = self.records.logged
        if self.sequencer.board != NULL:
            self.written_sequence = self.sequencer.own.assigned
            if not self.always:
                publish(self, self.written_sequence, False)
        self.records.selected_before = self.records.selected
        if self.records.pending.size > KEEP_BYTES:
            buffer_free(&self.records.pending)
        if unlikely(self.failing):
            self.failing = False
            self.on_problem(0)
        if unlikely(self.size > self.reserved - AHEAD_BYTES_MIN):
            self._reserve()
        return 0

    cdef int _tell_slow(self, str event, int64_t begun) except -1:
        cdef int64_t elapsed = clock_ns(CLOCK_MONOTONIC) - begun
        if self.slow_ns and elapsed >= self.slow_ns:
            self.on_slow(event, elapsed // 1_000_000)
        return 0

    cdef int _write_failed(self, int problem, size_t done) except -1:
        """Half a command must not stay in the file."""
        self.reserved = 0
        if done and file_calls().truncate(self.fd, self.size) < 0:
            # It stays then, and only the rest is written by and by.
            self.size += done
            self.written += done
            self.records.pending.used -= done
            memmove(
                self.records.pending.data, self.records.pending.data + done,
                self.records.pending.used,
            )
        self.failing = True
        self.on_problem(problem)
        return 0

    cdef uint64_t settle(self) except? 0xFFFFFFFFFFFFFFFF:
        if self.records.pending.used:
            self.write()
        if likely(not self.always) or self.synced >= self.written:
            return 0
        if self.syncing == 0:
            if self.sync_ns < SHORT_SYNC_NS and self.fd >= 0:
                self._sync_here()
                if likely(self.synced >= self.written):
                    return 0
            self.start_sync()
        self.awaited = self.written
        return self.written

    def settle_output(self):
        """`settle` for who waits for the sync here and now."""
        if self.records.pending.used:
            self.write()
        if self.always and self.synced < self.written and self.fd >= 0:
            self._sync_here()

    cdef int _sync_here(self) except -1:
        """Sync what is written, and wait for that."""
        cdef int fd = self.fd, problem = 0
        cdef int64_t begun = clock_ns(CLOCK_MONOTONIC)
        with nogil:
            if file_calls().sync(fd) < 0:
                problem = errno
        self._sync_took(begun)
        if problem:
            self.on_sync_problem(problem)
            return 0
        self.synced = self.written
        publish(self, self.written_sequence, True)
        self.on_synced()
        return 0

    cdef int _sync_took(self, int64_t begun) except -1:
        self.sync_ns += (clock_ns(CLOCK_MONOTONIC) - begun - self.sync_ns) // SYNCS_WEIGHED
        return self._tell_slow("aof-fsync-always", begun)

    def flush(self):
        """Write what is pending, without anybody who waits for it; whether nothing is left."""
        self.write()
        if unlikely(self.full):
            self._reserve()
        return self.records.pending.used == 0

    def start_sync(self):
        """Have all that is written on the disk soon."""
        if self.syncing or self.fd < 0 or self.synced >= self.written:
            return
        self.syncing = self.written
        self.syncing_sequence = self.written_sequence
        self.sync_begun_ns = clock_ns(CLOCK_MONOTONIC)
        self.disk.sync(self.fd, self._sync_ended)

    def _sync_ended(self, int problem):
        cdef uint64_t covered = self.syncing
        self.syncing = 0
        if self.always:
            self._sync_took(self.sync_begun_ns)
        if problem:
            self.on_sync_problem(problem)
            return
        if covered > self.synced:
            self.synced = covered
            publish(self, self.syncing_sequence, True)
        if self.always or self.is_awaited:
            self.start_sync()
        self.on_synced()

    def sync_now(self):
        """Write and sync all here and now; whether that has worked."""
        cdef int fd = self.fd, problem = 0
        if fd < 0:
            return True
        self.write()
        with nogil:
            if file_calls().sync(fd) < 0:
                problem = errno
        if problem or self.records.pending.used:
            return False
        self.synced = self.written
        publish(self, self.written_sequence, True)
        return True

    def close(self):
        """Log nothing more, and close the file once it is synced."""
        self.detach()
        self.write()
        # The next file follows a base, which has what could not be written.
        self.records.pending.used = 0
        self.written = self.synced = self.records.logged
        self.full = self.failing = self.records.is_unsealed = False
        self.sequencer.board = NULL
        if self.fd >= 0:
            release_preallocated(self.fd)
            self.disk.close_file(self.fd, self._closed)
            self.fd = -1
