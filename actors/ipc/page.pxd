"""The page of counters that all processes of one server share; see page.pyx."""

from libc.stdint cimport int64_t, uint64_t

# A process that loads a value also sees everything that its writer stored before it.
cdef extern from *:
    """
    #include <stdint.h>
    #define PAGE_ADD(p, v) __atomic_add_fetch((p), (v), __ATOMIC_SEQ_CST)
    #define PAGE_ADD_RELAXED(p, v) __atomic_add_fetch((p), (v), __ATOMIC_RELAXED)
    #define PAGE_LOAD(p) __atomic_load_n((p), __ATOMIC_ACQUIRE)
    #define PAGE_STORE(p, v) __atomic_store_n((p), (v), __ATOMIC_RELEASE)
    """
    int64_t atomic_add "PAGE_ADD"(int64_t *at, int64_t amount) noexcept nogil
    int64_t atomic_add_relaxed "PAGE_ADD_RELAXED"(int64_t *at, int64_t amount) noexcept nogil
    int64_t atomic_load "PAGE_LOAD"(const int64_t *at) noexcept nogil
    void atomic_store "PAGE_STORE"(int64_t *at, int64_t value) noexcept nogil

cdef enum:
    LINE_BYTES = 64         # a cache line; each counter with several writers has one for itself
    PROCESS_BYTES = 128     # the figures of one process
    WORKERS_MAX = 1024      # there is room for so many from the start on
    SHARDS_MAX = 1024

# Counters with several writers: a line each, in this order from the start of the page.
cdef enum SharedField:
    SHARED_CLIENT_ID = 0
    SHARED_SLOW = 1
    SHARED_BUSY = 2             # scripts that have run for longer than busy-reply-threshold
    SHARED_WORKERS = 3          # how many there are; only the supervisor changes it
    SHARED_SHARDS = 4
    SHARED_CLUSTER_LEASE = 5    # monotonic ms until which this cluster node may serve keys
    SHARED_FIELDS = 6

# Figures of one process, which only that process writes (the supervisor clears them when it is
# dead).
cdef enum ProcessField:
    PROCESS_USED_MEMORY = 0     # bytes, allocator's usable sizes
    PROCESS_COMMANDS = 1        # commands processed
    PROCESS_CONNECTIONS = 2     # clients connected now
    PROCESS_INPUT_BYTES = 3     # read from clients
    PROCESS_OUTPUT_BYTES = 4    # written to clients
    PROCESS_CYCLES = 5          # turns of a worker's loop
    PROCESS_CYCLE_US = 6        # how long all of them took, microseconds
    PROCESS_KEYS = 7            # of a shard, in all databases
    PROCESS_MEMORY_STATE = 8    # MemoryState of a shard
    PROCESS_CHANGES = 9         # of a shard, since it started
    PROCESS_CLIENT_BYTES = 10   # what its clients take; kept with maxmemory-clients only
    PROCESS_LARGEST_CLIENT = 11 # and the largest of those that may be evicted
    PROCESS_SCRIPT = 12         # ScriptState of a script that runs for too long; 0: none
    PROCESS_KILL = 13           # the router wants it to end
    PROCESS_LIMITED_MEMORY = 14 # bytes of a shard that count towards maxmemory
    PROCESS_OBSERVERS = 15      # see sessions/push/observers.pxd
    PROCESS_FIELDS = 16

cdef enum ScriptState:          # bits
    SCRIPT_RUNS = 1
    FUNCTION_RUNS = 2
    SCRIPT_HAS_WRITTEN = 4      # it can't be ended any more

cdef enum MemoryState:          # of a shard, with regard to maxmemory
    MEMORY_FITS = 0
    MEMORY_EVICTS = 1           # it has keys to evict; see eviction_board.pxd
    MEMORY_FULL = 2             # all are above the limit, and none has anything to evict

cdef class SharedPage:
    cdef char *base                 # owned mapping, shared with every process forked later
    cdef size_t bytes               # of the mapping: lines of workers stand first, then of shards

    cdef int64_t *line(self, bint is_shard, int index) except NULL


