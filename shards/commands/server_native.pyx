"""The native handler of MEMORY USAGE, which server.py declares."""

from protocol.errors import SYNTAX, CommandError

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from protocol.reply cimport reply_integer, reply_null
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport is_word
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard


cdef int memory_usage(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef uint32_t at
    for at in range(3, argv.argc, 2):
        if (at + 1 == argv.argc or not is_word(&argv.args[at], b"samples", 7)
                or integer_from(&argv.args[at + 1], NULL) < 0):
            raise CommandError(SYNTAX)
    usage = ctx.keyspace.memory_usage(shard.database, arg_bytes(&argv.args[2]))
    if usage is None:
        reply_null(out, shard.resp)
    else:
        reply_integer(out, usage)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this native handler to a shard's lane."""
    add_with_context(lane, "MEMORY|USAGE", memory_usage)
