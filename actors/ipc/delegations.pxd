"""Shared memory that lets one shard serve a command that is blocked on the keys of several.

It is part of the mapping of `Rounds`. docs/internals/blocking.md describes the protocol.

Cells: one word per delegated command, which decides who may end its wait.
    arm -> confirm (by each party) -> take (a shard) or close (anybody) -> free (its worker)

Marks: the last position at which each worker has used each slot. A slot is *quiet* if its shard has
settled all these uses.

Deliveries: the element of a move, on its way from the source's shard to the target's.
    offer -> commit or withdraw (the source) -> free (the target, which withdraws other offers)

All accesses are sequentially consistent. The source offers before it reads the marks, and a worker
marks before its round has a position. So the source sees the round, or the target sees the offer
before it executes the round.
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
    DELIVERIES_MAX = 32         # in flight from one shard
    DELIVERY_BYTES_MAX = 4056   # of the command that adds the element

cdef enum:                      # a cell is tag << 16 | one of these, or the missing confirmations
    CELL_OPEN = 0
    CELL_CLOSED = 0x4000
    CELL_GONE = 0x4001          # not stored: the cell has another tag
    CELL_TAKEN = 0x8000         # plus the shard

cdef enum:                      # a delivery's state is serial << 16 | target << 2 | one of these
    DELIVERY_OFFERED = 1
    DELIVERY_COMMITTED = 2

cdef packed struct Terms:       # of a delegation; then each key's shard (16 bits), and the command
    int64_t tag
    uint64_t client_id
    uint32_t cell               # worker * CELLS_MAX + index
    uint32_t user
    uint32_t target_epoch       # of a move; 0 for a pop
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

cdef struct Delivery:
    int64_t position
    int64_t time_ms             # of the move, which decides whether its target has expired
    uint64_t client_id
    uint32_t target_epoch
    uint32_t length
    uint16_t database
    uint16_t flags
    uint16_t command_id
    uint16_t reserved
    char command[DELIVERY_BYTES_MAX]

cdef struct ShardRow:
    int64_t settled             # it has completed all its runs up to this position
    int64_t accepting           # its epoch, while it takes deliveries; else 0
    int64_t has_listeners       # blocked or tracking clients, which a delivery may concern at once
    int64_t counted             # its published key counts cover so many offers (live_counts)
    int64_t settled_offers      # it has completed so many, and served the clients that they woke
    char padding[24]
    int64_t offers              # counts those that it has been made
    int64_t last_serial         # of its own deliveries; survives restarts
    char more_padding[48]
    int64_t states[DELIVERIES_MAX]      # 0: free
    Delivery deliveries[DELIVERIES_MAX]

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
    int64_t sources             # no shard from this index on has offered anything
    char padding[48]
    int64_t delivered[16384]    # by target slot: the latest position of a delivery
    WorkerRow workers[WORKERS_MAX]
    ShardRow shards[SHARDS_MAX]
    Departures departures


cdef inline Delegations *delegations_in(char *base, size_t size) noexcept nogil:
    """They precede the move targets, at the end of the mapping."""
    return <Delegations *>(base + size - sizeof(MoveTargets) - sizeof(Delegations))


cdef inline int64_t raise_to(int64_t *at, int64_t value) noexcept nogil:
    """Store the maximum, and return it."""
    cdef int64_t old = shared_load(at)
    while old < value and not swap_if(at, old, value):
        old = shared_load(at)
    return old if old > value else value


cdef inline int cell_state(const int64_t *cell, int64_t tag) noexcept nogil:
    cdef int64_t word = shared_load(cell)
    return <int>(word & 0xFFFF) if word >> 16 == tag else <int>CELL_GONE


cdef inline bint cell_change(int64_t *cell, int64_t tag, int old, int new) noexcept nogil:
    return swap_if(cell, tag << 16 | old, tag << 16 | new)


cdef inline void cell_confirm(int64_t *cell, int64_t tag) noexcept nogil:
    cdef int state = cell_state(cell, tag)
    while 0 < state < <int>CELL_CLOSED and not cell_change(cell, tag, state, state - 1):
        state = cell_state(cell, tag)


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
