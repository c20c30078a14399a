"""An interpreter in a worker, whose scripts may be rerun (router/worker/calls/guesses).

The `calls` object of `evaluate` has:

    call(id, RESP, protocol version, audience)  a raw reply, or None to end the run
    tick()                                      from the instruction hook; False ends the run
    is_exact                                    whether all replies so far are known to be real

The `owner`, if there is one, can roll a script back. It has:

    obstacle                                    why it cannot any more, or None
    elapsed_ns()                                the time that counts towards script-time-limit

An exception from `calls` ends the run, and `evaluate` raises it. What a run would add to the
server log, ACL LOG and the stats is held back. Call `finish` after the last run.
"""

from functools import partial

from lua.held_log import HeldLog
from protocol.commands import F

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint32_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset

from actors.ipc.page cimport SharedPage, page_worker
from lua.debugger cimport Debugger
from lua.functions cimport Functions
from lua.interpreter cimport CALL_DONE, CALL_ENDS, CALL_REFUSED, RUN_ENDED, Caller, Interpreter
from lua.machine cimport SCRIPT_BUSY, SCRIPT_CROSS_SLOT, SCRIPT_WROTE, Machine
from lua.run_state cimport RunState, change_since, save_state, undo_change
from lua.scripts cimport EVALUATE_FUNCTION, EVALUATE_READ_ONLY, Scripts
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from protocol.table cimport NativeTable
from sessions.core.session cimport Session
from sessions.stats.counts cimport CommandCounts
from shards.lane.handler cimport Arg


cdef uint32_t FLAG_WRITE = F.WRITE


def _undo(Interpreter interpreter, bytes change):
    undo_change(interpreter, change)


def _report(CommandCounts counts, list refusals, bytes last_error, held):
    """The error that a script ends with is counted as its own."""
    cdef bytes text
    if held is not None:
        held.write()
    for id, text in reversed(refusals):
        if id >= 0:
            counts.rejected[id] += 1
        text = text[1:] if text.startswith(b"-") else b"ERR " + text
        if last_error.startswith(b"-" + text):
            last_error = b""
        else:
            counts.count_error(text, len(text))


