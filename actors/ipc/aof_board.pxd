"""How far each shard's AOF is written and fsynced, in memory that all processes share.

Shards copy these numbers into the comment that ends each AOF write (persistence/aof/sequencer).
The numbers outlive a crash of their shard.

A slot map's *stamp* is a version in the upper 32 bits and the map's checksum in the lower ones.
Versions start again with each run of the router, and are compared only within one AOF generation.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.page cimport SHARDS_MAX

cdef extern from *:
    """
    #define AOF_BOARD_LOAD(p) __atomic_load_n((p), __ATOMIC_ACQUIRE)
    #define AOF_BOARD_STORE(p, v) __atomic_store_n((p), (v), __ATOMIC_RELEASE)
    """
    uint64_t load_acquire "AOF_BOARD_LOAD"(const uint64_t *at) noexcept nogil
    void store_release "AOF_BOARD_STORE"(uint64_t *at, uint64_t value) noexcept nogil

cdef struct LogProgress:        # sequence numbers of one shard's writes; a cache line
    uint64_t assigned           # the last one given to a write
    uint64_t published          # the last one whose effects a client may have seen
    uint64_t synced
    uint64_t synced_by_peer     # another shard has fsynced the file this far
    int64_t sync_due_ms         # monotonic: when the next fsync should begin
    char padding[24]

cdef struct BoardMemory:
    uint64_t slot_map           # the stamp of the map in force; 0: unknown
    uint64_t proposed_map       # of the last one that the router was about to commit
    char padding[48]
    LogProgress logs[SHARDS_MAX]

cdef class AofBoard:
    cdef BoardMemory *memory    # owned mapping

    cdef LogProgress *progress(self, int shard) except NULL
