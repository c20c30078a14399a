"""The slots that blocked cross-shard moves (BLMOVE) will write, in the shared memory of `Rounds`.

Each worker writes its own row and reads all (router/worker/blocking/fences). The counts go up
before a row gains an entry and down after it has lost one, so a crash can only leave them too high.

A *junction* is a slot where such a move meets another blocked command, so that the order of their
wake-ups matters: a target with several sources, a target that is also a source, or either end if
it is *linked*. A slot is linked by any other blocked list command that names a second slot.
"""

# The exception is a *local* move, with both slots in one shard, which is published as a move too.
# It completes with its push unless it is in line behind a cross-shard move. Local moves alone
# therefore need no fences, and do not count in `used_rows`.

from libc.stdint cimport int64_t, uint16_t, uint64_t

from actors.ipc.page cimport WORKERS_MAX, atomic_add, atomic_load

cdef extern from * nogil:
    """
    #define MOVE_ROLE_SOURCE ((int64_t)1)
    #define MOVE_ROLE_LINK ((int64_t)1 << 32)
    """
    const int64_t ROLE_SOURCE "MOVE_ROLE_SOURCE"    # a slot's roles are a sum of these
    const int64_t ROLE_LINK "MOVE_ROLE_LINK"
    uint64_t set_bits "__sync_fetch_and_or"(uint64_t *at, uint64_t bits) noexcept
    uint64_t keep_bits "__sync_fetch_and_and"(uint64_t *at, uint64_t bits) noexcept
    int lowest_bit "__builtin_ctzll"(uint64_t bits) noexcept
    void memory_barrier "__sync_synchronize"() noexcept

cdef enum:
    NO_SOURCE = 0
    SEVERAL_SOURCES = 0xFFFF

cdef struct TargetRow:          # of one worker
    int64_t count               # of its slots with ROLE_SOURCE
    int64_t has_had_roles
    int64_t fenced              # the `activity` that its last fence on all shards has waited for
    int64_t is_covered          # that fence covers the commands that it is parsing now
    char padding[32]
    int64_t roles[16384]
    uint16_t sources[16384]     # by target slot: the source slot + 1, or one of the above

cdef struct MoveTargets:
    int64_t used_rows           # that have a count. Every command reads it, so it rarely changes
    uint64_t row_mask           # the bits of all indexes of rows that have had entries
    char padding[48]
    int64_t pushes              # commands that may have added to a source
    int64_t wakeups             # steps that shards have taken to wake cross-shard list commands
    char more_padding[48]
    uint64_t junctions[256]     # a bit for each slot that may be one
    int64_t roles[16384]        # the sums of all rows
    uint16_t written_after[16384]   # the slot + 1 that the same EXEC wrote before this one; or 0
    int64_t rows_with[16384]    # by target slot: the rows that have an entry for it
    TargetRow rows[WORKERS_MAX]


cdef inline MoveTargets *move_targets_in(char *base, size_t size) noexcept nogil:
    """They are at the end of the mapping."""
    return <MoveTargets *>(base + size - sizeof(MoveTargets))


cdef inline bint is_target(const MoveTargets *targets, int slot) noexcept nogil:
    return atomic_load(&targets.rows_with[slot]) != 0


cdef inline int64_t source_role(bint is_local) noexcept nogil:
    """A worker adds each of these at most once to a slot."""
    return ROLE_SOURCE << 16 if is_local else ROLE_SOURCE


cdef inline bint feeds_other_shard(const MoveTargets *targets, int slot) noexcept nogil:
    return atomic_load(&targets.roles[slot]) % source_role(True) != 0


cdef inline bint feeds_own_shard(const MoveTargets *targets, int slot) noexcept nogil:
    return atomic_load(&targets.roles[slot]) % ROLE_LINK >= source_role(True)


