"""The library `cjson`: JSON as lua-cjson 2.1 reads and writes it, settings and errors included.

A table is an array if its keys are positive integers; an empty one is an object. As in Redis 8, a
table is also an array if its metatable has __is_cjson_array. null is a light userdata.
Numbers are written with 14 digits. What is read may have what strtod takes (hex, nan, inf)
unless decode_invalid_numbers says no.
"""

from libc.math cimport floor, isinf, isnan
from libc.stdint cimport int64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport strtod
from libc.string cimport memchr, memcpy, strlen, strncmp

from lua.api cimport (
    LUA_TBOOLEAN, LUA_TLIGHTUSERDATA, LUA_TNIL, LUA_TNUMBER, LUA_TSTRING, LUA_TTABLE,
    lua_checkstack, lua_gettop, lua_newtable, lua_newuserdata, lua_next, lua_pop, lua_pushboolean,
    lua_pushcclosure, lua_pushlightuserdata, lua_pushlstring, lua_pushnil, lua_pushnumber,
    lua_pushstring, lua_pushvalue, lua_rawgeti, lua_rawset, lua_rawseti, lua_setfield, lua_State,
    lua_toboolean, lua_tolstring, lua_tonumber, lua_touserdata, lua_type, lua_typename,
    lua_CFunction, luaL_argerror, luaL_checkinteger, luaL_checklstring, luaL_checkoption,
    luaL_error, upvalue, LUA_REGISTRYINDEX, lua_rawget, lua_getfield, lua_getmetatable, lua_objlen,
    lua_setmetatable,
)
from lua.machine cimport machine
from lua.pacing cimport VALUE_WORK, pace
from lua.sandbox cimport protect
from lua.scratch cimport (
    scratch_append, scratch_begin, scratch_byte, scratch_push, scratch_reserve,
)
from protocol.numbers cimport format_general, parse_short_decimal

cdef enum:
    INT_MAX = 0x7FFFFFFF
    INT_MIN = -INT_MAX - 1
    NUMBER_BYTES_MAX = 32
    INVALID_REFUSED = 0         # of encode_invalid_numbers
    INVALID_WRITTEN = 1
    INVALID_NULL = 2
    DECODES_INVALID = 1         # of Settings.decoding
    MARKS_ARRAYS = 2

cdef const char *ARRAY_MARK = b"__is_cjson_array"
cdef char array_metatable_key   # in the registry, by its address

cdef struct Settings:
    int sparse_convert
    int sparse_ratio
    int sparse_safe
    int encode_depth_max
    int decode_depth_max
    int encode_invalid
    int decoding
    int precision
    int keep_buffer

cdef const char *SWITCH[3]
SWITCH[0] = b"off"
SWITCH[1] = b"on"
SWITCH[2] = NULL
cdef const char *INVALID[4]
INVALID[0] = b"off"
INVALID[1] = b"on"
INVALID[2] = b"null"
INVALID[3] = NULL


# -- settings

cdef Settings *settings_of(lua_State *L, int arguments) noexcept:
    """This instance's, with so many arguments on the stack, nil for those that are missing."""
    if lua_gettop(L) > arguments:
        luaL_argerror(L, arguments + 1, b"found too many arguments")
    while lua_gettop(L) < arguments:
        lua_pushnil(L)
    machine(L).set_json = True
    return <Settings *>lua_touserdata(L, upvalue(1))


cdef int integer_setting(lua_State *L, int index, int *setting, int low, int high) noexcept:
    cdef char text[64]
    cdef int64_t value
    if lua_type(L, index) != LUA_TNIL:
        value = <int>luaL_checkinteger(L, index)
        if value < low or value > high:
            snprintf(text, sizeof(text), b"expected integer between %d and %d", low, high)
            luaL_argerror(L, 1, text)
        setting[0] = <int>value
    lua_pushnumber(L, setting[0])
    return 1


cdef int named_setting(lua_State *L, int index, int *setting, const char **names) noexcept:
    if lua_type(L, index) == LUA_TBOOLEAN:
        setting[0] = lua_toboolean(L, index)
    elif lua_type(L, index) != LUA_TNIL:
        setting[0] = luaL_checkoption(L, index, NULL, <const char *const *>names)
    if setting[0] < 2:
        lua_pushboolean(L, setting[0])
    else:
        lua_pushstring(L, names[setting[0]])
    return 1


