"""maxmemory; the contract is in memory_limit.pxd."""

from zlib import crc32

from actors.ipc.pressure import CACHE_LIMIT_WORD, PRESSURE, RESTORED_LIMIT_WORD

cimport cython
from libc.math cimport fabs
from libc.stdint cimport UINT64_MAX, int64_t, uint32_t, uint64_t
from libc.stdlib cimport llabs

from actors.ipc.eviction_board cimport (
    RULES_FIRST, RULES_NONE, RULES_STARTING, EvictionBoard, Offer, board_announce, board_offer,
    board_version,
)
from actors.ipc.page cimport (
    MEMORY_EVICTS, MEMORY_FITS, MEMORY_FULL, PROCESS_LIMITED_MEMORY, PROCESS_MEMORY_STATE,
    MemoryState, SharedPage, atomic_load, atomic_store, page_shard, page_shards,
)
from actors.ipc.pressure_level cimport level_in
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, unlikely
from protocol.slots cimport SLOTS
from shards.keyspace.eviction cimport (
    EVICTED_KEY, EVICTED_LOCKED, EVICTED_NONE, EVICTED_OUTRANKED, Evicted, Evictor, is_covered,
)
from shards.keyspace.expiring_bytes cimport ExpiringBytes, expiring_bytes, walk_expiring
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database

cdef enum:
    SLACK = 200                 # an excess below maximum / SLACK is left to lagging shards
    ALLOWANCE = 100             # other shards are trusted with an excess of maximum / ALLOWANCE,
    ALLOWANCE_BYTES = 32 << 20  # or with what clients can write while one is descheduled
    PRECISION = 2048            # the published usages add up to within maximum / PRECISION
    UNREPORTED_BYTES = 8 << 20  # a cut of the cache that missed this much growth is undone
    DECAY = 50                  # the limit to restore loses 1 / DECAY at each tick and each use
    KEYS_PER_CHECK = 16         # evicted between two checks of the clock and the other shards
    WALKED_KEYS_PER_MS = 40     # keys with a TTL that the timer measures: about 0.3 % of a CPU
    WALKED_KEYS_MAX = 4096      # at once
    CHECKED_KEYS_MAX = 1 << 18  # for one allocation that must evict: about 25 ms
    FEW_KEYS = 64               # so many are measured whenever the usage is published

# How far a shard's turnover may run ahead of the others', within and beyond the slack.
cdef double LEAD_MIN = 1.0 / 16
cdef double LEAD_MAX = 1.0 / 4

cdef uint64_t SLOT_INDEX_BYTES = SLOTS * (sizeof(void *) + sizeof(uint32_t))
cdef uint64_t nothing_tracked = 0
cdef int cache_limit_word = CACHE_LIMIT_WORD
cdef int restored_limit_word = RESTORED_LIMIT_WORD


cdef inline int64_t keyspace_bytes(MemoryLimit limit) noexcept:
    """Without the undo records."""
    return <int64_t>(limit.store.used_memory - limit.store.kept.bytes)


cdef inline uint64_t counted(MemoryLimit limit) noexcept:
    """What counts towards the limit: data, search indexes and the tracking table. O(1)"""
    if unlikely(limit.is_replaying):
        return limit.reserved
    cdef int64_t data = keyspace_bytes(limit)
    if unlikely(limit.transit_depth):
        data = min(data, limit.transit_base)
    data -= limit.transit + <int64_t>limit.uncounted
    return <uint64_t>max(data, 0) + limit.tracked[0] + limit.search_bytes


cdef uint64_t duplicate_overhead(MemoryLimit limit) noexcept:
    """What every shard needs regardless of its keys: mainly slot indexes. O(databases)"""
    cdef uint64_t bytes = limit.empty_bytes
    cdef const Database *database
    if limit.index == 0:
        return 0
    for database in limit.store.databases[1:limit.store.database_count]:
        if database != NULL:
            bytes += SLOT_INDEX_BYTES * (1 + (database.expiring != NULL))
    return bytes


