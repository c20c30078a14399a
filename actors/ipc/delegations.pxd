"""Shared memory that lets one shard serve a pop that is blocked on the keys of several.

It is part of the mapping of `Rounds`. docs/internals/blocking.md describes the protocol.

Cells: one word per delegated command, which decides who may end its wait.
    arm -> open (its worker) -> take (a shard) or close (anybody) -> free (its worker)

Marks: the last position at which each worker has used each slot. A slot is *quiet* if its shard has
settled all these uses.

All accesses are sequentially consistent, and a worker marks before its round has a position.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from actors.ipc.move_targets cimport MoveTargets
from actors.ipc.page cimport SHARDS_MAX, WORKERS_MAX, atomic_add

cdef extern from * nogil:
    """
    #define DELEGATIONS_LOAD(p) __atomic_load_n((p), __ATOMIC_SEQ_CST)
    #define DELEGATIONS_STORE(p, v) __atomic_store_n((p), (v), __ATOMIC_SEQ_CST)
    #define DELEGATIONS_MARKING ((int64_t)1 << 62)
    """
    const int64_t MARKING "DELEGATIONS_MARKING"     # a bit beyond any position
    int64_t shared_load "DELEGATIONS_LOAD"(const int64_t *at) noexcept
    void shared_store "DELEGATIONS_STORE"(int64_t *at, int64_t value) noexcept
    bint swap_if "__sync_bool_compare_and_swap"(int64_t *at, int64_t old, int64_t new) noexcept

cdef enum:
    CELLS_MAX = 8192            # per worker; further commands are not delegated

cdef enum:                      # a cell is tag << 16 | one of these
    CELL_OPEN = 0
    CELL_ARMED = 1              # the command is not in all its wait queues yet
    CELL_CLOSED = 0x4000
    CELL_GONE = 0x4001          # not stored: the cell has another tag
    CELL_TAKEN = 0x8000         # plus the shard

cdef packed struct Terms:       # of a delegation; then each key's shard (16 bits), and the command
    int64_t tag
    uint64_t client_id
    uint32_t cell               # worker * CELLS_MAX + index
    uint32_t user
    uint16_t command_id
    uint16_t flags              # RUN_NO_TOUCH or 0
    uint16_t keys_at
    uint16_t key_count
    uint8_t resp

cdef struct WorkerRow:
    int64_t last_tag            # survives restarts
    int64_t is_counted          # in `Delegations.active`
    char padding[48]
    int64_t cells[CELLS_MAX]
    int64_t any_slot[SHARDS_MAX]    # by shard: uses of unknown keys; with MARKING, a new round
    int64_t slots[16384]

cdef struct ShardRow:
    int64_t settled             # it has completed all its runs up to this position
    char padding[56]

cdef enum:
    DEPARTURE_BUCKETS = 8192
    DEPARTURES_PER_BUCKET = 7

cdef struct DepartureBucket:    # a cache line
    int64_t count               # of all IDs ever added
    int64_t ids[DEPARTURES_PER_BUCKET]

cdef struct Departures:         # see departures.pxd
    int64_t has_epoll
    int64_t epoll_fd            # inherited, so the same in every process
    char padding[48]
    DepartureBucket buckets[DEPARTURE_BUCKETS]

cdef struct Delegations:
    int64_t active              # workers that have cells in use; if none, slots are not marked
    char padding[56]
    WorkerRow workers[WORKERS_MAX]
    ShardRow shards[SHARDS_MAX]
    Departures departures


cdef inline Delegations *delegations_in(char *base, size_t size) noexcept nogil:
    """They precede the move targets, at the end of the mapping."""
    return <Delegations *>(base + size - sizeof(MoveTargets) - sizeof(Delegations))


cdef inline int cell_state(const int64_t *cell, int64_t tag) noexcept nogil:
    cdef int64_t word = shared_load(cell)
    return <int>(word & 0xFFFF) if word >> 16 == tag else <int>CELL_GONE


cdef inline bint cell_change(int64_t *cell, int64_t tag, int old, int new) noexcept nogil:
    return swap_if(cell, tag << 16 | old, tag << 16 | new)


cdef inline int cell_close(int64_t *cell, int64_t tag) noexcept nogil:
    """Return CELL_CLOSED, unless it is too late: CELL_GONE, or CELL_TAKEN plus the shard."""
    cdef int state = cell_state(cell, tag)
    while state < <int>CELL_CLOSED:
        cell_change(cell, tag, state, CELL_CLOSED)
        state = cell_state(cell, tag)
    return state


cdef inline void reset_worker(Delegations *shared, int worker, int64_t latest) noexcept nogil:
    """Clean up after a dead worker, which may have left a round without its marks."""
    cdef WorkerRow *row = &shared.workers[worker]
    cdef int shard
    if row.is_counted:
        row.is_counted = False
        atomic_add(&shared.active, -1)
    for shard in range(<int>SHARDS_MAX):
        if row.any_slot[shard] & MARKING:
            shared_store(&row.any_slot[shard], latest)
