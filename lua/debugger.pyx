"""Stops scripts; see debugger.pxd."""

import logging

from greenlet import getcurrent

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uintptr_t
from libc.string cimport strlen, strstr

from lua.api cimport (
    lua_cpcall, lua_Debug, lua_error, lua_getinfo, lua_getlocal, lua_getstack, lua_gettop,
    LUA_HOOKCOUNT, lua_load, LUA_MASKCOUNT, LUA_MASKLINE, lua_newthread, lua_next,
    lua_pop, lua_pushnil, LUA_REGISTRYINDEX, lua_resume, lua_settop, lua_State, LUA_TBOOLEAN,
    LUA_TFUNCTION, LUA_TLIGHTUSERDATA, LUA_TNIL, LUA_TNUMBER, lua_toboolean, lua_tolstring,
    lua_tonumber, lua_topointer, lua_touserdata, LUA_TSTRING, LUA_TTABLE, LUA_TTHREAD, lua_type,
    luaL_ref, luaL_unref,
)
from lua.console import quoted
from lua.interpreter cimport Interpreter
from lua.machine cimport (
    TOLD_BREAKPOINT, TOLD_CALL, TOLD_ERROR, TOLD_REPLY, TOLD_VALUES, Machine, machine,
)
from lua.sandbox cimport Source, end_script, read_source
from lua.values cimport push_error

cdef enum:
    DEPTH_MAX = 10              # of tables that are shown: Lua's stack has room for so many

cdef enum Verdict:
    GOES_ON = 0
    FAILS = 1                   # with `error`
    ENDS = 2                    # whoever runs it wants no more of it

cdef const char *SCRIPT = b"user_script"

logger = logging.getLogger("shardis")


cdef void hook(lua_State *L, lua_Debug *record) noexcept:
    """Lua is at another line, or has run for a while."""
    cdef Machine *m = machine(L)
    cdef int verdict
    if m.debugger == NULL or not m.running:
        return
    lua_getstack(L, 0, record)
    lua_getinfo(L, b"Sl", record)
    verdict = ENDS if m.ended else judge(m, L, record)
    if verdict == FAILS:
        push_error(L, m.refusal, strlen(m.refusal))
        lua_error(L)
    elif verdict == ENDS:
        m.ended = True
        end_script(L)


cdef int judge(Machine *m, lua_State *L, const lua_Debug *record) noexcept:
    """What becomes of the script."""
    try:
        return (<Debugger>m.debugger).reached(L, record)
    except BaseException:           # also GreenletExit
        return ENDS


cdef void tell(lua_State *L, int what, const char *text, size_t n) noexcept:
    try:
        (<Debugger>machine(L).debugger).hear(L, what, text, n)
    except Exception:
        logger.exception("Lua debugger failed to produce output")


cdef bytes text_at(lua_State *L, int index):
    """A string on the stack."""
    cdef size_t n
    cdef const char *text = lua_tolstring(L, index, &n)
    return PyBytes_FromStringAndSize(text, n)


cdef bytes shown(lua_State *L, int index, int depth):
    """A value as the debugger shows it; `index` counts from the top. O(its size)"""
    cdef int kind = lua_type(L, index)
    cdef bint is_array = True
    cdef list values = []
    cdef list pairs = []
    if depth == DEPTH_MAX:
        return b"<max recursion level reached! Nested table?>"
    if kind == LUA_TSTRING:
        return quoted(text_at(L, index))
    if kind == LUA_TBOOLEAN:
        return b"true" if lua_toboolean(L, index) else b"false"
    if kind == LUA_TNUMBER:
        return b"%g" % lua_tonumber(L, index)
    if kind == LUA_TNIL:
        return b"nil"
    if kind != LUA_TTABLE:
        name = b"userdata"
        if kind == LUA_TFUNCTION:
            name = b"function"
        elif kind == LUA_TTHREAD:
            name = b"thread"
        elif kind == LUA_TLIGHTUSERDATA:
            name = b"light-userdata"
        return b'"%b@0x%x"' % (name, <uintptr_t>lua_topointer(L, index))
    lua_pushnil(L)
    while lua_next(L, index - 1):
        value = shown(L, -1, depth + 1)
        values.append(value)
        pairs.append(b"[%b]=%b" % (shown(L, -2, depth + 1), value))
        if lua_type(L, -2) != LUA_TNUMBER or lua_tonumber(L, -2) != len(values):
            is_array = False
        lua_pop(L, 1)
    return b"{%b}" % b"; ".join(values if is_array else pairs)


cdef struct Thread:
    lua_State *state
    int reference


cdef int open_thread(lua_State *L) noexcept:
    cdef Thread *thread = <Thread *>lua_touserdata(L, 1)
    thread.state = lua_newthread(L)
    thread.reference = luaL_ref(L, LUA_REGISTRYINDEX)
    return 0