cdef inline int64_t excess(MemoryLimit limit) noexcept:
    """Bytes by which the server is above the limit; negative below it."""
    return <int64_t>(counted(limit) + limit.peers.used - limit.maximum)


cdef inline int64_t evictable_excess(MemoryLimit limit) noexcept:
    """Like `excess`, for the lower limit of a cache that is short of memory. It refuses nothing."""
    cdef uint64_t reduced = <uint64_t>limit.level[cache_limit_word]
    if unlikely(reduced):
        reduced = min(max(reduced, <uint64_t>limit.level[restored_limit_word]), limit.maximum)
        return excess(limit) + <int64_t>(limit.maximum - reduced)
    return excess(limit)


cdef inline uint64_t data_bytes(MemoryLimit limit) noexcept:
    return <uint64_t>max(keyspace_bytes(limit), 0)


cdef uint64_t evictable_bytes(MemoryLimit limit) noexcept:
    """An estimate. Search indexes are taken to shrink in proportion to database 0's keys."""
    cdef uint64_t total = data_bytes(limit), keys = total
    if not limit.evictor.evictable_keys():
        return 0
    if limit.evictor.caches != NULL:
        keys = min(limit.evictor.database_bytes(), total)
    if limit.evictor.expiring:
        keys = min(expiring_bytes(&limit.expiring, limit.evictor.evictable_keys(), total), keys)
    if not is_covered(limit.evictor, limit.store.physical[0]):
        return min(keys, counted(limit))
    if keys == total:
        return counted(limit)
    cdef double share = <double>keys / max(total, <uint64_t>1)
    return min(keys + <uint64_t>(limit.search_bytes * share), counted(limit))


cdef void measure_expiring(MemoryLimit limit, uint64_t keys) noexcept:
    """Measure all keys with a TTL now if there are at most `keys`. O(keys)"""
    if limit.evictor.expiring and limit.evictor.evictable_keys() <= keys:
        limit.expiring.is_walking = False
        walk_expiring(&limit.expiring, limit.evictor, data_bytes(limit), <int64_t>keys + 1)


