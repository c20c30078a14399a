"""Tells every process at once that a transaction's withheld messages may be delivered.

The coordinator answers its client without waiting for RELEASE, and a shard may run a slow script
before it gets to that. So the shard only *posts* its hold here. The coordinator *lifts* it before
the reply, and a receiver looks it up before it delivers anything newer (sessions/push/ordering).

It is part of the mapping of `Rounds`. Each shard has a table of transaction IDs, in which an ID has
one cache line to choose from. A shard that restarts empties its table and changes its generation.
"""

from libc.stdint cimport int32_t, int64_t, uint64_t

from actors.ipc.delegations cimport shared_load, shared_store, swap_if

cdef enum:
    HOLD_LINES = 512
    HOLDS_PER_LINE = 8

cdef struct HoldTable:
    int64_t generation
    int64_t is_used             # since the shard started; spares the coordinators a cache miss
    char padding[48]
    int64_t ids[HOLD_LINES * HOLDS_PER_LINE]    # 0: free

cdef packed struct Posting:
    int64_t id
    int64_t generation
    int32_t cell                # -1: the line was full, so only the shard can lift it


cdef inline int32_t first_cell(uint64_t id) noexcept:
    """A coordinator's consecutive IDs get consecutive lines, from a start of its own."""
    return <int32_t>((id + (id >> 40) * 61) % <uint64_t>HOLD_LINES) * HOLDS_PER_LINE


cdef inline void reset_holds(HoldTable *table) noexcept:
    cdef int32_t cell
    shared_store(&table.generation, table.generation + 1)
    for cell in range(HOLD_LINES * HOLDS_PER_LINE if table.is_used else 0):
        shared_store(&table.ids[cell], 0)
    shared_store(&table.is_used, False)


cdef inline Posting post_hold(HoldTable *table, uint64_t id) noexcept:
    """Only the table's shard may call this."""
    cdef int32_t cell
    if not table.is_used:
        shared_store(&table.is_used, True)
    for cell in range(first_cell(id), first_cell(id) + HOLDS_PER_LINE):
        if swap_if(&table.ids[cell], 0, <int64_t>id):
            return Posting(<int64_t>id, table.generation, cell)
    return Posting(<int64_t>id, table.generation, -1)


cdef inline void lift_hold(HoldTable *table, uint64_t id) noexcept:
    """Every part of this transaction is logged. It need not have a hold."""
    cdef int32_t cell
    if shared_load(&table.is_used):
        for cell in range(first_cell(id), first_cell(id) + HOLDS_PER_LINE):
            if shared_load(&table.ids[cell]) == <int64_t>id:
                swap_if(&table.ids[cell], <int64_t>id, 0)


cdef inline bint is_lifted(const HoldTable *table, const Posting *posting) noexcept:
    return (posting.cell >= 0 and shared_load(&table.ids[posting.cell]) != posting.id
            and shared_load(&table.generation) == posting.generation)
