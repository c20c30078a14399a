"""Transactions that split by shard in advance. They run without a task or an allocation each.

    MGET, EXISTS, TOUCH     LOCK with the subtransaction -> reply, RELEASE; or see 4
    MSET, DEL, UNLINK       LOCK, PREPARE -> all granted: COMMIT -> reply, RELEASE
    EXEC                    either of these, depending on whether any of its commands writes
    DBSIZE, SCAN, SCRIPT    as MGET: see keyless.pxd
    any of these            one phase (RUN_AT_ONCE) -> reply; see 5

Invalid commands, and those with a subtransaction over `part_bytes_max`, are left to the host
(router/worker/commands/multi_shard). All others use the main link, because lock requests on the
bulk link would arrive late.

Contract
1. A transaction reserves its place in the client's ring when it begins. Later commands need not
   wait for it, except for replicas (stream_order.pxd): they follow its lock requests on the same
   links.
2. It need not wait for the client's earlier runs either: even parked, they are queued on their
   keys. Pub/sub messages have no keys, so an EXEC that publishes does wait.
3. All its lock requests leave in one round, and all shards admit rounds in the same order. It can
   therefore wait in all shards without deadlock
   (docs/internals/decisions/one-order-for-all-shards.md).
4. `orders_all`: there are no shard ports, so every command has a position in the global order.
   Commands that share a key execute by position, so reads need no locks.
5. Writes then commit in one phase. Their subtransactions stay in the journal until all are
   answered, for recovery after a worker crash (router/control/supervisor/fence). The AOF and
   replication cannot tell what depends on a subtransaction that another shard lacks, so with
   either, these writes travel in a bundle (bundler.pxd), which hides them until all are logged.
6. If a shard dies before COMMIT is sent, the client gets LOADING and the locks are released.
   Afterwards the other shards commit and the client is disconnected, as if redis-server had died.
   The dead shard's subtransaction is kept, and its successor redoes it if its AOF lacks it.
7. At most `open_max` transactions are open; further clients wait. `reply_bytes_max` bounds the
   replies to all that read values (MGET, EXEC), estimated from recent replies.
8. `give_up` aborts the transactions that wait for a stuck shard or a long-running script, unless
   a shard may already have executed their writes.
9. Each transaction has a client slot that no session uses. Its runs carry a serial number and the
   phase, so a stray reply is detected.
10. An EXEC with watches always locks, including the watched keys; a shard that only has watches
    gets an empty subtransaction. A shard answers -1 instead of its clock if a watched key has
    changed, and adds the deadline of those with a TTL. COMMIT ends the watches.
11. EXECs that queue for the same keys would each hold them for two round trips. The host batches
    these.
12. All parts run at one time: with locks, that of the last grant. A shard that has TTLs therefore
    only prepares locked reads, and executes them at COMMIT (docs/internals/decisions/one-clock.md).
13. KEYS on a large dataset is a *long read* (shards/execution/batch/long_reads), and so is a query
    of many time series. Long reads have a limit of their own instead of `reply_bytes_max`, so that
    other transactions do not wait.
"""

from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t

from actors.ipc.page cimport SHARDS_MAX
from protocol.envelope cimport CommandHeader, PartHeader
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches
from router.worker.dispatch.bundler cimport Bundler, Labeler
from router.worker.dispatch.journal_queue cimport JournalQueue
from router.worker.dispatch.keyless cimport Planner
from router.worker.dispatch.spreading cimport Spreader
from sessions.buffers.output cimport Output
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport Session

cdef struct SlotUse:            # contention between EXECs on one hash slot
    void *last                  # borrowed: the last Transaction that locked a key here, or NULL
    uint32_t serial             # its serial number at that time
    uint64_t hot_until          # EXECs on the slot are batched until `execs` reaches this

cdef class Coordinator(Labeler):
    cdef Batches batches
    cdef Planner planner                # of keyless commands
    cdef Spreader spreader
    cdef readonly Bundler bundler
    cdef JournalQueue journal_queue
    cdef bytes policies                 # Policy by command id
    cdef list transactions              # by client slot; None for the slots of sessions
    cdef object idle                    # the most recently used idle Transaction, or None
    cdef object waiting                 # deque of sessions that may not begin a transaction yet
    cdef list long_reads                # open Transactions; see 13
    cdef object long_waiting            # deque of sessions that may not begin one yet
    cdef CommandQueue commit, release   # the commands of these phases
    cdef CommandQueue scratch           # the subtransaction being sent
    cdef SlotUse *slot_uses             # owned, by hash slot
    cdef uint64_t execs                 # that were checked for contention
    cdef public uint32_t unbatched      # so many more EXECs stay here even if they are contended
    cdef public uint64_t commands       # cross-shard ones, for INFO; the host adds its own
    cdef readonly uint32_t open         # transactions that are neither complete nor given up
    cdef uint32_t reading               # those of them that read values
    cdef uint64_t reply_bytes           # the expected reply size of each of these
    cdef public uint32_t open_max, part_bytes_max
    cdef public uint64_t reply_bytes_max
    cdef public bint orders_all         # see 4
    cdef public bint orders_events      # writes go to the host, which orders keyspace events
    cdef public bytes eventless         # by command ID: exempt from that (event_order.py)
    cdef public bint logged             # the AOF is on
    cdef public bint replicated         # the server is a primary with replicas, or a replica
    cdef public object debts            # persistence.commit.debts.Debts; None: there is no AOF
    cdef bytes ttl_syntaxes             # see short_ttls.pxd
    cdef int64_t answered_ms[SHARDS_MAX]    # each shard's last message, by `batches.now_ms`
    cdef public object on_sample        # gets the keys of an EXEC; returns the next `until_sample`
    cdef uint32_t until_sample          # EXECs to skip
    cdef public uint64_t incarnation    # actors.boot.coordinator
    cdef uint64_t begun, numbered       # ids and numbers given out, also to the host
    cdef int64_t ended_ns               # when the last transaction was answered

    # Take a command that needs several shards: TAKEN, WAIT, or HOLD if the host must run it.
    cdef int begin(self, Session session, const CommandSpec *spec, const char *raw) except -1
    # The same for an EXEC whose commands each use a single shard, have no keys or can be spread.
    cdef int begin_exec(self, Session session, CommandQueue queue, uint16_t id) except -1
    # Add a single-shard command, or with `header` NULL the session's EXEC, to the open bundle.
    # HOLD: it has to be sent as an ordinary run.
    cdef int follow(self, Session session, const CommandHeader *header, const char *raw) except -1
    # Take a reply chunk for a slot without a session. If it announces a block, return the output
    # for that, and expect `take_block` once the block has arrived.
    cdef Output *take(self, int32_t shard, const PartHeader *chunk, const char *data) except? NULL
    cdef int take_block(self, uint32_t slot, int32_t shard) except -1
    cdef int shard_down(self, int32_t shard) except -1
    # Resume the clients that may begin a transaction now.
    cdef int wake(self) except -1
    # Whether later writes may depend on one that not every shard has executed yet: see 5.
    cdef bint is_volatile(self) noexcept
    # Whether these commands may raise events whose order a client, or a replica's, could observe.
    cdef bint must_order_events(self, const CommandHeader *headers, uint32_t count) noexcept
    cdef uint64_t _next_id(self) noexcept
    cdef uint64_t _next_number(self, uint32_t participants) noexcept