@cython.final
cdef class Debugger:
    """One debugging session."""

    def __init__(self, console not None):
        self.console = console

    cdef int begin(self, Interpreter interpreter) except -1:
        cdef Machine *m = &interpreter.machine
        self.interpreter = interpreter
        m.tell = tell
        m.debugger = <void *>self
        interpreter.set_hook(hook, LUA_MASKLINE | LUA_MASKCOUNT)
        return 0

    cdef int end(self) except -1:
        self.interpreter.machine.debugger = NULL
        self.interpreter.set_hook(NULL, 0)
        self.interpreter = None
        return 0

    cdef int reached(self, lua_State *L, const lua_Debug *record) except -1:
        """Stop here if the console says so. A Verdict."""
        cdef bint late = record.event == LUA_HOOKCOUNT
        if late and getcurrent().parent.switch((-1, None, 0)) is None:
            return ENDS
        if self.evaluates:
            return GOES_ON
        self.console.line = record.currentline
        if strstr(record.short_src, SCRIPT) == NULL or not self.console.stops(late):
            return GOES_ON
        self.state = L
        self.error = self.console.stop(self)
        if not self.error:
            return GOES_ON
        self.interpreter.machine.refusal = self.error
        return FAILS

    cdef int hear(self, lua_State *L, int what, const char *text, size_t n) except -1:
        cdef Machine *m = machine(L)
        cdef int i, top = lua_gettop(L)
        if what == TOLD_CALL:
            self.console.note_call([
                PyBytes_FromStringAndSize(m.raw.data + m.spans[i].offset, m.spans[i].length)
                for i in range(<int>m.argc)
            ])
        elif what == TOLD_REPLY:
            self.console.note_reply(PyBytes_FromStringAndSize(m.reply.data, m.reply.used))
        elif what == TOLD_ERROR:
            self.console.note_error(PyBytes_FromStringAndSize(text, n))
        elif what == TOLD_BREAKPOINT:
            self.console.called = True
        elif what == TOLD_VALUES:
            self.console.note_values([shown(L, i - top, 0) for i in range(top)])
        return 0

    # -- the console's Frame

    def variables(self):
        cdef lua_Debug record
        cdef const char *name
        cdef int at = 1
        cdef list found = []
        lua_getstack(self.state, 0, &record)
        while (name := lua_getlocal(self.state, &record, at)) != NULL:
            if strstr(name, b"(*temporary)") == NULL:
                found.append((<bytes>name, shown(self.state, -1, 0)))
            lua_pop(self.state, 1)
            at += 1
        return found

    def variable(self, bytes wanted not None):
        cdef lua_Debug record
        cdef const char *name
        cdef int level = 0, at
        while lua_getstack(self.state, level, &record):
            at = 1
            while (name := lua_getlocal(self.state, &record, at)) != NULL:
                value = shown(self.state, -1, 0) if <bytes>name == wanted else None
                lua_pop(self.state, 1)
                if value is not None:
                    return value
                at += 1
            level += 1
        return None

    def callers(self):
        cdef lua_Debug record
        cdef int level = 0
        cdef list found = []
        while lua_getstack(self.state, level, &record):
            lua_getinfo(self.state, b"Snl", &record)
            if strstr(record.short_src, SCRIPT) != NULL:
                found.append(
                    (level, b"" if record.name == NULL else <bytes>record.name, record.currentline))
            level += 1
        return found

    def evaluate(self, bytes code not None):
        cdef Thread thread
        if lua_cpcall(self.state, open_thread, &thread):
            lua_pop(self.state, 1)
            return False, b"not enough memory"
        self.evaluates = True
        try:
            return self.run(thread.state, code)
        finally:
            self.evaluates = False
            luaL_unref(self.state, LUA_REGISTRYINDEX, thread.reference)

    cdef tuple run(self, lua_State *L, bytes code):
        """The same in a Lua thread: as an expression, or else as statements."""
        cdef Source source
        cdef bytes text
        for text in (b"return " + code, code):
            lua_settop(L, 0)
            source.data = PyBytes_AS_STRING(text)
            source.length = PyBytes_GET_SIZE(text)
            source.begun = False
            failed = lua_load(L, read_source, &source, b"@ldb_eval")
            if not failed:
                break
        if failed or lua_resume(L, 0) > 1:      # 1: it has yielded
            return False, self.message(L)
        if lua_gettop(L) == 0:
            return True, b"nil"
        lua_settop(L, 1)
        return True, shown(L, -1, 0)

    cdef bytes message(self, lua_State *L):
        """The text of the error on top."""
        if lua_type(L, -1) == LUA_TTABLE:
            lua_pushnil(L)
            while lua_next(L, -2):
                if lua_type(L, -2) == lua_type(L, -1) == LUA_TSTRING and text_at(L, -2) == b"err":
                    return text_at(L, -1)
                lua_pop(L, 1)
        return text_at(L, -1) if lua_type(L, -1) == LUA_TSTRING else b"(null)"
