"""The shards' eviction offers; the contract is in eviction_board.pxd."""

cimport cython
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

from actors.ipc.page cimport (
    LINE_BYTES, MEMORY_EVICTS, PROCESS_MEMORY_STATE, SHARDS_MAX, SharedPage, atomic_load,
    page_shard, page_shards,
)

cdef size_t BOARD_BYTES = (<size_t>SHARDS_MAX + 1) * LINE_BYTES


@cython.final
cdef class EvictionBoard:
    def __cinit__(self):
        cdef void *base = mmap(NULL, BOARD_BYTES, PROT_READ | PROT_WRITE,
                               MAP_SHARED | MAP_ANONYMOUS, -1, 0)
        if base == MAP_FAILED:
            raise MemoryError("cannot map shared memory for eviction")
        self.base = <char *>base

    def __dealloc__(self):
        if self.base != NULL:
            munmap(self.base, BOARD_BYTES)

    def evictable_bytes(self, SharedPage page not None):
        """What all shards together have offered. O(shards)"""
        cdef int shard
        total = 0
        for shard in range(page_shards(page)):
            if atomic_load(page_shard(page, shard) + <int>PROCESS_MEMORY_STATE) == MEMORY_EVICTS:
                total += board_offer(self, shard).bytes
        return total

    def withdraw(self, int shard):
        """Stop other shards from leaving eviction to a dead one."""
        if not 0 <= shard < SHARDS_MAX:
            raise IndexError("no such shard")
        board_offer(self, shard).rules = RULES_NONE

    def check(self):
        """Raise AssertionError if an invariant is broken. No shard may be publishing."""
        cdef int shard
        assert sizeof(Offer) <= LINE_BYTES
        for shard in range(<int>SHARDS_MAX):
            assert 0 <= board_offer(self, shard).turnover <= board_offer(self, shard).finish
