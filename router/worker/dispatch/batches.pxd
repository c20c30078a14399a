"""What a worker keeps for each shard: whether it is up, the message under construction, what is under way.

Runs of clients (router/worker/dispatch/dispatch) and of transactions (router/worker/dispatch/coordinator) go into the same messages, in the
order in which they are appended.
"""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from actors.ipc.loans cimport Loans
from actors.ipc.page cimport SHARED_BUSY, atomic_load, page_shared
from actors.ipc.pressure_level cimport window_bytes
from persistence.commit.journal cimport Journal
from protocol.buffer cimport Buffer
from protocol.envelope cimport CommandHeader, RunHeader, TransactionHeader
from protocol.resp cimport Limits
from router.worker.dispatch.group_commit cimport GroupCommit
from router.worker.dispatch.pacing cimport Pacer
from router.worker.dispatch.shard_set cimport ShardSet, shard_add
from sessions.core.dispatcher cimport Dispatcher
from sessions.core.session cimport STATE_BARRIER, Session

cdef enum:
    SHARD_WINDOW_BYTES_MIN = 4 << 20

cdef struct ShardState:
    Buffer batch                # the message under construction; a small one may outlast the tick
    uint32_t runs               # in the batch
    uint32_t first              # `order` of the first of them
    uint32_t epoch              # incarnation
    uint32_t messages_in_flight # sent, not yet taken and answered by the shard
    uint32_t bulk_sent          # number of the last bulk message to it
    uint32_t bulk_received
    bint up
    bint has_slots              # otherwise it is being added or removed
    bint coupled                # the batch shares a client with another one, so they form one round
    bint overtakable            # the batch has such a run: see stream_order.pxd
    bint leaves                 # the batch is part of the round being flushed
    bint stuck                  # it does not turn (router/control/supervisor/watchdog)
    bint due                    # its link has to be looked at: a wake-up came, or may have been eaten
    bint bulk_due
    uint64_t bytes_read         # of its messages; it has not been told yet
    uint64_t bytes_in_flight    # of runs not yet complete
    uint64_t durable            # how far its log is on disk, as it has said last
    bint syncs                  # has done so since the answer before
    GroupCommit group
    uint64_t messages           # statistics
    uint64_t commands
    Loans loans                 # for the gaps in `batch`

cdef class Batches(Dispatcher):
    cdef ShardState *shards             # owned, room for SHARDS_MAX
    cdef readonly int32_t shard_count   # how many there are
    cdef ShardSet filled                # those whose batch is not empty
    cdef ShardSet woken                 # those with a link that is due
    cdef ShardSet unreported            # those with `read_bytes_min` to acknowledge
    cdef uint16_t owner[16384]          # slot -> shard
    cdef public dict open_slots         # migrating slot -> its target shard; None: there is none
    cdef public bint strict_order       # pipeline-order strict: one shard after the other
    cdef public uint64_t shard_bytes_max    # of `shard_window`
    cdef public Pacer pacer             # None: only bytes limit what a client has in flight
    cdef uint32_t order                 # of the next run
    cdef bint coupled                   # the batches share a transaction, so all of them form one round
    cdef size_t batched_bytes           # of all runs in the batches
    cdef public Journal journal         # or None: every commit needs a PREPARE
    cdef size_t last_run_size
    cdef list full                      # (session, shard with too much in flight for which it waits)
    # The error for a command that needs a shard with a script that runs for too long, else None.
    cdef bytes busy(self, int32_t shard)
    # The same for who needs others, too: they would wait for one that is stuck, or not up,
    cdef bytes own_absence(self, int32_t shard)
    # and, if he locks keys, for those that a script has which runs in a worker, as it needs several shards itself.
    cdef bytes absence(self, int32_t shard)
    # Append a run; `label` is read if its flags say that it is of a transaction.
    cdef int append(self, int32_t shard, const RunHeader *run, const TransactionHeader *label,
                    const CommandHeader *headers, const char *raw) except -1
    # Give the run that was just appended, without bytes, these. They lie in `memory`, which is
    # freed once they are sent. The batch must have room for a loan.
    cdef void lend(self, int32_t shard, const char *raw, size_t size, char *memory) noexcept
    # Copy the run that was just appended to the journal, which must have room; where it is.
    cdef uint64_t journal_last_run(self, int32_t shard) noexcept
    # Have each EXEC route its commands again, as they were queued under another topology.
    cdef void recheck_queues(self) noexcept
    # Whether the shard has too much in flight. If so, the client waits until it has room.
    cdef bint hold_back(self, Session session, int32_t shard) except -1
    # Add a command that a transaction has run to the stats and the slow log.
    cdef int record(self, Session session, uint16_t id, const char *raw, const char *reply,
                    size_t n, uint64_t nanoseconds) except -1
    # Scan the command at the start of these bytes into `scan`; whether it is complete.
    cdef bint scan_command(self, const Limits *limits, const char *raw, size_t n) noexcept

# Have the next `receive` read a shard's main link, or its bulk link.
cdef inline void mark_due(Batches batches, int32_t shard, bint bulk) noexcept:
    if bulk:
        batches.shards[shard].bulk_due = True
    else:
        batches.shards[shard].due = True
    shard_add(&batches.woken, shard)

# With more request bytes in flight to one shard, its clients wait.
cdef inline uint64_t shard_window(Batches batches) noexcept:
    return min(max(window_bytes(batches.level), <size_t>SHARD_WINDOW_BYTES_MIN),
               batches.shard_bytes_max)

# Whether scripts run for too long somewhere.
cdef inline bint some_are_busy(Batches batches) noexcept:
    return batches.page is not None and atomic_load(page_shared(batches.page, SHARED_BUSY)) > 0

# Start a run's header with the client's identity and settings.
cdef inline void describe_client(RunHeader *run, Session session) noexcept:
    memset(run, 0, sizeof(RunHeader))
    run.client_id = session.id
    run.tracks = session.tracks
    run.user = session.permissions.number
    run.database = <uint16_t>session.database
    run.resp = <uint8_t>session.resp

# Mark the run just appended as one of several that share a time: see envelope.parts_left.
cdef inline void share_time(Batches batches, int32_t shard, uint32_t parts_left) noexcept:
    cdef ShardState *state = &batches.shards[shard]
    (<RunHeader *>(state.batch.data + state.batch.used - batches.last_run_size)).bulk = parts_left

# Stop a client until all its requests are answered.
cdef inline void await_replies(Session session) noexcept:
    session.waits_for_barrier = True
    session.state |= STATE_BARRIER