cdef int flag_setting(lua_State *L, int *flags, int flag) noexcept:
    cdef int is_set = flags[0] & flag != 0
    named_setting(L, 1, &is_set, SWITCH)
    flags[0] = flags[0] | flag if is_set else flags[0] & ~flag
    return 1


cdef int encode_sparse_array(lua_State *L) noexcept:
    cdef Settings *settings = settings_of(L, 3)
    named_setting(L, 1, &settings.sparse_convert, SWITCH)
    integer_setting(L, 2, &settings.sparse_ratio, 0, INT_MAX)
    integer_setting(L, 3, &settings.sparse_safe, 0, INT_MAX)
    return 3


cdef int encode_max_depth(lua_State *L) noexcept:
    return integer_setting(L, 1, &settings_of(L, 1).encode_depth_max, 1, INT_MAX)


cdef int decode_max_depth(lua_State *L) noexcept:
    return integer_setting(L, 1, &settings_of(L, 1).decode_depth_max, 1, INT_MAX)


cdef int encode_number_precision(lua_State *L) noexcept:
    return integer_setting(L, 1, &settings_of(L, 1).precision, 1, 14)


cdef int encode_keep_buffer(lua_State *L) noexcept:
    return named_setting(L, 1, &settings_of(L, 1).keep_buffer, SWITCH)


cdef int encode_invalid_numbers(lua_State *L) noexcept:
    return named_setting(L, 1, &settings_of(L, 1).encode_invalid, INVALID)


cdef int decode_invalid_numbers(lua_State *L) noexcept:
    return flag_setting(L, &settings_of(L, 1).decoding, DECODES_INVALID)


cdef int decode_array_with_array_mt(lua_State *L) noexcept:
    return flag_setting(L, &settings_of(L, 1).decoding, MARKS_ARRAYS)


# -- writing

cdef size_t work = 0            # see lua/pacing


cdef void refuse(lua_State *L, int index, const char *reason) noexcept:
    luaL_error(L, b"Cannot serialise %s: %s", lua_typename(L, lua_type(L, index)), reason)


cdef void put(lua_State *L, const char *text) noexcept:
    scratch_append(L, text, strlen(text))


cdef void put_string(lua_State *L, int index) noexcept:
    cdef const char *digits = b"0123456789abcdef"
    cdef size_t n, i, plain = 0
    cdef const char *text = lua_tolstring(L, index, &n)
    cdef const char *named
    cdef unsigned char c
    cdef char *at
    pace(L, &work, n)
    scratch_byte(L, c'"')
    for i in range(n):
        c = <unsigned char>text[i]
        if c >= 0x20 and c != c'"' and c != c"\\" and c != c"/" and c != 0x7F:
            continue
        scratch_append(L, text + plain, i - plain)
        plain = i + 1
        scratch_byte(L, c"\\")
        if c >= 0x20 and c != 0x7F:
            scratch_byte(L, c)
            continue
        named = <const char *>memchr(b"\bb\tt\nn\ff\rr", c, 10)
        if named != NULL:
            scratch_byte(L, named[1])
            continue
        at = scratch_reserve(L, 5)
        memcpy(at, b"u00", 3)
        at[3] = digits[c >> 4]
        at[4] = digits[c & 15]
        machine(L).scratch.used += 5
    scratch_append(L, text + plain, n - plain)
    scratch_byte(L, c'"')


cdef void put_number(lua_State *L, const Settings *settings, int index) noexcept:
    cdef double number = lua_tonumber(L, index)
    if isnan(number) or isinf(number):
        if settings.encode_invalid == INVALID_REFUSED:
            refuse(L, index, b"must not be NaN or Inf")
        elif settings.encode_invalid == INVALID_NULL:
            put(L, b"null")
            return
        elif isnan(number):
            put(L, b"nan")
            return
    machine(L).scratch.used += format_general(
        scratch_reserve(L, NUMBER_BYTES_MAX), number, settings.precision)


