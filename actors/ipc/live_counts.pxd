"""The counts in INFO that must reflect every acknowledged write, in shared memory.

Contract
1. A shard updates its row before any message leaves it (shards/keyspace/census). The supervisor
   clears the row of a dead shard.
2. A worker that acknowledges a commit before the shards have executed it notes that first.
   Readers wait until `is_confirmed`.
"""

from libc.stdint cimport int64_t

from actors.ipc.page cimport SHARDS_MAX, WORKERS_MAX

cdef enum:
    DATABASES_MAX = 64          # with more, scanning them for each message would cost too much

cdef struct DatabaseCounts:
    int64_t keys
    int64_t expiring
    int64_t average_ttl_ms
    int64_t field_ttl_hashes

cdef struct Row:                # of one shard; whole cache lines
    int64_t replies             # grows with each message to a worker or client
    int64_t changes
    int64_t used                # of `databases`; the others are empty
    int64_t padding[5]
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
