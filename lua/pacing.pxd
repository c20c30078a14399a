"""Lets the time limit or a kill end a library call that walks tables, where no hook runs.

A table that is shared or cyclic can take far longer to walk than it took to build.
"""

from lua.api cimport lua_State
from lua.machine cimport Machine, machine
from lua.sandbox cimport end_script
from protocol.native cimport unlikely

cdef enum:
    VALUE_WORK = 16             # a byte of a string counts as 1
    WORK_PER_CHECK = 1 << 18


cdef inline void pace(lua_State *L, size_t *work, size_t more) noexcept:
    """Add to the work done since the last check. Raises if the script must end."""
    cdef Machine *m
    work[0] += more
    if unlikely(work[0] >= WORK_PER_CHECK):
        work[0] = 0
        m = machine(L)
        if m.running and (m.ended or m.interrupt(m)):
            m.ended = True
            end_script(L)