cdef int array_size(lua_State *L, const Settings *settings) noexcept:
    """Of the table on top; not more than 0: it is an object."""
    cdef double key
    cdef int last = 0, count = 0
    lua_pushnil(L)
    while lua_next(L, -2):
        pace(L, &work, VALUE_WORK)
        lua_pop(L, 1)
        key = lua_tonumber(L, -1) if lua_type(L, -1) == LUA_TNUMBER else 0
        if key < 1 or floor(key) != key:
            lua_pop(L, 1)
            return -1
        if key > last:
            last = <int>key if key <= INT_MAX else INT_MIN      # an object, as in Redis
        count += 1
    if settings.sparse_ratio > 0 and last > <int64_t>count * settings.sparse_ratio \
            and last > settings.sparse_safe:
        if not settings.sparse_convert:
            refuse(L, -1, b"excessively sparse array")
        return -1
    return last


cdef bint is_marked_array(lua_State *L) noexcept:
    """Whether the metatable of the table on top makes it an array."""
    cdef size_t written = scratch_begin(L)
    if not lua_getmetatable(L, -1):
        return False
    lua_getfield(L, -1, ARRAY_MARK)
    machine(L).scratch.used = written       # an __index function may have caught an error
    cdef bint is_marked = lua_toboolean(L, -1)
    lua_pop(L, 2)
    return is_marked


cdef void put_table(lua_State *L, const Settings *settings, int depth) noexcept:
    cdef int size, i, kind
    cdef bint first = True
    if depth > settings.encode_depth_max or not lua_checkstack(L, 4):
        luaL_error(L, b"Cannot serialise, excessive nesting (%d)", depth)
    cdef bint is_marked = is_marked_array(L)
    size = <int>lua_objlen(L, -1) if is_marked else array_size(L, settings)
    if size > 0 or is_marked:
        scratch_byte(L, c"[")
        for i in range(size):
            if i:
                scratch_byte(L, c",")
            lua_rawgeti(L, -1, i + 1)
            put_value(L, settings, depth)
            lua_pop(L, 1)
        scratch_byte(L, c"]")
        return
    scratch_byte(L, c"{")
    lua_pushnil(L)
    while lua_next(L, -2):
        if not first:
            scratch_byte(L, c",")
        first = False
        kind = lua_type(L, -2)
        if kind == LUA_TNUMBER:
            scratch_byte(L, c'"')
            put_number(L, settings, -2)
            scratch_byte(L, c'"')
        elif kind == LUA_TSTRING:
            put_string(L, -2)
        else:
            refuse(L, -2, b"table key must be a number or string")
        scratch_byte(L, c":")
        put_value(L, settings, depth)
        lua_pop(L, 1)
    scratch_byte(L, c"}")


cdef void put_value(lua_State *L, const Settings *settings, int depth) noexcept:
    """Write what is on top; it stays there."""
    cdef int kind = lua_type(L, -1)
    pace(L, &work, VALUE_WORK)
    if kind == LUA_TSTRING:
        put_string(L, -1)
    elif kind == LUA_TNUMBER:
        put_number(L, settings, -1)
    elif kind == LUA_TBOOLEAN:
        put(L, b"true" if lua_toboolean(L, -1) else b"false")
    elif kind == LUA_TTABLE:
        put_table(L, settings, depth + 1)
    elif kind == LUA_TNIL or (kind == LUA_TLIGHTUSERDATA and lua_touserdata(L, -1) == NULL):
        put(L, b"null")
    else:
        refuse(L, -1, b"type not supported")


cdef int encode(lua_State *L) noexcept:
    cdef size_t start = scratch_begin(L)
    if lua_gettop(L) != 1:
        return luaL_argerror(L, 1, b"expected 1 argument")
    put_value(L, <const Settings *>lua_touserdata(L, upvalue(1)), 0)
    scratch_push(L, start)
    return 1


# -- reading

cdef enum Token:
    OBJECT_BEGIN
    OBJECT_END
    ARRAY_BEGIN
    ARRAY_END
    STRING
    NUMBER
    BOOLEAN
    NULL_
    COLON
    COMMA
    END
    BAD

