"""The file that a snapshot goes to: a thread of its own compresses, sums up and writes it.

    file = SnapshotFile(path, checked, flushes)
    file.give(&text, ending)        the text is taken over, and another one begun
    file.give(&text, AT_END)        the last one: the checksum follows, and all is synced
    file.close()                    that has happened, or `raise_if_failed` says why not

Contract
1. What is in the file is what `pack` makes of the pieces one by one, in their order.
2. After a problem nothing more is written, and what is given is dropped.
3. Who gives much looks at `waiting`, the bytes that are not in the file yet.
4. The thread is of low priority, and may be kept from running for long at any point. So its owner
   never waits for its mutex, and it allocates and frees hardly any memory: that takes malloc's.
5. For a full sync the pieces go to a socket instead, each after a `PieceHeader`. The first one is
   the head of the RDB. There is no end marker or checksum, and `wait_below` never waits: it fails
   the snapshot if more than `backlog_max` bytes are waiting. The largest piece does not count, so
   that a value without parts can be of any size.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.system.thread cimport Work, WorkThread
from persistence.rdb.encode cimport Gain, MarkedBuffer
from protocol.buffer cimport Buffer

cdef enum:
    SPARE_MAX = 64              # pieces whose memory is used again: new memory costs page faults

cdef enum Ending:               # where a piece ends
    INSIDE_VALUE = 0
    AFTER_VALUE = 1             # on a socket, the next piece selects its database again
    AFTER_HEAD = 2
    AT_END = 3

cdef struct PieceHeader:
    uint64_t length
    uint64_t ending

cdef struct Packing:            # how far an RDB file is
    bint checked                # rdbchecksum
    uint64_t checksum
    Gain gain
    Buffer out                  # what `pack` has made last

# The bytes that belong into the file: what is marked is compressed. `last`: with the checksum.
cdef void pack(Packing *packing, const MarkedBuffer *text, bint last) noexcept nogil

cdef struct Piece:
    Work work                   # links it in the queue
    MarkedBuffer text           # owned
    Ending ending

cdef struct Writing:            # shared with the thread; its mutex guards what both use
    WorkThread *thread
    int fd
    uint64_t backlog_max        # 0: `fd` is a file
    uint64_t largest            # of the pieces so far
    bint flushes                # the disk gets it bit by bit, not all in the end
    Packing packing             # the thread's
    uint64_t begun              # the thread's: the disk was told to write the file up to there,
    uint64_t flushed            # and has done so up to there
    uint64_t waiting            # bytes
    uint64_t written
    int64_t worked_ns           # the thread's: its processor time
    int64_t due_ns              # the thread's: when its rest ends, monotonic
    bint gentle                 # the thread rests between two pieces
    int problem                 # an errno; 0: none
    bint in_sync                # it came from syncing
    Work *spare                 # owned: pieces to be used again
    int spares

cdef class SnapshotFile:
    cdef Writing *writing
    cdef readonly object path

    # Except for the head and the end, a text may be left to be given with what follows it.
    cdef void give(self, MarkedBuffer *text, Ending ending) noexcept
    # Return when no more than so many bytes wait. Nobody else in this process goes on meanwhile.
    cdef void wait_below(self, uint64_t bytes) noexcept
