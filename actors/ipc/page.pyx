"""One anonymous shared mapping of atomic counters, inherited by fork.

What all processes must agree on at any moment without asking each other: the next client id, how
many clients are connected, how much memory is used. Everything else travels in control messages.

Contract
1. A counter that several processes write has a cache line for itself; the figures of one process
   are together, and only that process writes them. The supervisor clears those of a dead process
   before it starts the successor, so that sums never count the dead.
2. The mapping is made before the first fork and never moves or grows: it has room for WORKERS_MAX
   and SHARDS_MAX from the start on. Pages that nobody uses take no memory. How many of them there
   are is in it, too (`resize`), and sums go over these only.
3. C code uses the inline functions of page.pxd (no Python object, no check of the index).
"""

from libc.stddef cimport size_t
from libc.stdint cimport int64_t
from libc.string cimport memset

cdef extern from "<sys/mman.h>" nogil:
    void *mmap(void *address, size_t length, int protection, int flags, int fd, long offset)
    int munmap(void *address, size_t length)
    const int PROT_READ
    const int PROT_WRITE
    const int MAP_SHARED
    const int MAP_ANONYMOUS
    void *MAP_FAILED

ROOM_FOR_WORKERS = <int>WORKERS_MAX
ROOM_FOR_SHARDS = <int>SHARDS_MAX
FIELDS = {
    "used_memory": <int>PROCESS_USED_MEMORY,
    "commands": <int>PROCESS_COMMANDS,
    "connections": <int>PROCESS_CONNECTIONS,
    "input_bytes": <int>PROCESS_INPUT_BYTES,
    "output_bytes": <int>PROCESS_OUTPUT_BYTES,
    "cycles": <int>PROCESS_CYCLES,
    "cycle_us": <int>PROCESS_CYCLE_US,
    "keys": <int>PROCESS_KEYS,
    "changes": <int>PROCESS_CHANGES,
    "script": <int>PROCESS_SCRIPT,
    "kill": <int>PROCESS_KILL,
    "limited_memory": <int>PROCESS_LIMITED_MEMORY,
}
# A derived figure: used_memory if no string were compressed. It estimates files and copies.
cdef str PLAIN_MEMORY = "plain_memory"


cdef void clear(SharedPage page, int64_t *line) noexcept:
    if line[<int>PROCESS_SCRIPT]:       # it died in the middle of one that ran for too long
        atomic_add(page_shared(page, SHARED_BUSY), -1)
    memset(line, 0, PROCESS_BYTES)


cdef enum:
    BUILD_MASK_WORDS = 32
    WEIGHTS = 256               # of a shard; databases with the same remainder share one
    BYTES_PER_KEY = 4096        # so much memory weighs as much as one more key


cdef inline int64_t *index_builds(SharedPage page) noexcept:
    """After the last shard's figures: for each shard, whether its `build_mask` has a bit set."""
    return page_shard(page, <int>SHARDS_MAX)


cdef inline int64_t *build_mask(SharedPage page, int shard) noexcept:
    return index_builds(page) + <int>SHARDS_MAX + shard * <int>BUILD_MASK_WORDS


cdef inline int64_t *database_weights(SharedPage page, int shard) noexcept:
    """After the last shard's `build_mask`: a weight for each database, and then their sum."""
    return build_mask(page, <int>SHARDS_MAX) + shard * (<int>WEIGHTS + 1)


cdef inline int64_t *compression_savings(SharedPage page) noexcept:
    """After the last shard's `database_weights`: for each shard, what compress-strings saves."""
    return database_weights(page, <int>SHARDS_MAX)


cdef inline int64_t *stopped_scripts(SharedPage page) noexcept:
    """Rarely written, so it shares a cache line."""
    return page_shared(page, SHARED_BUSY) + 1


