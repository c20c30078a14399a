"""The interpreter state that outlives a script, so that a discarded run can be undone."""

from libc.stdint cimport uint64_t
from libc.string cimport memcmp, memcpy, memset

from lua.interpreter cimport Interpreter
from lua.json cimport json_settings

cdef enum:
    JSON_SETTINGS_BYTES_MAX = 56

cdef struct RunState:
    uint64_t seed                       # of math.random
    char json[JSON_SETTINGS_BYTES_MAX]  # the settings of cjson


cdef inline int save_state(Interpreter interpreter, RunState *state) except -1:
    cdef size_t size = 0
    cdef char *settings = json_settings(interpreter.machine.state, &size)
    assert size <= JSON_SETTINGS_BYTES_MAX
    memset(state, 0, sizeof(RunState))
    memcpy(state.json, settings, size)
    state.seed = interpreter.machine.chance
    return 0


cdef inline bytes change_since(Interpreter interpreter, const RunState *before):
    """An undo record for `undo_change`, or None if the state is unchanged."""
    cdef RunState states[2]
    save_state(interpreter, &states[1])
    if memcmp(before, &states[1], sizeof(RunState)) == 0:
        return None
    states[0] = before[0]
    return (<char *>states)[:sizeof(states)]


cdef inline int undo_change(Interpreter interpreter, bytes change) except -1:
    """What a later script has changed again stays, so that no random number is drawn twice."""
    cdef size_t size = 0
    if change is None or interpreter is None or interpreter.machine.running:
        return 0
    cdef const RunState *states = <const RunState *><const char *>change
    cdef char *settings = json_settings(interpreter.machine.state, &size)
    if memcmp(settings, states[1].json, size) == 0:
        memcpy(settings, states[0].json, size)
    if interpreter.machine.chance == states[1].seed:
        interpreter.machine.chance = states[0].seed
    return 0