cdef inline bint may_fill_late(const MoveTargets *targets, int slot) noexcept nogil:
    """Whether a move may write this slot after the push that woke it is answered. O(workers)"""
    cdef uint16_t source
    cdef uint64_t worker
    for worker in range(targets.row_mask + 1 if is_target(targets, slot) else 0):
        source = targets.rows[worker].sources[slot]
        if source == SEVERAL_SOURCES or (
                source != NO_SOURCE and feeds_other_shard(targets, source - 1)):
            return True
    return False


cdef inline int64_t activity(const MoveTargets *targets) noexcept nogil:
    """Changes whenever a move may have been woken."""
    return atomic_load(&targets.pushes) + atomic_load(&targets.wakeups)


cdef inline bint is_junction(const MoveTargets *targets, int slot) noexcept nogil:
    """O(workers)"""
    cdef int64_t roles = atomic_load(&targets.roles[slot])
    cdef uint16_t source, first = NO_SOURCE
    cdef uint64_t worker
    if not is_target(targets, slot):
        return roles > ROLE_LINK and roles % ROLE_LINK != 0
    for worker in range(targets.row_mask + 1):
        source = targets.rows[worker].sources[slot]
        first = first or source
        if source == SEVERAL_SOURCES or (source != NO_SOURCE and source != first):
            return True
    return roles != 0


cdef inline bint follows_other_move(const MoveTargets *targets, int source,
                                    int target) noexcept nogil:
    """Whether the EXEC that woke this move may have woken another one that comes first."""
    return targets.written_after[source] != 0 and is_junction(targets, target)


cdef inline bint mark_if_junction(MoveTargets *targets, int slot) noexcept nogil:
    memory_barrier()            # of two workers that form a junction, one sees both halves
    if not is_junction(targets, slot):
        return False
    set_bits(&targets.junctions[slot >> 6], <uint64_t>1 << (slot & 63))
    return True


cdef inline bint has_junction(MoveTargets *targets) noexcept nogil:
    """Reads 2 KiB, and clears the bits of former junctions."""
    cdef int word, bit
    cdef uint64_t bits
    for word in range(256):
        bits = targets.junctions[word]
        while bits:
            bit = lowest_bit(bits)
            if is_junction(targets, word << 6 | bit):
                return True
            keep_bits(&targets.junctions[word], ~(<uint64_t>1 << bit))
            if mark_if_junction(targets, word << 6 | bit):
                return True
            bits &= bits - 1
    return False


cdef inline void add_roles(MoveTargets *targets, int64_t worker, int slot,
                           int64_t change) noexcept nogil:
    cdef TargetRow *row = &targets.rows[worker]
    cdef bint is_source = change % source_role(True) != 0
    if change > 0:
        if is_source and row.count == 0:
            atomic_add(&targets.used_rows, 1)
        row.count += is_source
        atomic_add(&targets.roles[slot], change)
        row.has_had_roles = True
        row.roles[slot] += change
        mark_if_junction(targets, slot)
    elif change < 0:
        row.roles[slot] += change
        atomic_add(&targets.roles[slot], change)
        row.count -= is_source
        if is_source and row.count == 0:
            atomic_add(&targets.used_rows, -1)


cdef inline void set_source(MoveTargets *targets, int64_t worker, int slot,
                            uint16_t source) noexcept nogil:
    cdef TargetRow *row = &targets.rows[worker]
    cdef uint16_t before = row.sources[slot]
    if before == NO_SOURCE and source != NO_SOURCE:
        if worker & ~targets.row_mask:
            set_bits(&targets.row_mask, worker)
        atomic_add(&targets.rows_with[slot], 1)
    row.sources[slot] = source
    if source != NO_SOURCE:
        mark_if_junction(targets, slot)
    elif before != NO_SOURCE:
        atomic_add(&targets.rows_with[slot], -1)


cdef inline void clear_row(MoveTargets *targets, int64_t worker) noexcept nogil:
    """Remove what a dead worker has left."""
    cdef int slot
    for slot in range(16384 if targets.rows[worker].has_had_roles else 0):
        set_source(targets, worker, slot, NO_SOURCE)
        add_roles(targets, worker, slot, -targets.rows[worker].roles[slot])
    targets.rows[worker].is_covered = False
