"""The locks that commands need, as tickets (state/locks.pxd) that have not been requested yet.

Keys are exclusive if the command may write, and shared otherwise. The whole shard is needed by a
write without keys, by a read without keys inside a block, and by a script that cannot be handed
back to a worker when it meets a locked key.

The builders parse into `runner.args`. O(arguments)
"""

from libc.stdint cimport uint32_t

from protocol.envelope cimport CommandHeader
from shards.execution.call.runner cimport Runner
from shards.execution.state.locks cimport Ticket

cdef Ticket ticket_of_command(Runner runner, const CommandHeader *header, const char *raw, owner)
# Commands that execute atomically. The `watched` keys are shared.
cdef Ticket ticket_of_block(Runner runner, const CommandHeader *headers, uint32_t count,
                            const char *raw, list watched, owner)
# This one does not parse, so it may be called while a command runs.
cdef Ticket ticket_of_arguments(Runner runner, uint32_t id, list arguments, owner)