cdef const char *TOKEN_NAMES[11]
TOKEN_NAMES[<int>OBJECT_BEGIN] = b"T_OBJ_BEGIN"
TOKEN_NAMES[<int>OBJECT_END] = b"T_OBJ_END"
TOKEN_NAMES[<int>ARRAY_BEGIN] = b"T_ARR_BEGIN"
TOKEN_NAMES[<int>ARRAY_END] = b"T_ARR_END"
TOKEN_NAMES[<int>STRING] = b"T_STRING"
TOKEN_NAMES[<int>NUMBER] = b"T_NUMBER"
TOKEN_NAMES[<int>BOOLEAN] = b"T_BOOLEAN"
TOKEN_NAMES[<int>NULL_] = b"T_NULL"
TOKEN_NAMES[<int>COLON] = b"T_COLON"
TOKEN_NAMES[<int>COMMA] = b"T_COMMA"
TOKEN_NAMES[<int>END] = b"T_END"

cdef struct Reader:
    const char *data            # ends with a NUL
    const char *at
    const Settings *settings
    int depth
    # the last token
    Token token
    size_t index                # where it is
    const char *problem         # BAD
    double number               # NUMBER, BOOLEAN
    size_t text                 # STRING: where it begins in the scratch memory


cdef Token bad(Reader *reader, const char *problem) noexcept:
    reader.token = BAD
    reader.index = reader.at - reader.data
    reader.problem = problem
    return BAD


cdef int hex4(const char *at) noexcept:
    """Four hex digits; -1: they are none."""
    cdef int value = 0, i, digit
    for i in range(4):
        digit = at[i]
        if c"0" <= digit <= c"9":
            digit -= c"0"
        else:
            digit |= 0x20
            if not c"a" <= digit <= c"f":
                return -1
            digit -= c"a" - 10
        value = value << 4 | digit
    return value


cdef bint read_unicode(lua_State *L, Reader *reader) noexcept:
    """A \\uXXXX at hand, or a pair of them, as UTF-8."""
    cdef int code = hex4(reader.at + 2), low, length = 6
    if code < 0:
        return False
    if code & 0xF800 == 0xD800:
        if code & 0x400 or reader.at[6] != c"\\" or reader.at[7] != c"u":
            return False
        low = hex4(reader.at + 8)
        if low < 0 or low & 0xFC00 != 0xDC00:
            return False
        code = 0x10000 + ((code & 0x3FF) << 10 | (low & 0x3FF))
        length = 12
    if code < 0x80:
        scratch_byte(L, code)
    elif code < 0x800:
        scratch_byte(L, 0xC0 | code >> 6)
        scratch_byte(L, 0x80 | (code & 0x3F))
    elif code < 0x10000:
        scratch_byte(L, 0xE0 | code >> 12)
        scratch_byte(L, 0x80 | (code >> 6 & 0x3F))
        scratch_byte(L, 0x80 | (code & 0x3F))
    else:
        scratch_byte(L, 0xF0 | code >> 18)
        scratch_byte(L, 0x80 | (code >> 12 & 0x3F))
        scratch_byte(L, 0x80 | (code >> 6 & 0x3F))
        scratch_byte(L, 0x80 | (code & 0x3F))
    reader.at += length
    return True


cdef Token read_string(lua_State *L, Reader *reader) noexcept:
    cdef const char *from_
    cdef const char *named
    reader.text = scratch_begin(L)
    reader.at += 1
    while True:
        from_ = reader.at
        while reader.at[0] != c'"' and reader.at[0] != c"\\" and reader.at[0]:
            reader.at += 1
        scratch_append(L, from_, reader.at - from_)
        if reader.at[0] == c'"':
            reader.at += 1
            reader.token = STRING
            return STRING
        if reader.at[0] == 0:
            return bad(reader, b"unexpected end of string")
        if reader.at[1] == c"u":
            if not read_unicode(L, reader):
                return bad(reader, b"invalid unicode escape code")
            continue
        named = NULL
        if reader.at[1]:
            named = <const char *>memchr(b"\"\"\\\\//b\bt\tn\nf\fr\r", reader.at[1], 16)
        if named == NULL or (named - <const char *>b"\"\"\\\\//b\bt\tn\nf\fr\r") & 1:
            return bad(reader, b"invalid escape code")
        scratch_byte(L, named[1])
        reader.at += 2


cdef bint is_invalid_number(const char *at) noexcept:
    """Whether JSON knows no such number, though strtod may."""
    if at[0] == c"+":
        return True
    if at[0] == c"-":
        at += 1
    if at[0] == c"0":
        return at[1] | 0x20 == c"x" or c"0" <= at[1] <= c"9"
    if at[0] <= c"9":
        return False
    return is_word(at, b"inf") or is_word(at, b"nan")


