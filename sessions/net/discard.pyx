"""See discard.pxd."""

from protocol.commands import F
from protocol.errors import CONTAINER_FULL

cimport cython
from libc.stdint cimport int32_t

from protocol.resp cimport Progress
from protocol.table cimport CommandSpec
from sessions.buffers.input cimport input_data, input_free, input_size, input_skip
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.session cimport Session
from sessions.core.state cimport (
    ATTENTION_AUTH, ATTENTION_PAUSE, ATTENTION_REFUSE, ATTENTION_SUBSCRIBED,
)


cdef int32_t arriving_command(Session session) except -2:
    cdef Progress progress = session.input.progress
    if session.state or not (progress.validated and progress.args_left and progress.argc):
        return -1
    cdef bytes start = input_data(&session.input)[:min(input_size(&session.input), 64)]
    cdef bytes name = b"".join(start.split(b"\r\n")[2:3])
    return max(session.rules.table.find(name, len(name)), -1)


cdef Discard begin_discard(Session session):
    cdef Progress progress = session.input.progress
    cdef const char *data = input_data(&session.input)
    cdef size_t size = input_size(&session.input)
    if not ring_is_empty(&session.ring):
        return None
    if session.attention & (
            ATTENTION_AUTH | ATTENTION_PAUSE | ATTENTION_REFUSE | ATTENTION_SUBSCRIBED):
        return None     # it may have to wait, or get another error
    cdef int32_t id = arriving_command(session)
    cdef const CommandSpec *spec = &session.rules.table.specs[max(id, 0)]
    if id < 0 or spec.renamed or not spec.flags & F.DENYOOM:
        return None
    cdef Discard discard = Discard.__new__(Discard)
    discard.arguments_left, session.last_command = progress.args_left, id
    if progress.bulk_left > 0:
        discard.payload_left = progress.bulk_left
        discard.arguments_left -= 1
    else:
        discard.skip(session, data + progress.taken, size - progress.taken)
    input_skip(&session.input, size)
    input_free(&session.input)
    session.wanted = 0
    return discard


@cython.final
cdef class Discard:
    cdef ssize_t skip(self, Session session, const char *data, size_t n) except -1:
        cdef size_t at = 0, step
        session.active_ms = session.rules.now_ms
        while at < n and (self.payload_left or self.arguments_left):
            step = min(self.payload_left, n - at)
            if step:
                self.payload_left -= step
            elif data[at] == c"\n":
                self.payload_left, self.length = self.length + 2, 0
                self.arguments_left -= 1
            elif c"0" <= data[at] <= c"9" and self.length <= session.rules.query_buffer_max:
                self.length = self.length * 10 + (data[at] - c"0")
            elif data[at] not in b"$\r":
                session._refuse(-1, b"ERR Protocol error: invalid bulk length")
                session.close_after_reply()
                self.is_done = True
                return n
            at += max(step, <size_t>1)
        if not (self.payload_left or self.arguments_left):
            self.is_done = True
            session._refuse(session.last_command, CONTAINER_FULL)
            if session.attention:
                session._command_ended()
        return at
