"""The slots that blocked cross-shard moves (BLMOVE) will write, in the shared memory of `Rounds`.

Each worker writes its own row and reads all (router/worker/blocking/fences). The counts go up
before a row gains an entry and down after it has lost one, so a crash can only leave them too high.
"""

from libc.stdint cimport int64_t, uint16_t

from actors.ipc.page cimport WORKERS_MAX, atomic_add, atomic_load

cdef enum:
    NO_SOURCE = 0
    SEVERAL_SOURCES = 0xFFFF

cdef struct TargetRow:          # of one worker
    int64_t count               # of its entries
    uint16_t sources[16384]     # by target slot: the source slot + 1, or one of the above

cdef struct MoveTargets:
    int64_t used_rows           # that have entries. Every command reads it, so it rarely changes
    char padding[56]
    int64_t rows_with[16384]    # by target slot: the rows that have an entry for it
    TargetRow rows[WORKERS_MAX]


cdef inline MoveTargets *move_targets_in(char *base, size_t size) noexcept nogil:
    """They are at the end of the mapping."""
    return <MoveTargets *>(base + size - sizeof(MoveTargets))


cdef inline bint is_target(const MoveTargets *targets, int slot) noexcept nogil:
    return atomic_load(&targets.rows_with[slot]) != 0


cdef inline void set_source(MoveTargets *targets, int64_t worker, int slot,
                            uint16_t source) noexcept nogil:
    cdef TargetRow *row = &targets.rows[worker]
    cdef uint16_t before = row.sources[slot]
    if before == NO_SOURCE and source != NO_SOURCE:
        if row.count == 0:
            atomic_add(&targets.used_rows, 1)
        row.count += 1
        atomic_add(&targets.rows_with[slot], 1)
    row.sources[slot] = source
    if before != NO_SOURCE and source == NO_SOURCE:
        atomic_add(&targets.rows_with[slot], -1)
        row.count -= 1
        if row.count == 0:
            atomic_add(&targets.used_rows, -1)


cdef inline void clear_row(MoveTargets *targets, int64_t worker) noexcept nogil:
    """Remove what a dead worker has left."""
    cdef int slot
    for slot in range(16384 if targets.rows[worker].count else 0):
        set_source(targets, worker, slot, NO_SOURCE)
