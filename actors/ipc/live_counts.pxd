"""The counts in INFO that must reflect every acknowledged write, in shared memory.

Contract
1. A shard updates its row before any message leaves it (shards/keyspace/census). The supervisor
   clears the row of a dead shard.
2. A worker that acknowledges a commit before the shards have executed it notes that first.
   Readers wait until `is_confirmed`.
3. The rows show no half of a transaction if every shard has `settled` up to the latest `written`
   of all rows, or has been sent no round since it last settled. Both are positions
   (actors/ipc/rounds).
"""

from libc.stdint cimport int64_t

from actors.ipc.page cimport SHARDS_MAX, WORKERS_MAX

cdef extern from *:
    """
    #define COUNTS_FENCE() __atomic_thread_fence(__ATOMIC_ACQ_REL)
    """
    void counts_fence "COUNTS_FENCE"() noexcept nogil

cdef enum:
    DATABASES_MAX = 64          # with more, scanning them for each message would cost too much

cdef struct DatabaseCounts:
    int64_t keys
    int64_t expiring
    int64_t average_ttl_ms
    int64_t field_ttl_hashes

cdef struct Record:             # of one database in one shard
    int64_t number
    DatabaseCounts counts

cdef struct Row:                # of one shard; whole cache lines
    int64_t replies             # grows with each message to a worker or client
    int64_t changes
    int64_t used                # of `databases`; the others are empty
    int64_t version             # a sequence lock on `used` and `databases`: odd during an update
    int64_t written             # it has run no part of a transaction since this position
    int64_t settled             # it has completed all writes up to this position
    int64_t used_memory         # as in INFO
    int64_t padding
    DatabaseCounts databases[<int>DATABASES_MAX]

cdef struct Unconfirmed:        # of one worker; a cache line
    int64_t since_ns            # monotonic time of its oldest such commit; 0: it has none
    int64_t padding[7]

cdef struct Layout:
    Row rows[<int>SHARDS_MAX]
    Unconfirmed workers[<int>WORKERS_MAX]

cdef class LiveCounts:
    cdef object mapping
    cdef Layout *shared

    cdef Row *row(self, int shard) except NULL
