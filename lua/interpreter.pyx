"""The interpreter and the functions of `redis`; see interpreter.pxd."""

import hashlib
import logging
import secrets

from actors.ipc.pressure import PRESSURE
from lua.flags import ScriptFlags
from protocol.client.requests import decode, encode
from protocol.commands import F
from protocol.errors import CONTAINER_FULL, OUT_OF_MEMORY, CommandError
from protocol.reply import Reply
from protocol.version import REPORTED, VALKEY_VERSION, version_number
from sessions.acl.accounts import sort_denial

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.math cimport signbit
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy, memset, strlen
from libc.time cimport CLOCKS_PER_SEC, clock

cdef extern from "<time.h>":
    const int CLOCK_MONOTONIC_COARSE
    const int CLOCK_THREAD_CPUTIME_ID

cdef extern from "strings.h" nogil:
    int strcasecmp(const char *, const char *)
    int strncasecmp(const char *, const char *, size_t)

cdef extern from "malloc.h" nogil:
    size_t malloc_usable_size(void *)

from lua.api cimport (
    lua_atpanic, lua_call, lua_close, lua_concat, lua_cpcall, lua_createtable, lua_Debug,
    LUA_ERRMEM, lua_error, lua_gc, LUA_GCCOLLECT, LUA_GCRESTART, LUA_GCSETPAUSE, LUA_GCSETSTEPMUL,
    lua_getfield, lua_getinfo, lua_getmetatable, lua_getstack, lua_gettop, LUA_GLOBALSINDEX,
    lua_Hook, lua_insert, lua_isnumber, lua_isstring, lua_load, LUA_MASKCOUNT, lua_newstate,
    lua_newtable, lua_next, lua_pcall, lua_pop, lua_pushboolean, lua_pushcfunction, lua_pushlstring,
    lua_pushnil, lua_pushnumber, lua_pushstring, lua_pushvalue, lua_rawget, lua_rawgeti,
    lua_rawseti, LUA_REGISTRYINDEX, lua_remove, lua_replace, lua_setfield, lua_sethook,
    lua_settable, lua_settop, lua_State, LUA_TFUNCTION, LUA_TNIL, LUA_TNUMBER, lua_toboolean,
    lua_tolstring, lua_tonumber, lua_touserdata, LUA_TSTRING, LUA_TTABLE, lua_type, luaL_ref,
    luaL_unref,
)
from actors.ipc.page cimport (
    FUNCTION_RUNS, PROCESS_KILL, PROCESS_SCRIPT, SCRIPT_HAS_WRITTEN, SCRIPT_RUNS, SHARED_BUSY,
    atomic_add, atomic_load, atomic_store, page_shared,
)
from actors.ipc.rounds cimport Rounds
from actors.ipc.shared_state cimport shared_state
from lua.bits cimport open_bits
from lua.json cimport json_settings, new_json
from lua.json_sharing cimport reset_json_settings, write_json_settings
from lua.machine cimport (
    Machine, machine, REPL_AOF, REPL_REPLICA, SCRIPT_BUSY, SCRIPT_EVAL, SCRIPT_KILLED,
    SCRIPT_ALLOW_OOM, SCRIPT_READ_ONLY, SCRIPT_WROTE, TOLD_BREAKPOINT, TOLD_CALL, TOLD_REPLY,
    TOLD_VALUES,
)
from lua.random cimport return_sequence
from lua.msgpack cimport open_msgpack
from lua.patterns cimport open_patterns
from lua.sandbox cimport (
    Source, add_function, close_globals, end_script, open_libraries, protect, read_source,
    refuse_unknown,
)
from lua.structs cimport open_structs
from lua.values cimport push_error, push_reply, write_error, write_value
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport (
    CLOCK_MONOTONIC, clock_ns, fatal, likely, out_of_memory, prefetch, unlikely,
)
from protocol.numbers cimport format_double, format_int64, parse_int64
from protocol.resp cimport Span
from protocol.table cimport CommandSpec, NativeTable, takes
from sessions.acl.permissions cimport PERMITTED
from sessions.core.session cimport Session
from shards.lane.handler cimport Arg

cdef enum:
    SPARE_STEP = 16                 # bytes
    SPARE_BYTES_MAX = 640           # of a small block: a table of 16 fields, but no stack
    SPARE_CLASSES = 41              # 1 + SPARE_BYTES_MAX / SPARE_STEP
    SPARE_BYTES_KEPT = 2 << 20      # of all that are kept: garbage is freed all at once
    HOOK_INSTRUCTIONS = 100000      # between two calls of Caller.interrupt
    DEADLINE_INSTRUCTIONS = 200     # between two checks of a deadline; each return checks it too
    LARGE_GROWTH_BYTES = 512        # of one allocation
    LUA_MASKRET = 2
    LUA_HOOKCOUNT = 3               # in lua_Debug.event
    SCRIPT_CAN_ROLL_BACK = 8        # beside page.ScriptState
    KILL_ROLLBACK = 2               # in PROCESS_KILL, which is 1 for a plain kill
    BUFFER_KEEP_BYTES = 64 << 10
    SPANS_KEEP = 4096
    NUMBER_BYTES_MAX = 128
    GC_PAUSE = 150                  # percent: garbage is a third at most;
    GC_PAUSE_SMALL = 800            # of little memory more, as each collection looks at all of it
    SMALL_BYTES = 1 << 20
    LARGE_BYTES = 8 << 20       # of garbage, which an idle interpreter must not keep
    STACK_BYTES_FIRST = 45 * 16     # of a new thread's stack: values of 16 bytes
    STACK_SPARE_BYTES = 512 * 16
    NOTED_WORDS_MAX = 32            # of a command that runs for long,
    NOTED_BYTES_MAX = 128           # and of each so much

cdef uint32_t FLAG_NOSCRIPT = F.NOSCRIPT
cdef uint32_t FLAG_INTERNAL = F.INTERNAL
cdef uint32_t FLAG_STALE = F.STALE
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAGS_REPLICATED = F.WRITE | F.MAY_REPLICATE

cdef uint64_t STACK_MARK = 0x9E3779B97F4A7C15
cdef int64_t LOAD_NS_MAX = 500_000_000          # of a library's code, in processor time
cdef double INTEGER_MAX = 4611686018427387904.0     # half of the int64 range

cdef bytes NO_MEMORY = b"-" + OUT_OF_MEMORY, NO_CONTAINER_MEMORY = b"-" + CONTAINER_FULL
cdef bytes TIME_ADVICE = (
    b" To let it finish, raise the limit with CONFIG SET, or send SCRIPT NO-LIMIT ON first.")
cdef bytes VALKEY = VALKEY_VERSION.encode()
cdef int VALKEY_NUMBER = version_number(VALKEY_VERSION)

cdef struct Version:            # a copy of REPORTED for code that Lua may jump out of
    char text[16]
    int number
    bint has_74

cdef Version reported

LOG_LEVELS = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
logger = logging.getLogger("shardis")


cdef inline uint64_t *stack_mark(void *data, size_t size) noexcept nogil:
    return <uint64_t *>(<char *>data + size + STACK_SPARE_BYTES) - 1


cdef size_t stack_size(void *data, size_t size) noexcept nogil:
    """What a block really has: more than its size if it is the stack of a Lua thread."""
    if (size % 16 == 0 and malloc_usable_size(data) >= size + STACK_SPARE_BYTES
            and stack_mark(data, size)[0] == (<uint64_t><size_t>data ^ size ^ STACK_MARK)):
        return size + STACK_SPARE_BYTES
    return size


# A script makes a dozen small blocks and soon frees them. They are kept for the next one, by size:
# a layer in front of malloc, for all interpreters of the process, as Lua runs in one thread only.
cdef struct Spare:
    Spare *next

