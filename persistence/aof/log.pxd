"""The append-only log of one shard: a consumer of its effects that writes their records to a file.

    record          -> `pending`: its bytes as redis-server has them in its file, SELECT included
    settle          -> written: before anything leaves the shard that was said after the records
    sync            -> on the disk: each second, or (`always`) before that leaves

Positions count the bytes logged in this incarnation of the shard, over all its files.

Contract
1. Nobody hears of a change before `settle`: the executor asks it before each message, the shard's
   port before it writes to a client. So a process that is killed loses nothing that was answered.
   It returns the position that has to be synced before the message may leave; 0: none.
2. Under `always` one sync covers all that was written before it began, and the next one begins when
   it has ended (group commit). `on_synced()` tells that `synced` has grown. A fast disk is waited
   for, as a thread would take longer to tell; on a slow one the shard goes on meanwhile. Whoever
   was given a position gets its sync, also when `always` has been switched off by then.
3. Room for what follows is reserved on the disk. When there is none left `on_room(errno)` is told
   while what has run already can still be written, and with 0 once there is room again. So a disk
   that fills up costs nothing that was answered.
4. A write that fails all the same leaves its bytes in `pending`, to be tried again, and nothing of
   them in the file; `on_problem(errno)` hears of it, and with 0 of the first that succeeds again. A
   sync that fails is told to `on_sync_problem(errno)`: what the file lacks now nobody knows.
   All this is told in the middle of `settle`, too, while an answer is being sent: whoever hears of
   it must execute no command before he has returned.
5. A record of a transaction over several shards is that shard's part of it, and complete in itself:
   it is there as a whole or not at all, and can be taken out without a change to anything else.
6. With several shards, each write ends with a comment (persistence/aof/sequencer). Its number is
   published before `settle` lets a message leave: after the write, or under `always` after the
   sync, so that an acknowledged write never depends on one that may still be lost.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.aof_board cimport AofBoard
from persistence.aof.sequencer cimport Sequencer
from persistence.files.disk cimport Disk
from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.lane.effects cimport Consumer

cdef enum:
    ANNOTATION_BYTES_MAX = 1024         # a longer line is no annotation for redis-server
    # The lowest bits of a transaction's number say how many shards have a part of it.
    PARTICIPANT_BITS = 12
    PARTICIPANTS_MAX = (1 << 12) - 1

cdef struct Records:                    # what records become, until it is written
    Buffer pending                      # logged and not written
    bint timestamps                     # aof-timestamp-enabled
    int64_t stamped                     # second of the last timestamp
    int64_t selected                    # database, by the end of what is logged; -1: unknown
    int64_t selected_before             # the same where `pending` begins
    uint64_t logged                     # position
    bint is_unsealed                    # something is logged that no closing comment covers yet

cdef class Log:
    cdef Consumer consumer
    cdef Records records
    cdef Sequencer sequencer
    cdef AofBoard board                 # keeps the sequencer's memory alive
    cdef uint64_t written_sequence      # the sequence numbers at `written` and `syncing`
    cdef uint64_t syncing_sequence
    cdef Keyspace keyspace              # keeps the store alive
    cdef Store *store
    cdef Disk disk
    cdef bint attached
    cdef int fd                         # owned; -1: none
    cdef int64_t size                   # of the file, as far as it is written
    cdef int64_t *shared_size           # a copy of it; see `publish_size`
    cdef object shared_owner
    cdef int64_t reserved               # up to there it has room on the disk
    cdef bint full                      # there was none for more
    cdef readonly uint64_t written      # positions
    cdef readonly uint64_t synced
    cdef uint64_t syncing               # what the sync under way will have covered; 0: none is
    cdef uint64_t awaited               # the last position that `settle` has given
    cdef int64_t sync_begun_ns          # when that began
    cdef int64_t sync_ns                # how long one takes, by the last ones
    cdef readonly bint failing          # the last write has failed
    cdef public bint always             # appendfsync always
    cdef public unsigned int pause_us   # before each write (DEBUG AOF-FLUSH-SLEEP)
    cdef public int64_t slow_ns         # a write or sync of `always` that takes so long is told
    cdef public object on_slow          # (event, milliseconds), as LATENCY names them
    cdef public object on_synced
    cdef public object on_room
    cdef public object on_problem
    cdef public object on_sync_problem

    cdef int write(self) except -1
    cdef int _reserve(self) except -1
    cdef int _select_again(self) except -1
    cdef int _tell_slow(self, str event, int64_t begun) except -1
    cdef int _write_failed(self, int problem, size_t done) except -1
    cdef uint64_t settle(self) except? 0xFFFFFFFFFFFFFFFF
    cdef int _sync_here(self) except -1
    cdef int _sync_took(self, int64_t begun) except -1
