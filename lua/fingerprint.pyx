"""See fingerprint.pxd."""

from array import array

from libc.stdint cimport uint64_t, uintptr_t
from libc.string cimport memcpy

from lua.api cimport (
    LUA_REGISTRYINDEX, LUA_TBOOLEAN, LUA_TFUNCTION, LUA_TNIL, LUA_TNUMBER, LUA_TSTRING, LUA_TTABLE,
    LUA_TTHREAD, lua_cpcall, lua_getmetatable, lua_newtable, lua_next, lua_pop, lua_pushboolean,
    lua_pushnil, lua_pushvalue, lua_rawget, lua_rawgeti, lua_rawset, lua_rawseti, lua_settop,
    lua_State, lua_toboolean, lua_tolstring, lua_tonumber, lua_topointer, lua_touserdata, lua_type,
)

cdef extern from *:
    """
    struct lua_State;
    extern const char *lua_getupvalue(struct lua_State *, int, int);
    """
    const char *lua_getupvalue(lua_State *, int, int) noexcept nogil

cdef enum:                      # stack indexes
    FOUND = 2                   # the tables and functions, both as an array and as a set
    CURRENT = 3

cdef struct Walk:
    const int *references
    int reference_count
    int found
    uint64_t hash
    bint is_opaque


cdef inline void mix(Walk *walk, uint64_t value) noexcept:
    walk.hash = (walk.hash ^ value) * 0x9E3779B97F4A7C15ULL
    walk.hash ^= walk.hash >> 29


cdef void enqueue(lua_State *L, Walk *walk) noexcept:
    """Have the table or function on top of the stack visited once."""
    lua_pushvalue(L, -1)
    lua_rawget(L, FOUND)
    if lua_type(L, -1) == LUA_TNIL:
        walk.found += 1
        lua_pushvalue(L, -2)
        lua_rawseti(L, FOUND, walk.found)
        lua_pushvalue(L, -2)
        lua_pushboolean(L, True)
        lua_rawset(L, FOUND)
    lua_pop(L, 1)


cdef void pop_value(lua_State *L, Walk *walk) noexcept:
    cdef int kind = lua_type(L, -1)
    cdef uint64_t bits = <uintptr_t>lua_topointer(L, -1)
    cdef const char *text
    cdef double number
    cdef size_t i, length = 0
    if kind == LUA_TBOOLEAN:
        bits = lua_toboolean(L, -1)
    elif kind == LUA_TNUMBER:
        number = lua_tonumber(L, -1)
        memcpy(&bits, &number, sizeof(bits))
    elif kind == LUA_TSTRING:
        text = lua_tolstring(L, -1, &length)
        for i in range(length):
            mix(walk, <unsigned char>text[i])
        bits = length
    elif kind in (LUA_TTABLE, LUA_TFUNCTION):
        enqueue(L, walk)
    walk.is_opaque |= kind == LUA_TTHREAD
    mix(walk, kind)
    mix(walk, bits)
    lua_pop(L, 1)


cdef int walk_protected(lua_State *L) noexcept:
    cdef Walk *walk = <Walk *>lua_touserdata(L, 1)
    cdef int i, visited = 0
    lua_newtable(L)
    for i in range(walk.reference_count):
        lua_rawgeti(L, LUA_REGISTRYINDEX, walk.references[i])
        pop_value(L, walk)
    while visited < walk.found:
        visited += 1
        mix(walk, visited)
        lua_settop(L, FOUND)
        lua_rawgeti(L, FOUND, visited)
        if lua_type(L, CURRENT) == LUA_TFUNCTION:
            i = 1
            while lua_getupvalue(L, CURRENT, i) != NULL:
                pop_value(L, walk)
                i += 1
            continue
        if lua_getmetatable(L, CURRENT):
            pop_value(L, walk)
        lua_pushnil(L)
        while lua_next(L, CURRENT):
            pop_value(L, walk)
            lua_pushvalue(L, -1)
            pop_value(L, walk)
    return 0


cdef uint64_t fingerprint(lua_State *L, list references) except? 0:
    cdef bytes packed = array("i", references).tobytes()
    cdef Walk walk = Walk(<const int *><const char *>packed, len(references), 0, 1, False)
    if lua_cpcall(L, walk_protected, &walk):
        lua_pop(L, 1)
        return 0
    return 0 if walk.is_opaque else walk.hash