cdef class SharedPage:
    """Counters that every process forked after its making sees."""

    def __cinit__(self, int workers, int shards):
        self.base = NULL
        self.bytes = (<size_t>SHARED_FIELDS * LINE_BYTES
                      + <size_t>(<int>WORKERS_MAX + <int>SHARDS_MAX) * PROCESS_BYTES
                      + <size_t>SHARDS_MAX * (1 + <int>BUILD_MASK_WORDS) * sizeof(int64_t)
                      + <size_t>SHARDS_MAX * (<int>WEIGHTS + 2) * sizeof(int64_t))
        cdef void *base = mmap(NULL, self.bytes, PROT_READ | PROT_WRITE,
                               MAP_SHARED | MAP_ANONYMOUS, -1, 0)
        if base == MAP_FAILED:
            raise MemoryError("cannot map shared memory for the counters")
        self.base = <char *>base
        self.resize(workers, shards)

    def __dealloc__(self):
        if self.base != NULL:
            munmap(self.base, self.bytes)

    @property
    def workers(self):
        """How many workers there are now."""
        return page_workers(self)

    @property
    def shards(self):
        """How many shards there are now."""
        return page_shards(self)

    def set_cluster_lease(self, int64_t deadline_ms):
        """Let this cluster node serve keys until a CLOCK_MONOTONIC time. 0 revokes the lease."""
        atomic_store(page_shared(self, SHARED_CLUSTER_LEASE), deadline_ms)

    def resize(self, int workers, int shards):
        """So many workers and shards there are from now on; for the supervisor. O(1)"""
        if not (0 <= workers <= <int>WORKERS_MAX and 0 <= shards <= <int>SHARDS_MAX):
            raise ValueError(f"at most {<int>WORKERS_MAX} workers and {<int>SHARDS_MAX} shards, "
                             f"not {workers} and {shards}")
        atomic_store(page_shared(self, SHARED_WORKERS), workers)
        atomic_store(page_shared(self, SHARED_SHARDS), shards)

    cdef int64_t *line(self, bint is_shard, int index) except NULL:
        if not is_shard and index == <int>WORKERS_MAX - 1:     # the replicator's: in no sum
            return page_worker(self, index)
        if index < 0 or index >= (page_shards(self) if is_shard else page_workers(self)):
            raise IndexError("no such process")
        return page_shard(self, index) if is_shard else page_worker(self, index)

    def next_client_id(self):
        """A client id that no other call in any process returns. O(1)."""
        return page_next_client_id(self)

    def next_slow_id(self):
        """An id for the slow log that no other call in any process returns. O(1)."""
        return page_next_slow_id(self)

    @property
    def stopped_scripts(self):
        """How many scripts were stopped and rolled back."""
        return atomic_load(stopped_scripts(self))

    @stopped_scripts.setter
    def stopped_scripts(self, int64_t count):
        atomic_store(stopped_scripts(self), count)

    def count_stopped_script(self):
        atomic_add(stopped_scripts(self), 1)

    def skip_serials(self, int64_t used):
        """Give out only transaction serial numbers above `used` from now on. O(1)."""
        atomic_add(page_serials(self), max(0, used - atomic_load(page_serials(self))))

    def connect(self, int worker):
        """Count a new connection of a worker; how many the server has with it. O(processes)."""
        self.line(False, worker)
        return page_connect(self, worker)

    def disconnect(self, int worker):
        """Count a connection of a worker out. O(1)."""
        self.line(False, worker)
        page_disconnect(self, worker)

    def worker_connections(self):
        """The number of connections of each worker. O(workers)."""
        cdef int index
        return [
            atomic_load(page_worker(self, index) + <int>PROCESS_CONNECTIONS)
            for index in range(page_workers(self))
        ]

    def connect_shard(self, int shard):
        """Count a new connection to a shard's own port, as `connect` does. O(processes)."""
        self.line(True, shard)
        return page_connect(self, <int>WORKERS_MAX + shard)

    def disconnect_shard(self, int shard):
        """Count a connection of a shard out. O(1)."""
        self.line(True, shard)
        page_disconnect(self, <int>WORKERS_MAX + shard)

    def worker(self, int index, str field):
        """A figure of a worker; see FIELDS. O(1)."""
        cdef int at = FIELDS[field]
        return atomic_load(self.line(False, index) + at)

    def shard(self, int index, str field):
        """A figure of a shard; see FIELDS and PLAIN_MEMORY. O(1)."""
        if field == PLAIN_MEMORY:
            return self.shard(index, "used_memory") + atomic_load(compression_savings(self) + index)
        cdef int at = FIELDS[field]
        return atomic_load(self.line(True, index) + at)

    def set_worker(self, int index, str field, int64_t value):
        """Publish a figure of a worker. O(1)."""
        cdef int at = FIELDS[field]
        atomic_store(self.line(False, index) + at, value)

    def set_shard(self, int index, str field, int64_t value):
        """Publish a figure of a shard. O(1)."""
        cdef int at = FIELDS[field]
        atomic_store(self.line(True, index) + at, value)

    def total(self, str field):
        """The sum of a figure over all processes. O(processes)."""
        if field == PLAIN_MEMORY:
            return self.total("used_memory") + self.compression_saving()
        cdef int at = FIELDS[field]
        return page_sum(self, <ProcessField>at)

    def set_compression_saving(self, int index, int64_t saved):
        """Publish the bytes that compressed strings save a shard. O(1)."""
        self.line(True, index)      # checks the index
        atomic_store(compression_savings(self) + index, saved)

    def compression_saving(self):
        """The bytes that compressed strings save all shards. O(shards)."""
        cdef int i
        return sum([atomic_load(compression_savings(self) + i) for i in range(page_shards(self))])

    def set_database_sizes(self, int index, sizes):
        """Publish (database, keys, bytes) for each of a shard's databases that has keys."""
        self.line(True, index)      # checks the index
        cdef int64_t weights[<int>WEIGHTS + 1]
        cdef int64_t keys, used, weight
        cdef unsigned int database
        cdef int at
        memset(weights, 0, sizeof(weights))
        for database, keys, used in sizes:
            weight = keys + used // <int>BYTES_PER_KEY
            weights[database % <int>WEIGHTS] += weight
            weights[<int>WEIGHTS] += weight
        for at in range(<int>WEIGHTS + 1):
            atomic_store(database_weights(self, index) + at, weights[at])

    def database_weight(self, int database):
        """Estimate the work, in keys, to list or free a database (-1: all of them). O(shards)."""
        cdef int at = <int>WEIGHTS if database < 0 else database % <int>WEIGHTS
        cdef int64_t total = 0
        cdef int i
        for i in range(page_shards(self)):
            total += atomic_load(database_weights(self, i) + at)
        return total

    def set_index_builds(self, int index, mask):
        """Publish which search indexes a shard is building (protocol.modules.index_bits). O(1)."""
        self.line(True, index)      # checks the index
        cdef bytes packed = mask.to_bytes(sizeof(int64_t) * BUILD_MASK_WORDS, "little")
        cdef const int64_t *words = <const int64_t *><const char *>packed
        cdef int word
        for word in range(<int>BUILD_MASK_WORDS):
            atomic_store(build_mask(self, index) + word, words[word])
        atomic_store(index_builds(self) + index, mask != 0)

    def index_builds(self):
        """The union of all shards' masks. O(shards)."""
        cdef int64_t words[<int>BUILD_MASK_WORDS]
        cdef int i, word
        cdef object mask = 0
        for i in range(page_shards(self)):
            if atomic_load(index_builds(self) + i):
                for word in range(<int>BUILD_MASK_WORDS):
                    words[word] = atomic_load(build_mask(self, i) + word)
                mask |= int.from_bytes((<char *>words)[:sizeof(words)], "little")
        return mask

    def clear_worker(self, int index):
        """Forget the figures of a dead worker. O(1)."""
        clear(self, self.line(False, index))

    def clear_shard(self, int index):
        """Forget the figures of a dead shard. O(1)."""
        clear(self, self.line(True, index))
        self.set_index_builds(index, 0)
        self.set_compression_saving(index, 0)