cdef Spare *spares[SPARE_CLASSES]
cdef size_t spare_bytes = 0


cdef inline size_t spare_class(size_t n) noexcept nogil:
    return (n + SPARE_STEP - 1) // SPARE_STEP


cdef inline void *take_small(size_t n) noexcept nogil:
    """Memory for at most SPARE_BYTES_MAX bytes; or NULL."""
    cdef size_t number = spare_class(n)
    cdef Spare *spare = spares[number]
    global spare_bytes
    if likely(spare != NULL):
        spares[number] = spare.next
        prefetch(spare.next)
        spare_bytes -= number * SPARE_STEP
        return spare
    return malloc(number * SPARE_STEP)


cdef inline void free_small(void *data, size_t n) noexcept nogil:
    cdef size_t number = spare_class(n)
    global spare_bytes
    if unlikely(spare_bytes > SPARE_BYTES_KEPT):
        free(data)
        return
    (<Spare *>data).next = spares[number]
    spares[number] = <Spare *>data
    spare_bytes += number * SPARE_STEP


cdef void *allocate(void *owner, void *data, size_t before, size_t size) noexcept nogil:
    """Lua's allocator: what it has is counted, and limited.

    A stack gets spare room. For a function with many parameters and `...` that is called with few
    of them, Lua 5.1 writes up to 394 values beyond the end of its stack (CVE-2014-5461).
    """
    cdef Machine *m = <Machine *>owner
    cdef void *fresh
    cdef size_t had = before, wanted = size
    cdef bint is_stack = False
    if likely(before <= SPARE_BYTES_MAX and size <= SPARE_BYTES_MAX):
        if size == 0:
            if data != NULL:
                free_small(data, before)
                m.used -= before
            return NULL
        if unlikely(size > before and m.used + size - before > m.bytes_max):
            m.exhausted = True
            return NULL
        if data != NULL and spare_class(before) == spare_class(size):
            fresh = data
        else:
            fresh = take_small(size)
            if unlikely(fresh == NULL):
                return NULL
            if data != NULL:
                memcpy(fresh, data, min(before, size))
                free_small(data, before)
        m.used += size - before
        return fresh
    if unlikely(before >= STACK_BYTES_FIRST):
        had = stack_size(data, before)
        is_stack = had != before
    if size == 0:
        free(data)
        m.used -= had
        return NULL
    if unlikely(is_stack or (size == STACK_BYTES_FIRST and data == NULL)):
        is_stack = True
        wanted = size + STACK_SPARE_BYTES
    if unlikely(wanted > had and m.used + wanted - had > m.bytes_max):
        m.exhausted = True
        return NULL
    if unlikely(wanted > had + LARGE_GROWTH_BYTES) and m.running and m.debugger == NULL:
        check_soon(m)
    # What becomes small is given back by `free_small`.
    fresh = realloc(data, max(wanted, <size_t>SPARE_BYTES_MAX))
    if likely(fresh != NULL):
        m.used += wanted - had
        if unlikely(is_stack):
            stack_mark(fresh, size)[0] = <uint64_t><size_t>fresh ^ size ^ STACK_MARK
    return fresh


cdef bint is_early_check_due(Interpreter interpreter) noexcept:
    """An interrupt advances a busy script's TIME, so that gets only the regular ones."""
    return not interpreter.machine.flags & SCRIPT_BUSY and interpreter.caller.is_check_due()


cdef void check_soon(Machine *m) noexcept with gil:
    """A few instructions can allocate a lot, so do not wait for the hook's next regular call."""
    if (<Interpreter>m.owner).caller.is_check_due():
        lua_sethook(m.state, hook, LUA_MASKCOUNT, 1)


cdef int panic(lua_State *L) noexcept:
    fatal(b"unprotected error in a call to the Lua API")
    return 0


cdef void hook(lua_State *L, lua_Debug *record) noexcept:
    cdef Machine *m = machine(L)
    if record.event != LUA_HOOKCOUNT:
        # A function has returned, maybe from a slow library call. The next instruction does the
        # stopping, because this return may be the last one of a script that has succeeded.
        if 0 < (<Interpreter>m.owner).caller.deadline_ns <= clock_ns(CLOCK_MONOTONIC_COARSE):
            lua_sethook(L, hook, LUA_MASKCOUNT, 1)
        return
    if unlikely(m.registrar != NULL):
        if clock_ns(CLOCK_THREAD_CPUTIME_ID) - m.started_ns > LOAD_NS_MAX:
            lua_sethook(L, hook, LUA_MASKCOUNT, 1)
            raise_text(L, b"FUNCTION LOAD timeout")
        return
    if not m.running:
        return
    if m.ended or must_end(<Interpreter>m.owner):
        m.ended = True
        lua_sethook(L, hook, LUA_MASKCOUNT, 1)      # until nothing of it is left
        end_script(L)
    install_hook(L, (<Interpreter>m.owner).hook_step)


cdef bint must_end(Interpreter interpreter) noexcept:
    """Between its interrupts, a busy script's memory is still checked."""
    if is_interrupt_due(interpreter):
        return interpreter.caller.interrupt(&interpreter.machine)
    return interpreter.caller.is_check_due() and interpreter.machine.flags & SCRIPT_BUSY and (
        interpreter.caller.is_overdue(&interpreter.machine))


cdef bint is_interrupt_due(Interpreter interpreter) noexcept:
    interpreter.instructions += interpreter.hook_step
    if interpreter.instructions >= HOOK_INSTRUCTIONS:
        interpreter.instructions = 0
        return True
    return is_early_check_due(interpreter) or (
        0 < interpreter.caller.deadline_ns <= clock_ns(CLOCK_MONOTONIC))


cdef void install_hook(lua_State *L, int step) noexcept:
    cdef int returns = LUA_MASKRET if step == DEADLINE_INSTRUCTIONS else 0
    lua_sethook(L, hook, <int>LUA_MASKCOUNT | returns, step)


cdef void reset_hook(Interpreter interpreter, int step) noexcept:
    interpreter.hook_step = step
    install_hook(interpreter.machine.state, step)


cdef bint interrupted(Machine *m) noexcept:
    return (<Interpreter>m.owner).caller.interrupt(m)


# -- the functions of `redis`

cdef int raise_text(lua_State *L, const char *text) noexcept:
    push_error(L, text, strlen(text))
    return lua_error(L)


cdef bint take_arguments(lua_State *L) noexcept:
    """Write the command that is on the stack into `raw`; else push an error."""
    cdef Machine *m = machine(L)
    cdef int argc = lua_gettop(L), i, n
    cdef char text[NUMBER_BYTES_MAX]
    cdef const char *data
    cdef char *at
    cdef size_t length, size
    cdef double number
    if argc == 0:
        push_error(L, b"Please specify at least one argument for this redis lib call", 60)
        return False
    if unlikely(m.spans_size < <uint32_t>argc):
        m.spans = <Span *>realloc(m.spans, 2 * <uint32_t>argc * sizeof(Span))
        if m.spans == NULL:
            out_of_memory(2 * argc * sizeof(Span))
        m.spans_size = 2 * argc
    m.argc = argc
    m.raw.used = 0
    at = buffer_reserve(&m.raw, 32)
    at[0] = c"*"
    n = 1 + format_int64(at + 1, argc)
    at[n] = c"\r"
    at[n + 1] = c"\n"
    m.raw.used = n + 2
    for i in range(argc):
        if lua_type(L, i + 1) == LUA_TNUMBER:
            data = text
            number = lua_tonumber(L, i + 1)
            if -INTEGER_MAX <= number <= INTEGER_MAX and number == <double><int64_t>number:
                length = format_int64(text, <int64_t>number)    # -0 is 0
            elif number != number:
                # As C prints it: 0/0 has its sign set on x86.
                data = b"-nan" if signbit(number) else b"nan"
                length = strlen(data)
            else:
                length = format_double(text, number)
        else:
            data = lua_tolstring(L, i + 1, &length)
            if data == NULL:
                lua_settop(L, 0)
                push_error(
                    L, b"Lua redis lib command arguments must be strings or integers", 59)
                return False
        size = m.raw.used
        at = buffer_reserve(&m.raw, length + 32)
        at[0] = c"$"
        n = 1 + format_int64(at + 1, <int64_t>length)
        at[n] = c"\r"
        at[n + 1] = c"\n"
        at += n + 2
        memcpy(at, data, length)
        at[length] = c"\r"
        at[length + 1] = c"\n"
        m.spans[i].offset = size + n + 2
        m.spans[i].length = length
        m.raw.used = size + n + 4 + length
    lua_settop(L, 0)
    return True


