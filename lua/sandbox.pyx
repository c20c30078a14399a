"""The globals of scripts; see sandbox.pxd."""

from libc.math cimport floor
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t
from libc.string cimport strcmp

from lua.api cimport (
    lua_call, lua_CFunction, lua_Debug, lua_error, lua_getfield, lua_getinfo, lua_getmetatable,
    lua_getstack, lua_gettop, LUA_GLOBALSINDEX, lua_insert, lua_isnumber, lua_isstring,
    lua_load, LUA_MULTRET, lua_newtable, lua_next, lua_pcall, lua_pop, lua_pushboolean,
    lua_pushcclosure, lua_pushcfunction, lua_pushlstring, lua_pushnil, lua_pushnumber,
    lua_pushstring, lua_pushvalue, lua_rawget, lua_rawgeti, lua_rawset, LUA_REGISTRYINDEX,
    lua_remove, lua_replace, lua_setfenv, lua_setfield, lua_setmetatable, lua_settable,
    lua_settop, lua_State, LUA_TBOOLEAN, LUA_TFUNCTION, LUA_TNIL, lua_tocfunction,
    lua_tolstring, lua_topointer, LUA_TSTRING, LUA_TTABLE, LUA_TUSERDATA, lua_type,
    luaL_addvalue, luaL_argerror, luaL_Buffer, luaL_buffinit, luaL_checkany, luaL_checkinteger,
    luaL_checklstring, luaL_checktype, luaL_error, luaL_getmetafield, luaL_optinteger,
    luaL_optlstring, lua_objlen,
    luaL_pushresult, luaL_ref, luaL_where, luaopen_base, luaopen_math, luaopen_string,
    luaopen_table, upvalue,
)
from lua.machine cimport PROTECTED_MAX, SCRIPT_KILLED, Machine, machine
from lua.random cimport draw, seed_sequence
from lua.values cimport push_error

cdef enum:
    UNPACKED_MAX = 1 << 20          # more than Lua's stack has room for

cdef const char *READ_ONLY = b"Attempt to modify a readonly table"
cdef int32_t CHANCE_MAX = 0x7FFFFFFF


cdef int end_script(lua_State *L) noexcept:
    if machine(L).flags & SCRIPT_KILLED:
        push_error(L, b"Script killed by user with SCRIPT KILL...", 41)
    else:
        lua_pushstring(L, b"script aborted")
    return lua_error(L)


# -- read-only tables

cdef bint is_protected(lua_State *L, int index) noexcept nogil:
    """Whether a value is a table that stands for one which scripts may only read."""
    cdef Machine *m
    cdef const void *metatable
    cdef uint32_t i
    if lua_type(L, index) != LUA_TTABLE or not lua_getmetatable(L, index):
        return False
    metatable = lua_topointer(L, -1)
    lua_pop(L, 1)
    m = machine(L)
    for i in range(m.protected_count):
        if m.protected[i] == metatable:
            return True
    return False


cdef void push_real(lua_State *L, int index) noexcept:
    """The table that a protected one stands for."""
    lua_getmetatable(L, index)
    lua_pushstring(L, b"__index")
    lua_rawget(L, -2)
    lua_remove(L, -2)


cdef int refuse_change(lua_State *L) noexcept:
    """__newindex of what is read-only."""
    return luaL_error(L, READ_ONLY)


cdef int refuse_raw_change(lua_State *L) noexcept:
    """The same for a C function's change, whose error says no line."""
    lua_pushstring(L, READ_ONLY)
    return lua_error(L)


cdef void protect(lua_State *L) noexcept:
    """Replace the table on top by a protected one."""
    cdef Machine *m = machine(L)
    if m.protected_count == PROTECTED_MAX:
        luaL_error(L, b"too many protected tables")
    lua_newtable(L)
    lua_newtable(L)
    lua_pushvalue(L, -3)
    lua_setfield(L, -2, b"__index")
    lua_pushcfunction(L, refuse_change)
    lua_setfield(L, -2, b"__newindex")
    m.protected[m.protected_count] = lua_topointer(L, -1)
    m.protected_count += 1
    keep(L)
    lua_setmetatable(L, -2)
    lua_remove(L, -2)


