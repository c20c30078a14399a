"""Reads that are answered in slices, between which the shard serves other clients.

A worker's one-phase read (parked.pxd) with a single command and RUN_WAIT can become a *long read*.
At its position it gets a `Reader`, which then owes the answer as of that position, whatever changes
meanwhile. The run is complete as far as locks and the order go; only its reply comes later.

Contract
1. Readers advance one at a time, oldest first, so only one reply is being built. Workers limit how
   many they start (router/worker/dispatch/coordinator). A new one gets one slice at once, since it
   may need no more.
2. Under load, slices grow until they take about half of the shard's time.
3. A read ends early if its worker dies, or releases its transaction.
"""

from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport RunHeader
from shards.execution.batch.answers cimport Answers, Peer
from shards.keyspace.entry cimport Entry
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Key, Store
from shards.lane.effects cimport Consumer

ctypedef void (*ChangeHook)(void *reader, Store *store, const Key *key, Entry *entry) noexcept nogil

cdef class Reader:
    cdef Buffer head, body      # the reply. A large body is sent without a copy.
    cdef RunHeader run
    cdef Peer peer
    cdef uint64_t spent         # ticks
    cdef Keyspace keyspace
    cdef Database *database     # NULL unless it is observed
    cdef Consumer consumer
    cdef int64_t now_ms         # at its position
    # Call a hook before each change, and keep a flush from freeing this physical database.
    cdef void observe(self, Keyspace keyspace, uint32_t number, ChangeHook before_change) noexcept
    # Do a fraction of a millisecond's work. True: the reply is complete.
    cdef bint step(self) except -1
    # Stop observing the keyspace. It may be called again.
    cdef void close(self) noexcept

cdef class LongReads:
    cdef Answers answers
    cdef list readers
    cdef dict starters          # command ID -> function(runner, args) -> Reader or None
    cdef int64_t paused_ms      # system time at the end of the last slice

    # Take over a run of `answers.out_link`, if it is a long read.
    cdef bint begin(self, const RunHeader *run, const char *raw) except -1
    cdef int cancel(self, uint32_t client) except -1    # of `answers.out_link`
    cdef int run_slice(self) except -1
