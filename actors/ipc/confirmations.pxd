"""Which writes a replica has confirmed, in shared memory, for min-sync-replicas.

    shard        publishes a record to its ring, then adds its size to `written`, then replies
    worker       takes `written` as the *ticket* of a reply, and holds it (sessions/net/held)
    replicator   reads `written`, drains the rings, and stores that number in `confirmed` once a
                 replica has acknowledged the resulting offset (replication/primary/confirmer)

A reply may leave when its ticket is confirmed, the lease has not expired, and the generation has
not changed since its command was sent. A process that may miss writes adds one to `written`.

The stream is *congested* while more than `window` bytes are unconfirmed. Workers then stop reading
from the clients that send much.
"""

from libc.stdint cimport int64_t

cdef extern from * nogil:
    """
    #define CONFIRMATIONS_LOAD(p) __atomic_load_n((p), __ATOMIC_SEQ_CST)
    #define CONFIRMATIONS_SWAP(p, v) __atomic_exchange_n((p), (v), __ATOMIC_SEQ_CST)
    #define CONFIRMATIONS_ADD(p, v) __atomic_add_fetch((p), (v), __ATOMIC_SEQ_CST)
    """
    int64_t word_load "CONFIRMATIONS_LOAD"(const int64_t *at) noexcept
    int64_t word_swap "CONFIRMATIONS_SWAP"(int64_t *at, int64_t value) noexcept
    int64_t word_add "CONFIRMATIONS_ADD"(int64_t *at, int64_t amount) noexcept

cdef enum:
    HOLDERS_MAX = 1024          # workers

cdef struct Words:
    int64_t written
    int64_t is_counting         # since the directive was first set
    int64_t shards_padding[6]
    int64_t confirmed
    int64_t lease_us            # when it expires, by `now_us`
    int64_t generation          # changes when the dataset may have lost writes
    int64_t replicas            # connected ones whose acknowledgements count
    int64_t wants_nudge         # a drain waits for a shard, whose reply a worker sees first
    int64_t window              # 0: no limit
    int64_t replicator_padding[2]
    int64_t is_waiting[HOLDERS_MAX]     # by worker: it needs a wake-up at the next confirmation

cdef class Confirmations:
    cdef Words *words           # owned mapping
    cdef public object clock    # replaces the system's clock in tests; or None

    cpdef int64_t now_us(self) except -1


cdef inline void count_write(Words *words, int64_t size) noexcept nogil:
    if word_load(&words.is_counting):
        word_add(&words.written, size)