cdef void keep(lua_State *L) noexcept:
    """Keep what is on top for ever: its address is what it is known by."""
    lua_pushvalue(L, -1)
    luaL_ref(L, LUA_REGISTRYINDEX)


# -- functions that know of them

cdef int next_pair(lua_State *L) noexcept:
    luaL_checktype(L, 1, LUA_TTABLE)
    lua_settop(L, 2)
    if is_protected(L, 1):
        push_real(L, 1)
        lua_replace(L, 1)
    if lua_next(L, 1):
        return 2
    lua_pushnil(L)
    return 1


cdef int pairs(lua_State *L) noexcept:
    luaL_checktype(L, 1, LUA_TTABLE)
    lua_pushvalue(L, upvalue(1))
    lua_pushvalue(L, 1)
    lua_pushnil(L)
    return 3


cdef int raw_get(lua_State *L) noexcept:
    luaL_checktype(L, 1, LUA_TTABLE)
    luaL_checkany(L, 2)
    lua_settop(L, 2)
    if is_protected(L, 1):
        push_real(L, 1)
        lua_replace(L, 1)
    lua_rawget(L, 1)
    return 1


cdef int raw_set(lua_State *L) noexcept:
    luaL_checktype(L, 1, LUA_TTABLE)
    luaL_checkany(L, 2)
    luaL_checkany(L, 3)
    lua_settop(L, 3)
    if is_protected(L, 1):
        return refuse_raw_change(L)
    lua_rawset(L, 1)
    return 1


