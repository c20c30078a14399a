"""maxmemory; the contract is in memory_limit.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from actors.ipc.page cimport (
    MEMORY_COULD_EVICT, MEMORY_EVICTS, MEMORY_FITS, MEMORY_FULL, PROCESS_LIMITED_MEMORY, PROCESS_MEMORY_STATE,
    MemoryState, SharedPage, atomic_load, atomic_store, page_shard, page_shards,
)
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, unlikely
from protocol.slots cimport SLOTS
from shards.keyspace.eviction cimport EVICTED_KEY, EVICTED_LOCKED, Evicted, Evictor
from shards.keyspace.keyspace cimport Keyspace

cdef enum:
    SLACK = 200                 # a two-hundredth above the limit: then who is below its share evicts, too
    KEYS_PER_CLOCK = 16         # evicted between two looks at the clock


cdef uint64_t nothing_tracked = 0


cdef inline uint64_t counted(MemoryLimit limit) noexcept:
    """What the limit is about: data, and what is remembered of clients' caches. O(1)

    But not what a transaction may have to put back (execution/undo): a key that is evicted meanwhile
    is kept there, so no eviction would ever make room.
    """
    cdef uint64_t aside = limit.store.kept.bytes + limit.empty_bytes
    return limit.tracked[0] + (limit.store.used_memory - aside if limit.store.used_memory > aside else 0)


cdef Evicted evict_watched(Evictor evictor, object monitor, int64_t slow_ns) except *:
    """Evict a key, and tell the monitor if that took long."""
    cdef int64_t begun = clock_ns(CLOCK_MONOTONIC)
    cdef Evicted result = evictor.evict_one()
    cdef int64_t elapsed = clock_ns(CLOCK_MONOTONIC) - begun
    if elapsed >= slow_ns:
        monitor.latency.add("eviction-del", elapsed // 1_000_000)
    return result


@cython.final
cdef class MemoryLimit:
    def __cinit__(self, Keyspace keyspace not None):
        self.evictor = Evictor(keyspace)
        self.store = keyspace.store
        self.tracked = &nothing_tracked
        self.budget_ns = 500_000

    cdef void count_also(self, object tracking, const uint64_t *bytes) noexcept:
        """Count what tracking takes, too."""
        self.tracking = tracking
        self.tracked = bytes

    def join(self, SharedPage page not None, int index):
        """Share the limit with the other shards of a server. To be called while the shard is empty."""
        self.page = page
        self.index = index
        self.empty_bytes = self.store.used_memory if index else 0
        self.reserved = atomic_load(page_shard(page, index) + <int>PROCESS_LIMITED_MEMORY)

    def loaded(self):
        """All data are there: nothing has to be kept free for them any more."""
        self.reserved = 0
        self.publish()

    def configure(self, uint64_t maximum, uint32_t slots, bytes policy, uint32_t samples, int tenacity):
        """Apply maxmemory and the directives beside it; `slots` is how many are this shard's."""
        self.maximum = maximum
        self.share = <uint64_t>(<double>maximum * slots / SLOTS)
        self.evictor.configure(policy, samples)
        # Up to 10 linear, up to half a millisecond; then 15 % more for each step (evict.c).
        if tenacity >= 100:
            self.budget_ns = -1
        elif tenacity <= 10:
            self.budget_ns = 50_000 * tenacity
        else:
            self.budget_ns = <int64_t>(500_000 * 1.15 ** (tenacity - 10))
        self.nothing = False
        self.unfinished = False
        self.refresh()
        self.publish()

    cdef void refresh(self) noexcept:
        """See what the other shards use. O(shards)"""
        cdef int i
        cdef const int64_t *line
        cdef int64_t state
        if self.page is None:
            return
        self.others = 0
        self.others_evict = self.others_could = False
        for i in range(page_shards(self.page)):
            if i == self.index:
                continue
            line = page_shard(self.page, i)
            self.others += <uint64_t>atomic_load(line + <int>PROCESS_LIMITED_MEMORY)
            state = atomic_load(line + <int>PROCESS_MEMORY_STATE)
            self.others_evict |= state == MEMORY_EVICTS
            self.others_could |= state == MEMORY_EVICTS or state == MEMORY_COULD_EVICT

    cdef MemoryState _state(self) noexcept:
        if not self.nothing and self.evictor.has_keys():
            return MEMORY_EVICTS if counted(self) > self.share else MEMORY_COULD_EVICT
        if not self.others_could and counted(self) + self.others > self.maximum:
            return MEMORY_FULL
        return MEMORY_FITS

    cpdef void publish(self) noexcept:
        """Let the other processes know what this shard uses, before its replies do. O(databases)"""
        cdef int64_t *line
        if self.page is None:
            return
        line = page_shard(self.page, self.index)
        atomic_store(line + <int>PROCESS_LIMITED_MEMORY, max(<int64_t>counted(self), self.reserved))
        atomic_store(line + <int>PROCESS_MEMORY_STATE, self._state())

    cdef bint make_room(self) except -1:
        """Whether a command that needs memory may run: it is within the limit, or about to be.

        To be called before a command, not inside. O(keys evicted)
        """
        if likely(counted(self) + self.others <= self.maximum):
            if unlikely(self.above_since):
                self.above_ns += clock_ns(CLOCK_MONOTONIC) - self.above_since
                self.above_since = 0
            self.nothing = False
            self.unfinished = False
            return True
        return self._evict()

    cdef bint _evict(self) except -1:
        cdef uint64_t slack = self.maximum // SLACK
        cdef int64_t slow_ns = self.store.slow_ns if self.monitor is not None else 0
        cdef int64_t started = 0, now = 0
        cdef uint32_t evicted = 0
        cdef Evicted result = EVICTED_KEY
        if self.others_evict and counted(self) <= self.share:
            if counted(self) + self.others <= self.maximum + slack:
                return True
        self.unfinished = False
        if unlikely(slow_ns):
            started = clock_ns(CLOCK_MONOTONIC)
        while counted(self) + self.others > self.maximum:
            result = evict_watched(self.evictor, self.monitor, slow_ns) if unlikely(slow_ns) else self.evictor.evict_one()
            if result != EVICTED_KEY:
                break
            evicted += 1
            # The clock costs as much as some keys do, so it is first looked at after these.
            if evicted % KEYS_PER_CLOCK == 0 and self.budget_ns >= 0:
                now = clock_ns(CLOCK_MONOTONIC)
                if started == 0:
                    started = now
                elif now - started > self.budget_ns:
                    self.unfinished = True
                    break
        if result == EVICTED_LOCKED:
            self.unfinished = True
        if unlikely(slow_ns):
            now = clock_ns(CLOCK_MONOTONIC)
            if now - started >= slow_ns:
                self.monitor.latency.add("eviction-cycle", (now - started) // 1_000_000)
        self.nothing = not self.unfinished and result != EVICTED_KEY
        if likely(not self.nothing and not self.unfinished):
            if unlikely(self.above_since):
                self.above_ns += clock_ns(CLOCK_MONOTONIC) - self.above_since
                self.above_since = 0
            return True
        if self.above_since == 0:
            self.above_since = started if started else clock_ns(CLOCK_MONOTONIC)
        # Without anything to evict here, there is room only if another shard makes it.
        return self.unfinished or self.others_evict or (
            self.others_could and counted(self) + self.others <= self.maximum + 2 * slack)

    def keep(self):
        """Evict what is above the limit, outside of commands; whether there is more to do."""
        if self.maximum == 0:
            return False
        self.refresh()
        self.make_room()
        self.publish()
        return bool(self.unfinished)

    def above_now_ns(self):
        """For how long memory has been above the limit now; 0: it is not."""
        return clock_ns(CLOCK_MONOTONIC) - self.above_since if self.above_since else 0

    def reset_statistics(self):
        self.above_ns = 0
        self.evictor.reset_statistics()
