"""The locks that commands need, as tickets (state/locks.pxd) that have not been requested yet.

Keys are exclusive if the command may write, and shared otherwise. The whole shard is needed by a
write without keys, by a read without keys inside a block, and by a script that cannot be handed
back to a worker when it meets a locked key. Building a ticket is O(arguments).
"""

from libc.stdint cimport uint32_t

from protocol.envelope cimport CommandHeader
from shards.execution.call.runner cimport Runner
from shards.execution.state.locks cimport Ticket

cdef Ticket ticket_of_command(Runner runner, const CommandHeader *header, const char *raw, owner)
# Commands that execute atomically. The `watched` keys are shared.
cdef Ticket ticket_of_block(Runner runner, const CommandHeader *headers, uint32_t count,
                            const char *raw, list watched, owner)
# Add the commands of another block to such a ticket.
cdef void add_block(Runner runner, Ticket ticket, const CommandHeader *headers, uint32_t count,
                    const char *raw) noexcept
