"""Replies to values and back; see values.pxd."""

from libc.stdint cimport int64_t
from libc.stdlib cimport realloc
from libc.string cimport memchr, strlen

from lua.api cimport (
    LUA_TBOOLEAN, LUA_TNIL, LUA_TNUMBER, LUA_TSTRING, LUA_TTABLE, lua_State, lua_checkstack,
    lua_concat, lua_createtable, lua_newtable, lua_next, lua_pop,
    lua_pushboolean, lua_pushlstring, lua_pushnil, lua_pushnumber, lua_pushstring, lua_pushvalue,
    lua_rawget, lua_rawgeti, lua_rawset, lua_rawseti, lua_setfield, lua_toboolean, lua_tolstring,
    lua_tonumber, lua_type, luaL_checkstack,
)
from lua.machine cimport SCRIPT_KILLED, TOLD_ERROR, Machine, machine
from protocol.buffer cimport Buffer, buffer_append, buffer_reserve
from protocol.native cimport unlikely
from protocol.numbers cimport format_double, parse_double
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null

cdef enum:
    TABLE_SIZE_MAX = 1 << 20    # made in one go for a reply of so many elements
    DOUBLE_BYTES_MAX = 128
    WORK_PER_CHECK = 1 << 17    # bytes written plus elements counted

cdef struct Walk:               # of a result, which shared or cyclic tables can make endless
    Buffer *out
    size_t start                # of the reply in `out`
    size_t elements             # of the tables entered so far
    size_t check_at             # the value of `out.used + elements` at which to call `must_stop`
    bint stopped
    int script_resp
    int client_resp
    bint *counted


cdef const char *line_end(const char *at) noexcept nogil:
    """The CR that ends a line; replies are whole."""
    while at[0] != c"\r":
        at += 1
    return at


cdef const char *read_integer(const char *at, int64_t *value) noexcept nogil:
    """The number up to CR LF; what is after that."""
    cdef bint negative = at[0] == c"-"
    cdef int64_t number = 0
    if negative or at[0] == c"+":
        at += 1
    while at[0] != c"\r":
        number = number * 10 + (at[0] - c"0")
        at += 1
    value[0] = -number if negative else number
    return at + 2


cdef void push_error(lua_State *L, const char *text, size_t n) noexcept:
    cdef const char *space
    if unlikely(machine(L).debugger != NULL):
        machine(L).tell(L, TOLD_ERROR, text, n)
    if n and text[0] == c"-":
        text += 1
        n -= 1
        space = <const char *>memchr(text, c" ", n)
    else:
        space = NULL
    while n and (text[n - 1] == c"\r" or text[n - 1] == c"\n"):
        n -= 1
    lua_newtable(L)
    if space == NULL:
        lua_pushstring(L, b"ERR ")
        lua_pushlstring(L, text, n)
        lua_concat(L, 2)
    else:
        lua_pushlstring(L, text, n)
    lua_setfield(L, -2, b"err")


cdef const char *push_reply(lua_State *L, const char *at) noexcept:
    cdef char kind = at[0]
    cdef int64_t count, i
    cdef const char *end
    cdef double number
    luaL_checkstack(L, 8, b"reply is nested too deeply")
    at += 1
    if kind == c"$":
        at = read_integer(at, &count)
        if count < 0:
            lua_pushboolean(L, 0)
            return at
        lua_pushlstring(L, at, <size_t>count)
        return at + count + 2
    if kind == c":":
        at = read_integer(at, &count)
        lua_pushnumber(L, <double>count)
        return at
    if kind == c"+":
        end = line_end(at)
        lua_createtable(L, 0, 1)
        lua_pushlstring(L, at, end - at)
        lua_setfield(L, -2, b"ok")
        return end + 2
    if kind == c"-":
        end = line_end(at)
        push_error(L, at - 1, end - at + 1)
        lua_pushboolean(L, 1)
        lua_setfield(L, -2, b"ignore_error_stats_update")
        return end + 2
    if kind == c"*" or kind == c">":
        at = read_integer(at, &count)
        if count < 0:
            lua_pushboolean(L, 0)
            return at
        # Nulls leave holes, and then the table's size could be seen.
        i = min(count, <int64_t>TABLE_SIZE_MAX) if machine(L).resp == 2 else 0
        lua_createtable(L, <int>i, 0)
        for i in range(count):
            at = push_reply(L, at)
            lua_rawseti(L, -2, <int>(i + 1))
        return at
    if kind == c"%" or kind == c"~":
        at = read_integer(at, &count)
        lua_createtable(L, 0, 1)
        lua_newtable(L)             # grown step by step as in Redis: `pairs` shows its order
        for i in range(count):
            at = push_reply(L, at)
            if kind == c"%":
                at = push_reply(L, at)
            else:
                lua_pushboolean(L, 1)
            if lua_type(L, -2) == LUA_TNIL:
                lua_pop(L, 2)       # a null is no key of a table
            else:
                lua_rawset(L, -3)
        lua_setfield(L, -2, b"map" if kind == c"%" else b"set")
        return at
    if kind == c"_":
        lua_pushnil(L)
        return at + 2
    if kind == c"#":
        lua_pushboolean(L, at[0] == c"t")
        return at + 3
    if kind == c",":
        end = line_end(at)
        number = 0
        parse_double(at, end - at, &number)
        lua_createtable(L, 0, 1)
        lua_pushnumber(L, number)
        lua_setfield(L, -2, b"double")
        return end + 2
    if kind == c"(":
        end = line_end(at)
        lua_createtable(L, 0, 1)
        lua_pushlstring(L, at, end - at)
        lua_setfield(L, -2, b"big_number")
        return end + 2
    if kind == c"=":
        at = read_integer(at, &count)
        lua_createtable(L, 0, 1)
        lua_newtable(L)
        lua_pushlstring(L, at + 4, <size_t>count - 4)
        lua_setfield(L, -2, b"string")
        lua_pushlstring(L, at, 3)
        lua_setfield(L, -2, b"format")
        lua_setfield(L, -2, b"verbatim_string")
        return at + count + 2
    # An attribute, which scripts are not shown: it is before the reply itself.
    at = read_integer(at, &count)
    for i in range(2 * count):
        at = push_reply(L, at)
        lua_pop(L, 1)
    return push_reply(L, at)


