"""Decides whether a `cluster-member server` node serves a command. Each process has one Gate.

The fast path is one table lookup. Whatever it cannot admit goes to the full rules in routes.py.

1. A worker checks that all keys of a request are in one slot, and redirects what it can. It skips
   plain single-key commands.
2. The final decision is made at execution, after any wait for locks: by the shard for runs with
   CLUSTER_CLIENT, and by router/worker/transactions/routing for requests that a worker coordinates.
3. Without a valid lease from the bus process, the cluster counts as down. Callers pass their
   current millisecond, and the lease is read again whenever that changes.
4. The gate installs the newest shared view before each command, EXEC or script, and never in the
   middle of one.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t

from actors.ipc.page cimport SharedPage, atomic_load
from protocol.envelope cimport CLUSTER_READONLY
from protocol.native cimport likely, unlikely
from protocol.resp cimport Scan, Span
from protocol.slots cimport SLOTS
from protocol.table cimport CommandSpec, NativeTable
from sessions.buffers.queue cimport CommandQueue

cdef enum:
    NO_SLOT = -1
    SEVERAL_SLOTS = -2

cdef enum:                              # routes.SlotState
    SLOT_OWNED = 1
    SLOT_REPLICATED = 2

cdef class Gate:
    cdef readonly object routes         # routes.Routes, as of the last `refresh`
    cdef public object exists           # in a shard: callable(key) -> bool
    cdef public object declares_writes  # in a shard: callable(arguments of a script) -> bool
    cdef NativeTable table
    cdef SharedPage page
    cdef object shared                  # shared_view.SharedView
    cdef const int64_t *shared_version
    cdef int64_t version                # of `routes` and `states`
    cdef bint leased
    cdef int64_t checked_ms
    cdef uint32_t may_write             # command flags
    cdef uint32_t *indexes              # owned; scratch space for key positions
    cdef uint32_t indexes_size
    cdef uint8_t states[SLOTS]

    cpdef object refresh(self)
    cpdef bint check_lease(self) noexcept
    cdef int32_t slot_of(self, const CommandSpec *spec, const char *raw, const Span *spans,
                         uint32_t argc) noexcept
    # These return the error for the client, or None. `client` is envelope.ClusterFlag.
    cdef bytes check_command(self, const CommandSpec *spec, const char *raw, const Scan *scan,
                             uint8_t client, int64_t now_ms, CommandQueue queue)
    cdef bytes check_exec(self, CommandQueue queue, dict watched, uint8_t client, int64_t now_ms)
    cdef bytes check_block(self, const char *headers, const char *raw, uint32_t count,
                           uint8_t client, int64_t now_ms)
    cdef bytes refusal(self, uint32_t id, const char *raw, uint8_t client)


cdef inline int gate_refresh(Gate gate) except -1:
    if unlikely(atomic_load(gate.shared_version) != gate.version):
        gate.refresh()
    return 0


cdef inline bint gate_serves(Gate gate, uint32_t slot, uint32_t flags, uint8_t client,
                             int64_t now_ms) noexcept:
    """True if a command with these flags is served for certain. Otherwise ask `refusal`."""
    if unlikely(now_ms != gate.checked_ms):
        gate.checked_ms = now_ms
        gate.check_lease()
    if likely(gate.states[slot] == SLOT_OWNED):
        return gate.leased
    return (
        gate.states[slot] == SLOT_REPLICATED and client & CLUSTER_READONLY
        and not flags & gate.may_write and gate.leased
    )
