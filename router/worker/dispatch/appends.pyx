"""Finds the commands that may join one on a linked key in its transaction.

See shards/series_tables/links.
"""

from protocol.commands import F

from libc.stdint cimport int32_t, uint32_t

from protocol.envelope cimport RUN_REPLY_OFF
from protocol.table cimport CommandSpec, takes
from router.worker.dispatch.move_guard cimport some_move_is_blocked
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.input cimport input_data, input_size, input_skip
from sessions.buffers.queue cimport split_command
from sessions.core.admission cimport is_permitted
from sessions.core.session cimport ATTENTION_ACL, ATTENTION_REFUSE, STATE_BARRIER, Session

cdef enum:
    BYTES_MAX = 256 << 10

cdef uint32_t FLAG_WRITE = F.WRITE


def peek_appends(Session session not None, int count_max, take):
    cdef WorkerState worker = session.dispatcher
    cdef size_t at = 0, size = min(input_size(&session.input), <size_t>BYTES_MAX)
    cdef const CommandSpec *spec
    cdef const char *raw
    cdef int count = 0
    cdef int32_t id
    cdef bint refuses = session.attention & ATTENTION_REFUSE != 0     # on a replica, only writes
    if refuses and (worker.loading or worker.loads_briefly or worker.refused_data):
        return 0
    if (session.attention & ~<uint32_t>(ATTENTION_ACL | ATTENTION_REFUSE)
            or session.state != STATE_BARRIER or session.run_flags & RUN_REPLY_OFF
            or worker.renames is not None or some_move_is_blocked(worker)):
        return 0
    while at < size and count < count_max:
        raw = input_data(&session.input) + at
        if not (raw[0] == c"*" and worker.scan_command(&worker.limits, raw, size - at)
                and worker.scan.argc):
            break
        id = worker.table.lookup(raw, worker.scan.spans, worker.scan.argc)
        if id < 0:
            break
        spec = &worker.table.specs[id]
        if refuses and spec.flags & FLAG_WRITE:
            break
        if not (takes(spec, worker.scan.argc) and is_permitted(session, spec, raw)
                and take(id, split_command(raw))):
            break
        count += 1
        at += worker.scan.length
    return at


def skip_appends(Session session not None, size_t size):
    if size <= input_size(&session.input):
        input_skip(&session.input, size)