cdef bint is_word(const char *at, const char *word) noexcept:
    cdef int i
    for i in range(3):
        if at[i] | 0x20 != word[i]:
            return False
    return True


cdef Token read_number(Reader *reader) noexcept:
    cdef char *end = <char *>reader.at + (reader.at[0] == c"-")
    while c"0" <= end[0] <= c"9" or end[0] == c".":
        end += 1
    if end[0] | 0x20 in b"ex" or not parse_short_decimal(
            reader.at, end - reader.at, &reader.number):
        reader.number = strtod(reader.at, &end)
    if end == reader.at:
        return bad(reader, b"invalid number")
    reader.at = end
    reader.token = NUMBER
    return NUMBER


cdef Token next_token(lua_State *L, Reader *reader) noexcept:
    cdef char c
    while reader.at[0] == c" " or c"\t" <= reader.at[0] <= c"\n" or reader.at[0] == c"\r":
        reader.at += 1
    c = reader.at[0]
    reader.index = reader.at - reader.data
    if c == 0:
        reader.token = END
        return END
    if c in b"{}[]:,":
        reader.at += 1
        reader.token = (
            COMMA if c == c"," else COLON if c == c":" else OBJECT_BEGIN if c == c"{" else
            OBJECT_END if c == c"}" else ARRAY_BEGIN if c == c"[" else ARRAY_END)
        return reader.token
    if c == c'"':
        return read_string(L, reader)
    if c == c"-" or c"0" <= c <= c"9":
        if not reader.settings.decoding & DECODES_INVALID and is_invalid_number(reader.at):
            return bad(reader, b"invalid number")
        return read_number(reader)
    if strncmp(reader.at, b"true", 4) == 0 or strncmp(reader.at, b"false", 5) == 0:
        reader.token = BOOLEAN
        reader.number = c == c"t"
        reader.at += 4 if c == c"t" else 5
        return BOOLEAN
    if strncmp(reader.at, b"null", 4) == 0:
        reader.token = NULL_
        reader.at += 4
        return NULL_
    if memchr(b"fiInNt+", c, 7) != NULL and reader.settings.decoding & DECODES_INVALID \
            and is_invalid_number(reader.at):
        return read_number(reader)
    return bad(reader, b"invalid token")


cdef void fail(lua_State *L, const Reader *reader, const char *wanted) noexcept:
    luaL_error(
        L, b"Expected %s but found %s at character %d", wanted,
        reader.problem if reader.token == BAD else TOKEN_NAMES[<int>reader.token],
        <int>reader.index + 1)


cdef void descend(lua_State *L, Reader *reader) noexcept:
    reader.depth += 1
    if reader.depth > reader.settings.decode_depth_max or not lua_checkstack(L, 4):
        luaL_error(
            L, b"Found too many nested data structures (%d) at character %d", reader.depth,
            <int>(reader.at - reader.data))
    lua_newtable(L)


cdef void push_object(lua_State *L, Reader *reader) noexcept:
    descend(L, reader)
    if next_token(L, reader) == OBJECT_END:
        reader.depth -= 1
        return
    while True:
        if reader.token != STRING:
            fail(L, reader, b"object key string")
        scratch_push(L, reader.text)
        if next_token(L, reader) != COLON:
            fail(L, reader, b"colon")
        next_token(L, reader)
        push_value(L, reader)
        lua_rawset(L, -3)
        next_token(L, reader)
        if reader.token == OBJECT_END:
            reader.depth -= 1
            return
        if reader.token != COMMA:
            fail(L, reader, b"comma or object end")
        next_token(L, reader)


cdef void push_array(lua_State *L, Reader *reader) noexcept:
    cdef int i = 1
    descend(L, reader)
    if reader.settings.decoding & MARKS_ARRAYS:
        lua_pushlightuserdata(L, &array_metatable_key)
        lua_rawget(L, LUA_REGISTRYINDEX)
        lua_setmetatable(L, -2)
    if next_token(L, reader) == ARRAY_END:
        reader.depth -= 1
        return
    while True:
        push_value(L, reader)
        lua_rawseti(L, -2, i)
        i += 1
        next_token(L, reader)
        if reader.token == ARRAY_END:
            reader.depth -= 1
            return
        if reader.token != COMMA:
            fail(L, reader, b"comma or array end")
        next_token(L, reader)