@cython.final
cdef class HostedScripts(Caller):
    """An interpreter for one such script at a time."""

    cdef readonly Scripts scripts
    cdef readonly Functions functions
    cdef readonly bint counted          # the last reply was an error that was counted when it arose
    cdef public Debugger debugger       # of the scripts of EVAL; or None
    cdef public bint is_full            # commands that need memory are refused
    cdef public bint in_exec            # its declared flags were checked with the whole block
    cdef readonly bint deprecated_api
    cdef readonly bint crosses_slots    # the calling script may use several slots of a cluster node
    cdef list refusals                  # (command id or -1, error) of the running script
    cdef readonly bint is_busy          # it has passed busy-reply-threshold
    cdef readonly list denials          # of the last run, for ACL LOG
    cdef public object owner            # until `finish`; or None
    cdef object calls
    cdef object failure                 # what `calls` has raised
    cdef object held                    # a HeldLog, or None
    cdef int64_t line_count             # in this run
    cdef int64_t lines_written          # in any run
    cdef int64_t started_ns             # of the first run
    cdef Interpreter interpreter        # of the last run; None after `finish`
    cdef RunState state                 # before the first run

    def __init__(self, NativeTable table not None, size_t bytes_max, bint deprecated_api=True):
        self.deprecated_api = deprecated_api
        self.scripts = Scripts(table, self, bytes_max)
        self.functions = Functions(table, self, bytes_max)

    def require_library(self, bytes code not None, bytes function not None):
        """Have the library that the function is in. Raises CommandError."""
        known = self.functions.function(function)
        if known is None or known.code != code:
            self.functions.restore([code], b"FLUSH")

    def begin_run(self):
        """Discard the last run. The next one consists of any number of `evaluate` calls."""
        self.refusals, self.denials, self.held = [], [], None
        self.line_count = 0
        self.stop_error = None
        if self.interpreter is not None:
            undo_change(self.interpreter, change_since(self.interpreter, &self.state))
            save_state(self.interpreter, &self.state)

    def evaluate(self, list arguments not None, int how, Session session not None, accounts,
                 calls):
        """Run EVAL or FCALL for a client; its raw reply, or None if it was ended."""
        cdef Buffer out
        cdef uint32_t argc = <uint32_t>len(arguments), i
        cdef Arg *args = <Arg *>malloc(argc * sizeof(Arg))
        cdef int result
        if args == NULL:
            raise MemoryError
        memset(&out, 0, sizeof(out))
        self.accounts = accounts
        self.calls = calls
        if self.interpreter is None:
            self.interpreter = (
                self.functions.interpreter if how & EVALUATE_FUNCTION else self.scripts.interpreter)
            save_state(self.interpreter, &self.state)
            self.begin_checks()
            if self.limit_ms:
                self.deadline_ns = clock_ns(CLOCK_MONOTONIC) + self.limit_ms * 1_000_000
        self.interpreter.log = self._hold_line
        self.command = self.scripts.table.lookup_list(arguments)
        self.act_for(session.permissions.number, session.id, session)
        self.scripts.is_full = self.functions.is_full = self.is_full and not self.in_exec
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
            if self.failure is not None:
                raise self.failure
            return None if result == RUN_ENDED else PyBytes_FromStringAndSize(out.data, out.used)
        finally:
            self.calls = self.failure = self.interpreter.log = None
            if self.debugger is not None:
                self.debugger.end()
            free(args)
            buffer_free(&out)

    def reporter(self, Session session not None, bytes counted_error not None):
        """A function that writes the last run's log lines, and counts its refused calls."""
        return partial(_report, session.dispatcher.counts, self.refusals, counted_error, self.held)

    def finish(self):
        """End the last run in this transaction; a function that undoes its Lua state, or None."""
        if self.is_busy:
            Caller.end_busy(self)
        self.is_busy = False
        self.started_ns = self.lines_written = self.deadline_ns = 0
        self.owner = None
        interpreter, self.interpreter = self.interpreter, None
        change = None if interpreter is None else change_since(interpreter, &self.state)
        return None if change is None else partial(_undo, interpreter, change)

    def _hold_line(self, *line):
        self.line_count += 1
        if self.line_count > self.lines_written:
            self.held = self.held or HeldLog()
            self.held.lines.append(line)

    cdef bint _is_killed(self, Machine *m) except -1:
        """Only an exact run can be killed, or become unkillable by a write."""
        if not self.calls.is_exact:
            return self.is_overdue(m)
        m.started_ns = self.started_ns
        if self.is_busy:
            m.flags |= SCRIPT_BUSY
        cdef bint is_killed = self.is_killed(m)
        self.started_ns = m.started_ns
        self.is_busy = m.flags & SCRIPT_BUSY != 0
        if self.held is not None and (self.is_busy or is_killed or self.held.is_due()):
            self.held.write()
            self.held, self.lines_written = None, self.line_count
        return is_killed

    cdef int64_t grace_ns(self) noexcept:
        return 0 if self.owner is None else self.limit_ms * 1_000_000 - self.owner.elapsed_ns()

    cdef str obstacle(self):
        return Caller.obstacle(self) if self.owner is None else self.owner.obstacle

    cdef void end_busy(self) noexcept:
        pass        # see `finish`

    cdef bint denies(self, Machine *m, int32_t id) noexcept:
        self.accounts.denials.held = self.denials
        cdef bint is_denied = Caller.denies(self, m, id)
        self.accounts.denials.held = None
        return is_denied

    cdef int call(self, Machine *m, int32_t id) noexcept:
        cdef uint32_t flags = self.scripts.table.specs[id].flags
        cdef bytes answer
        if self.is_full and self.lacks_memory(m, flags):
            return CALL_REFUSED
        if flags & FLAG_WRITE:
            m.flags |= SCRIPT_WROTE
        self.crosses_slots = m.flags & SCRIPT_CROSS_SLOT != 0
        try:
            answer = self.calls.call(id, m.raw.data[:m.raw.used], m.resp, m.replication)
            if answer is None:
                return CALL_ENDS
            m.reply.used = 0
            buffer_append(&m.reply, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
            return CALL_ENDS if self._is_killed(m) else CALL_DONE
        except BaseException as error:
            self.failure = error
            return CALL_ENDS

    cdef void note_refusal(self, Machine *m) noexcept:
        self.refusals.append((m.called, <bytes>m.refusal))

    def flush(self):
        """Forget all scripts and libraries: it gets them again when they are needed."""
        self.scripts.flush()
        self.functions.flush()

    @property
    def used(self):
        """Bytes that Lua has here."""
        return self.scripts.interpreter.used + self.functions.used

    @property
    def allocated(self):
        """The same with garbage, which spares a collection."""
        cdef Interpreter functions = self.functions.interpreter
        return self.scripts.interpreter.machine.used + (
            0 if functions is None else functions.machine.used)

    def join(self, SharedPage page not None, notes, int index):
        """Tell the server of scripts that run for long in this worker."""
        self.page = page
        self.notes = notes
        self.process = index
        self.figures = page_worker(page, index)

    cdef bint interrupt(self, Machine *m) noexcept:
        try:
            return not self.calls.tick() or self._is_killed(m)
        except BaseException as error:
            self.failure = error
            return True
