"""Runs an EXEC with scripts whose declared keys are all on this shard.

A script may still need another shard, or a locked key. The commands up to the last script therefore
run with an undo log. If a script cannot finish here, they are rolled back together with their
replies, messages and stats, and the block is returned to its worker.
"""

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport RunHeader
from shards.execution.call.runner cimport Call, Runner

# How many commands of a block may have to be rolled back. O(commands)
cdef uint32_t tentative_count(Runner runner, const RunHeader *run) noexcept
# Run the first `count` commands, and return their combined Ran flags. With RAN_ELSEWHERE, nothing
# has happened. Otherwise `raw` now points to the next command.
cdef int run_tentatively(Runner runner, Call *call, const RunHeader *run, uint32_t count,
                         const char **raw, Buffer *out) except -1