cdef bint is_word(Machine *m, uint32_t at, const char *word) noexcept nogil:
    """Whether an argument is this word, in any case."""
    return (at < m.argc and m.spans[at].length == strlen(word)
            and strncasecmp(m.raw.data + m.spans[at].offset, word, m.spans[at].length) == 0)


cdef bint wants_to_block(Machine *m) noexcept:
    """XREAD and XREADGROUP: whether BLOCK comes before anything that is wrong, or STREAMS."""
    cdef uint32_t at = 1
    cdef int length
    cdef int64_t number
    if is_word(m, 0, b"XREADGROUP"):
        at = 4
    elif not is_word(m, 0, b"XREAD"):
        return False
    while is_word(m, at, b"COUNT") or is_word(m, at, b"NOACK"):
        at += 1
        if is_word(m, at - 1, b"COUNT"):
            if at >= m.argc or not parse_int64(
                    m.raw.data + m.spans[at].offset, m.spans[at].length, &number):
                return False
            at += 1
    if not is_word(m, at, b"BLOCK"):
        return False
    length = <int>m.spans[0].length
    snprintf(
        m.refusal_text, sizeof(m.refusal_text),
        b"%.*s command is not allowed with BLOCK option from scripts",
        length, m.raw.data + m.spans[0].offset)
    m.refusal = m.refusal_text
    return True


cdef int refuse_write(Machine *m) noexcept:
    """Nothing can be saved: no script may begin to write."""
    cdef Caller caller = (<Interpreter>m.owner).caller
    caller.denial = b"-" + caller.refused_writes
    m.refusal = caller.denial
    return CALL_REFUSED


cdef int run_command(Machine *m) noexcept:
    """Look at what is in `raw`, and have it run. A CallResult."""
    cdef Interpreter interpreter = <Interpreter>m.owner
    cdef int32_t id = interpreter.table.lookup(m.raw.data, m.spans, m.argc)
    cdef const CommandSpec *spec
    m.called = id
    m.reply.used = 0
    if unlikely(id < 0):
        m.refusal = b"Unknown Redis command called from script"
        return CALL_REFUSED
    spec = &interpreter.table.specs[id]
    if unlikely(spec.flags & (FLAG_NOSCRIPT | FLAG_INTERNAL) or spec.renamed):
        if spec.flags & FLAG_INTERNAL or spec.renamed:
            m.refusal = b"Unknown Redis command called from script"
            return CALL_REFUSED
    if unlikely(not takes(spec, m.argc)):
        m.refusal = b"Wrong number of args calling Redis command from script"
        return CALL_REFUSED
    if unlikely(spec.flags & FLAG_NOSCRIPT and not interpreter.caller.calls_all):
        m.refusal = b"This Redis command is not allowed from script"
        return CALL_REFUSED
    if unlikely(interpreter.caller.refused_data is not None) and not spec.flags & FLAG_STALE:
        m.refusal = b"Can not execute the command on a stale replica"
        return CALL_REFUSED
    if unlikely(interpreter.caller.limited) and interpreter.caller.denies(m, id):
        return CALL_REFUSED
    if unlikely(m.flags & SCRIPT_READ_ONLY and spec.flags & FLAGS_REPLICATED):
        m.refusal = b"Write commands are not allowed from read-only scripts."
        return CALL_REFUSED
    if unlikely(interpreter.caller.refused_writes is not None) and spec.flags & FLAG_WRITE \
            and not m.flags & SCRIPT_WROTE:
        return refuse_write(m)
    if unlikely(spec.flags & FLAG_BLOCKING) and not reported.has_74 and wants_to_block(m):
        return CALL_REFUSED
    if unlikely(spec.is_subcommand) and is_word(m, 0, b"HIMPORT"):
        return call_with_fieldsets(interpreter, m, id)
    return interpreter.caller.call(m, id)


cdef int call_with_fieldsets(Interpreter interpreter, Machine *m, int32_t id) noexcept:
    """Run a HIMPORT subcommand. A script has fieldsets of its own, which end with it."""
    cdef list words = decode(m.raw.data[:m.raw.used])
    cdef bytes raw
    cdef size_t at
    cdef uint32_t i
    command = interpreter.table.table.by_id[id]
    if not command.keys:
        reply = Reply(m.resp)
        try:
            command.handler(interpreter, words, reply)
        except CommandError as error:
            reply.error(error.message)
        raw = reply.take()
        buffer_append(&m.reply, <const char *>raw, len(raw))
        return CALL_DONE
    if interpreter.fieldsets is not None and interpreter.fieldsets.resolve(words):
        raw = encode(words)
        m.raw.used = 0
        buffer_append(&m.raw, <const char *>raw, len(raw))
        at = 0
        for i in range(m.argc):
            m.spans[i].offset = raw.index(b"\n", raw.index(b"$", at)) + 1
            m.spans[i].length = len(words[i])
            at = m.spans[i].offset + m.spans[i].length
    return interpreter.caller.call(m, id)


cdef void note_refusal(Machine *m) noexcept:
    (<Interpreter>m.owner).caller.note_refusal(m)


cdef int call_command(lua_State *L, bint raises) noexcept:
    cdef Machine *m = machine(L)
    cdef int result
    if unlikely(m.ended):
        return end_script(L)
    if unlikely(not m.running):
        return raise_text(L, b"redis.call/pcall can only be called inside a script invocation")
    if not take_arguments(L):
        return lua_error(L) if raises else 1
    if unlikely(m.debugger != NULL):
        m.tell(L, TOLD_CALL, NULL, 0)
    result = run_command(m)
    if unlikely(result == CALL_REFUSED):
        note_refusal(m)
    if unlikely(result == CALL_ENDS):
        m.ended = True
        return end_script(L)
    if unlikely(result == CALL_REFUSED):
        push_error(L, m.refusal, strlen(m.refusal))
        lua_pushboolean(L, 1)
        lua_setfield(L, -2, b"ignore_error_stats_update")
        return lua_error(L) if raises else 1
    push_reply(L, m.reply.data)
    if unlikely(m.debugger != NULL):
        m.tell(L, TOLD_REPLY, NULL, 0)
    if unlikely(raises and m.reply.data[0] == c"-"):
        return lua_error(L)
    return 1


cdef int redis_call(lua_State *L) noexcept:
    return call_command(L, True)


cdef int redis_pcall(lua_State *L) noexcept:
    return call_command(L, False)


