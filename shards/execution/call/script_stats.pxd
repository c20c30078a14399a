"""What the calls of a script have added to the stats, so that a rollback can subtract it."""

from libc.stdint cimport int32_t, uint32_t, uint64_t

from shards.execution.call.runner cimport Runner

cdef class ScriptStats:
    cdef Runner runner
    cdef uint32_t *calls                # owned, by command id
    cdef uint64_t call_count            # their sum
    cdef uint64_t slow_count            # entries in the slow log
    cdef list failures                  # (command id or -1, error code, whether it was rejected)

    # Count a call that was rejected with this error. `id` is -1 for an unknown command.
    cdef int reject(self, int32_t id, bytes error, bint may_roll_back) except -1
    cdef int commit(self) except -1
    cdef int rollback(self) except -1
    cdef int subtract_error(self, bytes code) except -1


cdef bytes error_code(bytes reply)