# -- back

cdef void write_error(Buffer *out, const char *text, size_t n) noexcept nogil:
    cdef char *at
    cdef size_t i
    while n and (text[n - 1] == c"\r" or text[n - 1] == c"\n"):
        n -= 1
    if n == 0 or text[0] != c"-":
        buffer_append(out, b"-ERR ", 5)
    at = buffer_reserve(out, n + 2)
    for i in range(n):
        at[i] = c" " if text[i] == c"\r" or text[i] == c"\n" else text[i]
    at[n] = c"\r"
    at[n + 1] = c"\n"
    out.used += n + 2


cdef void write_line(Buffer *out, char kind, const char *text, size_t n) noexcept nogil:
    """A status or a big number: line ends inside of it become spaces."""
    cdef char *at = buffer_reserve(out, n + 3)
    cdef size_t i
    at[0] = kind
    for i in range(n):
        at[i + 1] = c" " if text[i] == c"\r" or text[i] == c"\n" else text[i]
    at[n + 1] = c"\r"
    at[n + 2] = c"\n"
    out.used += n + 3


cdef int field_type(lua_State *L, const char *name) noexcept:
    """Push a field of the table on top, past its metatable; its type."""
    lua_pushstring(L, name)
    lua_rawget(L, -2)
    return lua_type(L, -1)


cdef void write_value(lua_State *L, Buffer *out, int script_resp, int client_resp,
                      bint *counted) noexcept:
    cdef size_t size = max(out.size, <size_t>WORK_PER_CHECK)
    cdef char *smaller
    cdef Walk walk = Walk(
        out, out.used, 0, out.used + <size_t>WORK_PER_CHECK, False, script_resp, client_resp,
        counted)
    write_element(L, &walk)
    if unlikely(walk.stopped):
        out.used, counted[0] = walk.start, False
        smaller = <char *>realloc(out.data, size)
        if smaller != NULL:
            out.data, out.size = smaller, size
        if machine(L).flags & SCRIPT_KILLED:
            write_error(out, b"Script killed by user with SCRIPT KILL...", 41)
        elif not machine(L).ended:
            write_error(out, b"The script's reply exceeds the Lua memory limit", 47)


cdef bint must_stop(Machine *m, Walk *walk) noexcept:
    """Check the time limit, kill requests and the reply's size, as no hook runs here."""
    walk.check_at = walk.out.used + walk.elements + <size_t>WORK_PER_CHECK
    m.ended = m.interrupt(m)
    walk.stopped = m.ended or walk.out.used - walk.start > m.bytes_max
    return walk.stopped


cdef void write_element(lua_State *L, Walk *walk) noexcept:
    """Write the value on top and pop it. Once `walk.stopped`, the stack is left as it is."""
    cdef Buffer *out = walk.out
    cdef int kind = lua_type(L, -1), script_resp = walk.script_resp, client_resp = walk.client_resp
    cdef size_t n
    cdef const char *text
    if unlikely(out.used + walk.elements >= walk.check_at) and must_stop(machine(L), walk):
        return
    if not lua_checkstack(L, 8):
        write_error(out, b"reached lua stack limit", 23)
        lua_pop(L, 1)
        return
    if kind == LUA_TSTRING:
        text = lua_tolstring(L, -1, &n)
        reply_bulk(out, text, n)
    elif kind == LUA_TNUMBER:
        reply_integer(out, <int64_t>lua_tonumber(L, -1))
    elif kind == LUA_TBOOLEAN:
        if script_resp == 3 and client_resp == 3:
            buffer_append(out, b"#t\r\n" if lua_toboolean(L, -1) else b"#f\r\n", 4)
        elif lua_toboolean(L, -1):
            reply_integer(out, 1)
        elif script_resp == 3:
            reply_integer(out, 0)
        else:
            reply_null(out, client_resp)
    elif kind == LUA_TTABLE:
        write_table(L, walk)
        return
    else:
        reply_null(out, client_resp)
    lua_pop(L, 1)


