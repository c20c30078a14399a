"""What a shard keeps of workers' runs that can't end at once: parked ones, and transactions.

A ParkedRun is a run, or what is left of one, that waits: for its bytes, for a key that its next command
needs and that is locked, or for an earlier run of the same client.

A Transaction is this shard's side of one: from the grant of its locks until their release. Its `part` is
what a PREPARE run has brought; or its commands run one by one, and `undo` can put all of that back, until it
is COMMITTED. After that nothing but the release is left to do. What its coordinator
owes it when it dies is settled by the router (router/control/supervisor/fence): COMMITTED anywhere means commit everywhere.
"""

from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport int64_t, uint32_t, uint64_t

from actors.ipc.mailbox cimport Message
from protocol.envelope cimport CommandHeader, RunHeader, TransactionHeader, run_head
from shards.execution.state.locks cimport Ticket
from shards.execution.undo.undo cimport Undo

cdef class BulkMessage:
    """A large command that came by the bulk link; released with this object unless adopted."""
    cdef Message message

cdef class ParkedRun:
    cdef bytes data             # its header, command headers and bytes
    cdef uint32_t link
    cdef BulkMessage bulk       # its bytes, when they have come by the bulk link
    cdef uint32_t at            # the command to go on with
    cdef size_t offset          # of that command's bytes
    cdef Ticket ticket          # that command's, or None
    cdef list later             # the tickets of its other commands, last first; None: they have not queued
    cdef bint dropped           # its client has gone: it is answered by nothing when its turn has come
    cdef bint may_not_block     # its client sends no more
    cdef int64_t deferred_to    # the new position that it waits for; or 0

cdef class Transaction:
    cdef readonly uint64_t id
    cdef readonly uint32_t link         # its coordinator's
    cdef readonly bint committed
    cdef readonly uint64_t number       # for its record; 0: it is not known yet
    cdef readonly int64_t time_ms       # of its grant, then of its latest step; 0: it has had neither
    cdef Ticket ticket
    cdef ParkedRun part                      # or None
    cdef Undo undo                      # of what its commands have changed so far (RUN_UNDO); or None
    cdef dict from_others               # `borrowed`: key -> persistence.parcel.Parcel; None: nothing yet
    cdef dict for_others                # `lent`: key -> its parcel, of which pieces are still to go
    cdef int64_t transit                # the balance of its transit account (memory_limit.pxd)
    cdef public bint takes_over         # it stores a value that another shard has yet to delete
    cdef list claimed                   # keys that are locked for a worker that waits for them; or None
    cdef uint32_t database              # of these
    cdef list published                 # by commands that may be undone (`undo`): not sent before COMMIT; or None
    cdef list notes                     # keys that others may wait for, which its commands have made; or None


# These take a run in place, in a message or a ParkedRun, and not a copy of its header.

cdef inline const TransactionHeader *label_of(const RunHeader *run) noexcept:
    return <const TransactionHeader *>(run + 1)


cdef inline const CommandHeader *headers_of(const RunHeader *run) noexcept:
    return <const CommandHeader *>(<const char *>run + run_head(run))


cdef inline const char *commands_of(const RunHeader *run) noexcept:
    return <const char *>(headers_of(run) + run.commands)


cdef inline const RunHeader *run_of(ParkedRun parked) noexcept:
    return <const RunHeader *>PyBytes_AS_STRING(parked.data)
