"""What a script calls while it is rehearsed: `Rehearsal`; how that goes is in scripts.pyx (`rehearse`).

A rehearsed script runs on keys of which some are lent by other shards. All that it does is put back, and its
commands are repeated in the shards that have the keys, as parts of a transaction. So a command is admitted only
if it will do the same there:

1. Its keys are locked for the transaction, or lent by a shard that has locked them. Those that are not are
   `lacking`: the worker has them locked, too, and the script is rehearsed again.
2. If it writes, all of its keys are in one shard, or it is plain what each shard has to do.
3. Nothing of it is left to chance. The time is the transaction's, here and there.

What is to be repeated (`note`): what writes or publishes, and reads that have found nothing, as that is an event.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.native cimport clock_ns
from protocol.table cimport CommandSpec
from shards.execution.state.locks cimport Ticket
from shards.execution.call.runner cimport Call, Runner

cdef extern from "<time.h>" nogil:
    const int CLOCK_THREAD_CPUTIME_ID

cdef enum:
    REHEARSED_KEYS_MAX = 1024   # of one script

cdef class Rehearsal:
    cdef Runner runner
    cdef Ticket ticket                  # the transaction's
    cdef uint32_t *places               # owned, `mask` + 1: by hash, where a key is in the ticket's, plus one
    cdef uint32_t mask
    cdef uint32_t database              # logical
    cdef uint16_t home_slot             # one whose keys are here
    cdef int64_t began_ns               # the script that runs, by `spent_ns`
    cdef Buffer headers                 # CommandHeader of each command that is to be repeated,
    cdef Buffer raw                     # and its bytes
    cdef dict lacking                   # keys that nobody has declared
    cdef list large                     # keys of other shards that are not lent
    cdef bint needs_large               # one of them
    cdef uint64_t hits                  # the store's, before the command that runs
    cdef uint64_t misses
    # Before a command runs: whether it may. `logged`: the script has not switched that off.
    cdef bint admits(self, const CommandSpec *spec, const Call *call, bint logged) except -1
    # It needs a key that is neither locked nor lent.
    cdef int note_lacking(self, const Call *call) except -1
    # It has run.
    cdef int note(self, const CommandSpec *spec, const Call *call, const Buffer *reply) except -1
    # Whether the script that runs takes too long for one that others wait for.
    cdef bint is_slow(self) noexcept
    cdef int note_parts(self, const Call *call, const Buffer *reply) except -1
    cdef int add(self, list words, Py_ssize_t key_at=*) except -1
    cdef int _index(self) except -1
    cdef bint holds(self, const char *key, size_t n) noexcept
    cdef bint in_one_shard(self, const CommandSpec *spec, const Call *call) except -1


cdef inline int64_t spent_ns() noexcept nogil:
    """The processor time of this thread: on a busy machine a script takes longer than it costs."""
    return clock_ns(CLOCK_THREAD_CPUTIME_ID)
