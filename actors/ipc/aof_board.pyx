"""See aof_board.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

from actors.ipc.page cimport SHARDS_MAX

CHECKSUM_MASK = 0xFFFF_FFFF


cdef uint64_t next_stamp(BoardMemory *memory, uint32_t checksum) noexcept:
    return (max(memory.slot_map, memory.proposed_map) >> 32) + 1 << 32 | checksum


@cython.final
cdef class AofBoard:
    """Created before the first fork. All methods but `overdue` are O(1)."""

    def __cinit__(self):
        cdef void *mapping = mmap(NULL, sizeof(BoardMemory), PROT_READ | PROT_WRITE,
                                  MAP_SHARED | MAP_ANONYMOUS, -1, 0)
        if mapping == MAP_FAILED:
            raise MemoryError("cannot map shared memory for the AOF positions")
        self.memory = <BoardMemory *>mapping

    def __dealloc__(self):
        if self.memory != NULL:
            munmap(self.memory, sizeof(BoardMemory))

    cdef LogProgress *progress(self, int shard) except NULL:
        if not 0 <= shard < <int>SHARDS_MAX:
            raise IndexError("no such shard")
        return &self.memory.logs[shard]

    def assigned(self, int shard):
        return load_acquire(&self.progress(shard).assigned)

    def published(self, int shard):
        return load_acquire(&self.progress(shard).published)

    def synced(self, int shard):
        return load_acquire(&self.progress(shard).synced)

    def resume(self, int shard, uint64_t sequence):
        """The shard's AOF is durable up to this number, and continues from there."""
        cdef LogProgress *progress = self.progress(shard)
        progress.assigned = progress.synced_by_peer = sequence
        store_release(&progress.published, sequence)
        store_release(&progress.synced, sequence)

    def set_sync_due(self, int shard, int64_t due_ms):
        self.progress(shard).sync_due_ms = due_ms

    def overdue(self, int shards, int64_t before_ms):
        """The shards with unsynced writes whose fsync was due before this time. O(shards)"""
        cdef LogProgress *log
        found = []
        for shard in range(shards):
            log = self.progress(shard)
            if log.sync_due_ms < before_ms and log.published > max(log.synced, log.synced_by_peer):
                found.append(shard)
        return found

    def set_synced_by_peer(self, int shard, uint64_t sequence):
        self.progress(shard).synced_by_peer = sequence

    @property
    def stamps(self):
        """Of the slot map in force, and of the proposed one."""
        proposed = load_acquire(&self.memory.proposed_map)
        return load_acquire(&self.memory.slot_map), proposed

    def set_slot_map(self, uint32_t checksum):
        """This map is on disk and in force. It supersedes any proposal."""
        store_release(&self.memory.slot_map, next_stamp(self.memory, checksum))

    def propose_slot_map(self, uint32_t checksum):
        """The shards hold all keys where this map expects them."""
        store_release(&self.memory.proposed_map, next_stamp(self.memory, checksum))
