"""Samples whole requests with all their keys, undeclared ones included, for `shards auto`.

A request is a command, an EXEC, or a script with its calls. Those that may use several keys are
*compound*. They decide whether a split pays, and can be rare, so a burst records all of them, and
one in STRIDE of the others with that weight.

Contract
1. `begin` starts a burst. The runner then shows each command to `note`, until that returns
   BURST_OVER, which only happens between two requests.
2. After WANTS_KEYS, the runner passes the command's keys to `add_key`.
3. Just before an EXEC with watches runs, its keys are put in `watched` if `is_recording`.
4. `take` returns the completed requests. Beyond REQUESTS_MAX, bursts end at once.
"""

from libc.stdint cimport uint32_t, uint64_t

from protocol.table cimport CommandSpec
from shards.lane.handler cimport Arg, Argv

cdef enum Verdict:
    SKIPPED
    WANTS_KEYS
    BURST_OVER

cdef enum:
    KEYS_MAX = 32                       # of one request

cdef class RequestSampler:
    cdef double us_per_tick
    cdef list requests                  # completed ones
    cdef uint32_t commands_left         # in this burst
    cdef uint32_t compound_left
    cdef uint32_t until_simple          # simple requests until the next one is recorded
    # The request that is being recorded
    cdef dict keys                      # as an ordered set; None: there is no such request
    cdef dict ids                       # of its commands -> whether one of them had several keys
    cdef object latest_id               # of its latest command
    cdef uint32_t latest_keys
    cdef bint is_watched
    cdef list watched                   # the keys that the next request watches; else None
    cdef list arguments                 # if it is a script without KEYS; else None
    cdef uint32_t weight
    cdef uint32_t commands
    cdef uint64_t ticks
    cdef const char *exec_next          # where the next command of its EXEC starts; NULL: no EXEC
    cdef const uint64_t *clock          # the total ticks of its latest outermost command's type
    cdef uint64_t clock_before          # their value before that command

    # `nested`: another command calls it. `clock` must stay valid until the next call.
    cdef int note(self, const CommandSpec *spec, const Argv *argv, bint nested, bint in_exec,
                  const uint64_t *clock) except -1
    cdef int add_key(self, const Arg *key) except -1
    cdef bint is_recording(self) noexcept
    cdef int finish(self) except -1
