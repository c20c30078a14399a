"""Scripts whose commands take time: each is waited for in the middle of Lua, by greenlets.

`evaluate` must be the first function of a greenlet. For each command of the script it switches to
the greenlet's parent with (id, arguments, RESP version), and goes on when it is switched to with
the raw reply; with None the script ends there, whatever it does. (-1, None, 0) is no command: it
only lets others run now and then, and wants an answer that is not None. What a debugger asks of its
client goes the same way (router/worker/scripts/debugging.py).
"""

from greenlet import getcurrent

from protocol.commands import F

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint32_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset

from actors.ipc.page cimport SharedPage, page_worker
from lua.debugger cimport Debugger
from lua.functions cimport Functions
from lua.interpreter cimport CALL_DONE, CALL_ENDS, CALL_REFUSED, RUN_ENDED, Caller
from lua.machine cimport SCRIPT_BUSY, SCRIPT_CROSS_SLOT, SCRIPT_WROTE, Machine
from lua.scripts cimport EVALUATE_FUNCTION, EVALUATE_READ_ONLY, Scripts
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.table cimport NativeTable
from sessions.core.session cimport Session
from sessions.stats.counts cimport CommandCounts
from shards.lane.handler cimport Arg


cdef uint32_t FLAG_WRITE = F.WRITE


@cython.final
cdef class HostedScripts(Caller):
    """An interpreter for one such script at a time."""

    cdef readonly Scripts scripts
    cdef readonly Functions functions
    cdef readonly bint counted          # the last reply was an error that was counted when it arose
    cdef public Debugger debugger       # of the scripts of EVAL; or None
    cdef public bint is_full            # commands that need memory are refused
    cdef readonly bint deprecated_api
    cdef readonly int audience          # redis.set_repl, as of the last command
    cdef readonly bint crosses_slots    # the calling script may use several slots of a cluster node
    cdef list refusals                  # (command id or -1, error) of the running script
    cdef readonly bint is_busy          # it has passed busy-reply-threshold

    def __init__(self, NativeTable table not None, size_t bytes_max, bint deprecated_api=True):
        self.deprecated_api = deprecated_api
        self.scripts = Scripts(table, self, bytes_max)
        self.functions = Functions(table, self, bytes_max)

    def require_library(self, bytes code not None, bytes function not None):
        """Have the library that the function is in. Raises CommandError."""
        known = self.functions.function(function)
        if known is None or known.code != code:
            self.functions.restore([code], b"FLUSH")

    def evaluate(self, list arguments not None, int how, Session session not None, accounts):
        """Run EVAL or FCALL for a client; its raw reply, or None if it was ended."""
        cdef Buffer out
        cdef uint32_t argc = <uint32_t>len(arguments), i
        cdef Arg *args = <Arg *>malloc(argc * sizeof(Arg))
        cdef int result
        if args == NULL:
            raise MemoryError
        memset(&out, 0, sizeof(out))
        self.accounts = accounts
        self.refusals = []
        self.command = self.scripts.table.lookup_list(arguments)
        self.act_for(session.permissions.number, session.id, session)
        self.scripts.is_full = self.functions.is_full = self.is_full
        self.scripts.cluster = self.functions.cluster = session.dispatcher.gate is not None
        try:
            if self.debugger is not None:
                self.debugger.begin(self.scripts.interpreter)
            for i in range(argc):
                args[i].data = PyBytes_AS_STRING(arguments[i])
                args[i].length = PyBytes_GET_SIZE(arguments[i])
            if how & EVALUATE_FUNCTION:
                result = self.functions.evaluate(
                    args, argc, how & EVALUATE_READ_ONLY, session.resp, &out)
                self.counted = self.functions.interpreter.machine.counted
            else:
                result = self.scripts.evaluate(args, argc, how, session.resp, &out)
                self.counted = self.scripts.interpreter.machine.counted
            if result == RUN_ENDED:
                return None
            reply = PyBytes_FromStringAndSize(out.data, out.used)
            self._count_refusals(session.dispatcher.counts, reply if self.counted else b"")
            return reply
        finally:
            if self.debugger is not None:
                self.debugger.end()
            free(args)
            buffer_free(&out)

    cdef int call(self, Machine *m, int32_t id) noexcept:
        cdef uint32_t flags = self.scripts.table.specs[id].flags, i
        if self.is_full and self.lacks_memory(m, flags):
            return CALL_REFUSED
        if flags & FLAG_WRITE:
            m.flags |= SCRIPT_WROTE
        self.audience = m.replication
        self.crosses_slots = m.flags & SCRIPT_CROSS_SLOT != 0
        self.is_busy = m.flags & SCRIPT_BUSY != 0
        try:
            arguments = [
                PyBytes_FromStringAndSize(m.raw.data + m.spans[i].offset, m.spans[i].length)
                for i in range(m.argc)
            ]
            answer = getcurrent().parent.switch((id, arguments, m.resp))
            if answer is None:
                return CALL_ENDS
            m.reply.used = 0
            buffer_append(&m.reply, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
            return CALL_ENDS if self.is_killed(m) else CALL_DONE
        except BaseException:
            return CALL_ENDS

    cdef void note_refusal(self, Machine *m) noexcept:
        self.refusals.append((m.called, <bytes>m.refusal))

    cdef int _count_refusals(self, CommandCounts counts, bytes last_error) except -1:
        """The error that a script ends with is counted as its own."""
        cdef bytes text
        for id, text in reversed(self.refusals):
            if id >= 0:
                counts.rejected[id] += 1
            text = text[1:] if text.startswith(b"-") else b"ERR " + text
            if last_error.startswith(b"-" + text):
                last_error = b""
            else:
                counts.count_error(text, len(text))
        return 0

    def flush(self):
        """Forget all scripts and libraries: it gets them again when they are needed."""
        self.scripts.flush()
        self.functions.flush()

    @property
    def used(self):
        """Bytes that Lua has here."""
        return self.scripts.interpreter.used + self.functions.used

    def join(self, SharedPage page not None, notes, int index):
        """Tell the server of scripts that run for long in this worker."""
        self.page = page
        self.notes = notes
        self.process = index
        self.figures = page_worker(page, index)

    cdef bint interrupt(self, Machine *m) noexcept:
        if self.is_killed(m):
            return True
        try:
            return getcurrent().parent.switch((-1, None, 0)) is None
        except BaseException:
            return True