cdef bint finds_expiring(MemoryLimit limit, int64_t wanted) noexcept:
    """Walk until keys with a TTL add up to `wanted` bytes. A complete walk renews the estimate."""
    cdef ExpiringBytes walk
    walk.is_walking = False
    if not limit.evictor.expiring:
        return False
    for _ in range(CHECKED_KEYS_MAX // FEW_KEYS):
        walk_expiring(&walk, limit.evictor, data_bytes(limit), FEW_KEYS)
        if not walk.is_walking:
            limit.expiring = walk
        if <int64_t>walk.found >= wanted:
            return True
        if not walk.is_walking or walk.found_keys >= CHECKED_KEYS_MAX:
            break
    return False


cdef int64_t room_now(MemoryLimit limit) noexcept:
    if limit.transit_depth:         # `excess` omits what the running transaction has allocated
        return -excess(limit) - limit.transit - max(keyspace_bytes(limit) - limit.transit_base, 0)
    return -excess(limit)


cdef void keep_measuring(MemoryLimit limit) noexcept:
    cdef int64_t now = clock_ns(CLOCK_MONOTONIC)
    cdef int64_t keys = (now - limit.walked_ns) // 1_000_000 * <int64_t>WALKED_KEYS_PER_MS
    # Loading and slot moves show only in the size.
    cdef uint64_t changes = ((limit.store.changes + limit.store.expired) << 32) + data_bytes(limit)
    if not (limit.evictor.expiring and keys):
        return
    if not limit.expiring.is_walking:
        if limit.walked_changes == changes:
            return
        limit.walked_changes = changes
    limit.walked_ns = now
    walk_expiring(
        &limit.expiring, limit.evictor, data_bytes(limit), min(keys, <int64_t>WALKED_KEYS_MAX))


cdef inline double finish(MemoryLimit limit, uint64_t keys) noexcept:
    """The turnover after several evictions, so that a few large keys outlast a tie with many."""
    return limit.turnover + <double>KEYS_PER_CHECK / max(keys, <uint64_t>1)


cdef void read_peers(MemoryLimit limit) noexcept:
    """O(shards)"""
    cdef Peers peers = Peers(0, 0, False, 0, 0, 0)
    cdef const int64_t *line
    cdef Offer offer
    cdef uint64_t used, rules
    cdef double leader = 0
    cdef int i
    limit.version = board_version(limit.board)
    for i in range(page_shards(limit.page)):
        if i == limit.index:
            continue
        line = page_shard(limit.page, i)
        used = <uint64_t>atomic_load(line + <int>PROCESS_LIMITED_MEMORY)
        peers.used += used
        rules = <uint64_t>atomic_load(<int64_t *>&board_offer(limit.board, i).rules)
        if rules != RULES_NONE and rules != limit.rules:
            peers.undecided += used
        if atomic_load(line + <int>PROCESS_MEMORY_STATE) != MEMORY_EVICTS:
            continue
        offer = board_offer(limit.board, i)[0]
        if not peers.can_evict or offer.threshold > peers.threshold or (
                offer.threshold == peers.threshold and offer.finish < peers.finish):
            peers.threshold = offer.threshold
            peers.finish = offer.finish
        peers.can_evict = True
        peers.evictable += offer.bytes
        leader = max(leader, offer.turnover)
    limit.peers = peers
    # A shard owes nothing for the time in which it had no keys, or only more valuable ones.
    if limit.sampled_keys and limit.evictor.threshold >= peers.threshold:
        leader -= 2 * LEAD_MAX
    limit.turnover = max(limit.turnover, leader)


cdef bint is_offer_stale(MemoryLimit limit, uint64_t keys) noexcept:
    """Whether many keys have come or gone since the last sample."""
    cdef Offer *offer = board_offer(limit.board, limit.index)
    return (llabs(<int64_t>(keys - limit.sampled_keys)) > <int64_t>(keys // 8)
            or fabs(offer.finish - finish(limit, keys)) > LEAD_MIN / 4)


cdef void renew_offer(MemoryLimit limit, uint64_t keys) noexcept:
    cdef Offer *offer = board_offer(limit.board, limit.index)
    limit.sampled_keys = keys
    limit.missed_bar = 0
    limit.evictor.sample()
    offer.threshold = limit.evictor.threshold
    offer.turnover = limit.turnover
    offer.finish = finish(limit, keys)


cdef void follow_cache_limit(MemoryLimit limit) noexcept:
    """Remember the limit to restore. It falls slowly, since a block may roll back and run again."""
    cdef uint64_t current = <uint64_t>limit.level[cache_limit_word] or limit.maximum
    cdef uint64_t recent = min(limit.recent_cache_limit, limit.maximum)
    if limit.transit < <int64_t>UNREPORTED_BYTES:
        limit.recent_cache_limit = max(current, recent - recent // DECAY)


cdef void restore_cache_limit(MemoryLimit limit) noexcept:
    """Undo the router's cut: it saw a long command's memory but not its keys, and cut too deep."""
    cdef int64_t *restored = <int64_t *>limit.level + restored_limit_word
    atomic_store(restored, max(restored[0], <int64_t>limit.recent_cache_limit))
    # A series of large blocks must not keep undoing a real cut.
    limit.recent_cache_limit -= limit.recent_cache_limit // DECAY


cdef void publish_usage(MemoryLimit limit, bint exact) noexcept:
    """Every write to the page costs each reader a cache miss, so small changes wait for `exact`."""
    cdef int64_t *line = page_shard(limit.page, limit.index)
    limit.uncounted = duplicate_overhead(limit)
    cdef int64_t used = max(<int64_t>counted(limit), limit.reserved)
    cdef int64_t growth = used - atomic_load(line + <int>PROCESS_LIMITED_MEMORY)
    cdef int64_t change = llabs(growth)
    cdef uint64_t keys = 0
    cdef MemoryState state = MEMORY_FITS
    cdef bint offered = False
    cdef int64_t *published_rules = <int64_t *>&board_offer(limit.board, limit.index).rules
    cdef int64_t rules = <int64_t>RULES_STARTING if limit.is_starting else <int64_t>limit.rules
    if unlikely(growth >= <int64_t>UNREPORTED_BYTES):
        restore_cache_limit(limit)
    if limit.maximum and not limit.nothing and not limit.is_loading:
        keys = limit.evictor.evictable_keys()
    if keys:
        state = MEMORY_EVICTS
        offered = exact or is_offer_stale(limit, keys)
        if offered:
            renew_offer(limit, keys)
    else:
        limit.sampled_keys = 0
        if limit.maximum and not limit.peers.can_evict and excess(limit) > 0:
            state = MEMORY_FULL
        # Close to the limit, a few bytes decide whether a write is refused.
        exact |= excess(limit) > -<int64_t>(limit.maximum // SLACK)
    if not exact and change <= <int64_t>(limit.maximum // PRECISION) // page_shards(limit.page):
        change = 0
    if (change or offered or state != atomic_load(line + <int>PROCESS_MEMORY_STATE)
            or rules != published_rules[0]):
        if keys:
            measure_expiring(limit, FEW_KEYS)
            board_offer(limit.board, limit.index).bytes = evictable_bytes(limit)
        atomic_store(line + <int>PROCESS_LIMITED_MEMORY, used)
        atomic_store(line + <int>PROCESS_MEMORY_STATE, state)
        atomic_store(published_rules, rules)    # last, so that readers find the offer with them
        board_announce(limit.board)


cdef inline uint64_t allowance(MemoryLimit limit) noexcept:
    """Well within what the evicting shards hold, because they have writes of their own."""
    cdef uint64_t held = max(limit.peers.evictable, limit.peers.undecided)
    return max(limit.maximum // ALLOWANCE, min(held // 2, <uint64_t>ALLOWANCE_BYTES))


cdef bint has_headroom(MemoryLimit limit) noexcept:
    """Whether this shard may grow while others evict.

    Past the allowance only further growth counts. After a jump past it, as by one large write or a
    lowered limit, the shards share some headroom. Otherwise their next writes would evict hot keys,
    or be refused, before the shard with the best victims could catch up.
    """
    cdef int64_t allowed = <int64_t>allowance(limit)
    cdef int64_t jump = evictable_excess(limit) - allowed
    if jump <= 0:
        limit.ceiling = 0
        return True
    if limit.ceiling == 0:
        limit.ceiling = counted(limit) + <uint64_t>(min(jump, allowed) // page_shards(limit.page))
    return counted(limit) <= limit.ceiling


cdef inline bint may_defer(MemoryLimit limit) noexcept:
    """Whether the excess can be left to other shards."""
    return limit.peers.can_evict and has_headroom(limit)


cdef uint64_t bar_to_reach(MemoryLimit limit, uint64_t keys) noexcept:
    """The lowest score that this shard may evict now."""
    if unlikely(limit.peers.undecided) and not limit.level[0] and has_headroom(limit):
        return UINT64_MAX
    if not may_defer(limit):
        return 0
    cdef bint is_far = evictable_excess(limit) > <int64_t>(limit.maximum // SLACK)
    cdef double lead = LEAD_MAX if is_far else LEAD_MIN
    return limit.peers.threshold + (finish(limit, keys) > limit.peers.finish + lead)


cdef Evicted evict_watched(MemoryLimit limit, uint64_t bar, int64_t slow_ns) except *:
    """Evict a key, and tell the monitor if that took long."""
    cdef int64_t begun = clock_ns(CLOCK_MONOTONIC)
    cdef Evicted result = limit.evictor.evict_one(bar)
    cdef int64_t elapsed = clock_ns(CLOCK_MONOTONIC) - begun
    if elapsed >= slow_ns:
        limit.monitor.latency.add("eviction-del", elapsed // 1_000_000)
    return result


cdef Evicted evict_excess(MemoryLimit limit) except *:
    """Evict until the server fits or time runs out; the result of the last attempt."""
    cdef int64_t slow_ns = limit.store.slow_ns if limit.monitor is not None else 0
    cdef int64_t started = clock_ns(CLOCK_MONOTONIC) if unlikely(slow_ns) else 0
    cdef int64_t now, before
    cdef uint64_t bar, keys = limit.evictor.evictable_keys()
    cdef uint32_t evicted = 0
    cdef Evicted result = EVICTED_KEY
    while evictable_excess(limit) > 0:
        if keys == 0:
            result = EVICTED_NONE
            break
        bar = bar_to_reach(limit, keys)
        if limit.missed_bar and bar >= limit.missed_bar:
            result = EVICTED_OUTRANKED
            break
        before = keyspace_bytes(limit)
        if unlikely(slow_ns):
            result = evict_watched(limit, bar, slow_ns)
        else:
            result = limit.evictor.evict_one(bar)
        limit.transit_base -= before - keyspace_bytes(limit)    # no account is credited with it
        if result != EVICTED_KEY:
            if result == EVICTED_OUTRANKED:
                limit.missed_bar = bar
            break
        limit.turnover += 1.0 / keys
        keys -= 1
        evicted += 1
        if evicted % KEYS_PER_CHECK:
            continue
        limit.publish()         # other shards may be evicting for the same excess
        limit.refresh()
        if limit.budget_ns >= 0:
            now = clock_ns(CLOCK_MONOTONIC)
            if started == 0:
                started = now
            elif now - started > limit.budget_ns:
                limit.unfinished = True
                break
    if unlikely(slow_ns):
        now = clock_ns(CLOCK_MONOTONIC)
        if now - started >= slow_ns:
            limit.monitor.latency.add("eviction-cycle", (now - started) // 1_000_000)
    return result


cdef inline void note_fitting(MemoryLimit limit) noexcept:
    if unlikely(limit.above_since):
        limit.above_ns += clock_ns(CLOCK_MONOTONIC) - limit.above_since
        limit.above_since = 0
    limit.ceiling = 0


@cython.final
cdef class MemoryLimit:
    def __cinit__(self, Keyspace keyspace not None):
        self.evictor = Evictor(keyspace)
        self.store = keyspace.store
        self.tracked = &nothing_tracked
        self.budget_ns = 500_000
        self.pressure = PRESSURE.state
        self.level = level_in(self.pressure)
        self.is_refusing = self.level + 1

    cdef void count_also(self, object tracking, const uint64_t *bytes) noexcept:
        """Count what tracking takes, too."""
        self.tracking = tracking
        self.tracked = bytes

    @property
    def is_first(self):
        """Whether this is the shard that counts the overhead that all shards have."""
        return self.index == 0

    def join(self, SharedPage page not None, EvictionBoard board not None, int index):
        """Share the limit with the other shards. Call it while this shard is empty."""
        self.page = page
        self.board = board
        self.index = index
        self.version = -1
        self.is_loading = True
        self.empty_bytes = self.store.used_memory
        self.uncounted = duplicate_overhead(self)
        self.reserved = atomic_load(page_shard(page, index) + <int>PROCESS_LIMITED_MEMORY)
        self.is_starting = self.reserved == 0

    def begin_replay(self):
        """Count the present usage, or the predecessor's, until the replay ends."""
        self.reserved = max(self.reserved, <int64_t>counted(self))
        self.is_loading = self.is_replaying = True

    def end_replay(self):
        """Count the actual usage again, while the search indexes are still to be built."""
        self.is_replaying = False

    def loaded(self):
        """All data are there: nothing has to be kept free for them any more."""
        self.reserved = 0
        self.is_loading = self.is_replaying = self.is_starting = False
        self._synchronize()

    def configure(self, uint64_t maximum, bytes policy, uint32_t samples, int tenacity,
                  databases=()):
        """Apply maxmemory and the directives beside it; `databases` are cache-databases'."""
        self.maximum = min(maximum, <uint64_t>1 << 62)      # keeps `excess` from overflowing
        self.evictor.configure(policy, samples, databases)
        # The size of the limit changes no offer.
        self.rules = RULES_FIRST + crc32(policy + self.evictor.cache_list, maximum > 0)
        self.expiring.is_walking, self.walked_changes = False, 0    # the databases may differ
        # Up to 10 linear, up to half a millisecond; then 15 % more for each step (evict.c).
        if tenacity >= 100:
            self.budget_ns = -1
        elif tenacity <= 10:
            self.budget_ns = 50_000 * tenacity
        else:
            self.budget_ns = <int64_t>(500_000 * 1.15 ** (tenacity - 10))
        self.nothing = False
        self.unfinished = False
        self.ceiling = 0
        self._synchronize()

    def _synchronize(self):
        """Exchange exact and current stats. The board's version misses dead and removed shards."""
        if self.page is None:
            return
        read_peers(self)
        publish_usage(self, True)

    cdef void refresh(self) noexcept:
        """Read what the other shards have published. O(shards) if they have, else O(1)."""
        if self.page is not None and board_version(self.board) != self.version:
            read_peers(self)

    cpdef void publish(self) noexcept:
        """Let the other processes know what this shard uses, before its replies do. O(databases)"""
        if self.page is not None:
            publish_usage(self, False)

    cdef bint make_room(self) except -1:
        """Whether a command that needs memory may run: it is within the limit, or about to be.

        To be called before a command, not inside. O(keys evicted)
        """
        self.nothing = self.unfinished = False
        self.is_full = self.is_pressed
        if likely(evictable_excess(self) <= 0) or self.maximum == 0:
            note_fitting(self)
            return not self.is_full
        if evictable_excess(self) > <int64_t>(self.maximum // SLACK):
            self.refresh()      # an older reading may count data that has changed shards twice
            if self.level[cache_limit_word]:
                self.publish()  # which may restore that limit
        cdef Evicted result = evict_excess(self)
        if evictable_excess(self) <= 0:
            self.unfinished = False
            note_fitting(self)
            return not self.is_full
        if self.above_since == 0:
            self.above_since = clock_ns(CLOCK_MONOTONIC)
        self.unfinished |= result == EVICTED_LOCKED
        self.nothing = result == EVICTED_NONE
        self.is_full |= self.nothing and excess(self) > 0 and not may_defer(self)
        return not self.is_full

    def evict_ahead(self, uint64_t size):
        """Evict now what `size` more bytes would push out, so that they can reuse its memory.

        Call it before `make_room`. It refuses nothing, and spares half of the evictable keys.
        """
        cdef uint64_t maximum = self.maximum, ceiling = self.ceiling
        cdef int64_t budget_ns = self.budget_ns
        size = min(size, evictable_bytes(self) // 2, maximum // 2)
        if size == 0 or excess(self) > <int64_t>size:    # a lowered limit is reached gradually
            return
        self.publish()          # which may restore the cache limit
        size += evictable_excess(self) - excess(self)
        self.maximum, self.budget_ns = maximum - min(size, maximum - 1), -1
        try:
            evict_excess(self)
        finally:
            self.maximum, self.ceiling, self.budget_ns = maximum, ceiling, budget_ns

    cdef void begin_transit(self) noexcept:
        if self.transit_depth == 0:
            self.transit_base = keyspace_bytes(self)
        self.transit_depth += 1

    cdef void end_transit(self, int64_t *balance) noexcept:
        """Charge the keyspace's growth to an account; if calls are nested, to the outermost."""
        self.transit_depth -= 1
        if self.transit_depth == 0:
            self.set_transit(balance, balance[0] + keyspace_bytes(self) - self.transit_base)

    cdef void set_transit(self, int64_t *balance, int64_t bytes) noexcept:
        """Set an account's balance. 0 closes it: what remains of its memory counts from now on."""
        self.transit += max(bytes, 0) - max(balance[0], 0)
        balance[0] = bytes

    @property
    def transit_bytes(self):
        """The part of this shard's used_memory that is in transit."""
        cdef int64_t data = max(keyspace_bytes(self) - <int64_t>self.empty_bytes, 0)
        if self.is_replaying:
            return max(data - self.reserved, 0)
        return min(self.transit, data) + <int64_t>self.store.kept.bytes

    @property
    def uncounted_bytes(self):
        """The part of this shard's used_memory that does not count towards the limit."""
        return self.transit_bytes + duplicate_overhead(self)

    def keep(self, bint may_evict=True):
        """Evict what is above the limit, outside of commands; whether there is more to do."""
        if not self.is_replaying:
            keep_measuring(self)    # on a replica too, whose promotion can shrink the cache
        if self.maximum == 0 or self.is_replaying:
            self.publish()      # a limit that is set later must not meet stale stats
            return False
        self._synchronize()
        follow_cache_limit(self)
        cdef uint64_t evicted = self.evictor.evicted
        cdef bint is_full = self.is_full    # an EXEC that waits for the router keeps its verdict
        if may_evict:
            self.make_room()
        self.is_full = is_full
        if self.page is not None:
            publish_usage(self, self.evictor.evicted != evicted)
        return bool(self.unfinished)

    def room_after_eviction(self):
        """An estimate of the bytes that eviction can make fit. May be negative."""
        measure_expiring(self, WALKED_KEYS_MAX)
        return room_now(self) + <int64_t>(self.peers.evictable + evictable_bytes(self))

    @property
    def can_evict(self):
        """Whether any shard has a key that the policy may evict."""
        return self.peers.can_evict or self.evictor.evictable_keys() > 0

    def can_fit(self, size):
        """Whether eviction can make room for `size` bytes. O(keys that it would evict)

        This shard's part is measured now. For the other shards', their estimates have to do.
        """
        return (size <= room_now(self) or finds_expiring(self, min(size, 1 << 62) - room_now(self))
                or size <= self.room_after_eviction())

    @property
    def cached_bytes(self):
        """The part of this shard's counted memory that the policy may evict."""
        return evictable_bytes(self)

    def room(self):
        """Bytes by which the server is below the limit; negative above it."""
        self._synchronize()
        return -excess(self)

    def above_now_ns(self):
        """For how long memory has been above the limit now; 0: it is not."""
        return clock_ns(CLOCK_MONOTONIC) - self.above_since if self.above_since else 0

    def reset_statistics(self):
        self.above_ns = 0
        self.evictor.reset_statistics()


@cython.final
cdef class TransitAccount:
    """Growth of the keyspace inside `with account:` is exempt from maxmemory until `close`."""

    cdef MemoryLimit limit
    cdef readonly int64_t balance

    def __cinit__(self, MemoryLimit limit not None):
        self.limit = limit

    def __enter__(self):
        self.limit.begin_transit()

    def __exit__(self, *exception):
        self.limit.end_transit(&self.balance)

    def add(self, int64_t bytes):
        """Exempt memory that is already allocated."""
        self.limit.set_transit(&self.balance, self.balance + bytes)
        self.limit._synchronize()

    def close(self):
        """Reset the balance. The account can be used again."""
        self.add(-self.balance)