cdef void write_table(lua_State *L, Walk *walk) noexcept:
    cdef Buffer *out = walk.out
    cdef size_t n, start
    cdef const char *text
    cdef char digits[DOUBLE_BYTES_MAX]
    cdef int64_t count = 0
    cdef int i, client_resp = walk.client_resp
    if field_type(L, b"err") == LUA_TSTRING:
        text = lua_tolstring(L, -1, &n)
        # No metamethod may run here: it could resize a map whose length is already written.
        lua_pushstring(L, b"ignore_error_stats_update")
        lua_rawget(L, -3)
        walk.counted[0] = lua_type(L, -1) == LUA_TBOOLEAN and lua_toboolean(L, -1)
        buffer_append(out, b"-", 1)
        n = strlen(text)
        while n and (text[n - 1] == c"\r" or text[n - 1] == c"\n"):
            n -= 1
        start = out.used
        buffer_append(out, text, n)
        for i in range(<int>n):
            if out.data[start + i] == c"\r" or out.data[start + i] == c"\n":
                out.data[start + i] = c" "
        buffer_append(out, b"\r\n", 2)
        lua_pop(L, 3)
        return
    lua_pop(L, 1)
    if field_type(L, b"ok") == LUA_TSTRING:
        text = lua_tolstring(L, -1, &n)
        write_line(out, c"+", text, strlen(text))
        lua_pop(L, 2)
        return
    lua_pop(L, 1)
    if field_type(L, b"double") == LUA_TNUMBER:
        i = format_double(digits, lua_tonumber(L, -1))
        if client_resp == 3:
            write_line(out, c",", digits, i)
        else:
            reply_bulk(out, digits, i)
        lua_pop(L, 2)
        return
    lua_pop(L, 1)
    if field_type(L, b"big_number") == LUA_TSTRING:
        text = lua_tolstring(L, -1, &n)
        if client_resp == 3:
            write_line(out, c"(", text, n)
        else:
            start = out.used
            reply_bulk(out, text, n)
            for i in range(<int>n):
                text = out.data + out.used - 2 - n + i
                if text[0] == c"\r" or text[0] == c"\n":
                    (<char *>text)[0] = c" "
        lua_pop(L, 2)
        return
    lua_pop(L, 1)
    if field_type(L, b"verbatim_string") == LUA_TTABLE:
        if field_type(L, b"format") == LUA_TSTRING:
            lua_pushstring(L, b"string")
            lua_rawget(L, -3)
            if lua_type(L, -1) == LUA_TSTRING:
                write_verbatim(L, out, client_resp)
                lua_pop(L, 4)
                return
            lua_pop(L, 1)
        lua_pop(L, 1)
    lua_pop(L, 1)
    if field_type(L, b"map") == LUA_TTABLE:
        write_pairs(L, walk, True)
        return
    lua_pop(L, 1)
    if field_type(L, b"set") == LUA_TTABLE:
        write_pairs(L, walk, False)
        return
    lua_pop(L, 1)
    while True:
        lua_rawgeti(L, -1, <int>(count + 1))
        if lua_type(L, -1) == LUA_TNIL:
            break
        lua_pop(L, 1)
        count += 1
    lua_pop(L, 1)
    reply_header(out, c"*", count)
    walk.elements += count
    for i in range(<int>count):
        lua_rawgeti(L, -1, i + 1)
        write_element(L, walk)
        if unlikely(walk.stopped):
            return
    lua_pop(L, 1)


cdef void write_verbatim(lua_State *L, Buffer *out, int client_resp) noexcept:
    """`format` and `string` are on top."""
    cdef size_t n, format_length, i
    cdef const char *text = lua_tolstring(L, -1, &n)
    cdef const char *format = lua_tolstring(L, -2, &format_length)
    if client_resp == 2:
        reply_bulk(out, text, n)
        return
    reply_header(out, c"=", <int64_t>n + 4)
    for i in range(3):
        if i < format_length:
            buffer_append(out, format + i, 1)
        else:
            buffer_append(out, b" ", 1)
    buffer_append(out, b":", 1)
    buffer_append(out, text, n)
    buffer_append(out, b"\r\n", 2)


cdef void write_pairs(lua_State *L, Walk *walk, bint is_map) noexcept:
    """A map or a set: its table is on top, below it the one that holds it. Pops both."""
    cdef int64_t count = 0
    lua_pushnil(L)
    while lua_next(L, -2):
        lua_pop(L, 1)
        count += 1
    walk.elements += count
    if walk.client_resp == 2:
        reply_header(walk.out, c"*", 2 * count if is_map else count)
    else:
        reply_header(walk.out, c"%" if is_map else c"~", count)
    lua_pushnil(L)
    while lua_next(L, -2):
        lua_pushvalue(L, -2)
        write_element(L, walk)
        if is_map and not walk.stopped:
            write_element(L, walk)
        else:
            lua_pop(L, 1)
        if unlikely(walk.stopped):
            return
    lua_pop(L, 2)
