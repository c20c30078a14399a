"""One speculative execution of a batch: which commands it may run, and on which keys.

The batch runs on this shard's keys and on copies of others, and is rolled back (speculator.pxd).
Its writes (writes.pxd) are valid only if every key that it used was locked.

An undeclared key of this shard is locked on the spot if it is free. After any other one the script
carries on, so that one attempt finds as many of them as possible. A remote key is taken to be
absent. Such an attempt yields nothing but `lacking`.
"""

from libc.stdint cimport int64_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.native cimport clock_ns
from shards.execution.call.runner cimport Call, Runner
from shards.execution.speculation.writes cimport Writes
from shards.execution.state.locks cimport Locks, Ticket

cdef extern from "<time.h>" nogil:
    const int CLOCK_THREAD_CPUTIME_ID

cdef class Attempt:
    cdef Runner runner
    cdef Locks locks
    cdef Ticket ticket                  # the transaction's
    cdef uint32_t database              # logical
    cdef Writes writes
    cdef bint explores                  # else an undeclared key makes its request unfit
    cdef dict lacking                   # keys for the worker to lock or copy -> whether it is read
    cdef dict found                     # those of this shard that were free
    cdef list guessed                   # the remote ones among them, to be deleted afterwards
    cdef set large                      # locked keys that were not copied
    cdef set stubs                      # locked keys that were copied without their values
    cdef bytes value_rules              # see protocol/value_use
    cdef list refusal                   # the reply if the first request cannot run
    cdef list blocked                   # indexes of commands that would block
    cdef Buffer times                   # nanoseconds that each command with a reply took
    cdef bint has_dropped               # a request has run, at least in part, and will run again
    cdef bint in_exec                   # the running command is part of an EXEC
    cdef bint local                     # the running command has its keys in one shard
    cdef int64_t began_ns               # when `is_slow` first saw the running script; 0: not yet
    cdef int64_t progress               # the running script's calls, or the keys it has discovered

    # Before and after each command; False: its request cannot run speculatively.
    cdef bint admits(self, const Call *call) except -1
    cdef bint note(self, const Call *call, const char *reply, size_t n) except -1
    cdef bint end_request(self) except -1       # likewise
    # Whether the running command may use the keys that its SORT patterns refer to.
    cdef bint admits_keys(self, list keys) except -1
    cdef int lock_found(self) except -1
    # Whether the running script should move to its worker, where it does not block a shard.
    cdef bint is_slow(self, int64_t busy_ms) noexcept


cdef inline int64_t spent_ns() noexcept nogil:
    """The processor time of this thread: on a busy machine a script takes longer than it costs."""
    return clock_ns(CLOCK_THREAD_CPUTIME_ID)