cdef void push_value(lua_State *L, Reader *reader) noexcept:
    """Push the value that begins with the last token."""
    if reader.token == STRING:
        scratch_push(L, reader.text)
    elif reader.token == NUMBER:
        lua_pushnumber(L, reader.number)
    elif reader.token == BOOLEAN:
        lua_pushboolean(L, reader.number != 0)
    elif reader.token == OBJECT_BEGIN:
        push_object(L, reader)
    elif reader.token == ARRAY_BEGIN:
        push_array(L, reader)
    elif reader.token == NULL_:
        lua_pushlightuserdata(L, NULL)
    else:
        fail(L, reader, b"value")


cdef int decode(lua_State *L) noexcept:
    cdef Reader reader
    cdef size_t n
    if lua_gettop(L) != 1:
        return luaL_argerror(L, 1, b"expected 1 argument")
    reader.data = reader.at = luaL_checklstring(L, 1, &n)
    reader.settings = <const Settings *>lua_touserdata(L, upvalue(1))
    reader.depth = 0
    if n >= 2 and (reader.data[0] == 0 or reader.data[1] == 0):
        return luaL_error(L, b"JSON parser does not support UTF-16 or UTF-32")
    next_token(L, &reader)
    push_value(L, &reader)
    if next_token(L, &reader) != END:
        fail(L, &reader, b"the end")
    return 1


# -- the library

cdef void add(lua_State *L, const char *name, lua_CFunction function) noexcept:
    """Add a function to the table below the settings, which are on top."""
    lua_pushvalue(L, -1)
    lua_pushcclosure(L, function, 1)
    lua_setfield(L, -3, name)


cdef char registry_key      # by its address


cdef char *json_settings(lua_State *L, size_t *size) noexcept:
    lua_pushlightuserdata(L, &registry_key)
    lua_rawget(L, LUA_REGISTRYINDEX)
    cdef char *settings = <char *>lua_touserdata(L, -1)
    lua_pop(L, 1)
    size[0] = sizeof(Settings)
    return settings


cdef void add_array_metatable(lua_State *L) noexcept:
    """All decoded arrays share it, so it is read-only."""
    lua_pushlightuserdata(L, &array_metatable_key)
    lua_newtable(L)
    lua_pushboolean(L, True)
    lua_setfield(L, -2, ARRAY_MARK)
    protect(L)
    lua_rawset(L, LUA_REGISTRYINDEX)


cdef int new_json(lua_State *L) noexcept:
    cdef Settings *settings
    cdef size_t size = 0
    lua_newtable(L)
    settings = <Settings *>lua_newuserdata(L, sizeof(Settings))
    if json_settings(L, &size) == NULL:     # the first instance is the global one
        lua_pushlightuserdata(L, &registry_key)
        lua_pushvalue(L, -2)
        lua_rawset(L, LUA_REGISTRYINDEX)
        add_array_metatable(L)
    settings.sparse_convert = 0
    settings.sparse_ratio = 2
    settings.sparse_safe = 10
    settings.encode_depth_max = settings.decode_depth_max = 1000
    settings.encode_invalid = INVALID_REFUSED
    settings.decoding = DECODES_INVALID
    settings.precision = 14
    settings.keep_buffer = 1
    add(L, b"encode", encode)
    add(L, b"decode", decode)
    add(L, b"encode_sparse_array", encode_sparse_array)
    add(L, b"encode_max_depth", encode_max_depth)
    add(L, b"decode_max_depth", decode_max_depth)
    add(L, b"encode_number_precision", encode_number_precision)
    add(L, b"encode_keep_buffer", encode_keep_buffer)
    add(L, b"encode_invalid_numbers", encode_invalid_numbers)
    add(L, b"decode_invalid_numbers", decode_invalid_numbers)
    add(L, b"decode_array_with_array_mt", decode_array_with_array_mt)
    add(L, b"new", new_json)
    lua_pop(L, 1)
    lua_pushlightuserdata(L, NULL)
    lua_setfield(L, -2, b"null")
    lua_pushstring(L, b"cjson")
    lua_setfield(L, -2, b"_NAME")
    lua_pushstring(L, b"2.1.0")
    lua_setfield(L, -2, b"_VERSION")
    return 1