cdef int get_metatable(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    luaL_checkany(L, 1)
    if is_protected(L, 1):
        lua_getmetatable(L, 1)
        if lua_topointer(L, -1) == m.global_metatable:
            lua_rawgeti(L, LUA_REGISTRYINDEX, m.meta_of_globals)
        else:
            lua_pushnil(L)
        return 1
    if lua_type(L, 1) == LUA_TSTRING:
        lua_rawgeti(L, LUA_REGISTRYINDEX, m.meta_of_strings)
        return 1
    if not lua_getmetatable(L, 1):
        lua_pushnil(L)
        return 1
    luaL_getmetafield(L, 1, b"__metatable")
    return 1


cdef int set_metatable(lua_State *L) noexcept:
    cdef int kind = lua_type(L, 2)
    luaL_checktype(L, 1, LUA_TTABLE)
    if kind != LUA_TNIL and kind != LUA_TTABLE:
        return luaL_argerror(L, 2, b"nil or table expected")
    if is_protected(L, 1):
        return refuse_raw_change(L)
    if luaL_getmetafield(L, 1, b"__metatable"):
        return luaL_error(L, b"cannot change a protected metatable")
    lua_settop(L, 2)
    lua_setmetatable(L, 1)
    return 1


cdef int call_original(lua_State *L) noexcept:
    """Call the C function that is the first upvalue in the place of the one that runs."""
    return lua_tocfunction(L, upvalue(1))(L)


cdef int insert(lua_State *L) noexcept:
    if is_protected(L, 1):
        return refuse_raw_change(L)
    return call_original(L)


cdef int for_each(lua_State *L) noexcept:
    if is_protected(L, 1):
        push_real(L, 1)
        lua_replace(L, 1)
    return call_original(L)


cdef int unpack(lua_State *L) noexcept:
    """Lua 5.1 counts the results in 32 bits, and writes beyond its stack if there are more."""
    cdef int first, last
    luaL_checktype(L, 1, LUA_TTABLE)
    first = <int>luaL_optinteger(L, 2, 1)
    last = <int>luaL_optinteger(L, 3, <int>lua_objlen(L, 1))
    if <int64_t>last - first >= UNPACKED_MAX:
        return luaL_error(L, b"too many results to unpack")
    return call_original(L)


# -- errors, and what must not outlive a script

cdef int protected_call(lua_State *L) noexcept:
    """pcall, which gives the text of an error that is a table of Redis's."""
    cdef int argc = lua_gettop(L)
    luaL_checkany(L, 1)
    lua_pushboolean(L, 1)
    lua_insert(L, 1)
    if lua_pcall(L, argc - 1, LUA_MULTRET, 0):
        if machine(L).ended:
            return end_script(L)
        lua_remove(L, 1)
        if lua_type(L, -1) == LUA_TTABLE:
            lua_getfield(L, -1, b"err")
            if lua_isstring(L, -1):
                lua_replace(L, -2)
        lua_pushboolean(L, 0)
        lua_insert(L, 1)
    return lua_gettop(L)


cdef int call_unless_ended(lua_State *L) noexcept:
    """xpcall and coroutine.resume: an error that ends the script is not theirs."""
    cdef int results = call_original(L)
    if machine(L).ended:
        return end_script(L)
    return results


cdef int handle_unless_ended(lua_State *L) noexcept:
    """An error handler of xpcall. After an error in a hook, nothing could interrupt it."""
    if not machine(L).ended:
        lua_pushvalue(L, upvalue(1))
        lua_insert(L, 1)
        lua_call(L, lua_gettop(L) - 1, 1)
    return 1


cdef int call_with_handler(lua_State *L) noexcept:
    if lua_type(L, 2) == LUA_TFUNCTION:
        lua_pushvalue(L, 2)
        lua_pushcclosure(L, handle_unless_ended, 1)
        lua_replace(L, 2)
    return call_unless_ended(L)


cdef int set_environment(lua_State *L) noexcept:
    if lua_type(L, 1) != LUA_TFUNCTION:     # a stack level, which may be given as a string
        machine(L).moved_globals = True
    return call_original(L)


cdef int collect_garbage(lua_State *L) noexcept:
    cdef const char *what = luaL_optlstring(L, 1, b"collect", NULL)
    if what[0] == c"s" and strcmp(what, b"step"):      # stop, setpause, setstepmul
        machine(L).stopped_gc = True
    return call_original(L)


# -- code

cdef const char *read_source(lua_State *L, void *data, size_t *n) noexcept:
    """Text only: a space ahead of compiled code makes the parser look at it."""
    cdef Source *source = <Source *>data
    if not source.begun and source.length and source.data[0] == 27:
        source.begun = True
        n[0] = 1
        return b" "
    source.begun = True
    n[0] = source.length
    source.length = 0
    return source.data


cdef int load_string(lua_State *L) noexcept:
    cdef Source source
    cdef const char *name
    source.data = luaL_checklstring(L, 1, &source.length)
    source.begun = False
    name = luaL_optlstring(L, 2, source.data, NULL)
    # Lua does not hold on to the name while it parses: this does.
    lua_pushstring(L, name)
    if lua_load(L, read_source, &source, name) == 0:
        return 1
    lua_pushnil(L)
    lua_insert(L, -2)
    return 2


cdef int load(lua_State *L) noexcept:
    cdef Source source
    cdef const char *name = luaL_optlstring(L, 2, b"=(load)", NULL)
    cdef size_t n
    cdef luaL_Buffer text
    luaL_checktype(L, 1, LUA_TFUNCTION)
    lua_settop(L, 2)
    lua_pushstring(L, name)
    luaL_buffinit(L, &text)
    while True:
        lua_pushvalue(L, 1)
        lua_call(L, 0, 1)
        if lua_type(L, -1) == LUA_TNIL:
            break
        if not lua_isstring(L, -1):
            lua_pushnil(L)
            lua_pushstring(L, b"reader function must return a string")
            return 2
        lua_tolstring(L, -1, &n)
        if n == 0:
            break
        luaL_addvalue(&text)
    lua_pop(L, 1)
    luaL_pushresult(&text)
    source.data = lua_tolstring(L, -1, &source.length)
    source.begun = False
    if lua_load(L, read_source, &source, name) == 0:
        return 1
    lua_pushnil(L)
    lua_insert(L, -2)
    return 2


# newproxy's objects can't have __gc: that would run when no script does, and without a time limit.
cdef const char *NEW_PROXY = b"""
local make, getmetatable, error, pairs, type, select = ...
local events = {'__index', '__newindex', '__call', '__concat', '__len', '__unm', '__eq', '__lt',
    '__le', '__add', '__sub', '__mul', '__div', '__mod', '__pow', '__tostring'}
return function(like)
    if like == nil or like == false then return make() end
    if like ~= true then return make(like) end
    local object = make(true)
    local real, shown = getmetatable(object), {}
    for _, event in pairs(events) do
        real[event] = function(...)
            local method = shown[event]
            if method == nil then error('attempt to use a userdata value', 2) end
            if event == '__index' and type(method) == 'table' then return method[select(2, ...)] end
            return method(...)
        end
    end
    real.__metatable = shown
    return object
end
"""


cdef int new_proxy(lua_State *L) noexcept:
    cdef int kind = lua_type(L, 1)
    if kind > LUA_TBOOLEAN and kind != LUA_TUSERDATA:
        return luaL_argerror(L, 1, b"boolean or proxy expected")
    lua_settop(L, 1)
    lua_pushvalue(L, upvalue(1))
    lua_insert(L, 1)
    lua_call(L, 1, 1)
    return 1


# -- math.random

cdef int random(lua_State *L) noexcept:
    cdef double r = <double>(draw(&machine(L).random) % CHANCE_MAX) / <double>CHANCE_MAX
    cdef int count = lua_gettop(L), low = 1, high
    if count == 0:
        lua_pushnumber(L, r)
        return 1
    if count > 2:
        return luaL_error(L, b"wrong number of arguments")
    if count == 2:
        low = <int>luaL_checkinteger(L, 1)
    high = <int>luaL_checkinteger(L, count)
    if low > high:
        return luaL_argerror(L, count, b"interval is empty")
    lua_pushnumber(L, floor(r * (<double>high - low + 1)) + low)
    return 1


cdef int seed_random(lua_State *L) noexcept:
    cdef uint32_t seed = <uint32_t><int32_t>luaL_checkinteger(L, 1)
    seed_sequence(&machine(L).random, seed)
    return 0


# -- all of it

cdef void open_library(lua_State *L, const char *name, lua_CFunction function) noexcept:
    lua_pushcfunction(L, function)
    lua_pushstring(L, name)
    lua_call(L, 1, 0)


cdef void add_function(lua_State *L, const char *name, lua_CFunction function) noexcept:
    lua_pushstring(L, name)
    lua_pushcfunction(L, function)
    lua_settable(L, -3)


cdef void wrap(lua_State *L, const char *name, lua_CFunction function) noexcept:
    """Put ours around a function of the table on top."""
    lua_pushstring(L, name)
    lua_getfield(L, -2, name)
    lua_pushcclosure(L, function, 1)
    lua_settable(L, -3)


cdef void remove_field(lua_State *L, const char *name) noexcept:
    lua_pushnil(L)
    lua_setfield(L, -2, name)


cdef void open_libraries(lua_State *L) noexcept:
    cdef const char *code = NEW_PROXY
    cdef Source source
    open_library(L, b"", luaopen_base)
    open_library(L, b"table", luaopen_table)
    open_library(L, b"string", luaopen_string)
    open_library(L, b"math", luaopen_math)

    lua_getfield(L, LUA_GLOBALSINDEX, b"math")
    add_function(L, b"random", random)
    add_function(L, b"randomseed", seed_random)
    lua_pop(L, 1)

    lua_getfield(L, LUA_GLOBALSINDEX, b"table")
    wrap(L, b"insert", insert)
    wrap(L, b"foreach", for_each)
    lua_pop(L, 1)

    lua_getfield(L, LUA_GLOBALSINDEX, b"coroutine")
    wrap(L, b"resume", call_unless_ended)
    lua_pop(L, 1)

    source.data = code
    source.length = len(code)
    source.begun = False
    lua_load(L, read_source, &source, b"=newproxy")
    lua_newtable(L)                             # getfenv gives it away
    protect(L)
    lua_setfenv(L, -2)
    lua_getfield(L, LUA_GLOBALSINDEX, b"newproxy")
    lua_getfield(L, LUA_GLOBALSINDEX, b"getmetatable")
    lua_getfield(L, LUA_GLOBALSINDEX, b"error")
    lua_getfield(L, LUA_GLOBALSINDEX, b"pairs")
    lua_getfield(L, LUA_GLOBALSINDEX, b"type")
    lua_getfield(L, LUA_GLOBALSINDEX, b"select")
    lua_call(L, 6, 1)
    lua_pushcclosure(L, new_proxy, 1)
    lua_setfield(L, LUA_GLOBALSINDEX, b"newproxy")

    lua_pushvalue(L, LUA_GLOBALSINDEX)
    wrap(L, b"xpcall", call_with_handler)
    wrap(L, b"unpack", unpack)
    wrap(L, b"setfenv", set_environment)
    wrap(L, b"collectgarbage", collect_garbage)
    add_function(L, b"pcall", protected_call)
    add_function(L, b"rawget", raw_get)
    add_function(L, b"rawset", raw_set)
    add_function(L, b"getmetatable", get_metatable)
    add_function(L, b"setmetatable", set_metatable)
    add_function(L, b"loadstring", load_string)
    add_function(L, b"load", load)
    add_function(L, b"next", next_pair)
    lua_pushstring(L, b"pairs")
    lua_getfield(L, -2, b"next")
    lua_pushcclosure(L, pairs, 1)
    lua_settable(L, -3)
    remove_field(L, b"dofile")
    remove_field(L, b"loadfile")
    remove_field(L, b"print")
    lua_pop(L, 1)


cdef int refuse_unknown_global(lua_State *L) noexcept:
    """__index of the real globals."""
    cdef size_t n
    if lua_gettop(L) != 2:
        return luaL_error(L, b"Wrong number of arguments to luaProtectedTableError")
    if not lua_isstring(L, -1):
        return luaL_error(
            L, b"Second argument to luaProtectedTableError must be a string or number")
    # Valkey's name for `redis`. Resolving it here keeps it out of pairs(_G).
    if lua_type(L, 1) == LUA_TTABLE and strcmp(lua_tolstring(L, 2, &n), b"server") == 0:
        lua_pushstring(L, b"redis")
        lua_rawget(L, 1)
        if lua_type(L, -1) == LUA_TTABLE:
            return 1
        lua_pop(L, 1)
    return luaL_error(
        L, b"Script attempted to access nonexistent global variable '%s'", lua_tolstring(L, -1, &n))


cdef void refuse_unknown(lua_State *L) noexcept:
    lua_newtable(L)
    lua_pushcfunction(L, refuse_unknown_global)
    lua_setfield(L, -2, b"__index")
    lua_setmetatable(L, -2)


cdef void close_globals(lua_State *L) noexcept:
    cdef Machine *m = machine(L)
    lua_pushvalue(L, LUA_GLOBALSINDEX)          # 1: the real globals
    # Each table in it, but for itself
    lua_pushnil(L)
    while lua_next(L, -2):
        if lua_type(L, -1) == LUA_TTABLE and lua_topointer(L, -1) != lua_topointer(L, -3):
            lua_pushvalue(L, -2)
            lua_insert(L, -2)
            protect(L)
            lua_rawset(L, -4)                   # a field that exists may be set on the way
        else:
            lua_pop(L, 1)
    # What is not there
    refuse_unknown(L)
    lua_getmetatable(L, -1)
    protect(L)
    m.meta_of_globals = luaL_ref(L, LUA_REGISTRYINDEX)
    # Strings have the real `string`
    lua_newtable(L)
    lua_getfield(L, -2, b"string")
    lua_setfield(L, -2, b"__index")
    protect(L)
    m.meta_of_strings = luaL_ref(L, LUA_REGISTRYINDEX)
    # The globals themselves
    lua_pushvalue(L, -1)
    m.globals = luaL_ref(L, LUA_REGISTRYINDEX)
    lua_pushvalue(L, -1)
    protect(L)
    m.global_metatable = m.protected[m.protected_count - 1]
    lua_pushvalue(L, -1)
    m.environment = luaL_ref(L, LUA_REGISTRYINDEX)
    lua_pushvalue(L, -1)
    lua_setfield(L, -3, b"_G")
    lua_replace(L, LUA_GLOBALSINDEX)
    lua_pop(L, 1)
