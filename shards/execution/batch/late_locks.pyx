"""See late_locks.pxd."""

from libc.stdint cimport int64_t, uint32_t

from protocol.envelope cimport RUN_INTERNAL
from shards.execution.call.runner cimport Runner
from shards.execution.state.locks cimport Locks, Ticket, Want
from shards.execution.state.waiting cimport ParkedRun, Transaction, run_of
from shards.keyspace.keyspace cimport store_hash


cdef int64_t last_use_of(Runner runner, list keys) except -1:
    cdef int64_t used = 0
    cdef bytes key
    for key in keys:
        used = max(used, runner.last_used(store_hash(runner.shard.store, key, len(key))))
    return used


cdef bint backdate(Runner runner, int64_t position, list keys) except -1:
    (<Transaction>runner.context.transaction).ticket.position = position
    return last_use_of(runner, keys) <= position


cdef list waiting_behind(Locks locks, Ticket held):
    cdef list tickets = list(locks.mode_waiting)
    cdef const Want *want
    cdef uint32_t i
    for i in range(held.count):
        want = locks.find(held.wants[i].hash).first
        while want != NULL:
            tickets.append(<Ticket>want.ticket)
            want = want.after
    return tickets


cdef bint may_span_shards(Ticket ticket) except -1:
    return not isinstance(ticket.owner, ParkedRun) or run_of(ticket.owner).flags & RUN_INTERNAL != 0


cdef tuple order_of(Runner runner, Locks locks, int shards, list keys):
    cdef Transaction transaction = runner.context.transaction
    cdef Ticket ticket, held = transaction.ticket
    cdef list positions = []
    for ticket in waiting_behind(locks, held):
        if may_span_shards(ticket):
            # Its parts have consecutive positions, and this may be the last of them.
            floor = held.position + 1 if ticket.position > held.position else 1
            positions.append(max(ticket.position - shards, floor))
        elif transaction.claimed is not None:
            positions.append(ticket.position)
    held.position = runner.shard.store.position
    return min(positions, default=0), last_use_of(runner, keys)
