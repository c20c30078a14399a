"""Build the lock tickets of commands; see tickets.pxd."""

from protocol.commands import F, Place

from protocol.table cimport has_one_key
from shards.execution.call.runner cimport GUARD_SLOTS, parse_command
from shards.execution.state.locks cimport (
    MODE_CHANGES, MODE_READS_ALL, MODE_SHARES, add_key, new_ticket,
)
from shards.execution.state.waiting cimport ParkedRun
from shards.lane.handler cimport Arg, Argv

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS     # EVAL, FCALL and their variants
cdef uint32_t FLAG_READONLY = F.READONLY
cdef int PLACE_SESSION = Place.SESSION.value
cdef int PLACE_FANOUT = Place.FANOUT.value
cdef bytes SCRIPT_CACHE = b"\0script cache"     # locked like a key


cdef bint add_mode(Runner runner, Ticket ticket, uint32_t id, bint keyed, bint in_block) noexcept:
    """Raise the ticket's mode to what a command needs. Returns whether the command may write."""
    cdef uint32_t flags = runner.table.specs[id].flags
    cdef bint writes = flags & FLAG_WRITE or flags & (FLAG_SCRIPT | FLAG_READONLY) == FLAG_SCRIPT
    cdef bint may_move = runner.guards & GUARD_SLOTS and isinstance(ticket.owner, ParkedRun)
    cdef int place = runner.table.specs[id].place
    if place == PLACE_SESSION:      # SELECT
        return False
    if writes:
        ticket.mode |= MODE_CHANGES
    elif place == PLACE_FANOUT and not flags & FLAG_READONLY:
        # Readers may overtake each other, which SCRIPT LOAD, EXISTS and FLUSH must not.
        add_key(ticket, runner.shard.store, SCRIPT_CACHE, len(SCRIPT_CACHE), True)
    if flags & FLAG_SCRIPT and not may_move:
        ticket.mode |= MODE_READS_ALL
    elif not keyed and (writes or (in_block and not flags & FLAG_PUBSUB)):
        ticket.mode |= MODE_READS_ALL
    return writes != 0


cdef void add_command(Runner runner, Ticket ticket, const CommandHeader *header, const char *raw,
                      bint in_block) noexcept:
    cdef Argv argv
    cdef const Arg *key
    cdef uint32_t i, count
    cdef bint writes
    if header.key_offset and has_one_key(&runner.table.specs[header.id]):
        writes = add_mode(runner, ticket, header.id, True, in_block)
        add_key(ticket, runner.shard.store, raw + header.key_offset, header.key_length, writes)
        return
    parse_command(&runner.ticket_args, raw, header.length, &argv)
    if argv.argc == 1 and header.id == runner.table.find(b"SHARDIS.FENCE", 13):
        for name in runner.context.serving.locked_awaited_keys():
            add_key(ticket, runner.shard.store, name, len(name), False)
        return
    count = runner.find_keys(header.id, &argv)
    writes = add_mode(runner, ticket, header.id, count != 0, in_block)
    for i in range(count):
        key = &argv.args[runner.key_indexes[i]]
        add_key(ticket, runner.shard.store, key.data, key.length, writes)


cdef Ticket ticket_of_command(Runner runner, const CommandHeader *header, const char *raw, owner):
    cdef Ticket ticket = new_ticket(MODE_SHARES, owner)
    add_command(runner, ticket, header, raw, False)
    return ticket


cdef Ticket ticket_of_block(Runner runner, const CommandHeader *headers, uint32_t count,
                            const char *raw, list watched, owner):
    cdef Ticket ticket = new_ticket(MODE_SHARES, owner)
    for key in watched or ():
        add_key(ticket, runner.shard.store, key, len(key), False)
    add_block(runner, ticket, headers, count, raw)
    return ticket


cdef void add_block(Runner runner, Ticket ticket, const CommandHeader *headers, uint32_t count,
                    const char *raw) noexcept:
    cdef uint32_t i
    for i in range(count):
        add_command(runner, ticket, &headers[i], raw, True)
        raw += headers[i].length
