"""Native handlers that also get the Context, for rare steps that are written in Python.

Like a Python handler, one may raise CommandError, which discards what it has replied so far.
"""

from protocol.buffer cimport Buffer
from shards.lane.context cimport Context
from shards.lane.handler cimport Arg, Argv, NativeLane, Shard

ctypedef int (*context_handler)(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1


cdef inline int add_with_context(NativeLane lane, str name, context_handler handler) except -1:
    lane.put(name, <size_t><void *>handler, True)
    return 0


cdef inline bytes arg_bytes(const Arg *arg):
    return arg.data[:arg.length]


cdef inline list arg_list(const Argv *argv, size_t first):
    """Copies of the arguments from an index on."""
    cdef size_t i
    return [argv.args[i].data[:argv.args[i].length] for i in range(first, argv.argc)]
