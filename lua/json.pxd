from lua.api cimport lua_State

# Raises. Push the table of a new instance, which has settings of its own.
cdef int new_json(lua_State *L) noexcept
# The settings of the global instance, and their size. Does not raise.
cdef char *json_settings(lua_State *L, size_t *size) noexcept
