"""Detects changes to the variables of a function library."""

from libc.stdint cimport uint64_t

from lua.api cimport lua_State

# A hash of everything that these functions, given as registry references, reach through their
# upvalues. 0: unknown, as they reach a coroutine or memory is short. O(values reached)
cdef uint64_t fingerprint(lua_State *L, list references) except? 0
