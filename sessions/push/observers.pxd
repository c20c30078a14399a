"""Whether any client of the server could observe the order of work on different shards.

Each worker publishes its own clients' bits in shared memory before it acknowledges SUBSCRIBE or
CLIENT TRACKING. The router clears them if the worker dies. While a bit is clear everywhere,
commands may take a faster path that does not keep that order.
"""

from libc.stdint cimport int64_t

from actors.ipc.page cimport PROCESS_OBSERVERS, atomic_load, atomic_store, page_worker, page_workers
from sessions.core.rules cimport ClientRules

cdef enum Observer:             # bits
    OBSERVES_EVENTS = 1         # a subscription may match keyspace events
    OBSERVES_KEYS = 2           # a client gets invalidations
    OBSERVES_COMMANDS = 4       # a subscription may match other events than expired and evicted


cdef inline void set_observed(ClientRules rules, int64_t bit, bint is_set) noexcept:
    cdef int64_t *bits
    if rules.figures != NULL:
        bits = rules.figures + <int>PROCESS_OBSERVERS
        atomic_store(bits, atomic_load(bits) & ~bit | (bit if is_set else 0))


cdef inline bint is_observed(ClientRules rules, int64_t bits) noexcept:
    """Whether any worker has one of these bits. True without shared memory. O(workers)"""
    cdef int i
    if rules.page is None:
        return True
    for i in range(page_workers(rules.page)):
        if atomic_load(page_worker(rules.page, i) + <int>PROCESS_OBSERVERS) & bits:
            return True
    return False
