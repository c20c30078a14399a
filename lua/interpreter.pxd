"""One Lua interpreter as Redis's scripts see it: `Interpreter`.

It knows nothing of shards: a `Caller` runs the commands of its scripts. One script runs at a time.

    interpreter = Interpreter(table, caller)
    function = interpreter.compile(text, b"@user_script")   -> a reference; CommandError
    interpreter.run(function, ...)                          -> the reply, RESP, in a Buffer

Contract of callers
1. `call` gives the whole reply, RESP of the version in `machine.resp`, in `machine.reply`; or
   CALL_REFUSED with the text in `machine.refusal`, which stays good until the next call; or
   CALL_ENDS: the script ends there, whatever it tries, and `run` says so. No exception leaves it.
2. What concerns every script is looked at before: that the command exists, may be called by
   scripts, and by this one.
3. `interrupt` is called now and then while a script runs, and soon after `deadline_ns`; True ends
   the script.
4. If `stop_error` is set when a script has ended, the caller rolls it back, and replies with that.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t

from actors.ipc.page cimport SharedPage
from actors.ipc.shared_state cimport SharedLua
from lua.api cimport lua_Hook
from lua.json_sharing cimport JsonCopy, read_json_settings
from lua.machine cimport Machine
from protocol.buffer cimport Buffer
from protocol.table cimport NativeTable
from sessions.acl.permissions cimport Permissions
from sessions.core.session cimport Session
from shards.lane.handler cimport Arg

cdef enum CallResult:
    CALL_DONE = 0
    CALL_REFUSED = 1
    CALL_ENDS = 2

cdef enum RunResult:
    RUN_DONE = 0                # its reply, maybe an error, is written
    RUN_ENDED = 1               # by its caller; nothing is written

cdef class Caller:
    # Whose script runs. Each of its commands is looked at if that user is `limited`.
    cdef public object accounts         # sessions.accounts.Accounts; None: all may do everything
    cdef Permissions permissions
    cdef bint limited
    cdef uint64_t client_id
    cdef Session client                 # None: it is another process's
    cdef int32_t command                # the id of EVAL or its relative, by which the script runs
    cdef bytes denial                   # what `refusal` points to
    cdef int act_for(self, uint32_t user, uint64_t client_id, Session client) except -1
    # A command's denial is in `machine.refusal`, and in the log.
    cdef bint denies(self, Machine *machine, int32_t id) noexcept
    cdef int call(self, Machine *machine, int32_t id) noexcept
    cdef bint interrupt(self, Machine *machine) noexcept
    # Scripts that run for long say so in the shared page, and SCRIPT KILL ends them by it.
    cdef SharedPage page                # or None
    cdef int64_t *figures               # this process's, in the page
    cdef object notes                   # actors.notes.Notes, for FUNCTION STATS; or None
    cdef int process                    # whose note it is
    cdef public int64_t busy_ms         # busy-reply-threshold; 0: they may run as long as they like
    cdef public bint calls_all          # also what scripts may not (DEBUG SET-DISABLE-DENY-SCRIPTS)
    cdef public bytes refused_writes    # the error that writes get when nothing can be saved; None
    cdef public bytes refused_data      # the error for commands that need current data; or None
    cdef bint is_killed(self, Machine *machine) noexcept
    cdef public int64_t limit_ms        # script-time-limit; 0: none
    cdef int64_t deadline_ns            # CLOCK_MONOTONIC, for the running script; 0: none
    cdef readonly bytes stop_error      # or None
    cdef public object memory           # a lua.memory_watch.MemoryWatch; or None
    cdef int64_t checked_ns             # CLOCK_MONOTONIC_COARSE, at the start or the last check
    cdef bint is_watched                # `memory` has begun to measure the running script
    cdef void begin_checks(self) noexcept
    # Whether the coarse clock has advanced since, so that `interrupt` should be called.
    cdef bint is_check_due(self) noexcept
    # Why the running script must be stopped for the memory that it holds; or None.
    cdef bytes check_memory(self)
    cdef bint is_overdue(self, Machine *machine) noexcept
    # At the deadline: how much longer the script may run, because it has waited for others.
    cdef int64_t grace_ns(self) noexcept
    # Why the running script cannot be rolled back; None if it can.
    cdef str obstacle(self)
    cdef void end_busy(self) noexcept
    cdef void write_note(self, Machine *machine) noexcept
    cdef SharedLua *shared              # in `rounds` after `share_state`, else `unshared`
    cdef SharedLua unshared
    cdef object rounds
    # A call was refused, as `machine.refusal` says: of `machine.called`, maybe -1.
    cdef void note_refusal(self, Machine *machine) noexcept
    # redis.acl_check_cmd: whether the script's user may call what is in `machine.raw`
    cdef bint permits(self, Machine *machine, int32_t id) noexcept
    # While memory is full: whether that is the `refusal` of a command with these flags.
    cdef bint lacks_memory(self, Machine *machine, uint32_t flags) noexcept

cdef class Registrar:           # it keeps what a library registers: lua.functions.Functions
    # None, or why a function can't be registered; `reference` stays its own then.
    cdef bytes register(self, bytes name, bytes description, uint32_t flags, int reference)

cdef class Interpreter:
    cdef Machine machine
    cdef readonly NativeTable table
    cdef Caller caller
    cdef JsonCopy json
    cdef public object fieldsets        # HIMPORT's, of the running script; or None
    cdef object log                     # (level, text)
    cdef int hook_step                  # instructions between two calls of the hook
    cdef int instructions               # since the last `interrupt`

    # What Lua calls now and then, or with LUA_MASKLINE at each line; NULL: the interpreter's own.
    cdef void set_hook(self, lua_Hook other, int mask) noexcept
    # A reference to the compiled text. Raises CommandError.
    cdef int compile(self, const char *text, size_t n, const char *name) except -1
    cdef int forget(self, int function) except -1
    # Run a library's code, which registers its functions. Raises CommandError.
    cdef int load_library(self, Registrar registrar, const char *code, size_t n,
                          bint limited) except -1
    # Run it with these keys and arguments; name: for errors. `machine.flags` is set by the caller.
    cdef int run(self, int function, const char *name, uint32_t flags, const Arg *keys,
                 uint32_t key_count, const Arg *args, uint32_t arg_count, uint8_t resp,
                 Buffer *out) noexcept


cdef inline void read_shared(Interpreter interpreter) noexcept:
    """Prepare for a run: take over what the scripts of other processes have changed."""
    cdef SharedLua *shared = interpreter.caller.shared
    interpreter.machine.random.shared = &shared.sequence
    interpreter.json.shared = &shared.json[<int>interpreter.machine.has_libraries]
    read_json_settings(&interpreter.json)