cdef int redis_log(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    cdef int argc = lua_gettop(L), i, level
    cdef size_t n
    cdef const char *text
    if argc < 2:
        return raise_text(L, b"redis.log() requires two arguments or more.")
    if not lua_isnumber(L, 1):
        return raise_text(L, b"First argument must be a number (log level).")
    level = <int>lua_tonumber(L, 1)
    if level < 0 or level > 3:
        if reported.has_74:
            return raise_text(L, b"Invalid log level.")
        return raise_text(L, b"Invalid debug level.")
    m.reply.used = 0
    for i in range(2, argc + 1):
        text = lua_tolstring(L, i, &n)
        if text != NULL:
            if i != 2:
                buffer_append(&m.reply, b" ", 1)
            buffer_append(&m.reply, text, n)
    write_log(m, level)
    return 0


cdef int write_log(Machine *m, int level) noexcept:
    text = PyBytes_FromStringAndSize(m.reply.data, m.reply.used)
    log = (<Interpreter>m.owner).log or logger.log
    log(LOG_LEVELS[level], "%s", text.decode(errors="replace"))
    return 0


cdef int redis_setresp(lua_State *L) noexcept:
    cdef int version
    if lua_gettop(L) != 1:
        return raise_text(L, b"redis.setresp() requires one argument.")
    version = <int>lua_tonumber(L, 1)
    if version != 2 and version != 3:
        return raise_text(L, b"RESP version must be 2 or 3.")
    machine(L).resp = <uint8_t>version
    return 0


cdef void digest(const char *data, size_t n, char *out) noexcept:
    cdef bytes text = hashlib.sha1(PyBytes_FromStringAndSize(data, n)).hexdigest().encode()
    memcpy(out, PyBytes_AS_STRING(text), 40)


cdef int redis_sha1hex(lua_State *L) noexcept:
    cdef char text[40]
    cdef size_t n = 0
    cdef const char *data
    if lua_gettop(L) != 1:
        return raise_text(L, b"wrong number of arguments")
    data = lua_tolstring(L, 1, &n)
    digest(data, n if data != NULL else 0, text)
    lua_pushlstring(L, text, 40)
    return 1


cdef int redis_error_reply(lua_State *L) noexcept:
    cdef const char *text
    cdef size_t n
    if lua_gettop(L) != 1 or lua_type(L, 1) != LUA_TSTRING:
        push_error(L, b"wrong number or type of arguments", 33)
        return 1
    text = lua_tolstring(L, 1, &n)
    if text[0] != c"-":
        lua_pushstring(L, b"-")
        lua_insert(L, 1)
        lua_concat(L, 2)
        text = lua_tolstring(L, 1, &n)
    push_error(L, text, strlen(text))
    return 1


cdef int redis_status_reply(lua_State *L) noexcept:
    if lua_gettop(L) != 1 or lua_type(L, 1) != LUA_TSTRING:
        push_error(L, b"wrong number or type of arguments", 33)
        return 1
    lua_createtable(L, 0, 1)
    lua_pushvalue(L, 1)
    lua_setfield(L, -2, b"ok")
    return 1


cdef int redis_set_repl(lua_State *L) noexcept:
    cdef int wanted
    if lua_gettop(L) != 1:
        return raise_text(L, b"redis.set_repl() requires one argument.")
    wanted = <int>lua_tonumber(L, 1)
    if wanted & ~(REPL_AOF | REPL_REPLICA):
        return raise_text(
            L, b"Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
    machine(L).replication = <uint8_t>wanted
    return 0


cdef int redis_acl_check_cmd(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    cdef int permitted
    if not take_arguments(L):
        return lua_error(L)
    permitted = may_call(m)
    if permitted < 0:
        return raise_text(L, b"Invalid command passed to redis.acl_check_cmd()")
    lua_pushboolean(L, permitted)
    return 1


cdef int may_call(Machine *m) noexcept:
    cdef Interpreter interpreter = <Interpreter>m.owner
    cdef int32_t id = interpreter.table.lookup(m.raw.data, m.spans, m.argc)
    if id < 0 or interpreter.table.specs[id].flags & FLAG_INTERNAL:
        return -1
    return interpreter.caller.permits(m, id)


cdef int redis_breakpoint(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    if m.debugger != NULL:
        m.tell(L, TOLD_BREAKPOINT, NULL, 0)
    lua_pushboolean(L, m.debugger != NULL)
    return 1


cdef int redis_debug(lua_State *L) noexcept:
    if machine(L).debugger != NULL:
        machine(L).tell(L, TOLD_VALUES, NULL, 0)
    return 0


cdef int redis_replicate_commands(lua_State *L) noexcept:
    lua_pushboolean(L, 1)
    return 1


cdef void add_number(lua_State *L, const char *name, int value) noexcept:
    lua_pushstring(L, name)
    lua_pushnumber(L, value)
    lua_settable(L, -3)


cdef void add_log(lua_State *L) noexcept:
    """What both scripts and libraries that are loaded have of `redis`."""
    add_function(L, b"log", redis_log)
    add_number(L, b"LOG_DEBUG", 0)
    add_number(L, b"LOG_VERBOSE", 1)
    add_number(L, b"LOG_NOTICE", 2)
    add_number(L, b"LOG_WARNING", 3)
    add_number(L, b"REDIS_VERSION_NUM", reported.number)
    lua_pushstring(L, reported.text)
    lua_setfield(L, -2, b"REDIS_VERSION")
    # A library that a Valkey primary propagates may read these while it loads.
    add_number(L, b"VALKEY_VERSION_NUM", VALKEY_NUMBER)
    lua_pushstring(L, VALKEY)
    lua_setfield(L, -2, b"VALKEY_VERSION")
    lua_pushstring(L, b"valkey")
    lua_setfield(L, -2, b"SERVER_NAME")


cdef void open_redis(lua_State *L) noexcept:
    lua_newtable(L)
    add_function(L, b"call", redis_call)
    add_function(L, b"pcall", redis_pcall)
    add_log(L)
    add_function(L, b"setresp", redis_setresp)
    add_function(L, b"sha1hex", redis_sha1hex)
    add_function(L, b"error_reply", redis_error_reply)
    add_function(L, b"status_reply", redis_status_reply)
    add_function(L, b"set_repl", redis_set_repl)
    add_number(L, b"REPL_NONE", 0)
    add_number(L, b"REPL_AOF", REPL_AOF)
    add_number(L, b"REPL_SLAVE", REPL_REPLICA)
    add_number(L, b"REPL_REPLICA", REPL_REPLICA)
    add_number(L, b"REPL_ALL", REPL_AOF | REPL_REPLICA)
    add_function(L, b"acl_check_cmd", redis_acl_check_cmd)
    if not machine(L).has_libraries:
        add_function(L, b"breakpoint", redis_breakpoint)
        add_function(L, b"debug", redis_debug)
        add_function(L, b"replicate_commands", redis_replicate_commands)
    lua_setfield(L, LUA_GLOBALSINDEX, b"redis")


cdef struct Compiled:
    Source text
    const char *name
    int function
    char error[512]


# -- libraries

cdef struct FunctionFlag:
    const char *name
    uint32_t flag

cdef FunctionFlag FLAGS[5]
FLAGS[0].name, FLAGS[0].flag = b"no-writes", ScriptFlags.NO_WRITES
FLAGS[1].name, FLAGS[1].flag = b"allow-oom", ScriptFlags.ALLOW_OOM
FLAGS[2].name, FLAGS[2].flag = b"allow-stale", ScriptFlags.ALLOW_STALE
FLAGS[3].name, FLAGS[3].flag = b"no-cluster", ScriptFlags.NO_CLUSTER
FLAGS[4].name, FLAGS[4].flag = b"allow-cross-slot-keys", ScriptFlags.CROSS_SLOT_KEYS


cdef bint read_flags(lua_State *L, uint32_t *flags) noexcept:
    """The flags in the table on top; False: one of them is unknown."""
    cdef int i = 1, at
    cdef size_t n
    cdef const char *name
    while True:
        lua_rawgeti(L, -1, i)
        i += 1
        if lua_type(L, -1) == LUA_TNIL:
            lua_pop(L, 1)
            return True
        name = lua_tolstring(L, -1, &n)
        for at in range(5 if name != NULL else 0):
            if strcasecmp(name, FLAGS[at].name) == 0:
                flags[0] |= FLAGS[at].flag
                break
        else:
            lua_pop(L, 1)
            return False
        lua_pop(L, 1)


cdef const char *read_named(lua_State *L, uint32_t *flags) noexcept:
    """Bring the arguments in a table to the stack: name, function, description. What is wrong."""
    cdef size_t n
    cdef const char *key
    lua_settop(L, 1)
    if lua_type(L, 1) != LUA_TTABLE:
        return (
            b"calling redis.register_function with a single argument is only applicable to Lua "
            b"table (representing named arguments).")
    lua_pushnil(L)              # 2: the name
    lua_pushnil(L)              # 3: the function
    lua_pushnil(L)              # 4: the description
    lua_pushnil(L)
    while lua_next(L, 1):
        if lua_type(L, -2) != LUA_TSTRING:
            return b"named argument key given to redis.register_function is not a string"
        key = lua_tolstring(L, -2, &n)
        if strcasecmp(key, b"function_name") == 0:
            if not lua_isstring(L, -1):
                return b"function_name argument given to redis.register_function must be a string"
            lua_replace(L, 2)
        elif strcasecmp(key, b"description") == 0:
            if not lua_isstring(L, -1):
                return b"description argument given to redis.register_function must be a string"
            lua_replace(L, 4)
        elif strcasecmp(key, b"callback") == 0:
            if lua_type(L, -1) != LUA_TFUNCTION:
                return b"callback argument given to redis.register_function must be a function"
            lua_replace(L, 3)
        elif strcasecmp(key, b"flags") == 0:
            if lua_type(L, -1) != LUA_TTABLE:
                return (
                    b"flags argument to redis.register_function must be a table representing "
                    b"function flags")
            if not read_flags(L, flags):
                return b"unknown flag given"
            lua_pop(L, 1)
        else:
            return b"unknown argument given to redis.register_function"
    lua_remove(L, 1)
    if lua_type(L, 1) == LUA_TNIL:
        return b"redis.register_function must get a function name argument"
    if lua_type(L, 2) == LUA_TNIL:
        return b"redis.register_function must get a callback argument"
    return NULL


cdef int redis_register_function(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    cdef const char *problem = NULL
    cdef uint32_t flags = 0
    cdef int reference, argc = lua_gettop(L)
    cdef size_t n, description_length = 0
    cdef const char *name
    cdef const char *description = NULL
    if m.registrar == NULL:
        return raise_text(
            L, b"redis.register_function can only be called on FUNCTION LOAD command")
    if argc < 1 or argc > 2:
        return raise_text(L, b"wrong number of arguments to redis.register_function")
    if argc == 1:
        problem = read_named(L, &flags)
    elif not lua_isstring(L, 1):
        problem = b"first argument to redis.register_function must be a string"
    elif lua_type(L, 2) != LUA_TFUNCTION:
        problem = b"second argument to redis.register_function must be a function"
    if problem != NULL:
        return raise_text(L, problem)
    name = lua_tolstring(L, 1, &n)
    if argc == 1 and lua_type(L, 3) != LUA_TNIL:
        description = lua_tolstring(L, 3, &description_length)
    lua_pushvalue(L, 2)
    reference = luaL_ref(L, LUA_REGISTRYINDEX)
    problem = register_function(m, name, n, description, description_length, flags, reference)
    if problem != NULL:
        luaL_unref(L, LUA_REGISTRYINDEX, reference)
        return raise_text(L, problem)
    return 0


cdef const char *register_function(
        Machine *m, const char *name, size_t n, const char *description, size_t description_length,
        uint32_t flags, int reference) noexcept:
    """What is wrong, in `reply`; or NULL."""
    cdef bytes problem
    problem = (<Registrar>m.registrar).register(
        PyBytes_FromStringAndSize(name, n),
        None if description == NULL
        else PyBytes_FromStringAndSize(description, description_length),
        flags, reference)
    if problem is None:
        return NULL
    m.reply.used = 0
    buffer_append(&m.reply, PyBytes_AS_STRING(problem), PyBytes_GET_SIZE(problem) + 1)
    return m.reply.data


cdef void build_library_globals(lua_State *L) noexcept:
    """While a library is loaded it has nothing but a part of `redis`."""
    lua_newtable(L)
    lua_newtable(L)
    add_function(L, b"register_function", redis_register_function)
    add_log(L)
    refuse_unknown(L)
    protect(L)
    lua_setfield(L, -2, b"redis")
    refuse_unknown(L)
    machine(L).library_globals = luaL_ref(L, LUA_REGISTRYINDEX)


cdef void use_globals(lua_State *L, int reference) noexcept:
    """Let what scripts see as _G lead to these globals."""
    lua_rawgeti(L, LUA_REGISTRYINDEX, machine(L).environment)
    lua_getmetatable(L, -1)
    lua_rawgeti(L, LUA_REGISTRYINDEX, reference)
    lua_setfield(L, -2, b"__index")
    lua_pop(L, 2)


cdef int load_protected(lua_State *L) noexcept:
    """Run a library's code: `function` is -1 if something went wrong, which `error` says."""
    cdef Compiled *source = <Compiled *>lua_touserdata(L, 1)
    cdef Machine *m = machine(L)
    cdef const char *text
    cdef const char *form = b"Error registering functions: ERR %s"
    cdef size_t n
    source.function = -1
    use_globals(L, m.library_globals)
    lua_pushstring(L, source.name)
    if lua_load(L, read_source, &source.text, source.name):
        text = lua_tolstring(L, -1, &n)
        form = b"Error compiling function: %s"
        snprintf(source.error, sizeof(source.error), form, text)
        return 0
    if lua_pcall(L, 0, 0, 0):
        if lua_type(L, -1) == LUA_TTABLE:
            form = b"Error registering functions: %s"
            lua_getfield(L, -1, b"err")
        text = lua_tolstring(L, -1, &n)
        if text == NULL:
            text = b"(null)"
        snprintf(source.error, sizeof(source.error), form, text)
        return 0
    source.function = 0
    return 0


cdef int unload_protected(lua_State *L) noexcept:
    use_globals(L, machine(L).globals)
    return 0


cdef int os_clock(lua_State *L) noexcept:
    lua_pushnumber(L, <double>clock() / CLOCKS_PER_SEC)
    return 1


cdef void open_others(lua_State *L) noexcept:
    """The libraries that are Redis's addition to Lua's own, and what is ours of those."""
    lua_getfield(L, LUA_GLOBALSINDEX, b"string")
    open_patterns(L)
    lua_pop(L, 1)
    new_json(L)
    if not reported.has_74:
        lua_pushnil(L)
        lua_setfield(L, -2, b"decode_array_with_array_mt")
    lua_setfield(L, LUA_GLOBALSINDEX, b"cjson")
    lua_newtable(L)
    open_structs(L)
    lua_setfield(L, LUA_GLOBALSINDEX, b"struct")
    lua_newtable(L)
    open_msgpack(L)
    lua_setfield(L, LUA_GLOBALSINDEX, b"cmsgpack")
    lua_newtable(L)
    open_bits(L)
    lua_setfield(L, LUA_GLOBALSINDEX, b"bit")
    if reported.has_74:
        lua_newtable(L)
        add_function(L, b"clock", os_clock)
        lua_setfield(L, LUA_GLOBALSINDEX, b"os")


# -- errors

cdef int handle_error(lua_State *L) noexcept:
    """Make a table of an error, and note where it arose: in the Lua function, not in a C one."""
    cdef lua_Debug record
    cdef size_t n
    cdef bint found = lua_getstack(L, 1, &record) != 0
    cdef const char *text
    if found:
        lua_getinfo(L, b"nSl", &record)
        if record.what[0] == c"C":
            found = lua_getstack(L, 2, &record) != 0
            if found:
                lua_getinfo(L, b"nSl", &record)
    lua_settop(L, 1)
    if lua_type(L, 1) != LUA_TTABLE:
        text = lua_tolstring(L, 1, &n)
        lua_newtable(L)
        lua_pushstring(L, b"ERR ")
        if text != NULL:
            lua_pushlstring(L, text, n)
        else:
            lua_getfield(L, LUA_GLOBALSINDEX, b"tostring")
            lua_pushvalue(L, 1)
            lua_call(L, 1, 1)
        lua_concat(L, 2)
        lua_setfield(L, -2, b"err")
    if found:
        lua_pushstring(L, record.source)
        lua_setfield(L, -2, b"source")
        lua_pushnumber(L, record.currentline)
        lua_setfield(L, -2, b"line")
    return 1


cdef const char *text_field(lua_State *L, const char *name) noexcept:
    """A field of the table on top, as text; it stays on the stack."""
    cdef size_t n
    lua_getfield(L, -1, name)
    cdef const char *text = lua_tolstring(L, -1, &n) if lua_isstring(L, -1) else NULL
    lua_insert(L, -2)
    return text


cdef void answer_error(lua_State *L, Machine *m) noexcept:
    """Reply with the error that is on top."""
    cdef const char *text
    cdef const char *source
    cdef const char *line
    cdef size_t n
    m.reply.used = 0
    if lua_type(L, -1) != LUA_TTABLE:
        text = b"execution failure"
        if lua_isstring(L, -1):
            text = lua_tolstring(L, -1, &n)
        buffer_append(&m.reply, b"Error running script ", 21)
        buffer_append(&m.reply, m.name, strlen(m.name))
        buffer_append(&m.reply, b", ", 2)
        buffer_append(&m.reply, text, min(strlen(text), <size_t>100))
        write_error(m.out, m.reply.data, m.reply.used)
        return
    lua_getfield(L, -1, b"ignore_error_stats_update")
    m.counted = lua_toboolean(L, -1)
    lua_pop(L, 1)
    text = text_field(L, b"err")
    source = text_field(L, b"source")
    line = text_field(L, b"line")
    buffer_append(&m.reply, b"-", 1)
    if text == NULL:
        text = b"ERR unknown error"
    buffer_append(&m.reply, text, strlen(text))
    if source != NULL and line != NULL:
        buffer_append(&m.reply, b" script: ", 9)
        buffer_append(&m.reply, m.name, strlen(m.name))
        buffer_append(&m.reply, b", on ", 5)
        buffer_append(&m.reply, source, strlen(source))
        buffer_append(&m.reply, b":", 1)
        buffer_append(&m.reply, line, strlen(line))
        buffer_append(&m.reply, b".", 1)
    write_error(m.out, m.reply.data, m.reply.used)


# -- running

cdef void push_texts(lua_State *L, const Arg *texts, uint32_t count) noexcept:
    cdef uint32_t i
    lua_createtable(L, <int>count, 0)
    for i in range(count):
        lua_pushlstring(L, texts[i].data, texts[i].length)
        lua_rawseti(L, -2, <int>i + 1)


cdef int run_protected(lua_State *L) noexcept:
    """Run `machine.function`, and reply with what it returns."""
    cdef Machine *m = machine(L)
    cdef int arguments = 0
    cdef size_t start = m.out.used
    lua_settop(L, 0)
    if m.flags & SCRIPT_EVAL:
        lua_rawgeti(L, LUA_REGISTRYINDEX, m.globals)
        push_texts(L, m.keys, m.key_count)
        lua_setfield(L, 1, b"KEYS")
        push_texts(L, m.args, m.arg_count)
        lua_setfield(L, 1, b"ARGV")
        lua_settop(L, 0)
    lua_rawgeti(L, LUA_REGISTRYINDEX, m.handler)
    lua_rawgeti(L, LUA_REGISTRYINDEX, m.function)
    if not m.flags & SCRIPT_EVAL:
        push_texts(L, m.keys, m.key_count)
        push_texts(L, m.args, m.arg_count)
        arguments = 2
    if unlikely(lua_pcall(L, arguments, 1, 1)):
        if not m.ended or m.flags & SCRIPT_KILLED:
            answer_error(L, m)
    elif not m.ended:
        write_value(L, m.out, m.resp, m.client_resp, &m.counted)
    return 0


cdef void remove_global(lua_State *L, const char *name) noexcept:
    lua_pushnil(L)
    lua_setfield(L, LUA_GLOBALSINDEX, name)


cdef int build(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    cdef bint deprecated_api = (<bint *>lua_touserdata(L, 1))[0]
    open_libraries(L)
    if not deprecated_api:
        remove_global(L, b"getfenv")
        remove_global(L, b"setfenv")
        remove_global(L, b"newproxy")
    # Lua does not anchor a chunk's name while it parses (CVE-2025-49844). This is the debugger's.
    lua_pushstring(L, b"@ldb_eval")
    luaL_ref(L, LUA_REGISTRYINDEX)
    open_others(L)
    open_redis(L)
    lua_pushcfunction(L, handle_error)
    if not m.has_libraries:
        lua_pushvalue(L, -1)
        lua_setfield(L, LUA_GLOBALSINDEX, b"__redis__err__handler")
    m.handler = luaL_ref(L, LUA_REGISTRYINDEX)
    lua_pushcfunction(L, run_protected)
    m.runner = luaL_ref(L, LUA_REGISTRYINDEX)
    close_globals(L)
    if m.has_libraries:
        build_library_globals(L)
    lua_gc(L, LUA_GCSETPAUSE, GC_PAUSE_SMALL)
    return 0


cdef int compile_protected(lua_State *L) noexcept:
    cdef Compiled *source = <Compiled *>lua_touserdata(L, 1)
    cdef const char *text
    cdef size_t n
    lua_pushstring(L, source.name)          # Lua does not hold on to it while it parses
    if lua_load(L, read_source, &source.text, source.name):
        text = lua_tolstring(L, -1, &n)
        n = min(strlen(text), sizeof(source.error) - 1)
        memcpy(source.error, text, n)
        source.error[n] = 0
        source.function = -1
        return 0
    source.function = luaL_ref(L, LUA_REGISTRYINDEX)
    return 0


cdef int collect_protected(lua_State *L) noexcept:
    lua_gc(L, LUA_GCCOLLECT, 0)
    return 0


cdef void free_garbage(Machine *m) noexcept:
    """Collect what a large or aborted script has left. Lua would wait for its heap to grow."""
    m.exhausted = False
    m.bytes_max *= 2                # the collector itself may want some
    lua_cpcall(m.state, collect_protected, NULL)
    m.bytes_max //= 2
    m.exhausted = False


cdef void restore_interpreter(lua_State *L) noexcept:
    """Undo what a script has done to the interpreter. Allocates nothing, so it cannot fail."""
    cdef Machine *m = machine(L)
    lua_rawgeti(L, LUA_REGISTRYINDEX, m.environment)
    lua_replace(L, LUA_GLOBALSINDEX)
    lua_gc(L, LUA_GCRESTART, 0)
    lua_gc(L, LUA_GCSETPAUSE, GC_PAUSE)
    lua_gc(L, LUA_GCSETSTEPMUL, 200)
    m.thrifty = True


cdef bytes script_title(Machine *m):
    return (b"Script " if m.flags & SCRIPT_EVAL else b"Function ") + <bytes>m.name


cdef bint stop(Caller caller, Machine *m, bytes cause, bytes advice=b"") noexcept:
    caller.stop_error = b"ERR %b %b and was rolled back. Nothing was changed.%b" % (
        script_title(m), cause, advice)
    return True


cdef class Caller:
    def __cinit__(self, *args, **kwargs):
        self.shared = &self.unshared

    def share_state(self, Rounds rounds not None):
        """Share the sequence of math.randomseed and the cjson settings with other processes."""
        self.rounds = rounds
        self.shared = &shared_state(rounds.base).lua

    def reset_json(self, bint of_functions):
        """SCRIPT FLUSH and FUNCTION FLUSH restore the default cjson settings."""
        reset_json_settings(&self.shared.json[<int>of_functions])

    @property
    def deprecated_api(self):
        """lua-enable-deprecated-api: whether scripts have getfenv, setfenv and newproxy."""
        return True

    cdef int act_for(self, uint32_t user, uint64_t client_id, Session client) except -1:
        """The next script is this user's; 0: nobody's."""
        if self.accounts is None or user == 0:
            self.limited = False
            return 0
        if self.permissions is None or self.permissions.number != user:
            self.permissions = self.accounts.of(user)
        self.limited = self.permissions.limited
        self.client_id = client_id
        self.client = client
        return 0

    cdef bint denies(self, Machine *machine, int32_t id) noexcept:
        cdef uint32_t at = 0, i
        cdef const Span *spans = machine.spans
        cdef int verdict = self.permissions.check(
            &self.permissions.table.specs[id], machine.raw.data, spans, machine.argc, &at)
        if likely(verdict == PERMITTED and not self.permissions.table.specs[id].incomplete):
            return False
        self.denial = b"internal error"
        machine.refusal = self.denial
        try:
            if verdict == PERMITTED:
                denial = sort_denial(self.permissions, [
                    PyBytes_FromStringAndSize(machine.raw.data + spans[i].offset, spans[i].length)
                    for i in range(machine.argc)
                ])
                if denial is None:
                    return False
                self.denial = denial.removeprefix(b"ERR ")
                machine.refusal = self.denial
                return True
            subject = PyBytes_FromStringAndSize(
                machine.raw.data + spans[at].offset, spans[at].length)
            self.denial = self.accounts.refuse_in_script(
                self.permissions, id, verdict, subject, self.client_id, self.client, self.command)
            machine.refusal = self.denial
        except Exception:
            logger.exception("Failed to report an ACL denial in a script")
        return True

    cdef int call(self, Machine *machine, int32_t id) noexcept:
        machine.refusal = b"Commands cannot be called in this context"
        return CALL_REFUSED

    cdef bint interrupt(self, Machine *machine) noexcept:
        return self.is_killed(machine)

    cdef bint is_killed(self, Machine *machine) noexcept:
        """Look at how long a script has run, and whether somebody wants it to end."""
        cdef int64_t now = clock_ns(CLOCK_MONOTONIC)
        cdef int64_t state, request
        if self.is_overdue(machine):
            return True
        if machine.started_ns == 0:
            machine.started_ns = now
        if self.page is None or self.busy_ms <= 0 \
                or now - machine.started_ns < self.busy_ms * 1_000_000:
            return False
        if not machine.flags & SCRIPT_BUSY:
            machine.flags |= SCRIPT_BUSY
            atomic_store(self.figures + <int>PROCESS_KILL, 0)
            self.write_note(machine)
            atomic_add(page_shared(self.page, SHARED_BUSY), 1)
            logger.warning(
                "Slow script detected: still in execution after %d milliseconds. You can try "
                "killing the script using the %s command. Script name is: %s.", self.busy_ms,
                "SCRIPT KILL" if machine.flags & SCRIPT_EVAL else "FUNCTION KILL",
                (<bytes>machine.name).decode())
        state = SCRIPT_RUNS if machine.flags & SCRIPT_EVAL else FUNCTION_RUNS
        if machine.flags & SCRIPT_WROTE:
            state |= SCRIPT_HAS_WRITTEN
        if self.obstacle() is None:
            state |= SCRIPT_CAN_ROLL_BACK
        atomic_store(self.figures + <int>PROCESS_SCRIPT, state)
        request = atomic_load(self.figures + <int>PROCESS_KILL)
        if request == KILL_ROLLBACK and state & SCRIPT_CAN_ROLL_BACK:
            return stop(self, machine, b"was killed by user")
        if request == 0 or state & SCRIPT_HAS_WRITTEN:
            return False
        logger.info("Lua script killed by user with SCRIPT KILL.")
        machine.flags |= SCRIPT_KILLED
        return True

    cdef void begin_checks(self) noexcept:
        self.checked_ns = clock_ns(CLOCK_MONOTONIC_COARSE)
        self.is_watched = False

    cdef bint is_check_due(self) noexcept:
        return self.memory is not None and clock_ns(CLOCK_MONOTONIC_COARSE) != self.checked_ns

    cdef bytes check_memory(self):
        if not self.is_check_due():
            return None
        self.checked_ns = clock_ns(CLOCK_MONOTONIC_COARSE)
        if self.obstacle() is not None:
            return None
        if self.is_watched:
            return self.memory.check()
        self.is_watched = True
        self.memory.begin(is_limited=self.deadline_ns != 0)
        return None

    cdef bint is_overdue(self, Machine *machine) noexcept:
        """Stop a script that takes too much memory or time, if it can be rolled back."""
        cdef int64_t grace_ns
        reason = self.check_memory()
        if reason is not None:
            return stop(self, machine, b"used too much memory", b" " + reason)
        if self.deadline_ns == 0 or clock_ns(CLOCK_MONOTONIC) < self.deadline_ns:
            return False
        grace_ns = self.grace_ns()
        if grace_ns > 0:
            self.deadline_ns = clock_ns(CLOCK_MONOTONIC) + grace_ns
            return False
        self.deadline_ns = 0
        cause = b"exceeded script-time-limit (%d ms)" % self.limit_ms
        obstacle = self.obstacle()
        if obstacle is None:
            return stop(self, machine, cause, TIME_ADVICE)
        logger.warning("%s %s, but cannot be rolled back: %s.", script_title(machine).decode(),
                       cause.decode(), obstacle)
        return False

    cdef int64_t grace_ns(self) noexcept:
        return 0

    cdef str obstacle(self):
        return "it has no undo log"

    def report_stop(self):
        """Log and count the script that was stopped, and take its `stop_error`."""
        error, self.stop_error = self.stop_error, None
        logger.warning("%s", error.removeprefix(b"ERR ").decode())
        if self.page is not None:
            self.page.count_stopped_script()
        return error

    cdef void write_note(self, Machine *machine) noexcept:
        """Write down what runs, as nobody can ask this process: [started_ns, name, command]."""
        cdef const Arg *argv = machine.keys - 3     # name, script, count of keys, keys, arguments
        cdef uint32_t count = 3 + machine.key_count + machine.arg_count, i
        cdef list words = []
        if self.notes is None:
            return
        try:
            for i in range(min(count, <uint32_t>NOTED_WORDS_MAX)):
                word = PyBytes_FromStringAndSize(
                    argv[i].data, min(argv[i].length, <size_t>NOTED_BYTES_MAX))
                if argv[i].length > NOTED_BYTES_MAX:
                    word += b"... (%d more bytes)" % (argv[i].length - NOTED_BYTES_MAX)
                words.append(word)
            name = <bytes>machine.name
            while True:
                left = count - len(words)
                noted = [*words, b"... (%d more arguments)" % left] if left else words
                if self.notes.write(self.process, [machine.started_ns, name, noted]) or not words:
                    break
                words.pop()
        except Exception:
            logger.exception("Failed to record a slow script for FUNCTION STATS")

    cdef void end_busy(self) noexcept:
        """The script is over that was told of in the page."""
        atomic_store(self.figures + <int>PROCESS_SCRIPT, 0)
        atomic_store(self.figures + <int>PROCESS_KILL, 0)
        atomic_add(page_shared(self.page, SHARED_BUSY), -1)

    cdef void note_refusal(self, Machine *machine) noexcept:
        pass

    cdef bint permits(self, Machine *machine, int32_t id) noexcept:
        cdef uint32_t at = 0
        if not self.limited:
            return True
        # The arity is unchecked here, and the fast path of `check` assumes that the key is there.
        return PERMITTED == self.permissions._check_all(
            &self.permissions.table.specs[id], machine.raw.data, machine.spans, machine.argc, False,
            &at)

    cdef bint lacks_memory(self, Machine *machine, uint32_t flags) noexcept:
        if not flags & FLAG_DENYOOM or machine.flags & (SCRIPT_WROTE | SCRIPT_ALLOW_OOM):
            return False
        machine.refusal = PyBytes_AS_STRING(
            NO_CONTAINER_MEMORY if PRESSURE.is_refusing else NO_MEMORY)
        return True


cdef class Registrar:
    cdef bytes register(self, bytes name, bytes description, uint32_t flags, int reference):
        return b"Functions cannot be registered in this context"


@cython.final
cdef class Interpreter:
    """See interpreter.pxd."""

    def __cinit__(self, NativeTable table not None, Caller caller not None, size_t bytes_max,
                  bint has_libraries=False):
        cdef Machine *m = &self.machine
        cdef bint deprecated_api = caller.deprecated_api
        cdef bytes version = REPORTED.text.encode()
        snprintf(reported.text, sizeof(reported.text), b"%s", <const char *>version)
        reported.number = version_number(REPORTED.text)
        reported.has_74 = REPORTED.has_74
        self.table = table
        self.caller = caller
        m.owner = <void *>self
        m.bytes_max = bytes_max
        m.interrupt = interrupted
        m.has_libraries = has_libraries
        m.random.stream = secrets.randbits(64)
        m.resp = 2
        m.state = lua_newstate(allocate, m)
        if m.state == NULL:
            raise MemoryError
        lua_atpanic(m.state, panic)
        if lua_cpcall(m.state, build, &deprecated_api):
            raise MemoryError("Failed to initialize the Lua interpreter")
        cdef size_t size = 0
        self.json.settings = <int *>json_settings(m.state, &size)
        assert size == sizeof(self.json.known)
        memcpy(self.json.defaults, self.json.settings, size)
        memcpy(self.json.known, self.json.settings, size)
        read_shared(self)
        reset_hook(self, HOOK_INSTRUCTIONS)

    def __dealloc__(self):
        if self.machine.state != NULL:
            lua_close(self.machine.state)
        free(self.machine.spans)
        buffer_free(&self.machine.raw)
        buffer_free(&self.machine.reply)
        buffer_free(&self.machine.scratch)

    @property
    def used(self):
        """Bytes that Lua has; without the garbage, if that is soon collected."""
        if self.machine.used <= SMALL_BYTES and not self.machine.running:
            lua_cpcall(self.machine.state, collect_protected, NULL)
        return self.machine.used

    cdef void set_hook(self, lua_Hook other, int mask) noexcept:
        if other == NULL:
            reset_hook(self, HOOK_INSTRUCTIONS)
        else:
            lua_sethook(self.machine.state, other, mask, HOOK_INSTRUCTIONS)

    cdef int compile(self, const char *text, size_t n, const char *name) except -1:
        cdef Compiled source
        memset(&source, 0, sizeof(source))
        source.text.data = text
        source.text.length = n
        source.name = name
        failed = lua_cpcall(self.machine.state, compile_protected, &source)
        if failed:
            lua_pop(self.machine.state, 1)
        if unlikely(self.machine.exhausted):
            free_garbage(&self.machine)
        if failed:
            raise CommandError(b"ERR Error compiling script (new function): not enough memory")
        if source.function < 0:
            raise CommandError(
                b"ERR Error compiling script (new function): " + <bytes>source.error)
        return source.function

    cdef int forget(self, int function) except -1:
        luaL_unref(self.machine.state, LUA_REGISTRYINDEX, function)
        return 0

    cdef int load_library(self, Registrar registrar, const char *code, size_t n,
                          bint limited) except -1:
        cdef Compiled source
        cdef Machine *m = &self.machine
        cdef lua_State *L = m.state
        memset(&source, 0, sizeof(source))
        source.text.data = code
        source.text.length = n
        source.name = b"@user_function"
        m.registrar = <void *>registrar
        m.started_ns = clock_ns(CLOCK_THREAD_CPUTIME_ID) if limited else <int64_t>1 << 62
        reset_hook(self, HOOK_INSTRUCTIONS)
        failed = lua_cpcall(L, load_protected, &source)
        m.registrar = NULL
        lua_settop(L, 0)
        reset_hook(self, HOOK_INSTRUCTIONS)
        if unlikely(m.exhausted):
            free_garbage(m)
        lua_cpcall(L, unload_protected, NULL)
        if failed:
            raise CommandError(b"ERR Error registering functions: not enough memory")
        if source.function < 0:
            raise CommandError(b"ERR " + <bytes>source.error)
        return 0

    cdef int run(self, int function, const char *name, uint32_t flags, const Arg *keys,
                 uint32_t key_count, const Arg *args, uint32_t arg_count, uint8_t resp,
                 Buffer *out) noexcept:
        cdef Machine *m = &self.machine
        cdef lua_State *L = m.state
        cdef size_t start = out.used, heap_bytes = m.used
        cdef int step = DEADLINE_INSTRUCTIONS if self.caller.deadline_ns else HOOK_INSTRUCTIONS
        if unlikely(step != self.hook_step):
            reset_hook(self, step)
        m.running = True
        m.started_ns = 0
        m.ended = False
        m.counted = False
        m.flags = flags
        m.resp = 2
        m.replication = REPL_AOF | REPL_REPLICA
        m.function = function
        m.name = name
        m.keys = keys
        m.key_count = key_count
        m.args = args
        m.arg_count = arg_count
        m.client_resp = resp
        m.out = out
        read_shared(self)
        lua_rawgeti(L, LUA_REGISTRYINDEX, m.runner)
        if unlikely(lua_pcall(L, 0, 0, 0)):
            # Memory ran out where no script could catch it.
            out.used = start
            write_error(out, b"Error running script: not enough memory", 39)
        m.running = False
        m.out = NULL
        self.fieldsets = None
        lua_settop(L, 0)
        if unlikely(m.random.sequence):
            return_sequence(&m.random)
        if unlikely(m.set_json):
            m.set_json = False
            write_json_settings(&self.json)
        if unlikely(m.moved_globals or m.stopped_gc):
            m.moved_globals = m.stopped_gc = False
            restore_interpreter(L)
        if unlikely(m.exhausted or (m.used > heap_bytes + <size_t>SMALL_BYTES and (
                m.ended or m.used > 2 * heap_bytes + <size_t>LARGE_BYTES))):
            free_garbage(m)
        if unlikely(m.thrifty != (m.used > SMALL_BYTES)):
            m.thrifty = not m.thrifty
            lua_gc(L, LUA_GCSETPAUSE, GC_PAUSE if m.thrifty else GC_PAUSE_SMALL)
        if unlikely(m.raw.size > BUFFER_KEEP_BYTES):
            buffer_free(&m.raw)
        if unlikely(m.reply.size > BUFFER_KEEP_BYTES):
            buffer_free(&m.reply)
        m.scratch.used = 0          # a script that failed has left something
        if unlikely(m.scratch.size > BUFFER_KEEP_BYTES):
            buffer_free(&m.scratch)
        if unlikely(m.spans_size > SPANS_KEEP):
            free(m.spans)
            m.spans = NULL
            m.spans_size = 0
        if unlikely(m.flags & SCRIPT_BUSY):
            self.caller.end_busy()
        if unlikely(m.ended):
            reset_hook(self, step)
            if m.flags & SCRIPT_KILLED:
                return RUN_DONE
            out.used = start
            return RUN_ENDED
        return RUN_DONE
