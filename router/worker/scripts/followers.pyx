"""Finds the calls of the same script that a client has pipelined behind the running one."""

from libc.stdint cimport int32_t, uint32_t

from protocol.table cimport CommandSpec, takes
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from router.worker.dispatch.move_guard cimport some_move_is_blocked
from sessions.buffers.input cimport input_data, input_size, input_skip
from sessions.buffers.queue cimport split_command
from sessions.core.admission cimport is_permitted
from sessions.core.session cimport ATTENTION_ACL, STATE_BARRIER, Session

cdef enum:
    BYTES_MAX = 256 << 10


def peek_followers(Session session not None, int32_t id, bytes script not None, int count_max):
    """The arguments of each, and their size in the input, where they stay."""
    cdef WorkerDispatcher dispatcher = session.dispatcher
    cdef const CommandSpec *spec = &dispatcher.table.specs[id]
    cdef size_t at = 0, size = min(input_size(&session.input), <size_t>BYTES_MAX)
    cdef const char *raw
    cdef list found = []
    if (session.attention & ~<uint32_t>ATTENTION_ACL or session.state != STATE_BARRIER
            or session.tracking or dispatcher.renames is not None or dispatcher.gate is not None
            or some_move_is_blocked(dispatcher)):
        return found, 0
    while at < size and len(found) < count_max:
        raw = input_data(&session.input) + at
        if not (dispatcher.scan_command(&dispatcher.limits, raw, size - at)
                and takes(spec, dispatcher.scan.argc)
                and dispatcher.table.lookup(raw, dispatcher.scan.spans, dispatcher.scan.argc) == id
                and is_permitted(session, spec, raw)):
            break
        args = split_command(raw)
        if args[1] != script:
            break
        found.append(args)
        at += dispatcher.scan.length
    return found, at


def skip_followers(Session session not None, size_t size):
    """Remove them from the input, unless that was discarded while they ran."""
    if size <= input_size(&session.input):
        input_skip(&session.input, size)
