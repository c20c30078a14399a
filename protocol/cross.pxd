"""protocol/strategies.py as it is compiled into a CommandSpec."""

cdef enum Strategy:             # CommandSpec.strategy
    CROSS_NONE = 0
    CROSS_PER_KEY
    CROSS_ALL_OR_NONE
    CROSS_FIRST_NON_EMPTY
    CROSS_MOVE
    CROSS_MOVE_MANY
    CROSS_RENAME
    CROSS_COMPUTE
    CROSS_PER_STREAM
    CROSS_FAN_OUT
    CROSS_NONDETERMINISTIC
    CROSS_IN_PLACE
    CROSS_STEPWISE
    CROSS_LOCAL

cdef enum Trait:                # bits of CommandSpec.traits: the options of Compute
    TRAIT_SELECTIVE = 1         # whatever its arguments
    TRAIT_CONVERTS = 2
    TRAIT_MAY_LEAVE_DATABASE = 4


cdef inline bint is_move(int strategy) noexcept nogil:
    return strategy == CROSS_MOVE or strategy == CROSS_MOVE_MANY
