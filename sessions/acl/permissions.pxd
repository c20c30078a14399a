"""What one user may do, compiled: looked at for each command of a user who may not do everything.

Contract
1. A command is permitted if one selector permits all of it: the command, its keys and its channels.
   A message for the sentinels also needs one of FAILOVER_COMMANDS, which any selector may permit.
2. `check` changes nothing and allocates nothing, unless a command has more than 64 keys.
3. `assign` replaces the rights in place: whoever holds the object has the new ones from then on.
4. Keys are found by the command table (protocol/table), with what the command does to each. What
   has invalid arguments has no keys there: it is permitted, and refused by its own handler.

tests/model/acl.py has the same rules in plain Python.
"""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t

from protocol.resp cimport Span
from protocol.table cimport CommandSpec, NativeTable

cdef enum Verdict:              # by Redis's numbers: the greatest one of all selectors' is told
    PERMITTED = 0
    DENIED_COMMAND = 1
    DENIED_KEY = 2
    DENIED_CHANNEL = 4

cdef enum PatternKind:
    PATTERN_TEXT = 0            # no sign of it is special
    PATTERN_PREFIX = 1          # nor of what is before its last sign, a star
    PATTERN_GLOB = 2

cdef struct Pattern:
    const char *data            # in a text that the Permissions keep
    uint32_t length             # of a PREFIX: without the star
    uint8_t kind
    uint8_t access              # protocol.table.KeyAccess that it allows

cdef struct FirstArgument:      # +select|0: the command is permitted with this argument 1
    const char *data
    uint32_t length
    uint16_t id

cdef struct Selector:
    uint64_t *commands          # owned; a bit for each id of the table
    Pattern *keys               # owned, as the following
    Pattern *channels
    FirstArgument *firsts
    uint32_t key_count
    uint32_t channel_count
    uint32_t first_count
    bint all_keys
    bint all_channels
    bint reads_all_keys         # as SORT needs it for the keys that BY and GET make up

cdef class Permissions:
    cdef readonly uint32_t number           # the user's; goes with a run to the shards
    cdef readonly bytes name
    cdef readonly bint limited              # else there is nothing to look at
    cdef readonly bint gone                 # the user was deleted: nothing is permitted
    cdef NativeTable table
    cdef Selector *selectors                # owned
    cdef uint32_t count
    cdef list texts                         # what the patterns point into
    # `at` is the argument that a key or channel is refused for.
    cdef int check(self, const CommandSpec *spec, const char *raw, const Span *spans, uint32_t argc,
                   uint32_t *at) noexcept nogil
    cdef int _check_all(self, const CommandSpec *spec, const char *raw, const Span *spans,
                        uint32_t argc, bint reading_all, uint32_t *at) noexcept nogil
    cdef void _free(self) noexcept
