"""A shared counter that changes whenever a shard may have lost a cached script."""

from libc.stdint cimport int64_t

from actors.ipc.rounds cimport Rounds


cdef inline int64_t *script_removals(Rounds rounds) noexcept:
    return rounds.joins + 1     # on the same cache line, which rarely changes