# `worker` and `shard` are not checked here: they are the process's own index.

cdef inline int64_t *page_shared(SharedPage page, SharedField field) noexcept nogil:
    return <int64_t *>(page.base + <size_t>field * LINE_BYTES)

cdef inline int64_t *page_worker(SharedPage page, int worker) noexcept nogil:
    return <int64_t *>(
        page.base + <size_t>SHARED_FIELDS * LINE_BYTES + <size_t>worker * PROCESS_BYTES)

cdef inline int64_t *page_shard(SharedPage page, int shard) noexcept nogil:
    return page_worker(page, <int>WORKERS_MAX + shard)

# How many workers and shards there are now.
cdef inline int page_workers(SharedPage page) noexcept nogil:
    return <int>atomic_load(page_shared(page, SHARED_WORKERS))

cdef inline int page_shards(SharedPage page) noexcept nogil:
    return <int>atomic_load(page_shared(page, SHARED_SHARDS))

# Ids of clients start at 1 and are never given twice.
cdef inline int64_t page_next_client_id(SharedPage page) noexcept nogil:
    return atomic_add(page_shared(page, SHARED_CLIENT_ID), 1)

# Ids of slow log entries start at 0.
cdef inline int64_t page_next_slow_id(SharedPage page) noexcept nogil:
    return atomic_add(page_shared(page, SHARED_SLOW), 1) - 1

# The last serial number reserved for cross-shard transactions. Workers take them in blocks, which
# is rare enough to share a cache line.
cdef inline int64_t *page_serials(SharedPage page) noexcept nogil:
    return page_shared(page, SHARED_SLOW) + 1

# Reserve the `count` serial numbers after the returned one, which is a multiple of `count`.
cdef inline int64_t page_reserve_serials(SharedPage page, int64_t count) noexcept nogil:
    return (atomic_add(page_serials(page), count) - 1) // count * count

# The sum of a field over all processes. O(workers + shards).
cdef inline int64_t page_sum(SharedPage page, ProcessField field) noexcept nogil:
    cdef int i
    cdef int64_t total = 0
    for i in range(page_workers(page)):
        total += atomic_load(page_worker(page, i) + <int>field)
    for i in range(page_shards(page)):
        total += atomic_load(page_shard(page, i) + <int>field)
    return total

# What the largest client of all processes takes that may be evicted. O(workers + shards).
cdef inline int64_t page_largest_client(SharedPage page) noexcept nogil:
    cdef int i
    cdef int64_t largest = 0
    for i in range(page_workers(page)):
        largest = max(largest, atomic_load(page_worker(page, i) + <int>PROCESS_LARGEST_CLIENT))
    for i in range(page_shards(page)):
        largest = max(largest, atomic_load(page_shard(page, i) + <int>PROCESS_LARGEST_CLIENT))
    return largest

# Whether commands that need memory must be refused: all shards together use more than `maximum`
# bytes, and one of them has nothing to evict. O(shards)
cdef inline bint page_memory_full(SharedPage page, uint64_t maximum) noexcept nogil:
    cdef int i
    cdef uint64_t used = 0
    cdef bint full = False
    for i in range(page_shards(page)):
        used += <uint64_t>atomic_load(page_shard(page, i) + <int>PROCESS_LIMITED_MEMORY)
        full |= atomic_load(page_shard(page, i) + <int>PROCESS_MEMORY_STATE) == MEMORY_FULL
    return full and used > maximum

# Count a new connection of a worker, and return how many the server has with it. Two workers
# may both see one too many when both accept the last free place; the limit is never exceeded.
cdef inline int64_t page_connect(SharedPage page, int worker) noexcept nogil:
    atomic_add(page_worker(page, worker) + <int>PROCESS_CONNECTIONS, 1)
    return page_sum(page, PROCESS_CONNECTIONS)

cdef inline void page_disconnect(SharedPage page, int worker) noexcept nogil:
    atomic_add(page_worker(page, worker) + <int>PROCESS_CONNECTIONS, -1)
