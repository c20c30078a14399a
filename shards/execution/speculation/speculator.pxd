"""Executes a batch (router/worker/batching) with copies of other shards' keys, and rolls it back.

What remains is the replies and the writes (writes.pxd), which the worker commits on the keys' own
shards. A request is a command, a script or an EXEC. The batch is cut before the first one that
cannot run speculatively (attempt.pxd), and after one that wakes a client or exceeds a limit.
"""

from lua.interpreter cimport Caller
from protocol.buffer cimport Buffer
from shards.execution.batch.answers cimport Answers
from shards.execution.call.runner cimport Call, Runner
from shards.execution.call.script_stats cimport ScriptStats
from shards.execution.speculation.attempt cimport Attempt
from shards.execution.undo.undo cimport Undo

# Runs a script, or a command that needs only a session. False: it cannot run speculatively.
ctypedef bint (*Delegate)(Caller scripts, const Call *call, Buffer *out) except -1

cdef class Speculator:
    cdef Runner runner
    cdef Answers answers
    cdef Caller scripts
    cdef Delegate delegate
    cdef ScriptStats stats              # of the scripts in the running request
    cdef Undo undo
    cdef Buffer args                    # storage for the running command's arguments
    cdef Attempt attempt                # None between batches

    cdef bint run_command(self, Call *call, Buffer *out) except -1


cdef Speculator new_speculator(Answers answers, Caller scripts, Delegate delegate,
                               ScriptStats stats)
# A Call with the settings of the running Python handler.
cdef Call outer_call(Runner runner, int resp) noexcept
# Log the ACL denials that were held back, unless their commands will run again.
cdef int settle_denials(Caller scripts, bint will_retry) except -1
